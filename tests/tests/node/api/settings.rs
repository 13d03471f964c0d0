//! Bans, and settings of tenants.

use super::{connect, kept, node, node_with, of_user};
use crate::node::auth::login;
use bifro_core::client::Version;
use bifro_core::message::QoS;
use bifro_mqtt::reason::Reason;
use bifro_tests::api::Api;
use bifro_tests::{Broker, Client};
use serde_json::{Value, json};

fn refusal(broker: &Broker, id: &str, user: &str) -> Option<Reason> {
    login(broker.tcp(), Version::V5, id, Some((user, &format!("{user}-password")))).err()
}

#[test]
fn a_ban_disconnects_refuses_and_outlives_a_crash() {
    let (broker, api) = node();
    let mut ann = connect(&broker, &of_user("acme/ann", kept("a")));
    let mut bystander = Client::connect(broker.tcp(), Version::V5, "a");
    api.ok("POST /bans", &json!({ "tenant": "acme", "kind": "user", "value": "ann", "reason": "unpaid" }));
    api.ok("POST /bans", &json!({ "kind": "client_id", "value": "b" }));
    ann.expect_disconnect(Reason::ADMINISTRATIVE_ACTION);
    bystander.expect_silence();
    let broker = broker.crash().restart();
    let api = Api::of(&broker);
    let refusals =
        [("a", "acme/ann"), ("b", "zenith/zoe"), ("a", "zenith/zoe")].map(|(id, user)| refusal(&broker, id, user));
    assert_eq!(refusals, [Some(Reason::BANNED), Some(Reason::BANNED), None]);
    assert_eq!(
        api.ok("GET /client", &json!({ "tenant": "acme", "client_id": "a" }))["last_refusal"]["detail"],
        "banned: unpaid"
    );
    assert_eq!(api.column("/bans", &json!({ "limit": 1 }), "/value"), ["ann", "b"]);
    let remove = || api.call("DELETE /bans", &json!({ "tenant": "acme", "kind": "user", "value": "ann" })).0;
    assert_eq!([remove(), remove()], [200, 404]);
    assert_eq!(refusal(&broker, "a", "acme/ann"), None);
}

#[test]
fn a_ban_of_a_network_ends_when_its_time_is_over() {
    let (broker, api) = node();
    let mut client = Client::connect(broker.tcp(), Version::V5, "c");
    api.ok("POST /bans", &json!({ "kind": "address", "value": "127.1.2.3/8", "duration_s": 3 }));
    assert_eq!(refusal(&broker, "c", "alice"), Some(Reason::BANNED));
    client.expect_disconnect(Reason::ADMINISTRATIVE_ACTION);
    api.until("GET /bans", &json!({}), |page| page["items"] == json!([]) && refusal(&broker, "c", "alice").is_none());
}

#[test]
fn a_setting_applies_at_once_and_outlives_a_reload_and_a_crash() {
    let (broker, api) = node_with("", "[tenant.acme]\nmaximum_qos = 1\n", &[]);
    let mut ann = connect(&broker, &of_user("acme/ann", kept("a")));
    let set =
        |api: &Api, settings: Value| api.refusal("PATCH /tenant", &json!({ "tenant": "acme", "settings": settings }));
    assert_eq!(set(&api, json!({ "maximum_qos": 0, "send_maximum": 0 })), (400, "settings.send_maximum".to_owned()));
    assert_eq!(set(&api, json!({ "maximum_qoss": null })), (400, "settings.maximum_qoss".to_owned()));
    assert_eq!(ann.subscribe("t", QoS::ExactlyOnce), 1, "nothing has changed");
    assert_eq!(set(&api, json!({ "maximum_qos": 0, "quota": { "total_connections": 1 } })).0, 200);
    broker.reload();
    assert_eq!(
        (ann.subscribe("t", QoS::ExactlyOnce), refusal(&broker, "b", "acme/ann")),
        (0, Some(Reason::QUOTA_EXCEEDED))
    );
    let broker = broker.crash().restart();
    let (api, _ann) = (Api::of(&broker), connect(&broker, &of_user("acme/ann", kept("a"))));
    assert_eq!(set(&api, json!({ "maximum_qos": null })).0, 200);
    let settings = api.ok("GET /tenant", &json!({ "tenant": "acme" }))["settings"].take();
    for expected in [
        json!({ "key": "maximum_qos", "value": 1, "source": "tenant" }),
        json!({ "key": "quota.total_connections", "value": 1, "source": "api", "used": 1 }),
    ] {
        assert!(settings.as_array().is_some_and(|all| all.contains(&expected)), "{expected}");
    }
    assert_eq!(api.column("/tenants", &json!({ "limit": 1 }), "/name"), ["acme", "default"]);
}
