//! The cluster as the layers above membership see it: the live nodes and their addresses.

use crate::ids::{NodeId, NodeIdx, keyed_hash};
use crate::roles::{Duties, Roles};
use crate::spread::Spread;
use crate::timing::CONNECTION_GRACE;
use crate::traffic::{Service, Traffic};
use crate::version::Levels;
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::net::SocketAddr;
use core::time::Duration;

/// How well a running node works, as the cluster has decided.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum State {
    /// Its ports have not all worked yet. Nobody waits for it.
    Joining,
    /// Nothing is wrong.
    #[default]
    Well,
    /// It serves clients and votes. But it leads no range, and nobody waits for its disk.
    Slow,
    /// It is treated as dead, and closes its clients.
    ShutOut,
}

impl State {
    /// Whether the node counts as alive.
    pub const fn works(self) -> bool {
        matches!(self, Self::Well | Self::Slow)
    }

    /// Its name in metrics and in the API.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Joining => "joining",
            Self::Well => "well",
            Self::Slow => "slow",
            Self::ShutOut => "shut_out",
        }
    }
}

/// A live peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Node {
    /// Its process-local index.
    pub idx: NodeIdx,
    /// Its id.
    pub id: NodeId,
    /// Identifies its current process. Chosen at random at startup.
    pub nonce: u64,
    /// Its membership address. Shard `i` listens on this port + 1 + `i`.
    pub address: SocketAddr,
    /// How many shards it has.
    pub shards: u16,
    /// Its roles and drain state.
    pub duties: Duties,
    /// It is not [slow](State::Slow).
    pub is_well: bool,
}

impl Node {
    /// The address of one of its shards, or `None` if the port would overflow.
    pub fn endpoint(&self, shard: u16) -> Option<SocketAddr> {
        let port = self.address.port().checked_add(1)?.checked_add(shard)?;
        Some(SocketAddr::new(self.address.ip(), port))
    }
}

/// A member of the cluster, alive or not.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Member {
    /// Its id.
    pub id: NodeId,
    /// Its roles and drain state.
    pub duties: Duties,
}

/// What is known about nodes that are down.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Away {
    /// Members whose address now belongs to another live node, so they cannot return there.
    pub replaced: Vec<NodeId>,
    /// Members that do not answer, and are not declared dead yet.
    pub suspected: Vec<NodeId>,
    /// Nodes that have stopped as planned.
    pub left: Vec<NodeId>,
    /// Nodes known not to return. Set only shortly after startup, while this process may not have met all members.
    pub gone: Option<Vec<NodeId>>,
}

/// A snapshot of the cluster's nodes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Nodes {
    /// This node.
    pub me: NodeId,
    /// The state of this node.
    pub state: State,
    /// The peers that [work](State::works), sorted by index. Empty while this node does not work.
    pub others: Vec<Node>,
    /// All members, sorted by id: this node, live peers, and recently dead nodes that are expected back.
    pub members: Vec<Member>,
    /// Nodes that are down.
    pub away: Away,
    /// The traffic rules.
    pub traffic: Arc<Traffic>,
    /// The number of replicas, and the zones.
    pub spread: Spread,
    /// What the members can do.
    pub levels: Levels,
    /// For how long the connections of a node that is declared dead may still be alive.
    pub grace: Duration,
}

/// A redirect for a client that this node should not serve.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Elsewhere<'a> {
    /// Server Reference, if the target nodes advertise a client address.
    pub reference: Option<&'a str>,
}

impl Nodes {
    /// A cluster of only this node.
    pub fn alone(me: NodeId) -> Self {
        let members = alloc::vec![Member { id: me, duties: Duties::default() }];
        Self {
            me,
            state: State::Well,
            others: Vec::new(),
            members,
            away: Away::default(),
            traffic: Arc::default(),
            spread: Spread::default(),
            levels: Levels::default(),
            grace: CONNECTION_GRACE,
        }
    }

    /// This node's roles and drain state.
    pub fn my_duties(&self) -> Duties {
        let mine = self.members.binary_search_by_key(&self.me, |member| member.id);
        mine.map_or_else(|_| Duties::default(), |at| self.members[at].duties)
    }

    /// The members that accept replicas, sorted by id.
    pub fn hosts(&self) -> Vec<NodeId> {
        let hosts = self.members.iter().filter(|member| member.duties.takes_on(Roles::INBOX));
        hosts.map(|member| member.id).collect()
    }

    /// Whether a node that this process has not met may still appear with its replicas.
    pub fn may_come(&self, id: NodeId) -> bool {
        let is_met = self.members.binary_search_by_key(&id, |member| member.id).is_ok();
        !is_met && self.away.gone.as_ref().is_some_and(|gone| !gone.contains(&id))
    }

    /// The peer with this index, if it is alive.
    #[inline]
    pub fn get(&self, idx: NodeIdx) -> Option<&Node> {
        self.others.binary_search_by_key(&idx, |node| node.idx).ok().map(|at| &self.others[at])
    }

    /// Whether a peer is alive.
    pub fn lives(&self, id: NodeId) -> bool {
        self.others.iter().any(|node| node.id == id)
    }

    /// Whether a process that is no longer among the peers is known to have ended, and not only to be silent.
    pub fn has_ended(&self, id: NodeId) -> bool {
        self.lives(id) || self.away.left.contains(&id) || self.away.replaced.contains(&id)
    }

    /// Whether a peer is alive and healthy.
    pub fn is_well(&self, id: NodeId) -> bool {
        self.others.iter().any(|node| node.id == id && node.is_well)
    }

    /// The live process of a node.
    pub fn find(&self, id: NodeId, nonce: u64) -> Option<&Node> {
        self.others.iter().find(|node| node.id == id && node.nonce == nonce)
    }

    /// The node responsible for a name. Nodes with the same membership view agree on it. Rendezvous hashing (Thaler,
    /// Ravishankar 1998) ensures that a joining or leaving node moves only its own share. Prefers nodes with the
    /// session dict role that are not draining, then draining ones with the role, then any node.
    pub fn responsible(&self, parts: &[&[u8]]) -> NodeIdx {
        let name = keyed_hash(0, parts);
        let weight = |id: NodeId, duties: Duties| {
            let rank = (duties.roles.has(Roles::SESSION_DICT), duties.takes_on(Roles::SESSION_DICT));
            (rank, keyed_hash(name, &[&id.0.to_le_bytes()]), id)
        };
        let others = self.others.iter().map(|node| (weight(node.id, node.duties), node.idx));
        let me = (weight(self.me, self.my_duties()), NodeIdx::HERE);
        others.chain([me]).max().map_or(NodeIdx::HERE, |(_, idx)| idx)
    }

    /// The live nodes, including this one, that accept new work for a service.
    fn offering(&self, service: Service) -> impl Iterator<Item = NodeId> {
        let others = self.others.iter().map(|node| (node.id, node.duties));
        let all = others.chain([(self.me, self.my_duties())]);
        all.filter(move |(_, duties)| duties.takes_on(service.role())).map(|(id, _)| id)
    }

    /// The node group that serves the hash `name`, or `None` if any node may.
    pub fn group_for(&self, service: Service, tenant: &str, name: u64) -> Option<&str> {
        let rule = self.traffic.rule(service, tenant)?;
        rule.choose(name, |group| self.offering(service).any(|node| self.traffic.is_of(node, group)))
    }

    /// Where to redirect a client, or `None` if this node serves it. A client that `accepts_reference` belongs to the
    /// group that its id hashes to. Other clients could only retry at random, so they may stay on any node that serves
    /// their tenant.
    pub fn elsewhere(&self, tenant: &str, client_id: &str, accepts_reference: bool) -> Option<Elsewhere<'_>> {
        let name = keyed_hash(0, &[tenant.as_bytes(), client_id.as_bytes()]);
        let group = self.group_for(Service::Mqtt, tenant, name)?;
        let reference = self.reference(name, |node| self.traffic.is_of(node, group)).filter(|_| accepts_reference);
        let is_served_here = match reference {
            Some(_) => self.traffic.is_of(self.me, group),
            None => {
                let rule = self.traffic.rule(Service::Mqtt, tenant)?;
                rule.weights.iter().any(|(group, _)| self.traffic.is_of(self.me, group))
            }
        };
        (!is_served_here).then_some(Elsewhere { reference })
    }

    /// The client address of a peer that satisfies `is_eligible`. The choice is stable for each `name`.
    pub fn reference(&self, name: u64, is_eligible: impl Fn(NodeId) -> bool) -> Option<&str> {
        let known = self.offering(Service::Mqtt).filter(|&node| node != self.me && is_eligible(node));
        let known = known.filter_map(|node| Some((node, self.traffic.reference(node)?)));
        known.max_by_key(|(node, _)| keyed_hash(name, &[&node.0.to_le_bytes()])).map(|(_, reference)| reference)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn nodes(me: u64, others: &[u64]) -> Nodes {
        let node = |(idx, &id): (u16, &u64)| Node {
            idx: NodeIdx(idx),
            id: NodeId(id),
            nonce: id,
            address: ([127, 0, 0, 1], 7946).into(),
            shards: 1,
            duties: Duties::default(),
            is_well: true,
        };
        let member = |&id: &u64| Member { id: NodeId(id), duties: Duties::default() };
        let mut members: Vec<Member> = others.iter().chain([&me]).map(member).collect();
        members.sort_unstable_by_key(|member| member.id);
        Nodes { others: (1..).zip(others).map(node).collect(), members, ..Nodes::alone(NodeId(me)) }
    }

    /// The cluster view when this node has the given duties.
    fn assign(nodes: &mut Nodes, id: u64, duties: Duties) {
        nodes.others.iter_mut().filter(|node| node.id.0 == id).for_each(|node| node.duties = duties);
        nodes.members.iter_mut().filter(|member| member.id.0 == id).for_each(|member| member.duties = duties);
    }

    fn responsible(nodes: &Nodes, name: u32) -> NodeId {
        let idx = nodes.responsible(&[b"tenant", &name.to_le_bytes()]);
        nodes.get(idx).map_or(nodes.me, |node| node.id)
    }

    #[test]
    fn all_nodes_agree_on_who_is_responsible() {
        let views = [nodes(10, &[20, 30]), nodes(20, &[30, 10]), nodes(30, &[10, 20])];
        for name in 0..1_000 {
            assert_eq!(responsible(&views[0], name), responsible(&views[1], name));
            assert_eq!(responsible(&views[0], name), responsible(&views[2], name));
        }
    }

    #[test]
    fn a_node_that_goes_moves_its_own_share_only_and_shares_are_even() {
        let (three, two) = (nodes(10, &[20, 30]), nodes(10, &[20]));
        let gone = (0..3_000).filter(|&name| responsible(&three, name) == NodeId(30));
        assert!((900..1_100).contains(&gone.count()));
        for name in (0..3_000).filter(|&name| responsible(&three, name) != NodeId(30)) {
            assert_eq!(responsible(&three, name), responsible(&two, name));
        }
    }

    #[test]
    fn who_does_not_take_it_on_is_responsible_for_nothing_unless_nobody_does() {
        let draining = Duties { is_draining: true, ..Duties::default() };
        let front_end = Duties { roles: Roles::MQTT, is_draining: false };
        let mut views = [nodes(10, &[20, 30]), nodes(20, &[10, 30])];
        let mut who = |duties: [Duties; 3]| {
            let [one, other] = &mut views;
            for view in [&mut *one, &mut *other] {
                [10, 20, 30].into_iter().zip(duties).for_each(|(id, duties)| assign(view, id, duties));
            }
            assert!((0..100).all(|name| responsible(one, name) == responsible(other, name)));
            let mut found: Vec<u64> = (0..100).map(|name| responsible(one, name).0).collect();
            found.sort_unstable();
            found.dedup();
            found
        };
        assert_eq!(who([Duties::default(), draining, front_end]), [10]);
        assert_eq!(who([front_end, draining, draining]), [20, 30], "they still do, since nobody else does");
        assert_eq!(who([front_end; 3]), [10, 20, 30]);
    }

    #[test]
    fn replicas_are_for_those_who_have_the_role_and_do_not_go() {
        let mut view = nodes(20, &[30, 10]);
        assert_eq!(view.hosts(), [10, 20, 30].map(NodeId));
        assign(&mut view, 10, Duties { roles: Roles::ALL.without(Roles::INBOX), is_draining: false });
        assign(&mut view, 20, Duties { is_draining: true, ..Duties::default() });
        assert_eq!(view.hosts(), [NodeId(30)]);
        assert!(view.my_duties().is_draining);
    }

    #[test]
    fn who_was_not_met_may_come_while_the_process_is_young_unless_it_is_known_to_be_gone() {
        let mut view = nodes(20, &[30]);
        assert!(!view.may_come(NodeId(10)), "whoever belongs has had the time to come");
        view.away.gone = Some([NodeId(40)].into());
        let may_come = [10, 20, 30, 40].map(|id| view.may_come(NodeId(id)));
        assert_eq!(may_come, [true, false, false, false]);
    }

    fn directed(me: u64, others: &[u64], places: &[(u64, &str)], weights: &str) -> Nodes {
        let rule = crate::traffic::Rule {
            service: Service::Mqtt,
            prefix: "acme".into(),
            weights: weights.parse().expect("weights"),
        };
        let places = places.iter().map(|&(id, text)| (NodeId(id), text.parse().expect("a place"))).collect();
        Nodes { traffic: Arc::new(Traffic { rules: [rule].into(), places }), ..nodes(me, others) }
    }

    #[test]
    fn clients_are_directed_to_a_node_of_their_group_and_served_by_any_if_there_is_none() {
        let places =
            [(10, "groups=blue reference=ten:1883"), (20, "groups=green reference=twenty:1883"), (30, "groups=green")];
        let ten = directed(10, &[20, 30], &places, "blue=1 green=1");
        let twenty = directed(20, &[10, 30], &places, "blue=1 green=1");
        let mut counts = [0; 2];
        for client in (0..1_000).map(|n| alloc::format!("c{n}")) {
            let told = [&ten, &twenty].map(|nodes| nodes.elsewhere("acme-1", &client, true));
            match told.map(|told| told.map(|elsewhere| elsewhere.reference)) {
                [None, Some(Some("ten:1883"))] => counts[0] += 1,
                [Some(Some("twenty:1883")), None] => counts[1] += 1,
                told => panic!("{client}: {told:?}"),
            }
            assert_eq!(ten.elsewhere("acme-1", &client, false), None, "it cannot be told where to");
            assert_eq!(ten.elsewhere("other", &client, true), None);
        }
        assert!(counts.iter().all(|count| (400..600).contains(count)), "{counts:?}");
        let green = directed(10, &[20, 30], &places, "green");
        assert_eq!(green.elsewhere("acme", "c", false), Some(Elsewhere { reference: None }));
        let nobody = directed(10, &[20, 30], &places, "red");
        assert_eq!(nobody.elsewhere("acme", "c", true), None, "no node is of that group");
        let mut going = directed(10, &[20, 30], &places, "green");
        for id in [20, 30] {
            assign(&mut going, id, Duties { is_draining: true, ..Duties::default() });
        }
        assert_eq!(going.elsewhere("acme", "c", true), None, "those that are take no clients");
    }

    #[test]
    fn shards_listen_behind_the_underlay() {
        let node = nodes(1, &[2]).others[0];
        assert_eq!(node.endpoint(0).map(|address| address.port()), Some(7947));
        assert_eq!(node.endpoint(u16::MAX), None);
    }
}
