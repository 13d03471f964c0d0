//! Invariants across several nodes, while links fail and nodes die.

mod catching_up;
mod client_ids;
mod copying;
mod lease;
mod replicas;
mod returning;
mod roles;
mod users;

use super::*;
use bifro_core::ids::NodeId;
use bifro_core::nodes::{Away, Member, Node, Nodes};
use bifro_core::ports::{GroupName, Receiver};
use bifro_core::roles::Duties;
use bifro_core::timing::CONNECTION_GRACE;
use bifro_core::timing::{LINK_LAPSE, ROUTE_LEASE_OVER};
use bifro_core::traffic::Traffic;
use bifro_core::version::LinkVersion;
use bifro_mqtt::topic::filter_matches;

const TOPICS: [&str; 4] = ["a/1", "a/2", "b", "c/d"];
const FILTERS: [&str; 6] = ["a/1", "a/+", "b/#", "+/1", "#", "c/d"];

/// The link of a shard to a node, and its two queues.
#[derive(Default)]
struct Link {
    is_up: bool,
    there: VecDeque<RemoteSend>,
    back: VecDeque<RemoteSend>,
}

/// Names a link: from which node and shard to which node.
type Key = (usize, u16, usize);

/// Node i is counted as i + 1 by all others.
struct Cluster {
    nodes: Vec<Sim>,
    lives: Vec<bool>,
    duties: Vec<Duties>,
    /// The node that reports itself as impaired.
    impaired: Option<usize>,
    traffic: Arc<Traffic>,
    links: BTreeMap<Key, Link>,
    /// Of the links that come up from now on.
    rng: Prng,
}

const fn idx(node: usize) -> NodeIdx {
    NodeIdx(node as u16 + 1)
}

const fn index(node: NodeIdx) -> usize {
    node.0 as usize - 1
}

impl Cluster {
    /// Nodes of 1, 2, 3, 1... shards, all linked.
    fn new(seed: u64, nodes: usize) -> Self {
        let shards = |node: usize| node as u16 % 3 + 1;
        let sim = |node| {
            let mut sim = Sim::new(seed + node as u64, shards(node));
            sim.shards = sim.shards.into_iter().map(|services| services.join(NodeId(node as u64 + 100))).collect();
            sim
        };
        let mut cluster = Self {
            nodes: (0..nodes).map(sim).collect(),
            lives: vec![true; nodes],
            duties: vec![Duties::default(); nodes],
            impaired: None,
            traffic: Arc::default(),
            links: BTreeMap::new(),
            rng: Prng::new(seed),
        };
        for from in 0..nodes {
            for to in (0..nodes).filter(|&to| to != from) {
                for shard in 0..shards(from) {
                    cluster.links.insert((from, shard, to), Link::default());
                }
            }
        }
        cluster.announce_nodes();
        for key in cluster.links.keys().copied().collect::<Vec<_>>() {
            cluster.link(key);
        }
        cluster.run_until_idle();
        cluster
    }

    fn pick(&mut self, bound: usize) -> usize {
        self.rng.below(bound as u64) as usize
    }

    fn call<R>(
        &mut self,
        node: usize,
        shard: ShardId,
        call: impl FnOnce(&mut RangeServices, Instant, &TenantCtx) -> R,
    ) -> R {
        let result = self.nodes[node].call(shard, call);
        self.post(node);
        result
    }

    /// Moves a node's outgoing messages into the links that are up.
    fn post(&mut self, node: usize) {
        while let Some((shard, send)) = self.nodes[node].remote.pop_front() {
            match send.via {
                Via::To(to) => {
                    let link = self.links.get_mut(&(node, shard.0, index(to))).expect("all have links to all");
                    if link.is_up {
                        link.there.push_back(send);
                    }
                }
                Via::From(from, of) => {
                    let is_here = self.lands_on(of.0, node) == shard;
                    let link = self.links.get_mut(&(index(from), of.0, node)).expect("all have links to all");
                    if link.is_up && is_here {
                        link.back.push_back(send);
                    }
                }
            }
        }
    }

    /// Where a shard's link to a node arrives.
    fn lands_on(&self, shard: u16, to: usize) -> ShardId {
        ShardId(shard % self.nodes[to].shards.len() as u16)
    }

    fn link(&mut self, (from, shard, to): Key) {
        self.links.insert((from, shard, to), Link { is_up: true, ..Link::default() });
        let (end, version) = (self.lands_on(shard, to), LinkVersion::NEWEST);
        self.call(to, end, |services, now, _| services.link_up(now, Via::From(idx(from), ShardId(shard)), version));
        self.call(from, ShardId(shard), |services, now, _| services.link_up(now, Via::To(idx(to)), version));
    }

    /// Cuts a link. Only the dialling side notices.
    fn cut(&mut self, (from, shard, to): Key) {
        self.links.insert((from, shard, to), Link::default());
        self.call(from, ShardId(shard), |services, now, _| services.link_down(now, Via::To(idx(to))));
    }

    fn notice(&mut self, (from, shard, to): Key) {
        let end = self.lands_on(shard, to);
        self.call(to, end, |services, now, _| services.link_down(now, Via::From(idx(from), ShardId(shard))));
    }

    fn announce_nodes(&mut self) {
        let lives = self.lives.clone();
        self.set_views(|_, other| lives[other]);
    }

    /// Gives each node its view of which other nodes are alive.
    fn set_views(&mut self, sees: impl Fn(usize, usize) -> bool) {
        for me in 0..self.nodes.len() {
            let others = (0..self.nodes.len()).filter(|&node| node != me && sees(me, node)).map(|node| Node {
                idx: idx(node),
                id: NodeId(node as u64 + 100),
                nonce: 1,
                address: ([127, 0, 0, 1], 1).into(),
                shards: self.nodes[node].shards.len() as u16,
                duties: self.duties[node],
                is_well: self.impaired != Some(node),
            });
            let member = |node: usize| Member { id: NodeId(node as u64 + 100), duties: self.duties[node] };
            let members = (0..self.nodes.len()).map(member).collect();
            let nodes = Arc::new(Nodes {
                levels: Default::default(),
                state: Default::default(),
                me: NodeId(me as u64 + 100),
                others: others.collect(),
                members,
                away: Away::default(),
                traffic: self.traffic.clone(),
                spread: Default::default(),
                grace: CONNECTION_GRACE,
            });
            for shard in 0..self.nodes[me].shards.len() as u16 {
                self.call(me, ShardId(shard), |services, now, _| services.set_nodes(now, &nodes));
            }
        }
    }

    fn kill(&mut self, node: usize) {
        self.lives[node] = false;
        for ((from, _, to), link) in &mut self.links {
            if *from == node || *to == node {
                *link = Link::default();
            }
        }
        self.announce_nodes();
    }

    /// Delivers one message inside some node or over some link. False if there is none.
    fn step(&mut self) -> bool {
        let mut busy: Vec<Result<usize, (Key, bool)>> = Vec::new();
        for (node, sim) in self.nodes.iter().enumerate().filter(|(node, _)| self.lives[*node]) {
            if sim.mesh.values().any(|queue| !queue.is_empty()) {
                busy.push(Ok(node));
            }
        }
        for (&key, link) in &self.links {
            busy.extend((!link.there.is_empty()).then_some(Err((key, true))));
            busy.extend((!link.back.is_empty()).then_some(Err((key, false))));
        }
        if busy.is_empty() {
            return false;
        }
        match busy[self.pick(busy.len())] {
            Ok(node) => {
                self.nodes[node].step();
                self.post(node);
            }
            Err((key, there)) => self.carry(key, there),
        }
        true
    }

    fn carry(&mut self, (from, shard, to): Key, there: bool) {
        let end = self.lands_on(shard, to);
        let link = self.links.get_mut(&(from, shard, to)).expect("it is there");
        let queue = if there { &mut link.there } else { &mut link.back };
        let send = queue.pop_front().expect("it is busy");
        let (node, at, via) = match there {
            true => (to, end, Via::From(idx(from), ShardId(shard))),
            false => (from, ShardId(shard), Via::To(idx(to))),
        };
        let read = self.call(node, at, |services, now, _| services.receive_remote(now, via, send.tenant, &send.bytes));
        assert!(read, "{via:?}");
    }

    /// Delivers all messages and finishes all syncs.
    fn run_until_idle(&mut self) {
        while self.step() || self.run_due_timers() {}
    }

    /// Runs the timers that are due. Returns false if there are none.
    fn run_due_timers(&mut self) -> bool {
        let mut worked = false;
        for node in 0..self.nodes.len() {
            for shard in 0..self.nodes[node].shards.len() {
                let now = self.nodes[node].now;
                if self.nodes[node].shards[shard].next_timeout().is_some_and(|at| at <= now) {
                    self.call(node, ShardId(shard as u16), |services, now, _| services.handle_timeout(now));
                    worked = true;
                }
            }
        }
        worked
    }

    fn advance(&mut self, secs: u64) {
        self.advance_by(Duration::from_secs(secs));
    }

    fn advance_by(&mut self, by: Duration) {
        for node in 0..self.nodes.len() {
            self.nodes[node].advance_by(by);
            self.post(node);
        }
        self.run_until_idle();
    }

    fn completed(&mut self, node: usize) -> Vec<Completion> {
        self.nodes[node].take_completed().into_iter().map(|(_, completion)| completion).collect()
    }

    /// The nodes that a publish on this shard goes to, because they have subscribers or are unsynced.
    fn reached(&mut self, node: usize, shard: ShardId, topic: &str) -> (Vec<usize>, bool) {
        let matches = self.call(node, shard, |services, _, tenant| services.matches(tenant.idx, topic, &mut 0));
        let unsynced = self.nodes[node].shards[shard.index()].cluster().unsynced;
        let reached = matches.nodes.iter().chain(unsynced).map(|&node| index(node)).collect();
        (reached, !matches.live.is_empty())
    }

    /// As [`Self::reached`], on the first shard, sorted.
    fn reached_in_the_end(&mut self, node: usize, topic: &str) -> Vec<usize> {
        let mut reached = self.reached(node, ShardId(0), topic).0;
        reached.sort_unstable();
        reached.dedup();
        reached
    }

    fn subscribe(&mut self, node: usize, shard: u16, filter: &str, group: Option<&GroupName>, at: u32) -> ReqId {
        let req = self.nodes[node].req();
        let receiver = Receiver::Live { shard: ShardId(shard), slot: slot(at) };
        self.call(node, ShardId(shard), |services, now, tenant| {
            services.add_route(now, req, tenant, filter, group, receiver);
        });
        req
    }

    fn unsubscribe(&mut self, node: usize, shard: u16, filter: &str, group: Option<&GroupName>, at: u32) {
        let receiver = Receiver::Live { shard: ShardId(shard), slot: slot(at) };
        self.call(node, ShardId(shard), |services, now, tenant| {
            services.remove_route(now, tenant.idx, filter, group, receiver);
        });
    }

    /// A client id for which a node other than the first is responsible.
    fn id_managed_by(&self, node: usize) -> String {
        let nodes = self.nodes[0].shards[0].cx.links.nodes();
        let mut ids = (0..1_000).map(|n| format!("client-{n}"));
        ids.find(|id| nodes.responsible(&[b"t", id.as_bytes()]) == idx(node)).expect("each node has some")
    }

    fn connect(&mut self, node: usize, shard: u16, at: u32, id: &str) -> ReqId {
        let (req, client, conn) = (self.nodes[node].req(), client(id), conn(ShardId(shard), at));
        let register = |services: &mut RangeServices, now, tenant: &TenantCtx| {
            services.register(now, req, conn, &client, tenant);
        };
        self.call(node, ShardId(shard), register);
        req
    }

    fn disconnect(&mut self, node: usize, shard: u16, at: u32, id: &str) {
        let (client, conn) = (client(id), conn(ShardId(shard), at));
        self.call(node, ShardId(shard), |services, now, tenant| services.unregister(now, conn, &client, tenant));
    }
}

fn added(req: ReqId) -> impl Fn(&Completion) -> bool {
    move |completion| matches!(completion, Completion::RouteAdded { req: of, result: Ok(()) } if *of == req)
}

fn registered(req: ReqId) -> impl Fn(&Completion) -> bool {
    move |completion| matches!(completion, Completion::Dict(DictAnswer::Registered { req: of, .. }) if *of == req)
}

fn kicked(completions: &[Completion]) -> Vec<u32> {
    let kicked = completions.iter().filter_map(|completion| match completion {
        Completion::Dict(DictAnswer::Kick { conn }) => Some(conn.slot.index),
        _ => None,
    });
    kicked.collect()
}

/// Node, shard, filter and place of a subscriber.
type Subscriber = (usize, u16, &'static str, u32);

/// Subscribers who have their SUBACK.
type Confirmed = Vec<Subscriber>;

fn check_all_publishers(cluster: &mut Cluster, confirmed: &Confirmed) {
    for node in (0..cluster.nodes.len()).filter(|&node| cluster.lives[node]).collect::<Vec<_>>() {
        for shard in (0..cluster.nodes[node].shards.len() as u16).map(ShardId) {
            for topic in TOPICS {
                let (reached, is_live) = cluster.reached(node, shard, topic);
                for (at, _, filter, _) in confirmed.iter().filter(|(_, _, filter, _)| filter_matches(filter, topic)) {
                    let found = if *at == node { is_live } else { reached.contains(at) };
                    assert!(found, "{topic} published on {node} misses {filter} on {at}, which has its SUBACK");
                }
            }
        }
    }
}

/// Links are cut at random. The other end notices within the lease.
#[test]
fn a_publish_after_suback_matches_on_every_node_whatever_becomes_of_the_links() {
    // `cargo quick` asks for fewer cases.
    for seed in 0..u64::from(proptest::test_runner::Config::default().cases.min(60)) {
        let mut cluster = Cluster::new(seed, 3);
        let mut waiting: Vec<(ReqId, Subscriber)> = Vec::new();
        let mut confirmed = Confirmed::new();
        let mut unnoticed: Option<Key> = None;
        for step in 0..400 {
            match cluster.pick(20) {
                0..=2 => {
                    let node = cluster.pick(3);
                    let shard = cluster.pick(cluster.nodes[node].shards.len()) as u16;
                    let filter = FILTERS[cluster.pick(FILTERS.len())];
                    waiting.push((cluster.subscribe(node, shard, filter, None, step), (node, shard, filter, step)));
                }
                3 if !confirmed.is_empty() => {
                    let at = cluster.pick(confirmed.len());
                    let (node, shard, filter, at) = confirmed.swap_remove(at);
                    cluster.unsubscribe(node, shard, filter, None, at);
                }
                4 if unnoticed.is_none() => {
                    let keys: Vec<_> = cluster.links.keys().copied().collect();
                    let key = keys[cluster.pick(keys.len())];
                    cluster.cut(key);
                    unnoticed = Some(key);
                }
                5 => {
                    // The other end notices now at the latest, before the lease ends.
                    if let Some(key) = unnoticed.take() {
                        cluster.notice(key);
                        if cluster.pick(2) == 0 {
                            cluster.advance(LINK_LAPSE.as_secs());
                        }
                        cluster.link(key);
                    }
                }
                6..=8 => {
                    let (node, topic) = (cluster.pick(3), TOPICS[cluster.pick(TOPICS.len())]);
                    let shard = cluster.nodes[node].any_shard();
                    cluster.reached(node, shard, topic);
                }
                _ => {
                    for _ in 0..10 {
                        cluster.step();
                    }
                    if cluster.pick(2) == 0 {
                        cluster.run_due_timers();
                    }
                }
            }
            for node in 0..3 {
                for completion in cluster.completed(node) {
                    let Completion::RouteAdded { req, result } = completion else { continue };
                    assert_eq!(result, Ok(()));
                    let at = waiting.iter().position(|(of, (at, ..))| *of == req && *at == node).expect("asked for");
                    confirmed.push(waiting.swap_remove(at).1);
                }
            }
            check_all_publishers(&mut cluster, &confirmed);
        }
    }
}

#[test]
fn a_filter_reaches_the_other_nodes_with_its_first_subscriber_and_leaves_them_with_its_last() {
    let mut cluster = Cluster::new(1, 3);
    assert_eq!(cluster.reached_in_the_end(0, "a/1"), [], "all are synced, and nobody listens");
    for at in 0..2 {
        let req = cluster.subscribe(2, at as u16, "a/+", None, at);
        cluster.run_until_idle();
        assert!(cluster.completed(2).iter().any(added(req)));
    }
    assert_eq!(cluster.reached_in_the_end(0, "a/1"), [2]);
    assert_eq!(cluster.reached_in_the_end(1, "a/1"), [2]);
    cluster.unsubscribe(2, 0, "a/+", None, 0);
    cluster.run_until_idle();
    assert_eq!(cluster.reached_in_the_end(0, "a/1"), [2], "one is left");
    cluster.unsubscribe(2, 1, "a/+", None, 1);
    cluster.run_until_idle();
    assert_eq!(cluster.reached_in_the_end(0, "a/1"), []);
    assert!(cluster.nodes.iter().all(|node| node.gauge(|metrics| metrics.routes.read()) == 0));
}

#[test]
fn a_subscriber_waits_for_a_node_that_cannot_be_reached_until_it_dies_or_the_lease_is_over() {
    let mut cluster = Cluster::new(2, 3);
    let key = (0, 0, 1);
    cluster.cut(key);
    let req = cluster.subscribe(0, 0, "b", None, 1);
    cluster.run_until_idle();
    assert!(!cluster.completed(0).iter().any(added(req)), "node 1 still holds a lease");
    cluster.notice(key);
    cluster.advance(LINK_LAPSE.as_secs());
    assert!(cluster.completed(0).iter().any(added(req)), "node 1 knows that it does not know");
    assert_eq!(cluster.reached_in_the_end(1, "b"), [0]);
    assert_eq!(cluster.nodes[1].shards[0].cluster().unsynced, [idx(0)]);
    cluster.link(key);
    cluster.run_until_idle();
    assert!(cluster.nodes[1].shards[0].cluster().unsynced.is_empty());
    assert_eq!(cluster.reached_in_the_end(1, "b"), [0]);

    cluster.cut(key);
    let req = cluster.subscribe(0, 0, "c/d", None, 2);
    cluster.run_until_idle();
    assert!(!cluster.completed(0).iter().any(added(req)));
    cluster.kill(1);
    cluster.advance_by(ROUTE_LEASE_OVER);
    assert!(cluster.completed(0).iter().any(added(req)), "the dead need not know");
}

#[test]
fn what_was_unsubscribed_while_a_link_was_down_is_forgotten_when_it_is_up_again() {
    let mut cluster = Cluster::new(3, 2);
    cluster.subscribe(1, 0, "a/1", None, 1);
    cluster.subscribe(1, 0, "a/2", None, 2);
    cluster.run_until_idle();
    let key = (1, 0, 0);
    cluster.cut(key);
    cluster.notice(key);
    cluster.unsubscribe(1, 0, "a/1", None, 1);
    cluster.link(key);
    cluster.run_until_idle();
    assert_eq!(cluster.reached_in_the_end(0, "a/1"), []);
    assert_eq!(cluster.reached_in_the_end(0, "a/2"), [1]);
}

#[test]
fn a_group_has_its_members_of_all_nodes_on_each() {
    let mut cluster = Cluster::new(4, 3);
    let group = GroupName { name: "g".into(), ordered: false };
    for at in 0..3 {
        cluster.subscribe(2, 1, "a/1", Some(&group), at);
    }
    cluster.subscribe(0, 0, "a/1", Some(&group), 9);
    cluster.run_until_idle();
    let members = |cluster: &mut Cluster| {
        cluster.nodes[1].matches(ShardId(0), "a/1").groups.first().map_or_else(Vec::new, |group| group.members.clone())
    };
    let of = |node, shard, nth| Receiver::Remote { node: idx(node), shard: ShardId(shard), nth };
    assert_eq!(members(&mut cluster), [of(0, 0, 0), of(2, 1, 0), of(2, 1, 1), of(2, 1, 2)]);
    cluster.unsubscribe(2, 1, "a/1", Some(&group), 0);
    cluster.run_until_idle();
    assert_eq!(members(&mut cluster), [of(0, 0, 0), of(2, 1, 0), of(2, 1, 1)]);
    cluster.kill(2);
    cluster.run_until_idle();
    assert_eq!(members(&mut cluster), [of(0, 0, 0)]);
}
