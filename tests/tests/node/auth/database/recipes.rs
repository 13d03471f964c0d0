//! With the queries of the manual, the users of other brokers have their old rights, and no more.

use super::*;
use crate::node::auth::access::{may_publish, may_subscribe};
use bifro_core::message::QoS;
use bifro_mqtt::packet::Packet;
use bifro_tests::ConnectOptions;
use bifro_tests::api::Api;
use serde_json::json;

/// For each topic: `p` if the client may publish, and `s` if it may subscribe.
fn rights<const N: usize>(client: &mut Client, topics: [&str; N]) -> [&'static str; N] {
    topics.map(|topic| {
        [["", "s"], ["p", "ps"]][usize::from(may_publish(client, topic))][usize::from(may_subscribe(client, topic))]
    })
}

on_both!(emqx);
fn emqx(database: Database) {
    ["ann", "root", "new"].into_iter().for_each(|user| database.add_user(user));
    database.sql("UPDATE mqtt_user SET is_superuser = true WHERE username = 'root'");
    database.add_rules("ann", &["deny publish ann/fw", "allow all ${username}/#", "allow publish up/${clientid}"]);
    database.add_rules("ann", &["allow subscribe eq news/+"]);
    database.sql(database.choose(
        "CREATE TYPE act AS ENUM ('publish', 'subscribe', 'all'); ALTER TABLE mqtt_acl ALTER action TYPE act USING action::act",
        "ALTER TABLE mqtt_acl MODIFY action ENUM ('publish', 'subscribe', 'all'); ALTER TABLE mqtt_user MODIFY is_superuser BIT",
    ));
    let (broker, topics) = (database.broker(&recipe("EMQX")), ["ann/fw", "ann/x", "up/c1", "up/c2", "news/1"]);
    let mut ann = connect(&broker, "ann");
    assert_eq!(rights(&mut ann, topics), ["s", "ps", "p", "", ""]);
    assert!(may_subscribe(&mut ann, "news/+"));
    assert_eq!(rights(&mut connect(&broker, "root"), topics), ["ps"; 5]);
    assert_eq!(rights(&mut connect(&broker, "new"), topics), [""; 5]);
    for wrong in ["", "Secret", HASH] {
        let refusal = login(broker.tcp(), Version::V5, "c1", Some(("ann", wrong))).err();
        assert_eq!(refusal, Some(Reason::BAD_USER_NAME_OR_PASSWORD));
    }

    database.sql("ALTER TABLE mqtt_acl ADD ipaddress varchar(60) DEFAULT '127.0.0.1'");
    let keys =
        recipe("EMQX").replace(" FROM mqtt_acl WHERE", ", ipaddress FROM mqtt_acl WHERE ipaddress = ${peerhost} AND");
    let config = database.table(&keys) + LISTENER + "[acl]\nfile = 'acl'";
    let broker = Broker::start_with(1, &config, &[("acl", b"allow publish #")]);
    assert_eq!(rights(&mut connect(&broker, "ann"), topics), ["s", "ps", "p", "p", "p"], "the file comes next");
    let pasted = Api::of(&broker).command(&["rules", "set", "{allow, all}."]).output().unwrap();
    assert!(String::from_utf8_lossy(&pasted.stderr).contains("EMQX's syntax"), "{pasted:?}");
}

on_both!(go_auth);
fn go_auth(database: Database) {
    let hash = "PBKDF2$sha256$1000$c2l4dGVlbiBieXRlcyAuLg==$0pdZk7E0KfXfo8EifR/4Uu2kRanBy2kHwKCn34AaEeE=";
    database.sql(&format!(
        "CREATE TABLE test_user (id bigint, username varchar(100), password_hash varchar(200), is_admin boolean);
         CREATE TABLE test_acl (id serial, test_user_id bigint, topic varchar(200), rw int);
         INSERT INTO test_user VALUES (1, 'ann', '{hash}', false), (2, 'root', '{hash}', true),
           (3, 'all', '{hash}', false);
         INSERT INTO test_acl (test_user_id, topic, rw) VALUES (1, '0', 0), (1, '1', 1), (1, '2', 2), (1, '3', 3),
           (1, '4', 4), (1, '5', 5), (1, '6', 6), (1, '%u/%c', 7), (1, '11', 11), (2, 'other', 3),
           (1, 'r/+/a', 1), (1, 'r/b/#', 4), (1, '$share/g/r/#', 4), (3, '#', 5)"
    ));
    let broker = database.broker(&recipe("mosquitto-go-auth"));
    let topics = ["0", "1", "2", "3", "4", "5", "6", "ann/c1", "11", "other"];
    let mut ann = connect(&broker, database.choose("ann", "ANN"));
    assert_eq!(rights(&mut ann, topics), ["", "", "p", "ps", "", "s", "p", "ps", "", ""]);
    assert_eq!(rights(&mut connect(&broker, "root"), topics), ["ps"; 10]);
    assert!(login(broker.tcp(), Version::V5, "c1", Some(("ann", "wrong"))).is_err());

    let mut ann = connect(&broker, "ann");
    assert_eq!(["r/b/a", "$share/g/r/+/a"].map(|filter| may_subscribe(&mut ann, filter)), [true; 2]);
    for filter in ["r/c/a", "r/b/c", "$share/g/3", "$share/h/r/b/a", "$oshare/g/r/b/a", "$share/g/r/b/c"] {
        assert!(!may_subscribe(&mut ann, filter), "{filter}");
    }
    let topics = ["$aws/a", "$SYS/broker/uptime"];
    assert_eq!(rights(&mut connect(&broker, "root"), topics), ["ps", "s"]);
    assert_eq!(rights(&mut connect(&broker, "all"), topics), ["s", "s"]);
    assert!(may_subscribe(&mut connect(&broker, "all"), "$share/h/3"));

    let api = Api::of(&broker);
    let decision = api.ok("GET /access/check", &json!({ "user": "ann", "action": "publish", "topic": "1" }));
    assert!(decision["unknown"].as_str().unwrap().contains("through database"), "{decision}");
    api.ctl(&["access", "check", "publish", "1", "--user", "ann"], 0);
    api.ctl(&["rules", "set", "--platform", "deny all $aws/#"], 0);
    api.ctl(&["access", "check", "publish", "$aws/a", "--user", "root"], 4);
    assert_eq!(rights(&mut connect(&broker, "root"), topics), ["", "s"]);
}

fn may_retain(client: &mut Client, topic: &str) -> bool {
    client.publish(topic, b"x", QoS::AtLeastOnce, true);
    matches!(client.recv().packet(), Packet::PubAck(ack) if !ack.reason.is_error())
}

on_both!(rows_with_qos_or_retain_apply_to_such_messages_only);
fn rows_with_qos_or_retain_apply_to_such_messages_only(database: Database) {
    database.add_user("ann");
    database.sql(
        "INSERT INTO mqtt_acl VALUES ('ann', 'allow', 'all', 'live', 1, 0), ('ann', 'allow', 'all', 'kept', NULL, 1),
           ('ann', 'deny', 'all', 'most', 2, NULL), ('ann', 'allow', 'all', 'most', NULL, NULL)",
    );
    let (broker, topics) = (database.broker(&recipe("EMQX")), ["live", "kept", "most"]);
    let mut ann = connect(&broker, "ann");
    assert_eq!(rights(&mut ann, topics), ["p", "s", "ps"]);
    assert_eq!(topics.map(|topic| ann.publish_exactly_once(topic, b"x")), [Reason::NOT_AUTHORIZED; 3]);
    assert_eq!(topics.map(|topic| ann.subscribe(topic, QoS::AtLeastOnce)), [1; 3]);
    assert_eq!(topics.map(|topic| ann.subscribe(topic, QoS::ExactlyOnce)), [0x87, 2, 0x87]);
    let mut ann = connect(&broker, "ann");
    assert_eq!(topics.map(|topic| may_retain(&mut ann, topic)), [false, true, true]);
    ann.subscribe("kept", QoS::AtMostOnce);
    ann.recv_publish();
    for retain in [false, true] {
        let options = ConnectOptions {
            credentials: Some(("ann".into(), PASSWORD.into())),
            will: Some(("live".into(), Vec::new(), QoS::AtLeastOnce, retain, Vec::new())),
            ..ConnectOptions::new(Version::V5, "c2")
        };
        assert_eq!(Client::open(broker.tcp(), Version::V5).login(&options).is_err(), retain);
    }
}

#[test]
fn vernemq() {
    let Some(database) = Database::postgres() else { return };
    database.sql(
        r#"CREATE EXTENSION pgcrypto;
        CREATE TABLE vmq_auth_acl (mountpoint varchar(10), client_id varchar(128), username varchar(128),
          password varchar(128), publish_acl json, subscribe_acl json);
        INSERT INTO vmq_auth_acl VALUES
          ('', 'c1', 'ann', crypt('secret', gen_salt('bf')), '[{"pattern": "%u/%c"}, {"pattern": "q", "max_qos": 0}]',
            '[{"pattern": "down/#"}]'),
          ('acme', '*', 'ann', crypt('any', gen_salt('bf')), '[{"pattern": "q"}]', '[]'),
          ('acme', 'c1', 'ann', crypt('other', gen_salt('bf')), '[{"pattern": "%m/up"}]', NULL)"#,
    );
    let config = database.table(&recipe("VerneMQ")) + LISTENER + LISTENER + "tenant = 'acme'";
    let (broker, topics) = (Broker::start_with(1, &config, &[]), ["ann/c1", "q", "down/1", "acme/up"]);
    assert_eq!(rights(&mut connect(&broker, "ann"), topics), ["p", "", "s", ""]);
    assert!(refusal(&broker, "ann").is_some(), "another client id");
    let acme = broker.nth_address("tcp", 1);
    assert!(login(acme, Version::V5, "c1", Some(("ann", PASSWORD))).is_err(), "the password of another mountpoint");
    assert_eq!(rights(&mut admitted(acme, "c1", "ann", "other"), topics), ["", "", "", "p"]);
    assert_eq!(rights(&mut admitted(acme, "c2", "ann", "any"), topics), ["", "p", "", ""]);
}

#[test]
fn the_row_decides_tenant_and_user_whatever_the_client_claims() {
    let Some(database) = Database::postgres() else { return };
    database.add_user("c1");
    database.sql("UPDATE mqtt_user SET tenant = 'acme'");
    let keys = r#"hash = "sha256:suffix"
        user_query = """SELECT tenant, salt, password_hash FROM mqtt_user
                        WHERE username = '${clientid}' AND ${peerhost} << inet '127.0.0.0/8'"""
        rules_query = "SELECT 'allow' permission, 'all' action, '%t/%u/' || ${tenant} || ${username} topic" "#;
    let broker = Broker::start_with(1, &(database.table(keys) + LISTENER + LISTENER + "tenant = 'other'"), &[]);
    assert_eq!(rights(&mut connect(&broker, "admin"), ["acme/c1/acmec1", "acme/admin/acmeadmin"]), ["ps", ""]);
    let other = || login(broker.nth_address("tcp", 1), Version::V5, "c1", Some(("admin", PASSWORD)));
    assert!(other().is_err());
    database.sql("INSERT INTO mqtt_user SELECT username, password_hash, salt, false, 'other' FROM mqtt_user");
    assert_eq!(rights(&mut other().unwrap(), ["other/c1/otherc1"]), ["ps"]);
}
