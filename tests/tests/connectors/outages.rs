//! The scenario that every kind of connector must pass: three nodes under load, while one thing after another fails.
//! The connector selects from arrays, and at last replays everything through one more outage.
//!
//! `BIFRO_CUT_SECONDS=120` makes the cut of the network longer than its 3 s.

use super::load::{Load, STREAMS, stream_of};
use super::nodes::{self, items, number, until_queue};
use super::proxy::Proxy;
use bifro_core::message::QoS;
use bifro_tests::api::Api;
use bifro_tests::history::{Checker, Counts, Event, Guarantee, Mark, Order, Promise};
use bifro_tests::{Broker, cluster};
use serde_json::{Value, json};
use std::collections::HashMap;
use std::time::{Duration, Instant};

/// The name of the connector.
const NAME: &str = "out";

const KEYS: &str = "filters = ['load/#']\ntimeout_s = 1\neach = 'json'\nwhen = 'item >= 0'\nkeep_s = 3600";

/// Above this backlog of a partition, the load is held. On a busy machine, it could otherwise outrun the target.
const BACKLOG_MAX: u64 = 200;

/// A record as the target has it.
#[derive(Clone, Debug)]
pub(crate) struct Arrival {
    /// The topic on which it was published.
    pub(crate) topic: String,
    /// A decimal number.
    pub(crate) payload: String,
    /// Its id.
    pub(crate) id: String,
}

/// A running target. What it has acknowledged must survive `kill`.
pub(crate) trait Target {
    /// Whether it must have no message twice if publishers use QoS 2.
    const IS_EXACTLY_ONCE: bool = false;

    /// The keys of `[[connector]]` except `name` and [`KEYS`]. The `url` leads through the proxy.
    fn keys(&self) -> String;
    /// The proxy in front of it.
    fn proxy(&self) -> &Proxy;
    /// As by SIGKILL.
    fn kill(&mut self);
    /// Starts it again at the same address, and waits until it is ready.
    fn start(&mut self);
    /// As by SIGSTOP.
    fn freeze(&mut self);
    /// As by SIGCONT.
    fn thaw(&mut self);
    /// All that it has acknowledged on `load/#`, with duplicates, and in its order within each topic.
    fn arrivals(&mut self) -> Vec<Arrival>;
}

/// How long the target cannot be reached.
pub(super) fn cut() -> Duration {
    Duration::from_secs(std::env::var("BIFRO_CUT_SECONDS").map_or(3, |text| text.parse().unwrap()))
}

/// Runs the scenario with publishers of this QoS, and checks what has arrived.
pub(crate) fn run<T: Target>(target: &mut T, qos: QoS) {
    let cut = cut();
    let toml = format!("[[connector]]\nname = \"{NAME}\"\n{KEYS}\n{}\n", target.keys());
    let mut nodes = nodes::three(&toml, &[]);
    let (load, began) = (Load::start(&nodes, qos), Instant::now());
    let recover = |node: &Broker, event: &str| {
        let since = Instant::now();
        until_caught_up(node, &load);
        eprintln!("{:.1?}: caught up {:.1?} after {event}", began.elapsed(), since.elapsed());
    };
    recover(&nodes[0], "the start");

    target.kill();
    until_noticed(&nodes[0]);
    target.start();
    recover(&nodes[0], "a restart of the target");

    target.freeze();
    until_noticed(&nodes[1]);
    target.thaw();
    recover(&nodes[1], "a freeze of the target");

    target.proxy().cut();
    std::thread::sleep(cut);
    until_noticed(&nodes[2]);
    target.proxy().mend();
    recover(&nodes[2], "a cut");

    let reader = first_partition(&nodes[0], "reader");
    let victim = nodes.remove(nodes.iter().position(|node| cluster::id(node) == reader).expect("a node reads"));
    load.direct_to(&nodes);
    let crashed = victim.crash();
    recover(&nodes[0], "a kill of the reader's node");
    nodes.push(crashed.restart());
    load.direct_to(&nodes);
    nodes::until_replicated(&nodes);
    recover(&nodes[2], "its restart");

    move_leaders(&nodes);
    recover(&nodes[0], "a move of the leaders");

    let sent = load.finish();
    until_drained(&nodes[0]);
    target.freeze();
    Api::of(&nodes[0]).ctl(&["queue", "replay", NAME, "--since", "1h"], 0);
    until_noticed(&nodes[0]);
    move_leaders(&nodes);
    target.thaw();
    let queue = until_drained(&nodes[0]);
    assert_eq!((number(&queue, "dead_letters"), number(&queue, "dropped")), (0, 0), "{queue}");
    let (first, replayed) = split_replay(target.arrivals());
    let guarantee = if T::IS_EXACTLY_ONCE { Guarantee::through_failures(qos) } else { Guarantee::AtLeastOnceUnmarked };
    for arrivals in [first, replayed] {
        let Counts { acknowledged, repeated, .. } = check(&sent, &arrivals, guarantee, qos);
        eprintln!("{acknowledged} acknowledged, {} queued, {repeated} duplicates", queue["received"]);
    }
}

/// A replay changes the first part of each id.
fn split_replay(arrivals: Vec<Arrival>) -> (Vec<Arrival>, Vec<Arrival>) {
    let mut originals = HashMap::new();
    arrivals.into_iter().partition(|Arrival { topic, id, .. }| {
        let incarnation = id.split('-').next().unwrap();
        originals.entry(topic.clone()).or_insert_with(|| incarnation.to_owned()) == incarnation
    })
}

/// Waits until the backlog is gone. It fails if that makes no progress.
fn until_drained(node: &Broker) -> Value {
    let mut left = u64::MAX;
    loop {
        let queue = until_queue(node, NAME, |queue| queue["state"] == "running" && number(queue, "messages") < left);
        left = number(&queue, "messages");
        if left == 0 {
            return queue;
        }
    }
}

/// Waits until the status shows the outage, both as a fault and as lag.
fn until_noticed(node: &Broker) {
    until_queue(node, NAME, |queue| queue["problem"].is_string() && number(queue, "lag_ms") >= 1_000);
}

/// Waits until each partition has delivered all that it has now, and more. It fails if that makes no progress.
fn until_caught_up(node: &Broker, load: &Load) {
    let of_partitions =
        |queue: &Value, field| Vec::from_iter(items(&queue["partitions"]).iter().map(|it| number(it, field)));
    let delivered = |queue: &Value| {
        let counts = of_partitions(queue, "received").into_iter().zip(of_partitions(queue, "messages"));
        Vec::from_iter(counts.map(|(received, waiting)| received - waiting))
    };
    let mut queue = until_queue(node, NAME, |queue| queue["state"] == "running");
    let goals = of_partitions(&queue, "received");
    while let Some(behind) = delivered(&queue).iter().zip(&goals).position(|(done, goal)| *done < goal + 20) {
        let before = delivered(&queue)[behind];
        load.hold(of_partitions(&queue, "messages")[behind] > BACKLOG_MAX);
        queue = until_queue(node, NAME, |queue| queue["state"] == "running" && delivered(queue)[behind] > before);
    }
    load.hold(false);
}

/// The `node` or the `reader` of the first partition.
fn first_partition(node: &Broker, field: &str) -> String {
    let queue =
        until_queue(node, NAME, |queue| queue["state"] == "running" && queue["partitions"][0][field].is_string());
    queue["partitions"][0][field].as_str().unwrap().to_owned()
}

/// Hands every range of sessions to the node after its leader.
fn move_leaders(nodes: &[Broker]) {
    let (api, ids) = (Api::of(&nodes[0]), Vec::from_iter(nodes.iter().map(cluster::id)));
    let page = api.ok("GET /ranges", &json!({}));
    for range in items(&page["ranges"]).iter().filter(|range| range["kind"] == "inbox") {
        let leader = ids.iter().position(|id| range["leader"] == **id).unwrap_or_default();
        let order = json!({ "range": range["range"], "node": ids[(leader + 1) % ids.len()] });
        api.until("POST /ranges/lead", &order, |_| true);
    }
}

/// Checks that nothing is lost or out of order, and that duplicates can be recognized by their ids.
fn check(sent: &[Event], arrivals: &[Arrival], guarantee: Guarantee, qos: QoS) -> Counts {
    let mut checker = Checker::new((0..STREAMS).map(|stream| Promise::new(0, stream, guarantee, Order::Rising)));
    sent.iter().for_each(|event| checker.record(*event));
    let (mut ids, mut marks) = (HashMap::new(), HashMap::new());
    for arrival @ Arrival { topic, payload, id } in arrivals {
        let (Some(stream), Ok(seq)) = (stream_of(topic), payload.parse()) else { panic!("not sent: {arrival:?}") };
        let mark = Mark { stream, seq };
        assert_eq!(*marks.entry(id).or_insert(mark), mark, "two messages have the id {id}");
        let first = *ids.entry(mark).or_insert(id);
        assert!(first == id || qos != QoS::ExactlyOnce, "{arrival:?} has come before with the id {first}");
        checker.record(Event::received(0, mark));
    }
    checker.assert_kept();
    checker.counts()
}
