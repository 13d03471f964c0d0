//! Claims, certificates and `eq` in access rules, whom a rule does not concern, and mistaken rules.

use super::access::{may_publish, may_subscribe};
use super::admitted;
use super::keys::{Signer, in_seconds};
use bifro_core::client::Version;
use bifro_core::message::QoS;
use bifro_tests::api::{Api, Device};
use bifro_tests::tls::{Authority, client_config, dial};
use bifro_tests::{Broker, Client, ConnectOptions};
use serde_json::{Value, json};

const SECRET: &[u8] = b"a secret of more than thirty-two bytes";

const CONFIG: &str = r#"
[acl]
file = "acl"
[auth.jwt]
secret_file = "secret"
issuer = ["platform"]
[[auth.jwt_issuer]]
secret_file = "secret"
issuer = ["customer"]
tenant = "acme"
[[listener]]
protocol = "tcp"
bind = "127.0.0.1:0"
auth = ["jwt", "users"]
"#;

fn start(rules: &str) -> Broker {
    Broker::start_with(1, CONFIG, &[("acl", rules.as_bytes()), ("secret", SECRET)])
}

fn token(more: Value) -> String {
    let mut claims = json!({ "sub": "ann", "iss": "platform", "exp": in_seconds(600) });
    claims.as_object_mut().unwrap().extend(more.as_object().unwrap().clone());
    Signer::secret(SECRET).token(None, &claims)
}

fn connect(broker: &Broker, claims: Value) -> Client {
    admitted(broker.tcp(), "", "", &token(claims))
}

#[test]
fn a_claim_is_a_value_and_never_a_wildcard() {
    let broker = start("allow all ${claim.at.site}/x\ndeny all open/${claim.at.site}\nallow all open/+");
    let allowed = |site: Value| {
        let mut client = connect(&broker, json!({ "at": { "site": site } }));
        let filters = ["7/x", "ann/x", "a/b/x", "$a/x", "/x", "open/7", "open/8"];
        Vec::from_iter(filters.into_iter().filter(|filter| may_subscribe(&mut client, filter)))
    };
    for plain in [json!("7"), json!(7)] {
        assert_eq!(allowed(plain), ["7/x", "open/8"]);
    }
    for literal in ["%u", "${username}", "$a"] {
        assert_eq!(allowed(json!(literal)), ["open/7", "open/8"], "{literal}");
    }
    for dangerous in [json!("+"), json!("#"), json!("a/b"), json!(""), json!(null), json!(["7"])] {
        assert_eq!(allowed(dangerous.clone()), [""; 0], "{dangerous}");
    }
}

#[test]
fn claims_work_in_all_lists_and_are_stored_with_a_retained_message() {
    let broker = start("allow subscribe #");
    Api::of(&broker).ok("PUT /rules", &json!({ "scope": "tenant", "rules": ["allow all ${claim.https://x/site}/#"] }));
    let mut own = connect(&broker, json!({ "n": 1, "acl": { "pub": ["own/${claim.n}"] } }));
    assert!(may_publish(&mut own, "own/1") && !may_publish(&mut own, "own/2"));
    let mut device = connect(&broker, json!({ "https://x/site": "north" }));
    assert!(!may_publish(&mut device, "south/state"));
    device.publish("north/state", b"on", QoS::AtLeastOnce, true);
    device.recv();
    let broker = broker.stop().restart();
    let mut reader = connect(&broker, json!({}));
    reader.subscribe("north/state", QoS::AtMostOnce);
    reader.recv_publish();
}

#[test]
fn the_certificate_fills_placeholders_whichever_provider_admits_the_client() {
    let authority = Authority::new("the authority");
    let (server, ca) = (authority.issue("server", &["localhost"], false), authority.pem());
    let tls = "tls = { certificate = 'cert', key = 'key', client_ca = 'ca', client_auth = 'optional' }";
    let files = [
        ("acl", &b"allow all ${cert_common_name}/${cert_dns}"[..]),
        ("secret", SECRET),
        ("ca", ca.as_bytes()),
        ("cert", server.certificate.as_bytes()),
        ("key", server.key.as_bytes()),
    ];
    let broker = Broker::start_with(1, &(CONFIG.replace("tcp", "tls") + tls), &files);
    for (name, is_allowed) in [(Some("meter"), true), (Some("pump"), false), (Some("+"), false), (None, false)] {
        let identity = name.map(|name| authority.issue(name, &["m.example"], false));
        let stream = dial(broker.address("tls"), &client_config(&authority, identity.as_ref())).unwrap();
        let credentials = Some((String::new(), token(json!({ "cert_common_name": "meter", "cert_dns": "m.example" }))));
        let mut client = Client::over(Box::new(stream), Version::V5);
        client.login(&ConnectOptions { credentials, ..ConnectOptions::new(Version::V5, "c") }).unwrap();
        assert_eq!(may_publish(&mut client, "meter/m.example"), is_allowed, "{name:?}");
    }
}

#[test]
fn eq_is_the_filter_itself() {
    let rules = [
        ["allow", "subscribe", "first"],
        ["deny", "all", "eq #"],
        ["allow", "all", "eq a/+"],
        ["deny", "all", "a/#"],
        ["deny", "all", "eq ${username}"],
        ["allow", "all", "#"],
    ];
    let broker = start(&rules.map(|rule| rule.join(" ")).join("\n"));
    let list = rules.map(|[effect, action, topic]| json!({ "permission": effect, "action": action, "topic": topic }));
    for claims in [json!({}), json!({ "acl": list })] {
        let mut client = connect(&broker, claims);
        let allowed = ["#", "b/#", "a/+", "a/1", "ann", "${username}"].map(|filter| may_subscribe(&mut client, filter));
        assert_eq!(allowed, [false, true, true, false, true, false]);
        assert!(may_publish(&mut client, "b") && !may_publish(&mut client, "a/1"));
        // Each delivery to this filter is checked.
        client.subscribe("+/1", QoS::AtMostOnce);
        assert!(may_publish(&mut connect(&broker, json!({ "acl": { "pub": ["#"] } })), "a/1"));
        client.recv_publish();
    }
}

#[test]
fn no_rule_hides_a_retained_message_of_the_api() {
    let broker = start("allow subscribe #");
    let api = Api::of(&broker);
    api.ok("PUT /rules", &json!({ "scope": "platform", "rules": ["deny publish config/#"] }));
    api.ok("POST /publish", &json!({ "topic": "config/a", "payload": "1", "qos": 1, "retain": true }));
    let mut imitator = admitted(broker.tcp(), "$api", "", &token(json!({ "acl": { "pub": ["#"] } })));
    assert!(!may_publish(&mut imitator, "config/a"));
    let mut device = connect(&broker, json!({}));
    device.subscribe("config/#", QoS::AtMostOnce);
    device.recv_publish();
}

#[test]
fn a_customer_gets_no_rights_by_choosing_a_name() {
    let broker =
        start("allow all user=admin a\nallow all tenant=acme user=admin b\ndeny all user=admin c\nallow all c");
    let rights = |mut client: Client| ["a", "b", "c"].map(|topic| may_publish(&mut client, topic));
    for (tenant, issuer, expected) in
        [("default", "platform", [true, false, false]), ("acme", "customer", [false, true, false])]
    {
        assert_eq!(rights(connect(&broker, json!({ "sub": "admin", "iss": issuer }))), expected);
        assert_eq!(rights(Device::add(&Api::of(&broker), tenant, "admin").connect(broker.tcp()).unwrap()), expected);
    }
}

#[test]
fn a_rule_that_looks_like_a_mistake_is_refused_unless_it_is_marked() {
    let broker = start("deny all tenant=acme #\ndeny all tenant=acne #\n# literal\ndeny all user=guest* #");
    broker.wait_for_log("the tenant", |line| line.contains("acl:2") && line.contains("spelling"));
    assert!(!broker.log_lines().iter().any(|line| line.contains("acl:1")));
    std::fs::write(broker.dir.join("acl"), "allow all a\ndeny all user=guest* #\ndeny all b/*").expect("a file");
    let refusal = broker.reload();
    assert!(["reload refused", "acl:2", "# literal", "to check: 3"].iter().all(|it| refusal.contains(it)), "{refusal}");
    let api = Api::of(&broker);
    for (rule, why) in [("deny all tenant=acne #", "another tenant"), ("deny all user=guest* #", "without wildcards")] {
        for command in ["set", "add"] {
            assert!(api.ctl(&["rules", command, "--tenant", "acme", rule], 1).contains(why), "{command} {rule}");
            api.ctl(&["rules", command, "--tenant", "acme", "# literal", rule], 0);
        }
    }
}

#[test]
fn rules_are_refused_for_a_misspelt_tenant_and_where_they_would_not_do_what_they_say() {
    let broker = Broker::start(1, "");
    let api = Api::of(&broker);
    let call = |operation, tenant: &str, rules: &[&str]| {
        api.call(operation, &json!({ "tenant": tenant, "scope": "tenant", "rules": rules })).0
    };
    assert_eq!(call("POST /rules/add", "acne", &["allow all a"]), 404);
    assert_eq!(call("PUT /rules", "of-tokens", &["allow all a"]), 200);
    api.ctl(&["tenants", "create", "acme"], 0);
    assert_eq!(call("PUT /rules", "acne", &["allow all a"]), 404);
    assert_eq!(call("POST /rules/add", "acme", &["deny all a/#"]), 409);
    assert_eq!(call("POST /rules/add", "acme", &["deny all a/#", "allow all b"]), 200);
    assert_eq!(call("POST /rules/add", "acme", &["allow publish a/b"]), 409);
    assert_eq!(call("POST /rules/add", "acme", &["allow publish +/b"]), 200);
    assert_eq!(call("POST /rules/add", "acme", &["deny all c"]), 200);
}
