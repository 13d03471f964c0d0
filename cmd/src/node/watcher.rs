//! Passes the underlay's membership view to the shards, and warns of roles that no node has.

use super::zones::Zones;
use bifro_broker::Command;
use bifro_cluster::View;
use bifro_control::cells::traffic;
use bifro_core::config::ClusterConfig;
use bifro_core::ids::{NodeId, NodeIdx};
use bifro_core::nodes::{Away, Member as Belonging, Node, Nodes};
use bifro_core::roles::Roles;
use bifro_swim::{Announcement, Member as Peer, Status};
use bifro_transport::mesh::InletSender;
use std::collections::{HashMap, HashSet};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// Roles that at least one node needs, with the consequence if none has it.
const NEEDED: [(Roles, &str); 3] = [
    (Roles::INBOX, "inbox: persistent sessions are refused (0x88) until a node with roles.inbox = true joins"),
    (Roles::RETAIN, "retain: retained publishes are refused until a node with roles.retain = true joins"),
    (
        Roles::SESSION_DICT,
        "session_dict: all nodes keep the owners of client ids until one with roles.session_dict = true joins",
    ),
];
/// How long a role must be missing before the warning: this node may not have met the others yet.
const MISSING_ROLE_DELAY: Duration = Duration::from_secs(5);

/// Sends membership changes to the shards.
pub(super) struct Watcher {
    shards: Vec<InletSender<Command>>,
    /// The last view sent to each shard.
    reported: Vec<Option<Arc<Nodes>>>,
    newest: Option<Arc<Nodes>>,
    /// The index of every process seen so far, by node id and nonce.
    known: HashMap<(NodeId, u64), NodeIdx>,
    /// The missing roles, since when they are missing, and which of them were logged.
    missing: (Roles, Instant, Roles),
    /// After this time, members that have not been seen are no longer expected.
    met_at: Instant,
    zones: Zones,
    connection_grace: Duration,
}

/// Whether a node keeps its replicas and votes. One that died or left does until it is evicted, unless it was drained
/// before it left.
fn belongs(member: &Peer) -> bool {
    match member.status {
        Status::Alive | Status::Suspect => true,
        Status::Dead => !member.evicted,
        Status::Left => !member.evicted && !member.announcement.duties.is_draining,
        Status::Removed => false,
    }
}

/// Describes the absent members. `is_young`: this process may not have seen all members yet.
fn away(view: &View, is_young: bool) -> Away {
    let taken: HashSet<SocketAddr> = (view.members.iter().filter(|member| member.status.is_present()))
        .map(|member| member.announcement.address)
        .chain([view.me.address])
        .collect();
    let ids = |fits: &dyn Fn(&&Peer) -> bool| view.members.iter().filter(fits).map(|of| of.announcement.id).collect();
    let is_replaced = |of: &&Peer| !of.status.is_present() && belongs(of) && taken.contains(&of.announcement.address);
    Away {
        replaced: ids(&is_replaced),
        suspected: ids(&|member| member.status == Status::Suspect),
        left: ids(&|member| member.status == Status::Left),
        gone: is_young.then(|| ids(&|member| !belongs(member))),
    }
}

impl Watcher {
    pub(super) fn new(shards: Vec<InletSender<Command>>, config: &ClusterConfig) -> Self {
        let grace = Duration::from_secs(config.eviction_grace_s.into());
        let now = Instant::now();
        let (missing, met_at) = ((Roles::NONE, now, Roles::NONE), now + grace);
        Self {
            reported: vec![None; shards.len()],
            shards,
            newest: None,
            known: HashMap::new(),
            missing,
            met_at,
            zones: Zones::new(grace),
            connection_grace: Duration::from_secs(config.connection_grace_s.into()),
        }
    }

    /// Sends `view` to the shards. Returns whether all of them now know of another node.
    pub(super) fn update(&mut self, view: &View) -> bool {
        let view = &View { members: view.judged_members().collect(), ..view.clone() };
        let state = view.verdicts.of(view.me.id).state;
        let present = view.members.iter().filter(|member| member.status.is_present() && state.works());
        let mut others: Vec<_> = present.filter_map(|member| self.node(&member.announcement)).collect();
        bifro_core::sort::by_key(&mut others, |node| node.idx);
        let members = view.members.iter().filter(|member| belongs(member)).map(|member| &member.announcement);
        let belonging = |of: &Announcement| Belonging { id: of.id, duties: of.duties };
        let mut members: Vec<_> = members.chain([&view.me]).map(belonging).collect();
        bifro_core::sort::by_key(&mut members, |member| member.id);
        members.dedup_by_key(|member| member.id);
        let away = away(view, Instant::now() < self.met_at);
        let traffic = Arc::new(traffic(&view.records));
        let spread = self.zones.spread(Instant::now(), view, &traffic.places);
        let (grace, levels) = (self.connection_grace, view.levels());
        let nodes = Nodes { me: view.me.id, state, others, members, away, traffic, spread, grace, levels };
        if self.newest.as_deref() != Some(&nodes) {
            self.newest = Some(Arc::new(nodes));
        }
        // Nodes that have founded no cluster are all volatile, and each keeps its own sessions.
        self.warn_of_missing_roles(if view.cluster.is_some() { Roles::NONE } else { Roles::INBOX });
        let Some(newest) = &self.newest else { return false };
        for (shard, reported) in self.shards.iter().zip(&mut self.reported) {
            // A mailbox that is full now is tried again within a second.
            if reported.as_ref().is_none_or(|reported| !Arc::ptr_eq(reported, newest))
                && shard.send(Command::Nodes(newest.clone())).is_ok()
            {
                *reported = Some(newest.clone());
            }
        }
        !newest.others.is_empty() && self.reported.iter().flatten().all(|reported| Arc::ptr_eq(reported, newest))
    }

    /// Warns once a role has been missing for a while.
    fn warn_of_missing_roles(&mut self, needless: Roles) {
        let Some(nodes) = &self.newest else { return };
        let has = |role: Roles| needless.has(role) || nodes.members.iter().any(|member| member.duties.roles.has(role));
        let missing = NEEDED.iter().filter(|(role, _)| !has(*role)).fold(Roles::NONE, |all, (role, _)| all.with(*role));
        let (before, since, reported) = self.missing;
        if missing != before {
            self.missing = (missing, Instant::now(), Roles::NONE);
        } else if reported != missing && since.elapsed() >= MISSING_ROLE_DELAY {
            self.missing.2 = missing;
            for (_, what) in NEEDED.iter().filter(|(role, _)| missing.has(*role)) {
                tracing::warn!("no node of the cluster has the role {what}");
            }
        }
    }

    fn node(&mut self, of: &Announcement) -> Option<Node> {
        let next = u16::try_from(self.known.len() + 1);
        let idx = match (self.known.get(&(of.id, of.nonce)), next) {
            (Some(&idx), _) => idx,
            (None, Ok(next)) => *self.known.entry((of.id, of.nonce)).or_insert(NodeIdx(next)),
            (None, Err(_)) => {
                tracing::error!(node = %of.id, "other nodes were started 65535 times: restart this node, so that it can accept more");
                return None;
            }
        };
        Some(of.to_node(idx))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use bifro_core::roles::Duties;
    use bifro_core::time::Instant as Moment;
    use bifro_swim::{Health, Incarnation};

    const GRACE: Duration = Duration::from_secs(60);

    fn announcement(id: u64) -> Announcement {
        let address = ([10, 0, 0, id as u8], 7946).into();
        let (incarnation, duties) = (Incarnation::default(), Duties::default());
        Announcement { id: NodeId(id), incarnation, nonce: id, address, shards: 1, health: Health::Well, duties }
    }

    fn member(id: u64, status: Status) -> Peer {
        Peer { announcement: announcement(id), status, since: Moment::default(), evicted: false }
    }

    /// What node 1 tells its shards.
    fn seen(members: Vec<Peer>, grace: Duration) -> Nodes {
        let view = View::new(None, announcement(1), members);
        let mut watcher = Watcher::new(
            Vec::new(),
            &ClusterConfig { eviction_grace_s: grace.as_secs() as u32, ..ClusterConfig::default() },
        );
        watcher.update(&view);
        watcher.newest.as_deref().expect("it has seen somebody").clone()
    }

    #[test]
    fn who_has_left_keeps_its_votes_as_one_that_died_does_until_it_is_evicted() {
        let nodes = seen(vec![member(2, Status::Left), member(3, Status::Dead), member(4, Status::Alive)], GRACE);
        assert_eq!(nodes.hosts(), [1, 2, 3, 4].map(NodeId));
        assert_eq!(nodes.others.iter().map(|node| node.id).collect::<Vec<_>>(), [NodeId(4)], "nobody else lives");
        assert_eq!(nodes.away.left, [NodeId(2)]);
        let evicted = [Status::Left, Status::Dead].map(|status| Peer { evicted: true, ..member(2, status) });
        for evicted in evicted {
            assert_eq!(seen(vec![evicted], GRACE).hosts(), [NodeId(1)]);
        }
    }

    #[test]
    fn who_was_drained_or_removed_gives_its_votes_away_at_once() {
        let mut drained = member(2, Status::Left);
        drained.announcement.duties.is_draining = true;
        let nodes = seen(vec![drained, member(3, Status::Removed)], GRACE);
        assert_eq!(nodes.members.iter().map(|member| member.id).collect::<Vec<_>>(), [NodeId(1)]);
        assert_eq!([2, 3, 4].map(|id| nodes.may_come(NodeId(id))), [false, false, true], "4 was not met yet");
    }

    #[test]
    fn whoever_was_not_met_within_the_grace_is_not_expected() {
        assert!(!seen(vec![member(2, Status::Alive)], Duration::ZERO).may_come(NodeId(4)));
    }

    #[test]
    fn who_has_died_is_replaced_by_one_that_lives_at_its_address() {
        let mut newcomer = member(4, Status::Alive);
        newcomer.announcement.address = announcement(3).address;
        let nodes = seen(vec![member(2, Status::Dead), member(3, Status::Dead), newcomer], GRACE);
        assert_eq!(nodes.away.replaced, [NodeId(3)]);
        assert_eq!(nodes.hosts(), [1, 2, 3, 4].map(NodeId), "it may come back at another address");
    }
}
