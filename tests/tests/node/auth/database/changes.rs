//! A refresh puts changes of the database in force.

use super::*;
use bifro_core::message::QoS;
use bifro_mqtt::packet::Packet;
use bifro_tests::api::Api;
use bifro_tests::{ConnectOptions, cluster, until};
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

#[test]
fn a_refresh_cancels_delayed_messages_that_have_lost_their_right_but_not_for_a_new_password() {
    let Some(database) = Database::postgres() else { return };
    let broker = database.broker(&recipe("EMQX"));
    for user in ["rotated", "deleted", "denied"] {
        database.add_user(user);
        database.add_rules(user, &["allow all lamp"]);
        assert_eq!(connect(&broker, user).publish_acked("$delayed/600/lamp", b""), Reason::SUCCESS);
    }
    database.sql("UPDATE mqtt_user SET password_hash = encode(sha256('newsalt'), 'hex') WHERE username = 'rotated'");
    database.sql("DELETE FROM mqtt_user WHERE username = 'deleted'");
    database.sql("DELETE FROM mqtt_acl WHERE username = 'denied'");
    let api = Api::of(&broker);
    api.until("POST /users/refresh", &json!({}), |done| done["unanswered"] == json!([]));
    assert_eq!(api.column("/delayed", &json!({}), "/user"), ["rotated"]);
}

/// The client id and the topic of the retained will are the user's name. The session and the delay last for hours.
fn with_delayed_will(broker: &Broker, user: &str) -> Client {
    let will = Some((user.to_owned(), vec![1], QoS::AtLeastOnce, true, vec![0x18, 0, 1, 0, 0]));
    let (credentials, properties) = (Some((user.into(), PASSWORD.into())), vec![0x11, 0, 1, 0, 0]);
    let options = ConnectOptions { credentials, will, properties, ..ConnectOptions::new(Version::V5, user) };
    Client::connect_with(broker.tcp(), &options).0
}

fn lose(api: &Api, client: Client, id: &str) {
    drop(client);
    api.until("GET /session", &json!({ "tenant": "default", "client_id": id }), |session| {
        session["connected"] == false
    });
}

/// Ends these sessions, and returns the topics of the wills that are not dropped.
fn published_wills(nodes: &[Broker], ids: &[&str]) -> serde_json::Value {
    let api = Api::of(&nodes[0]);
    for id in ids {
        let session = json!({ "tenant": "default", "client_id": id });
        until("the session has ended", || api.call("DELETE /session", &session).0 == 404);
    }
    let wills = || api.column("/retained", &json!({ "tenant": "default" }), "/message/topic");
    let dropped = || nodes.iter().map(|node| node.metric("bifro_dropped_wills_total")).sum::<f64>();
    until("all wills are decided", || dropped() >= (ids.len() - wills().len()) as f64);
    json!(wills())
}

#[test]
fn a_refresh_keeps_the_wills_that_the_new_rules_allow() {
    let Some(database) = Database::postgres() else { return };
    let (will, deny, other) = ("allow all +", "deny all #", "allow all a/b");
    let changes: [(&str, &[&str]); 9] = [
        ("gained", &["allow all c/d", will, other, deny]),
        ("shuffled", &[other, will, deny]),
        ("unblocked", &[will, other]),
        ("unconcerned", &[will, deny]),
        ("unrelated", &["deny all c/d", will, other, deny]),
        ("lost", &[other, deny]),
        ("denied", &["deny all +", will, other, deny]),
        ("overtaken", &[other, deny, will]),
        ("exact", &["allow all eq +", other, deny]),
    ];
    let nodes = [database.broker(&recipe("EMQX"))];
    let (api, users) = (Api::of(&nodes[0]), changes.map(|(user, _)| user));
    for user in users {
        database.add_user(user);
        database.add_rules(user, &[will, other, deny]);
        lose(&api, with_delayed_will(&nodes[0], user), user);
    }
    let [mut gained, mut shuffled] = ["gained", "shuffled"].map(|user| connect(&nodes[0], user));
    database.sql("TRUNCATE mqtt_acl");
    changes.iter().for_each(|(user, rules)| database.add_rules(user, rules));
    api.until("POST /users/refresh", &json!({}), |done| done["unanswered"] == json!([]));
    gained.expect_disconnect(Reason::NOT_AUTHORIZED);
    shuffled.expect_silence();
    assert_eq!(published_wills(&nodes, &users), json!(users[..5]));
}

#[test]
fn a_client_that_a_refresh_disconnects_keeps_a_will_that_the_new_rules_allow() {
    let Some(database) = Database::postgres() else { return };
    let nodes = [database.broker(&recipe("EMQX"))];
    let (api, users) = (Api::of(&nodes[0]), ["lost", "gained", "narrowed"]);
    let clients = users.map(|user| {
        database.add_user(user);
        database.add_rules(user, &["allow all +", "allow all a/b"]);
        database.sql("UPDATE mqtt_acl SET qos = 1");
        (with_delayed_will(&nodes[0], user), user)
    });
    database.sql("DELETE FROM mqtt_acl WHERE (username, topic) IN (('lost', '+'), ('narrowed', 'a/b'))");
    database.add_rules("gained", &["allow all c/d"]);
    api.until("POST /users/refresh", &json!({}), |done| done["unanswered"] == json!([]));
    for (mut client, id) in clients {
        client.expect_disconnect(Reason::NOT_AUTHORIZED);
        lose(&api, client, id);
    }
    api.ok("DELETE /session", &json!({ "tenant": "default", "client_id": "lost" }));
    assert_eq!(published_wills(&nodes, &users[1..]), json!(users[1..]));
}

#[test]
fn a_refresh_reaches_the_members_of_groups_that_come_from_a_backup() {
    const MESSAGES: usize = 20;
    let Some(database) = Database::postgres() else { return };
    let [source, target] = [(); 2].map(|()| database.broker(&recipe("EMQX")));
    let join = |broker, user| {
        database.add_user(user);
        database.add_rules(user, &["allow all #"]);
        let mut client = persistent(broker, user);
        assert_eq!(client.subscribe("$share/g/work", QoS::AtLeastOnce), 1);
        client.disconnect();
    };
    join(&source, "stolen");
    let (api, file) = (Api::of(&target), source.dir.join("backup").display().to_string());
    Api::of(&source).ctl(&["tenants", "export", "default", &file], 0);
    api.ctl(&["tenants", "import", &file, "--force"], 0);
    join(&target, "heir");
    let are_absent = || api.list("/sessions", &json!({})).iter().filter(|it| it["connected"] == false).count() == 2;
    until("both members are absent", are_absent);
    database.sql("UPDATE mqtt_user SET password_hash = encode(sha256('new'), 'hex') WHERE username = 'stolen'");
    api.until("POST /users/refresh", &json!({}), |done| done["unanswered"] == json!([]));
    (0..MESSAGES).for_each(|_| _ = api.ok("POST /publish", &json!({ "topic": "work", "qos": 1 })));
    assert_eq!(persistent(&target, "heir").recv_publishes(MESSAGES).len(), MESSAGES);
}

#[test]
fn a_refresh_follows_clients_that_leave_while_it_waits_for_the_database() {
    let Some(database) = Database::postgres() else { return };
    let keys = database.table(&recipe("EMQX")) + LISTENER;
    let binds = [cluster::free_address(), cluster::free_address()];
    let start =
        |bind| Broker::start_with(1, &cluster::table(bind, &binds[..1], &keys), &[("cluster.secret", cluster::SECRET)]);
    let nodes = cluster::until_linked(binds.map(start).into(), 1);
    let (api, users) = (Api::of(&nodes[0]), ["ann", "bob", "eve", "kept"]);
    let clients = users.map(|user| {
        database.add_user(user);
        database.add_rules(user, &["allow all #"]);
        (with_delayed_will(&nodes[1], user), user)
    });
    database.sql("DELETE FROM mqtt_user WHERE username <> 'kept'; ALTER TABLE mqtt_user RENAME TO away");
    std::thread::scope(|scope| {
        scope.spawn(|| api.ok("POST /users/refresh", &json!({})));
        nodes[0].wait_for_log("the end", |line| line.contains("refresh done"));
        nodes[1].wait_for_log("the failure", |line| line.contains("a refresh waits for the database"));
        clients.into_iter().for_each(|(client, id)| lose(&api, client, id));
        database.sql("ALTER TABLE away RENAME TO mqtt_user");
    });
    nodes[1].wait_for_log("the end", |line| line.contains("refresh done"));
    assert_eq!(published_wills(&nodes, &users), json!(["kept"]));
}

#[test]
fn a_refresh_finds_each_spelling_that_the_collation_accepts() {
    let Some(database) = Database::mariadb() else { return };
    database.add_user("ann");
    let broker = database.broker(&recipe("EMQX"));
    let clients = ["ANN", "ann ", "ánn"].map(|name| admitted(broker.tcp(), name, name, PASSWORD));
    database.sql("DELETE FROM mqtt_user");
    Api::of(&broker).ctl(&["users", "refresh", "ann"], 0);
    clients.into_iter().for_each(|mut client| client.expect_disconnect(Reason::NOT_AUTHORIZED));
}
