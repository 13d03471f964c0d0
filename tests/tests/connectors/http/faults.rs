//! Passing faults, standing faults and bad messages.

use super::{HOOK, Service, hook, text, url};
use crate::connectors::nodes::{self, dead_letters, publish, reconfigure, until, until_empty, until_state};
use crate::connectors::proxy::Proxy;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bifro_tests::api::Api;
use bifro_tests::tls::Authority;
use serde_json::json;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::sync::{Arc, Barrier, OnceLock};
use std::time::{Duration, SystemTime};

/// A message that the service refuses, one that is too large for it, and one that is not the JSON of the template
/// become dead letters once. The others arrive in order, and a replay delivers what the service takes by then.
#[test]
fn bad_messages_become_dead_letters_and_the_rest_of_their_batch_is_written() {
    for batch in [1, 50] {
        let service = Service::new();
        service.answer(|request| match request.messages().contains(&json!({ "n": -1 })) {
            _ if request.body.len() > 1_000 => 413,
            true => 422,
            false => 200,
        });
        let keys = format!("paused = true\nbatch = {batch}\nbody = '{{\"n\":${{json.n}}}}'");
        let node = nodes::one(&hook(&url(service.address), &keys), &[]);
        let mut payloads = Vec::from_iter((0..20).map(|n| json!({ "n": n }).to_string()));
        payloads.insert(3, json!({ "n": -1 }).to_string());
        payloads.insert(9, json!({ "n": "large".repeat(300) }).to_string());
        payloads.insert(15, "text".to_owned());
        publish(&node, payloads.iter().map(|payload| ("telemetry/a", payload)));
        reconfigure(&node, "paused = true", "");
        until_empty(&node, HOOK);
        assert_eq!(service.messages(), Vec::from_iter((0..20).map(|n| json!({ "n": n }))));
        let reasons = Vec::from_iter(dead_letters(&node, HOOK).iter().map(|dead| text(dead, "reason")));
        let causes = ["422", "413", "not JSON"];
        assert!(reasons.len() == 3 && reasons.iter().zip(causes).all(|(it, cause)| it.contains(cause)), "{reasons:?}");
        let requests = service.requests();
        assert!(requests.iter().any(|request| request.status == 200 && request.messages().len() > 1) == (batch > 1));
        assert!(batch > 1 || requests.len() == 22, "{} requests", requests.len());

        service.answer(|_| 200);
        Api::of(&node).ok("POST /queue/replay", &json!({ "name": HOOK }));
        assert_eq!(until_empty(&node, HOOK)["dead_letters"], 1);
        assert_eq!((service.messages().len(), &service.messages()[20]), (22, &json!({ "n": -1 })));
    }
}

/// A redirect, 404 and 401 hold the queue. A new password in the file repairs it, without even a reload.
#[test]
fn a_standing_fault_holds_the_queue_until_it_is_repaired() {
    let (service, elsewhere) = (Service::new(), Service::new());
    let location = format!("location: {}\r\n", url(elsewhere.address));
    service.answer_with_headers(move |_| (307, location.clone()));
    let toml = hook(&format!("{}?token=hush", url(service.address)), "user = \"me\"\npassword_file = \"password\"");
    let node = nodes::one(&toml, &[("password", b"hush\n")]);
    publish(&node, [("telemetry/a", "1"), ("telemetry/a", "2")]);
    until_state(&node, HOOK, "held", "redirects are not followed");
    service.answer(|_| 404);
    until_state(&node, HOOK, "held", "404");
    let expected = format!("Basic {}", STANDARD.encode("me:new"));
    service.answer(move |request| if request.headers["authorization"] == expected { 200 } else { 401 });
    let queue = until_state(&node, HOOK, "held", "401");
    assert!(queue["messages"] == 2 && queue["dead_letters"] == 0 && !queue.to_string().contains("hush"), "{queue}");
    std::fs::write(node.dir.join("password"), "new\n").unwrap();
    until_empty(&node, HOOK);
    assert_eq!((service.payloads(), elsewhere.requests().len()), (vec!["1".to_owned(), "2".to_owned()], 0));
    assert!(!node.log_lines().concat().contains("hush"));
}

/// While one key fails, the messages of other keys that are behind it are not sent again with each attempt.
#[test]
fn what_is_written_behind_a_fault_is_not_repeated() {
    let service = Service::new();
    service.answer(|request| if request.json()["payload"] == "0" { 500 } else { 200 });
    let node = nodes::one(&hook(&url(service.address), "partitions = 1"), &[]);
    publish(&node, (0..4).map(|n| (format!("telemetry/{}", n % 3), n.to_string())));
    until("the other keys have arrived", || service.payloads().len() >= 2);
    let attempts = service.requests().len();
    until("it has tried again", || service.requests().len() > attempts);
    until_state(&node, HOOK, "retrying", "500");
    nodes::until_queue(&node, HOOK, |queue| queue["messages"] == 2);
    service.answer(|_| 200);
    until_empty(&node, HOOK);
    assert_eq!(service.payloads()[2..], ["0", "3"]);
}

#[test]
fn retry_after_is_obeyed_in_both_forms() {
    const PAUSE: Duration = Duration::from_secs(2);
    let service = Service::new();
    let node = nodes::one(&hook(&url(service.address), ""), &[]);
    for status in [429, 503] {
        let is_first = AtomicBool::new(true);
        service.answer_with_headers(move |_| {
            // A date loses the fraction of its second.
            let date = httpdate::fmt_http_date(SystemTime::now() + PAUSE + Duration::from_secs(1));
            let value = if status == 429 { PAUSE.as_secs().to_string() } else { date };
            (if is_first.swap(false, Ordering::Relaxed) { status } else { 200 }, format!("retry-after: {value}\r\n"))
        });
        publish(&node, [("telemetry/a", "1")]);
        until_empty(&node, HOOK);
        let [.., refused, taken] = &service.requests()[..] else { panic!("{:?}", service.requests()) };
        assert!(refused.status == status && taken.at >= refused.at + PAUSE, "{refused:?} {taken:?}");
    }
}

/// The service takes a request and its answer is lost. The repetition has the same key and body, although the backlog
/// has grown meanwhile.
#[test]
fn a_request_without_an_answer_is_repeated_with_the_same_key() {
    for batch in [1, 50] {
        let service = Service::new();
        let proxy = Proxy::to(service.address);
        let node = nodes::one(&hook(&url(proxy.address), &format!("batch = {batch}")), &[]);
        service.set_frozen(true);
        proxy.swallow_answer_to(b"POST");
        publish(&node, (0..10).map(|n| ("telemetry/a", n.to_string())));
        service.set_frozen(false);
        until_empty(&node, HOOK);
        let [lost, repeated, ..] = &service.requests()[..] else { panic!("{:?}", service.requests()) };
        assert_eq!(
            (&lost.headers["idempotency-key"], lost.json()),
            (&repeated.headers["idempotency-key"], repeated.json())
        );
        assert_eq!(service.payloads()[lost.messages().len()..], Vec::from_iter((0..10).map(|n| n.to_string())));
        assert_eq!(proxy.swallowed(), 1);
    }
}

/// The service gets a certificate of another CA, and then moves. The backlog follows, without a restart of the node.
#[test]
fn a_changed_certificate_and_a_changed_address_take_effect() {
    let (mut service, [old, new]) = (Service::new(), ["old", "new"].map(Authority::new));
    service.present(&old.issue("service", &["localhost"], false));
    let first_url = format!("https://localhost:{}/in", service.address.port());
    let node = nodes::one(&hook(&first_url, "ca_file = \"ca.pem\""), &[("ca.pem", old.pem().as_bytes())]);
    publish(&node, [("telemetry/a", "1")]);
    until_empty(&node, HOOK);

    service.kill();
    service.present(&new.issue("service", &["localhost"], false));
    service.start();
    publish(&node, [("telemetry/a", "2")]);
    until_state(&node, HOOK, "held", "check ca_file");
    std::fs::write(node.dir.join("ca.pem"), new.pem()).unwrap();
    until_empty(&node, HOOK);

    service.kill();
    publish(&node, [("telemetry/a", "3")]);
    until_state(&node, HOOK, "retrying", "no connection");
    let moved = Service::new();
    moved.present(&new.issue("service", &["localhost"], false));
    reconfigure(&node, &first_url, &format!("https://localhost:{}/in", moved.address.port()));
    until_empty(&node, HOOK);
    assert_eq!([service.payloads(), moved.payloads()], [&["1", "2"][..], &["3"]]);
}

/// A service that does not know one device holds the queue. The operator skips its message, and the others arrive.
#[test]
fn a_message_that_holds_the_queue_can_be_skipped() {
    for (status, state) in [(404, "held"), (500, "retrying")] {
        let service = Service::new();
        service.answer(move |request| if request.messages().contains(&json!(3)) { status } else { 200 });
        let node = nodes::one(&hook(&url(service.address), "paused = true\nbatch = 50\nbody = '${json}'"), &[]);
        publish(&node, (0..9).map(|n| ("telemetry/a", n.to_string())));
        reconfigure(&node, "paused = true", "");
        nodes::until_queue(&node, HOOK, |queue| queue["state"] == state && queue["messages"] == 6);
        if state == "held" {
            Api::of(&node).until("GET /status", &json!({}), |status| status["queues"][0]["trouble"] == state);
        }
        assert!(Api::of(&node).ctl(&["queue", "skip", HOOK], 0).contains("skipped: 1"));
        until_empty(&node, HOOK);
        assert_eq!(json!(service.messages()), json!([0, 1, 2, 4, 5, 6, 7, 8]));
        assert_eq!(dead_letters(&node, HOOK)[0]["message"]["payload"], "3");
    }
}

#[test]
fn a_skip_ends_the_pause_that_the_service_has_asked_for() {
    let service = Service::new();
    service.answer_with_headers(|it| {
        (if it.json()["payload"] == "1" { 503 } else { 200 }, "retry-after: 3000\r\n".into())
    });
    let node = nodes::one(&hook(&url(service.address), ""), &[]);
    publish(&node, [("telemetry/a", "1"), ("telemetry/a", "2")]);
    until_state(&node, HOOK, "retrying", "503");
    Api::of(&node).ctl(&["queue", "skip", HOOK], 0);
    until_empty(&node, HOOK);
    assert_eq!(service.payloads(), ["2"]);
}

/// The refused device has more messages than one read brings. After a restart, what has passed them is not repeated.
#[test]
fn one_devices_url_holds_up_only_that_device() {
    let service = Service::new();
    service.answer(|request| if request.line.ends_with("/unknown") { 404 } else { 200 });
    let address = format!("{}/${{topic.2}}", url(service.address));
    let node = nodes::one(&hook(&address, "partitions = 1\nhold_s = 9000\nbody = '${json.n}'"), &[]);
    publish(&node, (2..32).map(|n| ("telemetry/unknown", json!({ "n": n, "more": "x".repeat(100_000) }).to_string())));
    publish(&node, [("telemetry/a", r#"{"n":0}"#)]);
    nodes::until_queue(&node, HOOK, |queue| queue["state"] == "held" && queue["messages"] == 30);
    // Its acknowledgement also shows that the settlement is on disk.
    publish(&node, [("telemetry/unknown", r#"{"n":32}"#)]);
    let node = node.crash().restart();
    until_state(&node, HOOK, "held", "404");
    publish(&node, [("telemetry/a", r#"{"n":1}"#)]);
    until("the other device passes", || service.messages().len() >= 2);
    service.answer(|_| 200);
    assert_eq!(until_empty(&node, HOOK)["dead_letters"], 0);
    assert_eq!(service.messages(), Vec::from_iter(0..33));
}

#[test]
fn a_request_without_an_answer_holds_up_only_its_key() {
    let (service, gate) = (Service::new(), Arc::new(Barrier::new(2)));
    let held = gate.clone();
    service.answer(move |request| {
        if request.json()["payload"] == "slow" {
            held.wait();
        }
        200
    });
    let node = nodes::one(&hook(&url(service.address), "partitions = 1\ntimeout_s = 3600"), &[]);
    publish(&node, [("telemetry/a", "slow"), ("telemetry/a", "behind")]);
    for count in 1..=2 {
        publish(&node, [("telemetry/b", "other")]);
        until("the other key passes", || service.payloads().len() == count);
    }
    gate.wait();
    until_empty(&node, HOOK);
    assert_eq!(service.payloads(), ["other", "other", "slow", "behind"]);
}

/// A gateway ends the first two requests. No timeout ends the later ones.
#[test]
fn a_record_that_stalls_its_batch_is_found_and_then_holds_up_only_its_key() {
    const GATEWAY_TIMEOUT: Duration = Duration::from_millis(2_100);
    let (service, repair) = (Service::new(), Arc::new(OnceLock::new()));
    let (repaired, attempts) = (repair.clone(), AtomicU32::new(0));
    service.answer(move |request| {
        if !request.messages().contains(&json!(0)) || repaired.get().is_some() {
            200
        } else if attempts.fetch_add(1, Ordering::Relaxed) < 2 {
            std::thread::sleep(GATEWAY_TIMEOUT);
            504
        } else {
            *repaired.wait()
        }
    });
    let keys = "paused = true\npartitions = 1\ntimeout_s = 3600\nbatch = 50\nbody = '${json}'";
    let node = nodes::one(&hook(&url(service.address), keys), &[]);
    publish(&node, [("telemetry/b", "1"), ("telemetry/a", "0"), ("telemetry/a", "9"), ("telemetry/b", "2")]);
    reconfigure(&node, "paused = true", "");
    until("the other key passes", || service.messages().len() == 2);
    publish(&node, [("telemetry/b", "3")]);
    until("it goes on", || service.messages().len() == 3);
    repair.set(504).unwrap();
    assert_eq!(until_empty(&node, HOOK)["dead_letters"], 0);
    assert_eq!(service.messages(), [1, 2, 3, 0, 9]);
    assert_eq!(node.metric("bifro_api_batches_stalled_total"), 1.0);
}

#[test]
fn a_message_is_given_up_only_while_others_pass() {
    for (batch, status) in [(1, 404), (50, 500)] {
        let service = Service::new();
        service.answer(move |_| status);
        let keys = format!("partitions = 1\nhold_s = 0\nbatch = {batch}\nbody = '${{json}}'");
        let node = nodes::one(&hook(&url(service.address), &keys), &[]);
        publish(&node, [("telemetry/a", "1"), ("telemetry/b", "1")]);
        until("each has failed several times", || service.requests().len() >= 10);
        service.answer(move |request| if request.messages().contains(&json!(-1)) { status } else { 200 });
        assert_eq!(until_empty(&node, HOOK)["dead_letters"], 0);

        publish(&node, [("telemetry/a", "-1"), ("telemetry/a", "2")]);
        until("the key goes on", || {
            publish(&node, [("telemetry/b", "1")]);
            service.messages().contains(&json!(2))
        });
        let [letter] = &dead_letters(&node, HOOK)[..] else { panic!("not one dead letter") };
        assert!(
            letter["message"]["payload"] == "-1" && text(letter, "reason").contains(&status.to_string()),
            "{letter}"
        );
    }
}

/// A queue that drops its oldest messages must not do so for a replay.
#[test]
fn a_replay_that_would_drop_messages_is_refused() {
    let service = Service::new();
    service.answer(|_| 422);
    let keys = "max_mib = 1\npartitions = 1\nwhen_full = \"drop_oldest\"";
    let (node, large) = (nodes::one(&hook(&url(service.address), keys), &[]), [("telemetry/a", vec![b'x'; 600_000])]);
    publish(&node, large.clone());
    nodes::until_queue(&node, HOOK, |queue| queue["dead_letters"] == 1);
    node.wait_for_log("a warning", |line| line.contains("is a dead letter"));
    service.answer(|_| 503);
    publish(&node, large);
    assert_eq!(Api::of(&node).refusal("POST /queue/replay", &json!({ "name": HOOK })).0, 409);
}
