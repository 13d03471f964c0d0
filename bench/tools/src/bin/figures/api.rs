//! The management API on a node with a million sessions: the first page, and what a whole listing costs publishers.
//!
//! The node has one core, which its admin thread shares with the shard, as on a node that uses all cores.

use crate::cpus::{cpu_of, pinned, unpin};
use crate::durable::make_sessions;
use crate::flow::Flow;
use crate::{Row, choose};
use bifro_core::client::Version;
use bifro_core::message::QoS;
use bifro_tests::api::Api;
use bifro_tests::load::Swarm;
use bifro_tests::process::DEFAULT_RANGES;
use bifro_tests::{Broker, ConnectOptions, http};
use serde_json::json;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::time::{Duration, Instant};

/// Publishing is measured in turns of this length, with and without a listing, because a machine's speed drifts.
const TURN: Duration = Duration::from_secs(3);

pub(crate) fn measure() -> Vec<Row> {
    let (sessions, clients) = choose((1_000_000, 15_000), (50_000, 2_000));
    let broker = pinned(|| Broker::start(1, DEFAULT_RANGES));
    let (api, mut swarm) = (Api::of(&broker), Swarm::new(broker.tcp()));
    make_sessions(&broker, sessions);
    for n in 0..clients {
        swarm.connect(&ConnectOptions { keep_alive: 0, ..ConnectOptions::new(Version::V5, &format!("idle-{n}")) });
        swarm.turn(Duration::ZERO, |_, _, _| {});
    }
    while broker.metric("bifro_sessions") < f64::from(clients) {
        swarm.turn(Duration::from_millis(100), |_, _, _| {});
    }
    let what = format!("{sessions} sessions, {clients} clients");
    let mut rows: Vec<_> =
        ["/clients", "/sessions", "/subscriptions"].map(|route| first_page(&api, &what, route)).into();
    let (before, began) = (broker.resident_bytes(), Instant::now());
    assert_eq!(list(&api, || {}), sessions as usize);
    let (took, grown) = (began.elapsed(), broker.resident_bytes().saturating_sub(before) >> 20);
    rows.push(Row::new("all sessions from an idle node: time, growth of memory", format!("{took:.1?}, {grown} MiB")));
    rows.push(under_load(&broker, &api));
    let (file, began) = (broker.dir.join("backup").to_string_lossy().into_owned(), Instant::now());
    api.ctl(&["backup", &file], 0);
    let (saved, fresh, began) = (began.elapsed(), pinned(|| Broker::start(1, DEFAULT_RANGES)), Instant::now());
    Api::of(&fresh).ctl(&["restore", &file], 0);
    assert_eq!(fresh.metric("bifro_inboxes"), f64::from(sessions));
    rows.push(Row::new("backup, restore", format!("{saved:.1?}, {:.1?}", began.elapsed())));
    unpin();
    rows
}

fn first_page(api: &Api, what: &str, route: &str) -> Row {
    let time = |_| {
        let began = Instant::now();
        assert_eq!(api.ok(&format!("GET {route}"), &json!({}))["items"].as_array().map(Vec::len), Some(100));
        began.elapsed()
    };
    let mut times: Vec<_> = (0..21).map(time).collect();
    times.sort_unstable();
    Row::new(
        format!("{what}: first page of {route}"),
        format!("median {:.1?}, worst of 21 {:.1?}", times[10], times[20]),
    )
}

/// Counts all sessions. It parses nothing, because it shares a core with the publishers.
fn list(api: &Api, before_page: impl Fn()) -> usize {
    let (mut cursor, mut count) = (String::new(), 0);
    loop {
        before_page();
        let request = api.request("GET /sessions", &json!({ "limit": 1_000, "cursor": cursor }));
        let page = http::send(api.address, request.as_bytes()).body;
        let (items, rest) = page.rsplit_once("\"next_cursor\":").expect("a page");
        count += items.matches('{').count() - 1;
        let Some(next) = rest.strip_prefix('"').and_then(|rest| rest.split('"').next()) else { return count };
        cursor = next.to_owned();
    }
}

fn under_load(broker: &Broker, api: &Api) -> Row {
    let (mut flow, may_list) = (Flow::new(broker.tcp(), 50, 1, QoS::AtLeastOnce, 100, 256), AtomicBool::new(false));
    flow.run(TURN);
    // Delivered messages, the node's CPU time and elapsed time: without the listing, and with it.
    let mut sums = [(0.0, 0.0, 0.0); 2];
    std::thread::scope(|scope| {
        let wait = || {
            while !may_list.load(SeqCst) {
                std::thread::sleep(TURN / 100);
            }
        };
        let lister = scope.spawn(move || list(api, wait));
        while !lister.is_finished() {
            for (is_listing, sum) in [false, true].into_iter().zip(&mut sums) {
                may_list.store(is_listing, SeqCst);
                let before = cpu_of(broker.pid());
                let (delivered, elapsed) = flow.run(TURN);
                *sum = (
                    sum.0 + delivered as f64,
                    sum.1 + (cpu_of(broker.pid()) - before).as_secs_f64(),
                    sum.2 + elapsed.as_secs_f64(),
                );
            }
        }
    });
    let ([alone, beside], loss) = (sums, |alone: f64, beside: f64| 100.0 * (1.0 - beside / alone));
    let figure = format!(
        "{:.1} % of {:.0}/s, {:.1} % per CPU second; the listing takes {:.0} s",
        loss(alone.0 / alone.2, beside.0 / beside.2),
        alone.0 / alone.2,
        loss(alone.0 / alone.1, beside.0 / beside.1),
        beside.2
    );
    Row::new("throughput that 50 pairs of QoS 1 lose while all sessions are listed", figure)
}
