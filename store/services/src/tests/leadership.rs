//! A leader and its broadcasts, on simulated storage.

use super::*;
use crate::leaderships::Notice;
use crate::wire::Remote;
use crate::wire::tests::{decoded, encoded};
use bifro_core::ids::{ClusterId, NodeId};
use bifro_core::nodes::{Member, Node as Other, Nodes};
use bifro_core::ports::{InboxOwner, Origin, PortError};
use bifro_core::roles::Duties;
use bifro_core::timing::{FANOUT_REPORT_INTERVAL, FANOUT_REPORT_LASTS, ORIGINS_FENCED_FOR};
use bifro_core::version::LinkVersion;
use bifro_genesis::ClusterGenesis;
use bifro_store::fatal::Fatal;
use bifro_store::host::{Disk, Node, Replication, StoreConfig};
use bifro_store::kv::{FjallConfig, SpaceLimits};
use bifro_store::wal::WalConfig;

const ME: NodeId = NodeId(1);
const OTHER: NodeIdx = NodeIdx(1);

struct Alone {
    services: RangeServices,
    storage: Node,
    tenant: Arc<TenantCtx>,
    now: Instant,
}

impl Alone {
    fn new() -> Self {
        let quota = Arc::new(Quota::new(&QuotaLimits::default()));
        let tenant = Arc::new(TenantCtx { idx: TENANT, name: "t".into(), settings: TenantSettings::default(), quota });
        let genesis = ClusterGenesis { cluster: ClusterId(1), seed: 1, ranges: 1, founders: vec![ME] };
        let (wal, kv, space) = (WalConfig::default(), FjallConfig::default(), SpaceLimits::default());
        let config = StoreConfig { wal, kv, space, replication: Replication::default() };
        let fatal: Fatal = Arc::new(|reason| panic!("{reason}"));
        let storage = Node::simulated(ME, genesis, &Disk::default(), config, fatal.clone()).expect("nothing is wrong");
        let placement = Placement { shard: ShardId(0), shards: 1, metrics: Arc::default(), cells: Cells::new(1) };
        let (now, found) = (Instant::from_micros(1_000_000), tenant.clone());
        let services = RangeServices::clustered(
            placement,
            &storage,
            Arc::new(|| {}),
            fatal,
            now,
            Arc::new(move |_| found.clone()),
        );
        let mut services = services.expect("nothing is wrong");
        services.set_tenant(tenant.clone());
        Self { services, storage, tenant, now }
    }

    /// Runs turns and all storage work, and returns the completions.
    fn run_until_idle(&mut self) -> Vec<Completion> {
        let mut out = Out::default();
        for _ in 0..20 {
            self.services.poll(self.now);
            self.services.end_turn(self.now);
            self.services.drain(&mut out);
            self.services.validate();
            if self.storage.begin_write() {
                self.storage.finish_write();
            }
            while self.storage.do_job() {}
        }
        out.completions
    }

    /// Leads its range, and has a link to a node that holds no replica yet.
    fn linked() -> Self {
        let mut alone = Self::new();
        alone.run_until_idle();
        let (address, duties) = (([127, 0, 0, 1], 1).into(), Duties::default());
        let other = Other { idx: OTHER, id: NodeId(2), nonce: 1, address, shards: 1, duties, is_well: true };
        alone.services.set_nodes(alone.now, &Arc::new(Nodes { others: vec![other], ..Nodes::alone(ME) }));
        alone.services.link_up(alone.now, Via::To(OTHER), LinkVersion::NEWEST);
        alone
    }

    /// Hands over a message for so many sessions that the next one has to wait.
    fn broadcast(&mut self, req: u64, origin: Option<Origin>) {
        let (places, message) = (vec![(slot(0), 0); 10_000].into(), message("all", "x", QoS::AtLeastOnce));
        let insertion = Insertion { range: RangeIdx(0), tenant: TENANT, places, message, origin, worst: None };
        self.services.insert(self.now, ReqId(req), insertion);
    }

    /// Lets time pass, and counts the reports of broadcasts that go to the other node.
    fn reports_after(&mut self, time: Duration) -> usize {
        self.now = self.now + time;
        self.services.handle_timeout(self.now);
        let mut out = Out::default();
        self.services.drain(&mut out);
        let is_report = |send: &&RemoteSend| matches!(decoded(&send.bytes), Some(Remote::Notice(Notice::FansOut)));
        out.remote.iter().filter(is_report).count()
    }

    fn keeps_leaders(&mut self, after: Duration, nodes: &Nodes) -> bool {
        let leaderships = self.services.leaderships.as_mut().expect("it is clustered");
        leaderships.balancer.waits_for_fanouts(self.now + after, nodes)
    }
}

/// Subscribes a session, and waits for the answer.
fn subscribed() -> Alone {
    let mut alone = Alone::new();
    alone.run_until_idle();
    let (client, conn) = (client("c"), conn(ShardId(0), 1));
    let tenant = alone.tenant.clone();
    alone.services.attach(alone.now, ReqId(1), conn, &client, &tenant, AttachTerms::default());
    let attached = alone.run_until_idle().into_iter().find_map(|completion| match completion {
        Completion::Inbox(_, InboxAnswer::Attached(Ok(attached))) => Some(attached),
        _ => None,
    });
    let attached = attached.expect("this node leads");
    let inbox = attached.inbox.expect("it is attached");
    let owner = InboxOwner { conn, client: &client, tenant: TENANT, inbox, epoch: attached.epoch };
    alone.services.ask_inbox(
        alone.now,
        ReqId(2),
        owner.inbox.0,
        InboxRequest::Subscribe { owner: owner.claim(), filter: "a".into(), options: QOS1, wants_retained: false },
    );
    let is_answer = |completion: &_| matches!(completion, Completion::Inbox(_, InboxAnswer::Subscribed(Ok(answer))) if !answer.existed);
    assert!(alone.run_until_idle().iter().any(is_answer));
    alone
}

#[test]
fn a_route_outlives_the_leadership() {
    let mut alone = subscribed();
    let RangeServices { cx, inbox, dist, leaderships, .. } = &mut alone.services;
    leaderships.as_mut().expect("it is clustered").step_down(cx, inbox, dist, RangeIdx(0));
    alone.services.run_local(alone.now);
    assert!(!alone.services.cluster().are_ranges_led);
    assert_eq!(alone.services.dist.table.section().count(), 1);
    assert!(alone.services.dist.exports.is_empty(), "it belongs to the range, not to the node");
}

#[test]
fn a_range_opens_at_the_next_timeout_after_another_thread_has_fetched_the_settings() {
    let mut alone = Alone::new();
    alone.storage.cells().set_lacks_settings(true);
    alone.run_until_idle();
    let due_at = alone.services.next_timeout().expect("the balancer runs from time to time");
    alone.storage.cells().set_lacks_settings(false);
    assert_eq!(alone.services.next_timeout(), Some(due_at));
    assert!(!alone.services.cluster().are_ranges_led);
    alone.services.handle_timeout(due_at);
    alone.now = alone.now.max(due_at);
    alone.run_until_idle();
    assert!(alone.services.cluster().are_ranges_led);
}

#[test]
fn other_nodes_are_told_again_and_again_while_broadcasts_wait() {
    let mut alone = Alone::linked();
    alone.broadcast(1, None);
    assert_eq!(alone.reports_after(Duration::ZERO), 0, "it has not waited");
    alone.broadcast(2, None);
    let half = FANOUT_REPORT_INTERVAL / 2;
    assert_eq!([Duration::ZERO, half, half].map(|time| alone.reports_after(time)), [1, 0, 1]);
    assert!(alone.keeps_leaders(Duration::ZERO, &Nodes::alone(ME)));
    alone.run_until_idle();
    assert_eq!([Duration::ZERO, FANOUT_REPORT_INTERVAL].map(|time| alone.reports_after(time)), [0, 0]);
}

#[test]
fn leaders_stay_for_a_while_after_another_node_reports_broadcasts_unless_this_one_drains() {
    let (mut alone, nodes) = (Alone::linked(), Nodes::alone(ME));
    assert!(!alone.keeps_leaders(Duration::ZERO, &nodes));
    let report = encoded(&Remote::Notice(Notice::FansOut));
    assert!(alone.services.receive_remote(alone.now, Via::From(OTHER, ShardId(0)), None, &report));
    let times = [FANOUT_REPORT_LASTS / 2, FANOUT_REPORT_LASTS];
    assert_eq!(times.map(|after| alone.keeps_leaders(after, &nodes)), [true, false]);
    let members = vec![Member { id: ME, duties: Duties { is_draining: true, ..Duties::default() } }];
    assert!(!alone.keeps_leaders(Duration::ZERO, &Nodes { members, ..nodes }));
}

#[test]
fn a_broadcast_of_qos_2_waits_its_turn_and_is_refused_if_it_was_given_up_long_before() {
    let mut alone = Alone::new();
    alone.run_until_idle();
    let origin = |inbox| Origin::new((RangeIdx(0), slot(inbox)), 1, 1, 1);
    alone.broadcast(1, None);
    alone.broadcast(2, Some(origin(1)));
    alone.services.ask_inbox(
        alone.now,
        ReqId(3),
        RangeIdx(0),
        InboxRequest::Forget { origin: origin(1), in_doubt: true },
    );
    // Another publish is forgotten when that fence would be over.
    alone.now = alone.now + ORIGINS_FENCED_FOR;
    alone.services.ask_inbox(
        alone.now,
        ReqId(4),
        RangeIdx(0),
        InboxRequest::Forget { origin: origin(2), in_doubt: false },
    );
    let inserted = |completion| match completion {
        Completion::Insert(InsertAnswer::Inserted { req, result }) => Some((req.0, result)),
        _ => None,
    };
    assert_eq!(alone.run_until_idle().into_iter().filter_map(inserted).collect::<Vec<_>>(), [(1, Ok(()))]);
    alone.services.handle_timeout(alone.now);
    let late = alone.run_until_idle().into_iter().find_map(inserted);
    assert_eq!(late, Some((2, Err(PortError::NotOwner))));
}
