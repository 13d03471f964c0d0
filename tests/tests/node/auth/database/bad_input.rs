//! Names, rows and queries that are not as they should be.

use super::*;
use crate::node::auth::access::may_publish;
use bifro_tests::api::Api;
use bifro_tests::process::broker_command;
use serde_json::json;

fn keys(columns: &str) -> String {
    recipe("EMQX").replace("username, password_hash, salt, is_superuser", columns).replace(" LIMIT 1", "")
}

on_both!(is_refused_with_its_cause);
fn is_refused_with_its_cause(database: Database) {
    database.add_user("ann");
    names_stay_values(&database);
    wrong_queries(&database);
    wrong_allows(&database);
    wrong_rows(&database);
}

on_both!(a_banned_user_cannot_return_under_another_spelling);
fn a_banned_user_cannot_return_under_another_spelling(database: Database) {
    database.sql(database.choose("CREATE EXTENSION citext; ALTER TABLE mqtt_user ALTER username TYPE citext", "DO 0"));
    let other = database.choose("bob", "Bob");
    ["ann", other].into_iter().for_each(|user| database.add_user(user));
    for (columns, reason) in
        [("password_hash, salt", Reason::NOT_AUTHORIZED), ("username, password_hash, salt", Reason::BANNED)]
    {
        let broker = database.broker(&keys(columns));
        Api::of(&broker).ok("POST /bans", &json!({ "kind": "user", "value": "ann" }));
        assert_eq!(
            ["ann", "ANN", other].map(|user| refusal(&broker, user)),
            [Some(Reason::BANNED), Some(reason), None]
        );
    }
}

fn wrong_allows(database: &Database) {
    let config = database.table(&(recipe("EMQX") + "cache_ttl_s = 0")).replace("mysql:", "mariadb:");
    let broker = Broker::start_with(1, &(config + LISTENER), &[]);
    database.add_rules("ann", &["allow all eq a/#/b", "allow often a/b"]);
    assert!(!may_publish(&mut connect(&broker, "ann"), "a/b"), "no valid row is no right");
    broker.wait_for_log("the warning", |line| line.contains("row 1 is left out") && line.contains("ann"));
    database.add_rules("ann", &["allow all a/#"]);
    assert!(may_publish(&mut connect(&broker, "ann"), "a/b"));
}

fn names_stay_values(database: &Database) {
    let broker = database.broker(&recipe("EMQX"));
    for name in ["' OR '1'='1", "ann' -- ", "ann\\", "'; DROP TABLE mqtt_user; -- ", "%", "${username}", "$1", "?"] {
        expect_refusal(&broker, name, Reason::BAD_USER_NAME_OR_PASSWORD, "no row for this user");
    }
    for name in ["o'neill \"?\"; --", "größe/😀"] {
        database.add_user(name);
        connect(&broker, name);
    }
}

fn wrong_queries(database: &Database) {
    for (columns, cause) in [
        ("password_hash, salt AS slat", "unknown column slat"),
        ("password_hash, pepper", "pepper"),
        ("salt", "password_hash is missing"),
        ("password_hash, salt AS password", "appears twice"),
    ] {
        expect_refusal(&database.broker(&keys(columns)), "ann", Reason::SERVER_UNAVAILABLE, cause);
    }
    // PostgreSQL's own message would quote the hash.
    let broker = database.broker(&keys(database.choose("password_hash::int", "password_hash, now() AS salt")));
    expect_refusal(&broker, "ann", Reason::NOT_AUTHORIZED, database.choose("22P02", "salt is not UTF-8 text"));
}

fn wrong_rows(database: &Database) {
    let broker = database.broker(&keys("password_hash, salt, tenant"));
    let costly = format!("UPDATE mqtt_user SET password_hash = '$2b$31${}'", "a".repeat(53));
    let many = "INSERT INTO mqtt_acl SELECT * FROM mqtt_acl;".repeat(10);
    for (change, cause) in [
        ("INSERT INTO mqtt_user SELECT * FROM mqtt_user", "more than one row"),
        ("UPDATE mqtt_user SET password_hash = NULL", "password_hash is NULL"),
        ("UPDATE mqtt_user SET password_hash = 'secret'", "password_hash, read with"),
        (&costly, "cost"),
        ("UPDATE mqtt_user SET tenant = NULL", "tenant is NULL"),
        ("UPDATE mqtt_user SET tenant = '#'", "not a valid name of a tenant"),
        ("UPDATE mqtt_acl SET topic = NULL, permission = 'deny'", "row 1: topic is NULL"),
        ("UPDATE mqtt_acl SET permission = 'never'", "allow or deny"),
        ("UPDATE mqtt_acl SET qos = 3, permission = 'deny'", "qos must be"),
        (&many, "row 1001: lists more permissions"),
    ] {
        database.sql(&format!(
            "DELETE FROM mqtt_user; INSERT INTO mqtt_user VALUES ('ann', '{HASH}', 'salt', false, 'acme');
             DELETE FROM mqtt_acl; INSERT INTO mqtt_acl VALUES ('ann', 'allow', 'all', '#', NULL, NULL); {change}"
        ));
        expect_refusal(&broker, "ann", Reason::NOT_AUTHORIZED, cause);
    }
}

#[test]
fn a_wrong_key_is_named_and_the_password_is_never_shown() {
    for (flag, url, query, expected) in [
        ("--check-config", "redis://u:ssw0rd@127.0.0.1", "${username}", "mysql:// or mariadb://"),
        ("--check-config", "mysql://u:p@x#ssw0rd@127.0.0.1/d", "${username}", "%40 for @"),
        ("--check-config", "mysql://u:1/ssw0rd@127.0.0.1/d", "${username}", "%40 for @"),
        ("--check-config", "mysql://u:1?ssw0rd@127.0.0.1", "${username}", "auth.database.url"),
        ("--check-config", "mysql://u:ssw0rd@127.0.0.1", "${password}", "no placeholder ${password}"),
        ("--check-config", "postgres://u:ssw0rd@127.0.0.1", "$1", "finds the user by ${username}"),
        ("--check-config", "postgres://u:ssw0rd@127.0.0.1", "${username} = \"%u\"", "is no placeholder here"),
        ("--check-config", "postgres://u:ssw0rd@db.invalid", "${username}", "auth.insecure_hosts"),
        ("--print-config", "postgres://u:ssw0rd@127.0.0.1", "${username}", "user_query"),
    ] {
        let dir =
            Broker::directory(&format!("[auth.database]\nurl = '{url}'\nuser_query = '{query}'\n{LISTENER}"), &[]);
        let said = format!("{:?}", broker_command().args([flag, "--config"]).arg(dir.join("node.toml")).output());
        assert!(said.contains(expected) && !said.contains("ssw0rd"), "{said}");
        std::fs::remove_dir_all(dir).unwrap();
    }
}
