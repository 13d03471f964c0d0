//! The rules of the database, for clients that another provider admits.

use super::*;
use crate::node::auth::password_file;
use bifro_core::message::QoS;
use bifro_mqtt::property::{PropertyId, PropertyWriter};
use bifro_tests::ConnectOptions;
use bifro_tests::api::Api;
use bifro_tests::tls::{Authority, client_config, dial};
use serde_json::json;

const OTHERS: &str = r#"
[auth.certificate]
[auth.anonymous]
ignore_credentials = true
[auth.password_file]
path = "passwords"
[[listener]]
protocol = "tcp"
bind = "127.0.0.1:0"
auth = ["password_file", "anonymous"]
[[listener]]
protocol = "tls"
bind = "127.0.0.1:0"
auth = ["certificate", "database"]
tls = { certificate = "crt", key = "key", client_ca = "ca", client_auth = "optional" }
"#;

fn start(database: &Database, keys: &str) -> (Broker, Authority) {
    let ca = Authority::new("devices");
    let (server, pem, passwords) =
        (ca.issue("server", &["localhost"], false), ca.pem(), password_file(&["ann", "bob"]));
    let files = [
        ("crt", server.certificate.as_bytes()),
        ("key", server.key.as_bytes()),
        ("ca", pem.as_bytes()),
        ("passwords", &passwords),
    ];
    (Broker::start_with(1, &(database.table(keys) + OTHERS), &files), ca)
}

fn rights(client: &mut Client) -> [bool; 2] {
    ["own", "doors"].map(|topic| !client.publish_acked(topic, b"").is_error())
}

on_both!(the_rows_of_the_proven_user_apply);
fn the_rows_of_the_proven_user_apply(database: Database) {
    ["meter", "ann"].iter().for_each(|user| database.add_rules(user, &["allow publish own", "deny all #"]));
    database.add_rules("boss", &["allow all #"]);
    let (broker, ca) = start(&database, &recipe("EMQX"));
    let stream = dial(broker.address("tls"), &client_config(&ca, Some(&ca.issue("meter", &[], false)))).unwrap();
    let mut meter = Client::over(Box::new(stream), Version::V5);
    meter.login(&ConnectOptions::new(Version::V5, "m")).unwrap();
    assert_eq!(rights(&mut meter), [true, false]);
    assert_eq!(rights(&mut admitted(broker.tcp(), "a", "ann", "ann-password")), [true, false]);
    assert_eq!(rights(&mut connect(&broker, "boss")), [false, false], "it is anonymous");

    database.sql("DROP TABLE mqtt_acl");
    let refused = login(broker.tcp(), Version::V5, "b", Some(("bob", "bob-password")));
    assert_eq!(refused.err(), Some(Reason::SERVER_UNAVAILABLE));
    broker.wait_for_log("the cause", |line| line.contains("auth.database: ") && line.contains("rules_query"));
}

#[test]
fn a_refresh_ends_the_connections_and_waiting_wills_whose_rows_have_changed() {
    let Some(database) = Database::postgres() else { return };
    ["ann", "bob"].iter().for_each(|user| database.add_rules(user, &["allow all own", "allow all doors"]));
    let (broker, _) = start(&database, &recipe("EMQX").replace("user_query", "#"));
    let [mut ann, mut bob] = ["ann", "bob"].map(|user| admitted(broker.tcp(), user, user, &format!("{user}-password")));
    assert_eq!(["own", "doors"].map(|filter| bob.subscribe(filter, QoS::AtMostOnce)), [0, 0]);
    let [properties, delay] = [PropertyId::SessionExpiryInterval, PropertyId::WillDelayInterval].map(|id| {
        let mut bytes = Vec::new();
        PropertyWriter::new(&mut bytes).u32(id, 3_600);
        bytes
    });
    for topic in ["doors", "own"] {
        let will = Some((topic.to_owned(), topic.into(), QoS::AtMostOnce, false, delay.clone()));
        let (credentials, properties) = (Some(("ann".into(), "ann-password".into())), properties.clone());
        Client::connect_with(
            broker.tcp(),
            &ConnectOptions { will, credentials, properties, ..ConnectOptions::new(Version::V5, topic) },
        );
    }
    broker.wait_for_metric("bifro_connections", |open| open == 2.0);

    database.sql("DELETE FROM mqtt_acl WHERE username = 'ann' AND topic = 'doors'");
    Api::of(&broker).ok("POST /users/refresh", &json!({}));
    ann.expect_disconnect(Reason::NOT_AUTHORIZED);
    // A clean start makes the waiting will due.
    let [mut again, _] = ["doors", "own"].map(|id| admitted(broker.tcp(), id, "ann", "ann-password"));
    assert!(bob.recv_publish().bytes().ends_with(b"own"));
    bob.expect_silence();
    assert_eq!(rights(&mut again), [true, false]);
}

#[test]
fn only_the_file_can_free_other_logins_from_their_rows() {
    let Some(database) = Database::postgres() else { return };
    database.add_rules("ann", &["deny all #"]);
    let (broker, _) = start(&database, &(recipe("EMQX") + "rules_for_all_logins = false"));
    assert_eq!(rights(&mut admitted(broker.tcp(), "a", "ann", "ann-password")), [true, true]);
}

#[test]
fn a_name_that_does_not_fit_the_column_goes_to_the_next_provider() {
    let Some(database) = Database::postgres() else { return };
    database.sql("ALTER TABLE mqtt_user ALTER username TYPE uuid USING username::uuid");
    let keys = "user_query = 'SELECT password_hash FROM mqtt_user WHERE username = ${username}'";
    let others =
        LISTENER.replace("\"database\"", "'database', 'anonymous'") + "[auth.anonymous]\nignore_credentials = true";
    assert_eq!(refusal(&Broker::start_with(1, &(database.table(keys) + &others), &[]), "no uuid"), None);
}
