//! Three nodes on simulated storage: who takes a range over while one of them is cold, busy or far away.

use super::*;
use crate::leaderships::Notice;
use crate::ranges::inbox_id;
use crate::wire::Remote;
use crate::wire::tests::decoded;
use bifro_core::delayed::Delay;
use bifro_core::ids::{ClusterId, NodeId};
use bifro_core::nodes::{Member, Node as Other, Nodes};
use bifro_core::ports::Completion;
use bifro_core::ranges::RangeCommand;
use bifro_core::roles::Duties;
use bifro_core::timing::LEADERS_BALANCED_AFTER;
use bifro_core::version::LinkVersion;
use bifro_genesis::ClusterGenesis;
use bifro_range::inbox::SESSION_KEYS;
use bifro_range::record::DelayEnvelope;
use bifro_store::fatal::Fatal;
use bifro_store::host::{Disk, Node, Replication, StoreConfig};
use bifro_store::kv::{FjallConfig, SpaceLimits};
use bifro_store::wal::WalConfig;

const IDS: [NodeId; 3] = [NodeId(1), NodeId(2), NodeId(3)];
const TICK: Duration = Duration::from_millis(10);
/// Long enough for a report to come or lapse, and for a transfer.
const A_WHILE: Duration = Duration::from_secs(6);

struct Trio {
    nodes: Vec<(RangeServices, Node)>,
    now: Instant,
    /// This node's standby starts again in every turn.
    cold: Option<usize>,
    /// This node never says that it has settled.
    busy: Option<usize>,
    /// The nodes that have sent a delayed message.
    senders: Vec<usize>,
}

/// The index by which the others know a node.
const fn idx(at: usize) -> NodeIdx {
    NodeIdx(at as u16 + 1)
}

fn start(at: usize, ranges: u16, now: Instant) -> (RangeServices, Node) {
    let genesis = ClusterGenesis { cluster: ClusterId(1), seed: 1, ranges, founders: IDS.to_vec() };
    let (wal, kv, space) = (WalConfig::default(), FjallConfig::default(), SpaceLimits::default());
    let config = StoreConfig { wal, kv, space, replication: Replication::default() };
    let fatal: Fatal = Arc::new(|reason| panic!("{reason}"));
    let storage = Node::simulated(IDS[at], genesis, &Disk::default(), config, fatal.clone()).expect("nothing is wrong");
    let placement = Placement { shard: ShardId(0), shards: 1, metrics: Arc::default(), cells: Cells::new(1) };
    let quota = Quota::new(&QuotaLimits::default()).into();
    let tenant = Arc::new(TenantCtx { idx: TENANT, name: "t".into(), settings: TenantSettings::default(), quota });
    let found = tenant.clone();
    let services =
        RangeServices::clustered(placement, &storage, Arc::new(|| {}), fatal, now, Arc::new(move |_| found.clone()));
    let mut services = services.expect("nothing is wrong");
    services.set_tenant(tenant);
    let (address, duties) = (([127, 0, 0, 1], 1).into(), Duties::default());
    let peers = || (0..3).filter(|peer| *peer != at);
    let other = |at| Other { idx: idx(at), id: IDS[at], nonce: 1, address, shards: 1, duties, is_well: true };
    let (others, members) = (peers().map(other).collect(), IDS.map(|id| Member { id, duties }).to_vec());
    services.set_nodes(now, &Arc::new(Nodes { others, members, ..Nodes::alone(IDS[at]) }));
    for via in peers().flat_map(|peer| [Via::To(idx(peer)), Via::From(idx(peer), ShardId(0))]) {
        services.link_up(now, via, LinkVersion::NEWEST);
    }
    (services, storage)
}

impl Trio {
    fn new() -> Self {
        Self::with_ranges(1)
    }

    fn with_ranges(ranges: u16) -> Self {
        let now = Instant::from_micros(1_000_000);
        let nodes = (0..3).map(|at| start(at, ranges, now)).collect();
        let mut trio = Self { nodes, now, cold: None, busy: None, senders: Vec::new() };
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
        for completion in out.completions {
            match completion {
                // There are no publishes that a transfer could wait for.
                Completion::SettleRange { token, .. } => services.range_settled(token),
                Completion::Due(DuePublish::Delayed(_)) => self.senders.push(at),
                _ => {}
            }
        }
        if storage.begin_write() {
            storage.finish_write();
        }
        while storage.do_job() {}
        for RemoteSend { via, tenant, bytes, .. } in out.remote {
            if self.busy == Some(at) && matches!(decoded(&bytes), Some(Remote::Notice(Notice::Settled { .. }))) {
                continue;
            }
            let (to, via) = match via {
                Via::To(to) => (to, Via::From(idx(at), ShardId(0))),
                Via::From(to, _) => (to, Via::To(idx(at))),
            };
            assert!(self.nodes[usize::from(to.0) - 1].0.receive_remote(now, via, tenant, &bytes));
        }
    }

    /// Lets 100 s pass, in which `far` is `far_ms` from the others, and these are `near_ms` apart. Most round trips
    /// of `far` take much longer. Returns the leaders of that time.
    fn keep_apart(&mut self, far: usize, far_ms: u64, near_ms: u64) -> Vec<usize> {
        let mut leaders = Vec::new();
        for second in 0..100 {
            for (from, to) in [(0, 1), (1, 0), (0, 2), (2, 0), (1, 2), (2, 1)] {
                let ms = if [from, to].contains(&far) { far_ms + second % 8 * 100 } else { near_ms };
                self.nodes[from].0.note_round_trip(idx(to), Duration::from_millis(ms));
            }
            self.pass(Duration::from_secs(1));
            leaders.extend(self.nodes.iter().position(|(node, _)| node.inbox.serves(&node.cx, RangeIdx(0))));
        }
        leaders.dedup();
        leaders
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
fn a_node_that_stops_sends_the_delayed_messages_of_the_ranges_that_wait_for_their_wave() {
    let mut trio = Trio::with_ranges(48);
    let (now, message, stopping) = (trio.now, message("a", "", QoS::AtLeastOnce), &mut trio.nodes[0].0);
    let last = (0..48).map(RangeIdx).rfind(|range| stopping.inbox.serves(&stopping.cx, *range)).expect("it leads some");
    let envelope = DelayEnvelope::new(Delay::For(Duration::from_millis(500)), &message.view(), &client("c"), now, now);
    let (places, message) = ([].into(), envelope.around(&message.view()).to_message());
    stopping.insert(
        now,
        ReqId(1),
        Insertion { range: last, tenant: TENANT, places, message, origin: None, worst: None },
    );
    stopping.hand_over(now, 10 * A_WHILE);
    // The first wave waits for this node.
    trio.busy = Some(1);
    trio.pass(Duration::from_secs(1));
    assert_eq!(trio.senders, [0]);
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

#[test]
fn a_change_that_cannot_settle_is_given_up_unless_the_leader_stops() {
    let mut trio = Trio::new();
    let first = trio.leader();
    trio.busy = Some((first + 2) % 3);
    trio.nodes[first].0.operate(trio.now, RangeCommand::Lead(inbox_id(RangeIdx(0)), IDS[(first + 1) % 3]));
    trio.pass(A_WHILE);
    assert_eq!((trio.leader(), trio.nodes[first].0.cx.metrics.transfers_overdue.read()), (first, 1));
    assert!(trio.nodes.iter().all(|(node, _)| node.cx.metrics.transfer_holds_expired.read() == 0));
    trio.hand_over();
    assert_ne!(trio.leader(), first);
}

#[test]
fn a_far_node_leads_only_if_no_other_is_clearly_nearer() {
    let mut trio = Trio::new();
    let first = trio.leader();
    for (far_ms, near_ms) in [(1, 1), (40, 1), (150, 150)] {
        assert_eq!(trio.keep_apart(first, far_ms, near_ms), [first], "{far_ms} ms");
    }
    let [_, second] = trio.keep_apart(first, 150, 1)[..] else { panic!("the range must move once") };
    assert_eq!([first, second].map(|at| trio.nodes[at].0.cx.metrics.ranges_distant.read()), [1, 0]);
    assert_eq!(trio.keep_apart(first, 40, 1), [second]);
    assert_eq!(trio.keep_apart(first, 1, 1), [second, first]);
}

#[test]
fn a_node_that_stops_prefers_a_near_successor() {
    for (far, near) in [(1, 2), (2, 1)] {
        let mut trio = Trio::new();
        let first = trio.leader();
        trio.keep_apart((first + far) % 3, 150, 1);
        trio.hand_over();
        assert_eq!(trio.leader(), (first + near) % 3);
    }
}
