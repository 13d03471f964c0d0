//! What a service is sent, and in which order.

use super::{HOOK, Service, hook, text, url};
use crate::connectors::nodes::{self, dead_letters, publish, until, until_empty};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bifro_core::client::Version;
use bifro_core::message::QoS;
use bifro_mqtt::property::{PropertyId, PropertyWriter};
use bifro_tests::Client;
use bifro_tests::api::Api;
use ring::hmac;
use serde_json::json;
use std::sync::{Arc, Mutex};
use std::time::Duration;

#[test]
fn the_smallest_configuration_posts_each_message_as_json() {
    let service = Service::new();
    let node = nodes::one(&hook(&url(service.address), ""), &[]);
    let (mut client, mut properties) = (Client::connect(node.tcp(), Version::V5, "meter"), Vec::new());
    PropertyWriter::new(&mut properties).str(PropertyId::ContentType, "text/plain");
    client.publish_with("telemetry/a", b"21.5", QoS::AtLeastOnce, true, &properties);
    client.recv();
    publish(&node, [("elsewhere", &b"no"[..]), ("telemetry/a", b"\0\xff")]);
    until_empty(&node, HOOK);
    let [first, second] = &service.requests()[..] else { panic!("{:?}", service.requests()) };
    let (body, headers) = (first.json(), &first.headers);
    let expected = json!({
        "id": headers["idempotency-key"], "time": body["time"], "tenant": "default", "client_id": "meter",
        "user": body["user"], "topic": "telemetry/a", "qos": 1, "retain": true,
        "properties": { "content_type": "text/plain" }, "payload": "21.5",
    });
    assert_eq!((&*first.line, &*headers["content-type"], &body), ("POST /in", "application/json", &expected));
    assert!(text(&body, "time").ends_with('Z') && headers["webhook-id"] == body["id"]);
    assert!(!headers.contains_key("authorization") && !headers.contains_key("webhook-signature"));
    assert_eq!((second.json().get("payload"), &*text(&second.json(), "payload_base64")), (None, "AP8="));
}

/// Quotes, NUL, invalid UTF-8, `../` and line ends stay data in the URL, in headers and in the signed body.
#[test]
fn templates_keep_values_as_data_and_requests_are_signed() {
    const KEY: &[u8] = b"the key of this test";
    let service = Service::new();
    let keys = format!(
        "partitions = 1\nsecret = \"whsec_{}\"\nheaders = {{ x-value = \"<${{payload}}>\" }}\n\
         body = '{{\"topic\":${{topic}},\"data\":\"${{payload_base64}}\"}}'",
        STANDARD.encode(KEY)
    );
    let url = format!("http://me:p%40ss@{}/in/${{topic.2}}/${{topic}}?p=${{payload}}", service.address);
    let node = nodes::one(&hook(&url, &keys), &[]);
    let (topic, payload) = ("telemetry/a\"?'/../b", b"\r\nx-more: &\0\xff");
    publish(&node, [("telemetry/..", &b"up"[..]), (topic, payload)]);
    until_empty(&node, HOOK);
    let [request] = &service.requests()[..] else { panic!("{:?}", service.requests()) };
    let headers = &request.headers;
    assert_eq!(request.line, "POST /in/a%22%3F%27/telemetry%2Fa%22%3F%27%2F..%2Fb?p=%0D%0Ax-more%3A%20%26%00%FF");
    assert_eq!((&*headers["x-value"], headers.get("x-more")), ("<%0D%0Ax-more: &%00%FF>", None));
    assert_eq!(request.json(), json!({ "topic": topic, "data": STANDARD.encode(payload) }));
    assert_eq!(headers["authorization"], format!("Basic {}", STANDARD.encode("me:p@ss")));
    let signed = [headers["webhook-id"].as_bytes(), headers["webhook-timestamp"].as_bytes(), &request.body].join(&b'.');
    let signature = hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, KEY), &signed);
    assert_eq!(headers["webhook-signature"], format!("v1,{}", STANDARD.encode(signature)));
    let [dead] = &dead_letters(&node, HOOK)[..] else { panic!("not one dead letter") };
    assert!(text(dead, "reason").contains("`..`"), "{dead}");
}

/// Requests for different keys overlap, and those for one key never do, even if their topics differ.
#[test]
fn each_key_has_one_request_at_a_time() {
    let (service, open) = (Service::new(), Arc::new(Mutex::new((Vec::new(), 0))));
    let seen = open.clone();
    service.answer(move |request| {
        let key = text(&request.json(), "topic").split('/').nth(1).unwrap().to_owned();
        let mut state = open.lock().unwrap();
        let overlaps = state.0.contains(&key);
        state.0.push(key.clone());
        state.1 = state.1.max(state.0.len());
        drop(state);
        std::thread::sleep(Duration::from_millis(20));
        open.lock().unwrap().0.retain(|other| *other != key);
        if overlaps { 400 } else { 200 }
    });
    service.set_frozen(true);
    let node = nodes::one(&hook(&url(service.address), "partitions = 1\npartition_by = \"topic.2\""), &[]);
    publish(&node, (0..40).map(|n| (format!("telemetry/{}/{n}", n % 4), n.to_string())));
    service.set_frozen(false);
    assert_eq!(until_empty(&node, HOOK)["dead_letters"], 0);
    let mut numbers = Vec::from_iter(service.payloads().iter().map(|text| text.parse::<u32>().unwrap()));
    numbers.sort_by_key(|number| number % 4);
    assert_eq!(numbers, Vec::from_iter((0..4).flat_map(|key| (key..40).step_by(4))));
    assert!(seen.lock().unwrap().1 > 1, "no two requests were open at once");
}

/// A trial connects without a POST, and shows a sample without secrets.
#[test]
fn a_trial_sends_no_message() {
    let mut service = Service::new();
    let url = format!("{}/${{topic.2}}?token=hush", url(service.address));
    let node = nodes::one(&hook(&url, "headers = { x-key = \"hush\" }"), &[]);
    let trial = json!({ "connector": { "name": HOOK }, "message": { "topic": "telemetry/a", "payload": "21.5" } });
    let result = Api::of(&node).ok("POST /connector/test", &trial);
    assert!(result["target_problem"].is_null() && !result.to_string().contains("hush"), "{result}");
    assert!(["/in/a?", "\"payload\":\"21.5\""].iter().all(|part| text(&result, "sample").contains(part)), "{result}");
    assert_eq!(Vec::from_iter(service.requests().iter().map(|request| &*request.line)), ["HEAD /"]);
    service.kill();
    let result = Api::of(&node).ok("POST /connector/test", &trial);
    assert!(text(&result, "target_problem").contains("no connection"), "{result}");
}

/// Three nodes send each message once. A device that reconnects at once, to the same node or to another, has its
/// presence events arrive in order.
#[test]
fn a_cluster_sends_messages_once_and_presence_events_in_order() {
    const CONNECTIONS: usize = 30;
    let service = Service::new();
    let toml = hook(&url(service.address), "").replace("\"telemetry/#\"", "\"telemetry/#\", \"$SYS/presence/#\"");
    let nodes = nodes::three(&toml, &[]);
    let mut left_open = Vec::new();
    for turn in 0..CONNECTIONS {
        let mut device = Client::connect(nodes[turn / 2 % 3].tcp(), Version::V5, "device");
        assert!(!device.publish_acked(&format!("telemetry/{turn}"), b"reading").is_error());
        // The next connection finds this one ended, closing, or still open.
        match turn % 3 {
            0 => device.disconnect(),
            1 => drop(device),
            _ => left_open.push(device),
        }
    }
    drop(left_open);
    until("all has arrived", || service.messages().len() >= 3 * CONNECTIONS);
    until_empty(&nodes[0], HOOK);
    let (events, readings): (Vec<_>, Vec<_>) =
        service.messages().into_iter().partition(|message| message["topic"] == "$SYS/presence/device");
    let kind = |message| text(&serde_json::from_str(&text(message, "payload")).unwrap(), "event");
    assert_eq!(Vec::from_iter(events.iter().map(kind)), ["connected", "disconnected"].repeat(CONNECTIONS));
    assert_eq!(readings.len(), CONNECTIONS);
}
