//! The rate at which 100 workers on three nodes empty a queue, and what one slow worker costs the others.

use crate::connectors::{ROUNDS, row};
use crate::cpus::cpu_of;
use crate::durable::publish_all;
use crate::{Row, choose};
use bifro_core::client::Version;
use bifro_core::message::QoS;
use bifro_mqtt::codec::AckKind;
use bifro_mqtt::packet::Packet;
use bifro_tests::api::Api;
use bifro_tests::{Broker, Client, PATIENCE, cluster};
use serde_json::json;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::{Duration, Instant};

const WORKERS: usize = 100;
const KEYS: u64 = 10_000;
const JOB_TIME: Duration = Duration::from_millis(2);
const POLL: Duration = Duration::from_millis(10);

/// Handles one job after the other, until all workers together have done `count`.
fn work(mut client: Client, job_time: Duration, done: &AtomicU64, count: u64) {
    client.subscribe("$queue/jobs", QoS::AtLeastOnce);
    let mut active_at = Instant::now();
    while done.load(Relaxed) < count {
        assert!(active_at.elapsed() < 3 * PATIENCE, "no more jobs come");
        let Some(received) = client.recv_within(10 * POLL) else { continue };
        let received = received.expect("the worker stays connected");
        let Packet::Publish(job) = received.packet() else { panic!("not a job: {received:?}") };
        std::thread::sleep(job_time);
        client.ack(AckKind::PubAck, job.packet_id.expect("it has QoS 1"));
        done.fetch_add(1, Relaxed);
        active_at = Instant::now();
    }
}

/// Jobs per second of the brokers' CPU time and of real time. The first and the last tenth of the jobs do not count.
fn rates(nodes: &[Broker], usual: Duration, first: Duration) -> [f64; 2] {
    publish_all(nodes[0].tcp(), (0..choose(500_000, 20_000)).map(|n| format!("jobs/{}", n % KEYS)), QoS::AtLeastOnce);
    let (api, name, done) = (Api::of(&nodes[0]), json!({ "name": "jobs" }), &AtomicU64::new(0));
    let count =
        api.until("GET /queue", &name, |it| it["state"] != "unavailable")["messages"].as_u64().expect("a number");
    let connect = |nth: usize| Client::connect(nodes[nth % nodes.len()].tcp(), Version::V5, &format!("worker-{nth}"));
    let clients = Vec::from_iter((0..WORKERS).map(|nth| (connect(nth), if nth == 0 { first } else { usual })));
    let [(jobs_before, cpu_before, began), (jobs, cpu, ended)] = std::thread::scope(|scope| {
        let start = |(client, job_time)| scope.spawn(move || work(client, job_time, done, count));
        let threads = Vec::from_iter(clients.into_iter().map(start));
        [count / 10, count - count / 10].map(|mark| {
            while done.load(Relaxed) < mark && !threads[0].is_finished() {
                std::thread::sleep(POLL);
            }
            (done.load(Relaxed), nodes.iter().map(|node| cpu_of(node.pid())).sum::<Duration>(), Instant::now())
        })
    });
    let queue = api.until("GET /queue", &name, |queue| queue["messages"] == 0);
    assert!(done.load(Relaxed) == count && queue["dead_letters"] == 0, "each job is done once: {queue}");
    [cpu - cpu_before, ended - began].map(|time| (jobs - jobs_before) as f64 / time.as_secs_f64())
}

pub(crate) fn measure() -> Vec<Row> {
    let nodes = cluster::cluster_on(3, 1);
    Api::of(&nodes[0]).until("PUT /queue", &json!({ "name": "jobs", "filters": ["jobs/#"] }), |_| true);
    let cases = [
        ("100 workers that answer at once", Duration::ZERO, Duration::ZERO),
        ("100 workers that need 2 ms for a job", JOB_TIME, JOB_TIME),
        ("the same, but one of them needs 200 ms", JOB_TIME, 100 * JOB_TIME),
    ];
    let measured = |(what, usual, first)| row(what, (0..ROUNDS).map(|_| rates(&nodes, usual, first)).collect());
    cases.map(measured).into()
}
