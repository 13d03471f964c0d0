//! A broken file of each kind at reload.

use super::load::Load;
use super::site::{ACL, Site};
use crate::node::auth::{admitted, login, password_file};
use bifro_core::client::Version;
use bifro_core::message::QoS;
use bifro_mqtt::reason::Reason;
use bifro_tests::Broker;
use bifro_tests::api::Api;
use serde_json::json;

/// A way to break a file: its name, what is written into it, and what the log must say (besides the name).
struct Breakage {
    file: &'static str,
    content: Option<String>,
    says: &'static [&'static str],
}

fn breakages(site: &Site) -> Vec<Breakage> {
    let read = |name: &str| std::fs::read_to_string(site.broker.dir.join(name)).expect("a file");
    let other = site.authority.issue("other", &["localhost"], false);
    let config = read("node.toml");
    let broken = |file, content: String, says| Breakage { file, content: Some(content), says };
    vec![
        broken("acl", format!("{ACL}\npermit all #\n"), &["acl:5", "permit"]),
        broken("acl", format!("{ACL}allow all a/#/b\n"), &["acl:4", "a/#/b"]),
        broken("passwords", format!("{}dave:plaintext\n", read("passwords")), &["passwords:4", "hash"]),
        broken("passwords", format!("{0}{0}", read("passwords")), &["passwords:4", "second time"]),
        broken("server.pem", "no certificate".to_owned(), &["server.pem", "certificate"]),
        broken("server.key", "no key".to_owned(), &["server.key", "key"]),
        broken("server.key", other.key, &["server.", "key"]),
        broken("node.toml", format!("{config}\n[tenant_defaults\n"), &["node.toml:"]),
        broken("node.toml", format!("{config}\nno_such_key = 1\n"), &["node.toml:", "no_such_key"]),
        broken("node.toml", format!("{config}\nmaximum_qos = 3\n"), &["node.toml:", "maximum_qos", "3"]),
        Breakage { file: "acl", content: None, says: &["acl", "cannot be read"] },
        Breakage { file: "passwords", content: None, says: &["passwords", "cannot be read"] },
        Breakage { file: "server.pem", content: None, says: &["server.pem"] },
        Breakage { file: "node.toml", content: None, says: &["node.toml", "cannot be read"] },
    ]
}

#[test]
fn a_broken_file_of_each_kind_changes_nothing_and_is_named() {
    let site = Site::start();
    let load = Load::start(&site, 20);
    let certificate = site.server_certificate();
    let mut alice = admitted(site.broker.tcp(), "alice", "alice", "alice-password");
    assert_eq!(alice.subscribe("area/#", QoS::AtMostOnce), 0);
    // What must not come into force with the broken file.
    let renewed = site.authority.issue("renewed", &["localhost"], false);
    // Under their old names, these two would come into force without a reload.
    site.write("renewed.pem", &renewed.certificate);
    site.write("renewed.key", &renewed.key);
    let config = std::fs::read_to_string(site.broker.dir.join("node.toml")).expect("a file");
    let tempting = [("acl", "allow all #\n".to_owned()), ("node.toml", config.replace("server.", "renewed."))];
    for Breakage { file, content, says } in breakages(&site) {
        let good: Vec<_> = ["acl", "passwords", "server.pem", "server.key", "node.toml"]
            .map(|name| (name, std::fs::read_to_string(site.broker.dir.join(name)).expect("a file")))
            .into_iter()
            .collect();
        let tls_is_broken = file.starts_with("server.");
        for (name, content) in &tempting {
            let avoids_the_file = *name == "node.toml" && tls_is_broken;
            if *name != file && !avoids_the_file {
                site.write(name, content);
            }
        }
        match &content {
            Some(content) => site.write(file, content),
            None => std::fs::remove_file(site.broker.dir.join(file)).expect("a file"),
        }
        let line = site.broker.reload();
        assert!(line.contains("reload refused, nothing has changed"), "{file}: {line}");
        for word in says {
            assert!(line.contains(word), "{file}: no {word:?} in {line}");
        }
        assert_eq!(site.server_certificate(), certificate, "{file}");
        assert_eq!(alice.publish_acked("elsewhere", b"x"), Reason::NOT_AUTHORIZED, "{file}");
        let entered = login(site.broker.tcp(), Version::V5, "still", Some(("alice", "alice-password")));
        entered.unwrap_or_else(|reason| panic!("{file}: {reason}")).disconnect();
        for (name, content) in good {
            site.write(name, &content);
        }
    }
    alice.publish("area/x", b"still here", QoS::AtMostOnce, false);
    alice.recv_publish();
    site.reload_succeeds();
    load.advance();
    load.finish();
}

fn is_refusal_shown(site: &Site) -> bool {
    let status = Api::of(&site.broker).ok("GET /status", &json!({}));
    let is_shown = status["cluster"]["reload_refused_by"] == json!([status["node"]]);
    assert_eq!(site.broker.metric("bifro_api_reload_refused"), f64::from(is_shown));
    is_shown
}

#[test]
fn beside_a_broken_file_the_others_take_rights_away_and_give_none() {
    for broken in ["acl", "passwords", "server.key", "node.toml"] {
        let site = Site::start();
        let enter = |user: &str| login(site.broker.tcp(), Version::V5, user, Some((user, &format!("{user}-password"))));
        let read = |name: &str| std::fs::read_to_string(site.broker.dir.join(name)).expect("a file");
        let [mut alice, mut admin] = ["alice", "admin"].map(|user| enter(user).expect(user));
        let kept = String::from_iter(read("passwords").split_inclusive('\n').filter(|it| !it.starts_with("admin:")));
        site.write("passwords", &(kept + &String::from_utf8_lossy(&password_file(&["new"]))));
        site.write("acl", "deny all area/secret\nallow all #\n");
        let mended = read(broken);
        site.write(broken, "alow all #");
        // The second time, what the first has left must not count as the old state.
        for _ in 0..2 {
            assert!(site.broker.reload().contains("reload refused") && is_refusal_shown(&site), "{broken}");
            let may = ["area/open", "area/secret", "other"].map(|topic| !alice.publish_acked(topic, b"").is_error());
            assert_eq!(may, [true, broken == "acl", false], "{broken}");
            assert_eq!(["admin", "new"].map(|user| enter(user).is_ok()), [broken == "passwords", false], "{broken}");
        }
        if broken != "passwords" {
            admin.expect_disconnect(Reason::NOT_AUTHORIZED);
        }
        site.write(broken, &mended);
        site.reload_succeeds();
        assert!(!is_refusal_shown(&site) && enter("new").is_ok() && !alice.publish_acked("other", b"").is_error());
    }
}

#[test]
fn beside_broken_rules_a_provider_can_be_removed_but_not_added() {
    let listener = |auth| format!("[[listener]]\nprotocol = 'tcp'\nbind = '127.0.0.1:0'\nauth = ['{auth}']\n");
    let [before, after] = [["anonymous", "users"], ["users", "anonymous"]].map(|it| it.map(listener).concat());
    let broker = Broker::start_with(1, &format!("{before}[acl]\nfile = 'acl'"), &[("acl", b"allow all #")]);
    let config = std::fs::read_to_string(broker.dir.join("node.toml")).expect("a file");
    std::fs::write(broker.dir.join("node.toml"), config.replace(&before, &after)).expect("a file");
    for (rules, expected) in [("alow all #", [false, false]), ("allow all #", [false, true])] {
        std::fs::write(broker.dir.join("acl"), rules).expect("a file");
        broker.reload();
        assert_eq!([0, 1].map(|nth| login(broker.nth_address("tcp", nth), Version::V5, "c", None).is_ok()), expected);
    }
}
