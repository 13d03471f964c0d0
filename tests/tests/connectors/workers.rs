//! Workers: ordinary MQTT clients that read a queue.

use super::nodes::{self, dead_letters, items, number, publish, until_empty, until_queue};
use bifro_core::client::Version;
use bifro_core::message::QoS;
use bifro_mqtt::packet::{Ack, Packet};
use bifro_mqtt::property::{Properties, PropertyId, PropertyWriter};
use bifro_mqtt::reason::Reason;
use bifro_tests::api::Api;
use bifro_tests::client::Received;
use bifro_tests::{Broker, Client, ConnectOptions, PATIENCE, cluster};
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

pub(crate) const JOBS: &str = "[[queue]]\nname = \"jobs\"\nfilters = [\"jobs/#\"]\n";

/// The same for the API.
pub(crate) fn declaration() -> Value {
    json!({ "name": "jobs", "filters": ["jobs/#"] })
}

pub(crate) fn worker(node: &Broker, version: Version, client_id: &str) -> Client {
    let mut client = Client::connect(node.tcp(), version, client_id);
    assert_eq!(client.subscribe("$queue/jobs", QoS::AtLeastOnce), 1);
    client
}

/// The topic, and the number that is the payload.
pub(crate) fn job(received: &Received) -> (String, u32) {
    let Packet::Publish(publish) = received.packet() else { panic!("not a PUBLISH: {received:?}") };
    (publish.topic.to_owned(), str::from_utf8(publish.payload).unwrap().parse().unwrap())
}

/// Jobs with these numbers, on ten topics.
pub(crate) fn jobs(numbers: std::ops::Range<u32>) -> impl Iterator<Item = (String, String)> {
    numbers.map(|number| (format!("jobs/{}", number % 10), number.to_string()))
}

/// Lets workers take jobs until they have `count` different ones. Returns how many each has taken.
pub(crate) fn work(workers: &mut [Client], count: usize) -> Vec<usize> {
    let (mut taken, mut seen, mut latest) = (vec![0; workers.len()], BTreeSet::new(), BTreeMap::new());
    let began = Instant::now();
    while seen.len() < count {
        assert!(began.elapsed() < 3 * PATIENCE, "{} of {count} have come", seen.len());
        for (worker, taken) in workers.iter_mut().zip(&mut taken) {
            while let Some(received) = worker.recv_within(Duration::from_millis(2)) {
                let received = received.expect("the worker stays connected");
                let (topic, number) = job(&received);
                if seen.insert(number) {
                    assert!(latest.insert(topic, number) < Some(number), "{number} is late");
                }
                *taken += 1;
                answer(worker, &received, 0);
            }
        }
    }
    taken
}

fn has_text(received: &Received, text: &str) -> bool {
    received.bytes().windows(text.len()).any(|window| window == text.as_bytes())
}

fn is_delivery(received: &Received, nth: u8) -> bool {
    has_text(received, &format!("bifro-delivery\0\x01{nth}"))
}

/// Sends PUBACK. A `code` other than 0 needs MQTT 5.
fn answer(client: &mut Client, received: &Received, code: u8) {
    let Packet::Publish(publish) = received.packet() else { panic!("not a PUBLISH: {received:?}") };
    let (packet_id, properties) = (publish.packet_id.unwrap(), Properties::default());
    client.send(&Packet::PubAck(Ack { packet_id, reason: Reason(code), properties }));
}

/// The node that leads the first partition.
fn leader_of_jobs(nodes: &[Broker]) -> usize {
    let queue = until_queue(&nodes[0], "jobs", |queue| queue["state"] != "unavailable");
    nodes.iter().position(|node| queue["partitions"][0]["node"] == cluster::id(node)).unwrap()
}

#[test]
fn the_backlog_survives_a_kill_and_waits_for_the_first_worker() {
    let node = nodes::one(JOBS, &[]);
    publish(&node, jobs(0..500));
    let node = node.crash().restart();
    let queue = until_queue(&node, "jobs", |queue| queue["messages"] == 500 && queue["state"] == "waiting");
    assert!(number(&queue, "lag_ms") > 0 && items(&queue["partitions"]).len() == 4, "{queue}");
    let entry = &Api::of(&node).list("/queue/messages", &json!({ "name": "jobs" }))[0];
    assert_eq!(entry["client_id"], "publisher");

    let mut client = worker(&node, Version::V5, "worker");
    let received = client.recv_publishes(500);
    assert_eq!(BTreeSet::from_iter(received.iter().map(|it| job(it).1)), BTreeSet::from_iter(0..500));
    let first = received.iter().find(|it| entry["message"]["payload"] == *job(it).1.to_string()).unwrap();
    for text in [&entry["id"], &entry["client_id"], &entry["received_at"]] {
        assert!(has_text(first, text.as_str().unwrap()), "{text} is not in {first:?}");
    }
    assert!(has_text(first, "bifro-user"), "it must hide one that an anonymous publisher has set");
    assert_eq!(until_empty(&node, "jobs")["lag_ms"], 0);
    let node = node.crash().restart();
    until_queue(&node, "jobs", |queue| queue["received"] == 500 && queue["messages"] == 0);
}

#[test]
fn workers_of_all_versions_and_nodes_share_the_jobs_in_order() {
    let nodes = nodes::three(JOBS, &[]);
    let places = nodes.iter().zip([Version::V31, Version::V311, Version::V5]);
    let mut workers = Vec::from_iter(places.map(|(node, version)| worker(node, version, &format!("{version:?}"))));
    nodes.iter().for_each(|node| _ = until_queue(node, "jobs", |queue| queue["workers"] == 3));
    publish(&nodes[1], jobs(0..600));
    let taken = work(&mut workers, 600);
    assert!(taken.iter().all(|&count| count > 0) && taken.iter().sum::<usize>() == 600, "{taken:?}");
    until_empty(&nodes[2], "jobs");
}

/// As an autoscaled worker does. It has a persistent session, which must keep nothing.
#[test]
fn what_a_worker_leaves_behind_goes_to_the_others() {
    let node = nodes::one(JOBS, &[]);
    let options = ConnectOptions { clean: false, ..ConnectOptions::new(Version::V311, "leaver") };
    let (mut leaver, _) = Client::connect_with(node.tcp(), &options);
    leaver.subscribe("$queue/jobs", QoS::ExactlyOnce);
    publish(&node, jobs(0..200));
    job(&leaver.recv());
    drop(leaver);
    assert_eq!(work(&mut [worker(&node, Version::V5, "heir")], 200), [200]);
    until_queue(&node, "jobs", |queue| queue["messages"] == 0 && queue["workers"] == 0);

    let (mut resumed, _) = Client::connect_with(node.tcp(), &options);
    publish(&node, jobs(200..201));
    assert_eq!(job(&resumed.recv_publish()).1, 200);
    resumed.expect_silence();
}

#[test]
fn after_the_oldest_job_of_a_killed_worker_its_other_jobs_run_in_parallel_again() {
    let node = nodes::one(&format!("{JOBS}partitions = 1\njobs_per_worker = 8\n"), &[]);
    publish(&node, jobs(0..8));
    let mut killed = worker(&node, Version::V5, "killed");
    (0..8).for_each(|number| assert_eq!(job(&killed.recv()).1, number));
    drop(killed);
    until_queue(&node, "jobs", |queue| queue["workers"] == 0);
    let mut heir = worker(&node, Version::V5, "heir");
    let suspect = heir.recv();
    heir.expect_silence();
    answer(&mut heir, &suspect, 0);
    for (number, received) in (1..8).map(|number| (number, heir.recv())) {
        assert!(job(&received).1 == number && is_delivery(&received, 2), "{received:?}");
    }
}

#[test]
fn a_worker_that_acknowledges_nothing_is_disconnected() {
    let node = nodes::one(&format!("{JOBS}ack_timeout_s = 1\n"), &[]);
    let mut stuck = worker(&node, Version::V5, "stuck");
    publish(&node, jobs(0..1));
    job(&stuck.recv());
    let mut other = worker(&node, Version::V5, "other");
    stuck.expect_disconnect(Reason::QUOTA_EXCEEDED);
    assert_eq!(job(&other.recv_publish()).1, 0);
    until_empty(&node, "jobs");
}

#[test]
fn jobs_go_on_when_the_node_of_a_worker_and_of_a_partition_is_killed() {
    let mut nodes = nodes::three(JOBS, &[]);
    publish(&nodes[0], jobs(0..300));
    let victim = nodes.remove(leader_of_jobs(&nodes));
    let mut doomed = worker(&victim, Version::V5, "doomed");
    job(&doomed.recv());
    let _crashed = victim.crash();
    let mut heirs = [worker(&nodes[0], Version::V5, "heir")];
    work(&mut heirs, 300);
    until_empty(&nodes[1], "jobs");
}

#[test]
fn a_job_that_is_too_large_is_a_dead_letter_and_can_be_replayed() {
    let node = nodes::one(JOBS, &[]);
    let mut options = ConnectOptions::new(Version::V5, "small");
    PropertyWriter::new(&mut options.properties).u32(PropertyId::MaximumPacketSize, 500);
    let (mut small, _) = Client::connect_with(node.tcp(), &options);
    small.subscribe("$queue/jobs", QoS::AtLeastOnce);
    publish(&node, [("jobs/a", format!("{:01000}", 1)), ("jobs/a", "2".to_owned())]);
    assert_eq!(job(&small.recv_publish()).1, 2);
    assert_eq!(until_empty(&node, "jobs")["dead_letters"], 1);
    assert!(dead_letters(&node, "jobs")[0]["reason"].as_str().unwrap().contains("Maximum Packet Size"));
    small.disconnect();
    until_queue(&node, "jobs", |queue| queue["workers"] == 0);

    assert_eq!(Api::of(&node).ok("POST /queue/replay", &json!({ "name": "jobs" }))["count"], 1);
    let mut large = worker(&node, Version::V5, "large");
    assert_eq!(job(&large.recv_publish()).1, 1);
    assert_eq!(until_empty(&node, "jobs")["dead_letters"], 0);
}

#[test]
fn without_such_a_queue_the_topic_is_an_ordinary_one() {
    let node = nodes::one(&JOBS.replace("\"jobs\"", "\"other\""), &[]);
    let mut subscribers = ["a", "b"].map(|client_id| worker(&node, Version::V5, client_id));
    publish(&node, [("jobs/1", "1"), ("$queue/jobs", "2")]);
    for subscriber in &mut subscribers {
        assert_eq!(job(&subscriber.recv_publish()), ("$queue/jobs".to_owned(), 2));
        subscriber.expect_silence();
    }
}

#[test]
fn no_job_overtakes_a_failed_job_of_its_key() {
    let nodes = nodes::three(JOBS, &[]);
    publish(&nodes[0], [("jobs/valve", "1"), ("jobs/valve", "2")]);
    let mut client = worker(&nodes[1], Version::V5, "worker");
    let seen = [0x80, 0, 0].map(|code| {
        let received = client.recv();
        answer(&mut client, &received, code);
        job(&received).1
    });
    assert_eq!(seen, [1, 1, 2]);
    until_empty(&nodes[2], "jobs");
}

#[test]
fn without_their_order_the_jobs_of_one_key_run_at_the_same_time() {
    let node = nodes::one(JOBS, &[]);
    publish(&node, (0..4).map(|number| ("jobs/one", number.to_string())));
    let mut client = worker(&node, Version::V5, "batches");
    assert_eq!(job(&client.recv()).1, 0);
    client.expect_silence();
    nodes::reconfigure(&node, "filters =", "keep_order = false\nfilters =");
    assert_eq!([(); 3].map(|()| job(&client.recv()).1), [1, 2, 3]);
}

/// Only the new partitions have the second filter, which shows when they take messages.
#[test]
fn new_partitions_are_read_only_when_the_old_ones_are_empty() {
    let node = nodes::one(JOBS, &[]);
    publish(&node, jobs(0..200));
    nodes::reconfigure(&node, JOBS, "# none\n");
    until_queue(&node, "jobs", |queue| queue["declared_in"] == "nowhere");
    nodes::reconfigure(&node, "# none\n", &JOBS.replace("filters = [", "partitions = 1\nfilters = [\"later\", "));
    let later = json!({ "topic": "later", "payload": "200", "qos": 1 });
    Api::of(&node).until("POST /publish", &later, |receipt| receipt["receivers"] == 1);
    let received = worker(&node, Version::V5, "worker").recv_publishes(201);
    assert_eq!(received.iter().position(|it| job(it).1 == 200), Some(200));
}

#[test]
fn a_purge_also_ends_the_batch_of_the_reader() {
    let node = nodes::one(&format!("{JOBS}partitions = 1\n"), &[]);
    publish(&node, jobs(0..300));
    let mut client = worker(&node, Version::V5, "worker");
    client.recv_publish();
    Api::of(&node).ok("DELETE /queue/messages", &json!({ "name": "jobs" }));
    publish(&node, jobs(300..301));
    let purged = std::iter::repeat_with(|| job(&client.recv_publish()).1).take_while(|&number| number < 300);
    assert!(purged.count() < 64);
}

/// Each node's worker has a turn, so the code also travels between nodes.
#[test]
fn a_job_that_a_worker_refuses_is_retried_and_then_a_dead_letter_with_the_code() {
    let nodes = nodes::three(&format!("{JOBS}partitions = 1\nmax_deliveries = 2\nretry_delay_ms = 1\n"), &[]);
    for (node, code) in nodes.iter().zip([0x80, 0x97, 0x99]) {
        let mut client = worker(node, Version::V5, "picky");
        publish(node, jobs(0..3));
        for _ in 0..4 {
            let received = client.recv();
            answer(&mut client, &received, [0x00, code, 0x10][job(&received).1 as usize]);
        }
        until_empty(node, "jobs");
        client.disconnect();
    }
    let letters = dead_letters(&nodes[0], "jobs");
    assert_eq!(letters.len(), 3, "{letters:?}");
    for (letter, code) in letters.iter().zip(["0x80", "0x97", "0x99"]) {
        assert!(letter["message"]["payload"] == "1" && letter["reason"].as_str().unwrap().ends_with(code), "{letter}");
    }
}

#[test]
fn a_job_that_ends_its_workers_is_the_only_dead_letter() {
    let node = nodes::one(&format!("{JOBS}max_deliveries = 3\nretry_delay_ms = 1\n"), &[]);
    publish(&node, jobs(0..100));
    let mut done = BTreeSet::new();
    for nth in 1..=4 {
        let mut client = worker(&node, Version::V311, "fragile");
        while nth < 4 || done.len() < 99 {
            let received = client.recv();
            if job(&received).1 == 13 {
                break;
            }
            done.insert(job(&received).1);
            answer(&mut client, &received, 0);
        }
        client.send_bytes(&[0xE0, 0]);
        while client.try_recv().is_some() {}
    }
    until_queue(&node, "jobs", |queue| queue["messages"] == 0);
    let [letter] = &dead_letters(&node, "jobs")[..] else { panic!("not one dead letter") };
    assert_eq!(letter["message"]["payload"], "13");
    assert_eq!(letter["reason"], "in delivery 3, a worker has disconnected while it had only this job");
}

/// Before it leaves, the worker waits a moment for a job that it will not do.
#[test]
fn a_worker_that_disconnects_after_each_job_makes_no_dead_letter() {
    let node = nodes::one(&format!("{JOBS}max_deliveries = 1\n"), &[]);
    publish(&node, jobs(0..20));
    for _ in 0..20 {
        let mut client = worker(&node, Version::V311, "once");
        client.recv_publish();
        client.recv_within(Duration::from_millis(20));
        client.send_bytes(&[0xE0, 0]);
        while client.try_recv().is_some() {}
    }
    assert_eq!(until_queue(&node, "jobs", |queue| queue["messages"] == 0)["dead_letters"], 0);
}

#[test]
fn a_key_that_fills_the_room_for_open_jobs_is_reported() {
    let node = nodes::one(&format!("{JOBS}partitions = 1\n"), &[]);
    publish(&node, (0..170).map(|_| ("jobs/busy", vec![0; 100_000])));
    let _workers = ["a", "b"].map(|client_id| worker(&node, Version::V5, client_id));
    nodes::until_state(&node, "jobs", "running", "use more keys");
    assert!(node.metric("bifro_jobs_crowded_total") > 0.0);
}

#[test]
fn a_missing_acknowledgement_times_out_although_a_later_one_has_come() {
    let node = nodes::one(&format!("{JOBS}partitions = 1\nack_timeout_s = 2\nretry_delay_ms = 1\n"), &[]);
    publish(&node, jobs(0..2));
    let mut client = worker(&node, Version::V5, "forgetful");
    assert_eq!([job(&client.recv()).1, job(&client.recv_publish()).1], [0, 1]);
    let again = client.recv_publish();
    assert!(job(&again).1 == 0 && is_delivery(&again, 2), "{again:?}");
    assert_eq!(until_empty(&node, "jobs")["dead_letters"], 0);
    assert_eq!(["sent", "retried"].map(|what| node.metric(&format!("bifro_jobs_{what}_total"))), [3.0, 1.0]);
}

#[test]
fn a_busy_worker_holds_up_only_its_own_job() {
    let node = nodes::one(&format!("{JOBS}jobs_per_worker = 1\n"), &[]);
    publish(&node, (0..200).map(|number| (format!("jobs/{number}"), number.to_string())));
    let mut busy = worker(&node, Version::V311, "busy");
    job(&busy.recv());
    assert_eq!(work(&mut [worker(&node, Version::V311, "free")], 199), [199]);
    until_queue(&node, "jobs", |queue| queue["messages"] == 1);
    busy.expect_silence();
}

#[test]
fn skip_gives_up_the_job_that_is_retried_and_not_an_older_one() {
    let node = nodes::one(&format!("{JOBS}partitions = 1\nretry_delay_ms = 600000\n"), &[]);
    publish(&node, jobs(0..2));
    let mut client = worker(&node, Version::V5, "worker");
    let [slow, bad] = [client.recv(), client.recv()];
    answer(&mut client, &bad, 0x99);
    nodes::until_state(&node, "jobs", "retrying", "0x99");
    publish(&node, jobs(11..12));
    client.expect_silence();
    assert_eq!(Api::of(&node).ok("POST /queue/skip", &json!({ "name": "jobs" }))["count"], 1);
    assert_eq!(dead_letters(&node, "jobs")[0]["message"]["payload"], "1");
    assert_eq!(job(&client.recv_publish()).1, 11);
    answer(&mut client, &slow, 0);
    assert_eq!(until_empty(&node, "jobs")["dead_letters"], 1);
}

/// The worker's node dies too, so only the partition can know.
#[test]
fn the_count_of_deliveries_and_finished_jobs_survive_a_failover() {
    let mut nodes = nodes::three(&format!("{JOBS}partitions = 1\nretry_delay_ms = 1\n"), &[]);
    publish(&nodes[0], jobs(0..2));
    let victim = nodes.remove(leader_of_jobs(&nodes));
    let mut doomed = worker(&victim, Version::V5, "doomed");
    for (received, code) in [(doomed.recv(), 0x80), (doomed.recv(), 0)] {
        answer(&mut doomed, &received, code);
    }
    until_queue(&victim, "jobs", |queue| queue["messages"] == 1);
    // When this is acknowledged, the earlier changes of the partition are durable.
    publish(&victim, jobs(10..11));
    let _crashed = victim.crash();
    let received = worker(&nodes[0], Version::V5, "heir").recv_publishes(2);
    assert_eq!(Vec::from_iter(received.iter().map(|it| job(it).1)), [0, 10]);
    assert!(is_delivery(&received[0], 2), "{received:?}");
}

#[test]
fn a_planned_change_of_leader_repeats_no_job() {
    let mut nodes = nodes::three(&format!("{JOBS}partitions = 1\n"), &[]);
    publish(&nodes[0], jobs(0..4));
    let leader = nodes.remove(leader_of_jobs(&nodes));
    let mut client = worker(&nodes[0], Version::V5, "worker");
    let held = [(); 4].map(|()| client.recv());
    answer(&mut client, &held[2], 0);
    let _stopped = leader.stop();
    publish(&nodes[1], jobs(4..5));
    assert_eq!(job(&client.recv_publish()).1, 4);
    [0, 1, 3].into_iter().for_each(|nth| answer(&mut client, &held[nth], 0));
    until_empty(&nodes[1], "jobs");
    client.expect_silence();
}

#[test]
fn a_node_that_stops_stores_the_last_acknowledgements() {
    let node = nodes::one(JOBS, &[]);
    publish(&node, jobs(0..100));
    let mut client = worker(&node, Version::V5, "worker");
    client.recv_publishes(100);
    client.unsubscribe("$queue/jobs");
    until_queue(&node.stop().restart(), "jobs", |queue| queue["received"] == 100 && queue["messages"] == 0);
}

#[test]
fn a_subscription_that_names_a_queue_and_would_get_no_job_is_refused() {
    let keys = "name = \"out\"\nkind = \"http\"\nfilters = [\"t\"]\npaused = true";
    let node = nodes::one(&format!("{JOBS}[[connector]]\n{keys}\nurl = \"http://{}\"\n", nodes::free_address()), &[]);
    for (version, refusal) in [(Version::V5, 0x8F), (Version::V311, 0x80)] {
        let mut client = Client::connect(node.tcp(), version, "mistaken");
        for filter in ["$queue/jobs/#", "$queue/jobs/jobs/1", "$queue/out", "$share/group/$queue/jobs"] {
            assert_eq!(client.subscribe(filter, QoS::AtLeastOnce), refusal, "{filter}");
        }
        assert_eq!(client.subscribe("$queue/other/#", QoS::AtLeastOnce), 1);
    }
    node.wait_for_log("the remedy", |line| line.contains("subscribe to $share/$queue:NAME/#"));
}

#[test]
fn an_expired_job_is_counted() {
    let node = nodes::one(JOBS, &[]);
    let message = json!({ "topic": "jobs/0", "payload": "9", "qos": 1, "expiry_s": 1 });
    Api::of(&node).ok("POST /publish", &message);
    publish(&node, jobs(0..1));
    until_queue(&node, "jobs", |queue| number(queue, "lag_ms") > 1_100);
    let mut client = worker(&node, Version::V5, "late");
    assert_eq!(job(&client.recv_publish()).1, 0);
    assert_eq!(until_empty(&node, "jobs")["expired"], 1);
}

#[test]
fn a_worker_that_answers_in_batches_gets_its_full_number_and_the_limit_is_named() {
    let node = nodes::one(&format!("{JOBS}jobs_per_worker = 100\n"), &[]);
    publish(&node, (0..500).map(|number| (format!("jobs/{number}"), "1")));
    let mut worker = worker(&node, Version::V311, "batches");
    for round in 0..5 {
        let batch = Vec::from_iter((0..100).map(|_| worker.recv()));
        worker.expect_silence();
        if round == 0 {
            let names_limit = |queue: &Value| queue["notice"].as_str().is_some_and(|it| it.contains("jobs_per_worker"));
            until_queue(&node, "jobs", names_limit);
        }
        batch.iter().for_each(|received| answer(&mut worker, received, 0));
    }
    assert!(until_empty(&node, "jobs")["notice"].is_null());
}
