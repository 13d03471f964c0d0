//! The rate at which 100 workers on three nodes empty a queue, and what one slow worker costs the others. The workers
//! check the order of each key.

use crate::connectors::{ROUNDS, row};
use crate::cpus::cpu_of;
use crate::{Row, choose};
use bifro_core::client::Version;
use bifro_core::message::QoS;
use bifro_mqtt::codec::AckKind;
use bifro_mqtt::packet::Packet;
use bifro_tests::api::Api;
use bifro_tests::{Broker, Client, PATIENCE, cluster, process, release};
use serde_json::json;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::{Duration, Instant};

const WORKERS: usize = 100;
const PAYLOAD_BYTES: usize = 256;
const PUBLISHED_AT_ONCE: u64 = 64;
const JOB_TIME: Duration = Duration::from_millis(2);
const POLL: Duration = Duration::from_millis(10);

/// The jobs of one round, and how long the workers need for each.
#[derive(Clone, Copy, Debug)]
struct Load {
    keys: u64,
    jobs: u64,
    job_time: Duration,
    /// The same for the first worker.
    first_job_time: Duration,
}

/// What all workers have done.
struct Progress {
    jobs: AtomicU64,
    by_key: Vec<AtomicU64>,
}

/// Job `n` has the key `n % keys`, and its payload begins with `n`. One publisher gives them a known order.
fn publish(node: &Broker, Load { keys, jobs, .. }: Load) {
    let (mut client, mut payload) = (Client::connect(node.tcp(), Version::V5, "publisher"), [0; PAYLOAD_BYTES]);
    for number in 0..jobs + PUBLISHED_AT_ONCE {
        if number >= PUBLISHED_AT_ONCE {
            let answer = client.recv();
            assert!(matches!(answer.packet(), Packet::PubAck(ack) if !ack.reason.is_error()), "{answer:?}");
        }
        if number < jobs {
            payload[..8].copy_from_slice(&number.to_be_bytes());
            client.publish(&format!("jobs/{}", number % keys), &payload, QoS::AtLeastOnce, false);
        }
    }
}

/// Handles one job after the other, until all workers together have done `count`.
fn work(mut client: Client, job_time: Duration, Progress { jobs: done, by_key }: &Progress, count: u64) {
    client.subscribe("$queue/jobs", QoS::AtLeastOnce);
    let mut active_at = Instant::now();
    while done.load(Relaxed) < count {
        assert!(active_at.elapsed() < 3 * PATIENCE, "no more jobs come");
        let Some(received) = client.recv_within(10 * POLL) else { continue };
        let received = received.expect("the worker stays connected");
        let Packet::Publish(job) = received.packet() else { panic!("not a job: {received:?}") };
        std::thread::sleep(job_time);
        let (number, keys) = (u64::from_be_bytes(*job.payload.first_chunk().expect("a number")), by_key.len() as u64);
        assert_eq!(
            by_key[(number % keys) as usize].fetch_add(1, Relaxed),
            number / keys,
            "{} is out of order",
            job.topic
        );
        client.ack(AckKind::PubAck, job.packet_id.expect("it has QoS 1"));
        done.fetch_add(1, Relaxed);
        active_at = Instant::now();
    }
}

/// Jobs per second of the brokers' CPU time and of real time. The first and the last tenth of the jobs do not count.
fn rates(nodes: &[Broker], load: Load) -> [f64; 2] {
    let (api, name) = (Api::of(&nodes[0]), json!({ "name": "jobs" }));
    api.until("PUT /queue", &json!({ "name": "jobs", "filters": ["jobs/#"] }), |_| true);
    publish(&nodes[0], load);
    let progress = &Progress { jobs: AtomicU64::new(0), by_key: (0..load.keys).map(|_| AtomicU64::new(0)).collect() };
    let (Load { jobs: count, job_time: usual, first_job_time: first, .. }, done) = (load, &progress.jobs);
    let connect = |nth: usize| Client::connect(nodes[nth % nodes.len()].tcp(), Version::V5, &format!("worker-{nth}"));
    let clients = Vec::from_iter((0..WORKERS).map(|nth| (connect(nth), if nth == 0 { first } else { usual })));
    let [(jobs_before, cpu_before, began), (jobs, cpu, ended)] = std::thread::scope(|scope| {
        let start = |(client, job_time)| scope.spawn(move || work(client, job_time, progress, count));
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
    let cases = [
        ("100 workers that answer at once", Duration::ZERO, Duration::ZERO),
        ("100 workers that need 2 ms for a job", JOB_TIME, JOB_TIME),
        ("the same, but one of them needs 200 ms", JOB_TIME, 100 * JOB_TIME),
    ];
    let measured = |(what, job_time, first_job_time)| {
        let load = Load { keys: 10_000, jobs: choose(500_000, 20_000), job_time, first_job_time };
        row(what, (0..ROUNDS).map(|_| rates(&nodes, load)).collect())
    };
    cases.map(measured).into()
}

/// Compares this build with the broker that `BIFRO_RELEASED` names. They take turns, each round with new nodes.
pub(crate) fn compare() -> Vec<Row> {
    let Some(released) = release::released() else { return Vec::new() };
    let programs = [released, process::binaries().join("bifro-uring")];
    let cases = [
        ("1,000 keys, workers that answer at once", 1_000, choose(300_000, 20_000), Duration::ZERO),
        ("1,000 keys, workers that need 2 ms", 1_000, choose(200_000, 20_000), JOB_TIME),
        ("8 keys, workers that answer at once", 8, choose(100_000, 10_000), Duration::ZERO),
        ("1 key, workers that answer at once", 1, choose(50_000, 5_000), Duration::ZERO),
    ];
    let compared = |(what, keys, jobs, job_time)| {
        let load = Load { keys, jobs, job_time, first_job_time: job_time };
        let round = |_| programs.each_ref().map(|program| rates(&release::three(program), load)[1]);
        let mut rounds = Vec::from_iter((0..choose(ROUNDS, 1)).map(round));
        rounds.sort_by(|[old, new], [other_old, other_new]| (new / old).total_cmp(&(other_new / other_old)));
        let percent = |[old, new]: [f64; 2]| 100.0 * new / old;
        let (lowest, median, highest) = (rounds[0], rounds[rounds.len() / 2], rounds[rounds.len() - 1]);
        let ([old, new], shares) = (median, [median, lowest, highest].map(percent));
        Row::new(
            what,
            format!("{new:.0}/s against {old:.0}/s: {:.0} % [{:.0} to {:.0}]", shares[0], shares[1], shares[2]),
        )
    };
    cases.map(compared).into()
}
