//! Messages that expire in the queue of a connector.

use super::http::service::Service;
use super::nodes::{self, dead_letters, number, until_empty, until_queue};
use bifro_tests::api::Api;
use serde_json::json;

#[test]
fn an_expired_message_reaches_only_an_archive_until_it_is_replayed() {
    let (node, [machine, archive]) = (nodes::one("", &[]), [(); 2].map(|()| Service::new()));
    let api = Api::of(&node);
    for (name, service, is_archive) in [("machine", &machine, None), ("archive", &archive, Some(true))] {
        let url = format!("http://{}", service.address);
        let config = json!({
            "name": name, "kind": "http", "filters": ["cmd"], "url": url, "paused": true, "deliver_expired": is_archive,
        });
        api.ok("PUT /connector", &config);
    }
    for (payload, expiry_s) in [("open", 1), ("close", 1_000)] {
        api.ok("POST /publish", &json!({ "topic": "cmd", "payload": payload, "qos": 1, "expiry_s": expiry_s }));
    }
    for name in ["machine", "archive"] {
        until_queue(&node, name, |queue| number(queue, "lag_ms") > 1_100);
        api.ctl(&["connector", "resume", name], 0);
    }
    let payloads = |service: &Service| Vec::from_iter(service.messages().iter().map(|it| it["payload"].clone()));
    assert_eq!(["machine", "archive"].map(|name| until_empty(&node, name)["expired"].clone()), [1, 0]);
    assert_eq!(json!([payloads(&machine), payloads(&archive)]), json!([["close"], ["open", "close"]]));
    assert!(dead_letters(&node, "machine")[0]["reason"].as_str().unwrap().contains("expired"));

    api.ok("POST /queue/replay", &json!({ "name": "machine" }));
    assert_eq!(until_empty(&node, "machine")["dead_letters"], 0);
    assert_eq!(payloads(&machine), ["close", "open"]);
}
