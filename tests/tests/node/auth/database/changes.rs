//! A refresh puts changes of the database in force.

use super::*;
use bifro_core::message::QoS;
use bifro_mqtt::packet::Packet;
use bifro_tests::api::Api;
use bifro_tests::{ConnectOptions, cluster};
use serde_json::json;

fn persistent(broker: &Broker, user: &str) -> Client {
    let credentials = Some((user.into(), PASSWORD.into()));
    let options = ConnectOptions { credentials, clean: false, ..ConnectOptions::new(Version::V311, "kept") };
    Client::connect_with(broker.tcp(), &options).0
}

#[test]
fn a_refresh_reaches_the_cache_the_clients_and_the_subscriptions_of_all_nodes() {
    let Some(database) = Database::postgres() else { return };
    for user in ["same", "deleted", "rotated", "narrowed", "offline"] {
        database.add_user(user);
        database.add_rules(user, &["allow all a", "allow all b"]);
    }
    let keys = database.table(&(recipe("EMQX") + "cache_ttl_s = 3600")) + LISTENER;
    let binds = [cluster::free_address(), cluster::free_address()];
    let start =
        |bind| Broker::start_with(1, &cluster::table(bind, &binds[..1], &keys), &[("cluster.secret", cluster::SECRET)]);
    let nodes = cluster::until_linked(binds.map(start).into(), 1);
    let (api, node) = (Api::of(&nodes[0]), &nodes[1]);
    let [mut same, mut deleted, mut rotated] =
        ["same", "deleted", "rotated"].map(|user| admitted(node.tcp(), user, user, PASSWORD));
    let [mut narrowed, offline] = ["narrowed", "offline"].map(|user| {
        let mut client = persistent(node, user);
        assert_eq!(["a", "b"].map(|filter| client.subscribe(filter, QoS::AtLeastOnce)), [1, 1]);
        client
    });
    offline.disconnect();
    database.sql(
        "DELETE FROM mqtt_user WHERE username = 'deleted';
         UPDATE mqtt_user SET password_hash = encode(sha256('newsalt'), 'hex') WHERE username = 'rotated';
         DELETE FROM mqtt_acl WHERE username IN ('narrowed', 'offline') AND topic = 'a'",
    );
    assert_eq!(refusal(node, "deleted"), None, "it is cached");
    let mut renewed = admitted(node.tcp(), "renewed", "rotated", "new");

    assert_eq!(api.ctl(&["users", "refresh", "deleted"], 0).trim(), "nodes refreshed: 2");
    deleted.expect_disconnect(Reason::NOT_AUTHORIZED);
    assert_eq!(refusal(node, "deleted"), Some(Reason::BAD_USER_NAME_OR_PASSWORD));
    rotated.expect_silence();

    assert_eq!(api.ok("POST /users/refresh", &json!({})), json!({ "count": 2, "unanswered": [] }));
    rotated.expect_disconnect(Reason::NOT_AUTHORIZED);
    narrowed.expect_closed();
    renewed.expect_silence();
    assert_eq!(["a", "b"].map(|topic| same.publish_acked(topic, b"").is_error()), [false; 2]);
    for user in ["narrowed", "offline"] {
        let first = persistent(node, user).recv_publish();
        assert!(matches!(first.packet(), Packet::Publish(publish) if publish.topic == "b"), "{user}: {first:?}");
    }
}

#[test]
fn a_refresh_waits_for_a_database_that_fails() {
    let Some(database) = Database::mariadb() else { return };
    ["ann", "bob"].into_iter().for_each(|user| database.add_user(user));
    let broker = database.broker(&recipe("EMQX"));
    let ([mut ann, mut bob], api) = (["ann", "bob"].map(|user| connect(&broker, user)), Api::of(&broker));
    database.sql("DELETE FROM mqtt_user WHERE username = 'bob'; RENAME TABLE mqtt_user TO away");
    std::thread::scope(|scope| {
        scope.spawn(|| api.ok("POST /users/refresh", &json!({})));
        broker.wait_for_log("the failure", |line| line.contains("a refresh waits for the database"));
        bob.expect_silence();
        database.sql("RENAME TABLE away TO mqtt_user");
    });
    bob.expect_disconnect(Reason::NOT_AUTHORIZED);
    broker.wait_for_log("the end", |line| line.contains("refresh done"));
    ann.expect_silence();
}
