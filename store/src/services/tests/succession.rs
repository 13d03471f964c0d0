//! Three nodes with one range, on simulated storage: who takes it over while one of them is cold.

use super::*;
use crate::fatal::Fatal;
use crate::host::{Disk, Node, Replication, StoreConfig};
use crate::kv::{FjallConfig, SpaceLimits};
use crate::services::ranges::inbox_id;
use crate::wal::WalConfig;
use bifro_core::ids::{ClusterId, NodeId};
use bifro_core::nodes::{Member, Node as Other, Nodes};
use bifro_core::ranges::RangeCommand;
use bifro_core::roles::Duties;
use bifro_core::timing::LEADERS_BALANCED_AFTER;
use bifro_core::version::LinkVersion;
use bifro_genesis::ClusterGenesis;
use bifro_range::inbox::SESSION_KEYS;

const IDS: [NodeId; 3] = [NodeId(1), NodeId(2), NodeId(3)];
const TICK: Duration = Duration::from_millis(10);
/// Long enough for a report to come or lapse, and for a transfer.
const A_WHILE: Duration = Duration::from_secs(6);

struct Trio {
    nodes: Vec<(RangeServices, Node)>,
    now: Instant,
    /// This node's standby starts again in every turn.
    cold: Option<usize>,
}

/// The index by which the others know a node.
const fn idx(at: usize) -> NodeIdx {
    NodeIdx(at as u16 + 1)
}

fn start(at: usize, now: Instant) -> (RangeServices, Node) {
    let genesis = ClusterGenesis { cluster: ClusterId(1), seed: 1, ranges: 1, founders: IDS.to_vec() };
    let (wal, kv, space) = (WalConfig::default(), FjallConfig::default(), SpaceLimits::default());
    let config = StoreConfig { wal, kv, space, replication: Replication::default() };
    let fatal: Fatal = Arc::new(|reason| panic!("{reason}"));
    let storage = Node::simulated(IDS[at], genesis, &Disk::default(), config, fatal.clone()).expect("nothing is wrong");
    let placement = Placement { shard: ShardId(0), shards: 1, metrics: Arc::default(), cells: Cells::new(1) };
    let no_tenant = Arc::new(|_: &str| unreachable!("there are no sessions"));
    let services = RangeServices::clustered(placement, &storage, Arc::new(|| {}), fatal, now, no_tenant);
    let mut services = services.expect("nothing is wrong");
    let (address, duties) = (([127, 0, 0, 1], 1).into(), Duties::default());
    let peers = || (0..3).filter(|peer| *peer != at);
    let other = |at| Other { idx: idx(at), id: IDS[at], nonce: 1, address, shards: 1, duties, is_well: true };
    let (others, members) = (peers().map(other).collect(), IDS.map(|id| Member { id, duties }).to_vec());
    services.set_nodes(now, &Arc::new(Nodes { others, members, ..Nodes::alone(IDS[at]) }));
    for via in peers().flat_map(|peer| [Via::To(idx(peer)), Via::From(idx(peer), ShardId(0))]) {
        services.link_up(now, via, LinkVersion::QUEUES);
    }
    (services, storage)
}

impl Trio {
    fn new() -> Self {
        let now = Instant::from_micros(1_000_000);
        let mut trio = Self { nodes: (0..3).map(|at| start(at, now)).collect(), now, cold: None };
        trio.pass(A_WHILE);
        trio
    }

    fn pass(&mut self, time: Duration) {
        let end = self.now + time;
        while self.now < end {
            self.now = self.now + TICK;
            (0..3).for_each(|at| self.turn(at));
        }
    }

    fn turn(&mut self, at: usize) {
        let (now, mut out, (services, storage)) = (self.now, Out::default(), &mut self.nodes[at]);
        services.begin_turn(now);
        services.poll(now);
        if self.cold == Some(at) {
            services.cx.host.as_mut().expect("it stores").keep_standby(inbox_id(RangeIdx(0)), SESSION_KEYS);
        }
        services.handle_timeout(now);
        services.end_turn(now);
        services.drain(&mut out);
        if storage.begin_write() {
            storage.finish_write();
        }
        while storage.do_job() {}
        for RemoteSend { via, tenant, bytes, .. } in out.remote {
            let (to, via) = match via {
                Via::To(to) => (to, Via::From(idx(at), ShardId(0))),
                Via::From(to, _) => (to, Via::To(idx(at))),
            };
            assert!(self.nodes[usize::from(to.0) - 1].0.receive_remote(now, via, tenant, &bytes));
        }
    }

    fn leader(&self) -> usize {
        let serves = |(services, _): &(RangeServices, Node)| services.inbox.serves(&services.cx, RangeIdx(0));
        self.nodes.iter().position(serves).expect("somebody leads")
    }

    fn hand_over(&mut self) {
        let leader = self.leader();
        self.nodes[leader].0.hand_over(self.now, A_WHILE);
        self.pass(A_WHILE);
    }
}

#[test]
fn a_node_that_stops_prefers_a_warm_successor() {
    for (cold, warm) in [(1, 2), (2, 1)] {
        let mut trio = Trio::new();
        let first = trio.leader();
        trio.cold = Some((first + cold) % 3);
        trio.pass(A_WHILE);
        trio.hand_over();
        assert_eq!(trio.leader(), (first + warm) % 3);
    }
}

#[test]
fn the_balancer_gives_no_range_back_to_a_node_that_stops() {
    let mut trio = Trio::new();
    trio.pass(LEADERS_BALANCED_AFTER);
    let preferred = trio.leader();
    trio.hand_over();
    assert_ne!(trio.leader(), preferred);
}

#[test]
fn the_balancer_waits_until_the_preferred_leader_is_warm() {
    let mut trio = Trio::new();
    let preferred = trio.leader();
    trio.cold = Some(preferred);
    trio.nodes[preferred].0.operate(trio.now, RangeCommand::Lead(inbox_id(RangeIdx(0)), IDS[(preferred + 1) % 3]));
    trio.pass(LEADERS_BALANCED_AFTER);
    assert_ne!(trio.leader(), preferred);
    trio.cold = None;
    trio.pass(A_WHILE);
    assert_eq!(trio.leader(), preferred);
}
