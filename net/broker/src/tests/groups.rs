//! Shared groups whose members are away, busy, or have full queues: persistent sessions on two shards.

use super::nodes::Cluster;
use super::*;
use bifro_transport::links::LinkVersion;

const TOPIC: &str = "jobs";
const FILTER: &str = "$share/workers/jobs";

/// Publishers do not wait for members that are behind.
fn with_queues_of(inbox_messages_max: u32) -> Node {
    let tenant = TenantSettings { inbox_messages_max, stalled_subscriber_ms: 0, ..TenantSettings::default() };
    Node::new(Setup { shards: 2, tenant, ..Setup::default() })
}

/// Persistent sessions in one group, on both shards in turn.
fn workers(node: &mut Node, count: usize) -> Vec<Who> {
    let workers: Vec<_> = (0..count).map(|n| node.persistent(n % 2, &format!("w{n}"))).collect();
    for &worker in &workers {
        node.subscribed(worker, FILTER, QoS::AtLeastOnce);
    }
    workers
}

/// A worker connects again, and does what was kept for it.
fn comes_back(node: &mut Node, shard: usize, id: &str) -> usize {
    let who = node.accept(shard, Version::V5);
    node.send(who, &connect(Version::V5, id, &[0x11, 0, 0, 0x0e, 0x10], 0));
    node.settle();
    work_off(node, who).len()
}

/// Publishes so many jobs, all of which are acknowledged.
fn publish(node: &mut Node, office: Who, jobs: u16) {
    assert_eq!(refusals(node, office, jobs), 0);
}

/// Publishes so many jobs, and returns how many are refused.
fn refusals(node: &mut Node, office: Who, jobs: u16) -> usize {
    for job in 1..=jobs {
        node.publish(office, TOPIC, format!("{job}").as_bytes(), Some(job));
    }
    node.settle();
    let heard = node.hear(office);
    assert_eq!(heard.len(), usize::from(jobs));
    heard.iter().filter(|line| !line.ends_with("0x00 SUCCESS")).count()
}

/// Takes and acknowledges what has come, and what that makes room for.
fn work_off(node: &mut Node, worker: Who) -> Vec<String> {
    let mut done = Vec::new();
    loop {
        let heard = node.hear(worker);
        if heard.is_empty() {
            return done;
        }
        for line in heard.into_iter().filter(|line| !line.starts_with("CONNACK")) {
            let (head, job) = line.split_once('=').expect("a message");
            let id = head.split(['#', ' ']).find_map(|word| word.parse().ok()).expect("a packet identifier");
            node.puback(worker, id);
            done.push(job.to_owned());
        }
        node.settle();
    }
}

#[test]
fn a_member_that_is_away_gets_nothing_while_another_is_connected() {
    let mut node = with_queues_of(1_000);
    let (office, workers) = (node.client(0, "office"), workers(&mut node, 3));
    node.end(workers[0]);
    node.end(workers[2]);
    node.settle();
    publish(&mut node, office, 60);
    let expected: Vec<_> = (1..=60).map(|job| format!("{job}")).collect();
    assert_eq!(work_off(&mut node, workers[1]), expected, "in order, since there was no choice");
    // Now nobody is there.
    node.end(workers[1]);
    node.settle();
    publish(&mut node, office, 60);
    let mut kept = 0;
    for n in 0..3 {
        let jobs = comes_back(&mut node, 1, &format!("w{n}"));
        assert!(jobs > 0, "each keeps a share");
        kept += jobs;
    }
    assert_eq!(kept, 60);
}

#[test]
fn a_member_that_comes_back_gets_its_share_again() {
    let mut node = with_queues_of(1_000);
    let (office, workers) = (node.client(0, "office"), workers(&mut node, 2));
    node.end(workers[0]);
    node.settle();
    publish(&mut node, office, 10);
    let back = node.persistent(1, "w0");
    publish(&mut node, office, 40);
    assert!(work_off(&mut node, back).len() > 5);
}

#[test]
fn no_queue_overflows_while_another_member_has_room() {
    let mut node = with_queues_of(20);
    let (office, workers) = (node.client(0, "office"), workers(&mut node, 3));
    // One acknowledges nothing, one is away, one works.
    node.end(workers[2]);
    node.settle();
    let mut done = 0;
    for _ in 0..10 {
        publish(&mut node, office, 10);
        done += work_off(&mut node, workers[1]).len();
    }
    let stuck = node.hear(workers[0]).len();
    assert_eq!((done, stuck), (80, 20));
    // The one that works stops, too.
    publish(&mut node, office, 40);
    assert_eq!(node.hear(workers[1]).len(), 20);
    assert_eq!(comes_back(&mut node, 0, "w2"), 20, "who is away has room, and nobody else");
}

#[test]
fn a_large_group_refuses_nothing_before_its_last_queue_is_full() {
    const MEMBERS: usize = 300;
    for filter in [FILTER, "$oshare/workers/jobs"] {
        let mut node = with_queues_of(1);
        for n in 0..MEMBERS {
            let worker = node.persistent(n % 2, &format!("w{n}"));
            node.subscribed(worker, filter, QoS::AtLeastOnce);
            node.end(worker);
        }
        let office = node.client(0, "office");
        (0..MEMBERS / 20).for_each(|_| publish(&mut node, office, 20));
        assert_eq!(refusals(&mut node, office, 20), 20, "{filter}");
    }
}

#[test]
fn a_message_is_refused_only_when_all_queues_are_full() {
    let mut node = with_queues_of(5);
    let (office, workers) = (node.client(1, "office"), workers(&mut node, 4));
    assert_eq!(refusals(&mut node, office, 30), 10);
    assert_eq!(workers.iter().map(|&worker| node.hear(worker).len()).collect::<Vec<_>>(), [5; 4]);
}

#[test]
fn what_a_member_leaves_goes_at_the_pace_of_the_others_and_does_not_overflow() {
    for (shard, is_persistent) in [(0, false), (1, false), (1, true)] {
        let mut node = Node::new(Setup {
            shards: 2,
            tenant: TenantSettings { inbox_messages_max: 1_000, ..TenantSettings::default() },
            ..Setup::default()
        });
        let office = node.client(0, "office");
        let stays = if is_persistent { node.persistent(shard, "stays") } else { node.client(shard, "stays") };
        let leave = ["a", "b", "c", "d"].map(|id| node.client(0, id));
        for worker in leave.into_iter().chain([stays]) {
            node.subscribed(worker, FILTER, QoS::AtLeastOnce);
        }
        (0..30).for_each(|_| publish(&mut node, office, 50));
        leave.into_iter().for_each(|worker| node.end(worker));
        node.settle();
        assert_eq!(work_off(&mut node, stays).len(), 1_500, "shard {shard}, {is_persistent}");
    }
}

#[test]
fn members_of_another_node_that_are_away_leave_messages_to_those_here() {
    let mut cluster = Cluster::speaking(LinkVersion::V0_5, 2);
    let connect_to = |cluster: &mut Cluster, node: usize, id: &str| {
        let who = cluster.nodes[node].accept(0, Version::V5);
        cluster.nodes[node].send(who, &connect(Version::V5, id, &[0x11, 0, 0, 0x0e, 0x10], 0));
        cluster.settle();
        let heard = cluster.nodes[node].hear(who);
        assert!(heard[0].starts_with("CONNACK 0x00"), "{heard:?}");
        (who, heard.len() - 1)
    };
    let (here, there) = (connect_to(&mut cluster, 0, "here").0, connect_to(&mut cluster, 1, "there").0);
    let office = connect_to(&mut cluster, 0, "office").0;
    for (node, who) in [(0, here), (1, there)] {
        cluster.nodes[node].subscribe(who, FILTER, QoS::AtLeastOnce);
        cluster.settle();
        assert_eq!(cluster.nodes[node].hear(who), ["SUBACK 100 [1]"]);
    }
    let publish = |cluster: &mut Cluster| {
        for job in 1..=20 {
            cluster.nodes[0].publish(office, TOPIC, b"x", Some(job));
        }
        cluster.settle();
        assert_eq!(cluster.nodes[0].hear(office).len(), 20);
    };
    publish(&mut cluster);
    let shares = (cluster.nodes[0].hear(here).len(), cluster.nodes[1].hear(there).len());
    assert!(shares.0 > shares.1 && shares.1 > 0 && shares.0 + shares.1 == 20, "{shares:?}");
    cluster.nodes[1].end(there);
    cluster.settle();
    publish(&mut cluster);
    assert_eq!(cluster.nodes[0].hear(here).len(), 20);
    cluster.nodes[0].end(here);
    cluster.settle();
    publish(&mut cluster);
    let kept = [(0, "here"), (1, "there")].map(|(node, id)| connect_to(&mut cluster, node, id).1);
    // Nothing was acknowledged: what was in flight comes again before what was kept since.
    assert_eq!(kept[0] + kept[1], 60);
    assert!(kept[0] > shares.0 + 20 && kept[1] > shares.1, "both keep a share: {kept:?}");
}

#[test]
fn a_member_that_acknowledges_nothing_leaves_messages_to_those_that_are_busy() {
    for is_persistent in [false, true] {
        let mut node = Node::new(Setup { shards: 2, ..Setup::default() });
        let office = node.client(0, "office");
        let [silent, busy] = [(0, "silent"), (1, "busy")].map(|(shard, id)| {
            let who = if is_persistent { node.persistent(shard, id) } else { node.client(shard, id) };
            node.subscribed(who, FILTER, QoS::AtLeastOnce);
            who
        });
        publish(&mut node, office, 400);
        node.advance(Duration::from_secs(2));
        let first = node.hear(busy)[0].split(['#', ' ']).nth(3).and_then(|id| id.parse().ok()).expect("a message");
        node.puback(busy, first);
        node.advance(Duration::from_secs(2));
        let share = |jobs: Vec<String>| jobs.iter().filter(|job| *job == "late").count();
        (1..=50).for_each(|id| node.publish(office, TOPIC, b"late", Some(id)));
        node.settle();
        assert_eq!(node.hear(office).len(), 50);
        assert_eq!(share(work_off(&mut node, silent)), 0, "persistent: {is_persistent}");
    }
}

/// A job may take longer than `stalled_subscriber_ms`.
#[test]
fn a_member_that_acknowledges_nothing_still_comes_before_those_that_are_away() {
    let mut node = Node::new(Setup { shards: 2, ..Setup::default() });
    let (office, workers) = (node.client(0, "office"), workers(&mut node, 3));
    node.end(workers[2]);
    node.settle();
    publish(&mut node, office, 400);
    node.advance(Duration::from_secs(4));
    publish(&mut node, office, 50);
    assert_eq!(work_off(&mut node, workers[0]).len() + work_off(&mut node, workers[1]).len(), 450);
}

#[test]
fn a_silent_member_of_another_node_gets_messages_only_if_nobody_else_can() {
    let tenant = TenantSettings { inbox_messages_max: 1_000, ..TenantSettings::default() };
    let mut cluster = Cluster::with(LinkVersion::NEWEST, 2, &tenant);
    let (office, busy, silent) = (cluster.client(0, 0, "o"), cluster.client(0, 0, "b"), cluster.client(1, 1, "s"));
    let queued = |cluster: &Cluster| {
        let slot = cluster.nodes[1].peers[silent].slot;
        cluster.nodes[1].brokers[1].session(slot).expect("it is connected").backlog().messages
    };
    let publish = |cluster: &mut Cluster| {
        (1..=40).for_each(|id| cluster.nodes[0].publish(office, TOPIC, b"x", Some(id)));
        cluster.settle();
        let heard = cluster.nodes[0].hear(office);
        assert_eq!(heard.iter().filter(|line| line.ends_with("0x00 SUCCESS")).count(), 40);
    };
    cluster.subscribed(1, silent, FILTER);
    publish(&mut cluster);
    cluster.advance(Duration::from_secs(4));
    cluster.subscribed(0, busy, FILTER);
    publish(&mut cluster);
    assert_eq!(queued(&cluster), 38, "two are in flight");
    cluster.advance(Duration::from_secs(4));
    publish(&mut cluster);
    assert!((39..78).contains(&queued(&cluster)), "both are silent: {}", queued(&cluster));
}

/// Denies everything to the client with this id.
#[derive(Debug)]
struct Barring(&'static str);

impl Authorizer for Barring {
    fn check(&self, client: &ClientInfo, _action: Action, _topic: &str) -> Verdict {
        if &*client.client_id == self.0 { Verdict::Denied } else { Verdict::Allowed }
    }
}

#[test]
fn a_member_that_may_not_read_is_passed_over() {
    for (shard, is_persistent) in [(0, false), (1, false), (0, true), (1, true)] {
        let mut node = with_queues_of(1_000);
        let (office, worker) = (node.client(0, "office"), workers(&mut node, 1)[0]);
        let barred = if is_persistent { node.persistent(shard, "barred") } else { node.client(shard, "barred") };
        node.subscribed(barred, FILTER, QoS::AtLeastOnce);
        node.reload(Barring("barred"));
        node.settle();
        publish(&mut node, office, 40);
        assert_eq!((work_off(&mut node, worker).len(), node.hear(barred).len()), (40, 0));
    }
}

#[test]
fn a_member_that_lost_its_right_while_away_hands_back_its_share() {
    let mut node = with_queues_of(1_000);
    let (office, workers) = (node.client(0, "office"), workers(&mut node, 2));
    workers.into_iter().for_each(|worker| node.end(worker));
    node.settle();
    publish(&mut node, office, 40);
    node.reload(Barring("w1"));
    assert_eq!((comes_back(&mut node, 1, "w1"), comes_back(&mut node, 0, "w0")), (0, 40));
}

#[test]
fn what_a_member_leaves_waits_for_room_as_long_as_the_group_works() {
    let mut node = with_queues_of(5);
    let (office, workers) = (node.client(0, "office"), workers(&mut node, 4));
    publish(&mut node, office, 20);
    for id in ["w1", "w2", "w3"] {
        node.client(0, id);
    }
    let mut done = 0;
    for _ in 0..5 {
        node.advance(Duration::from_secs(12));
        done += work_off(&mut node, workers[0]).len();
    }
    assert_eq!(done, 20);
}
