//! What holds the queue until somebody repairs it: tables, rights, passwords and certificates.

use super::server::Server;
use super::{NAME, config, connector, problem};
use crate::connectors::nodes::{self, publish, until_empty, until_state};
use bifro_tests::foreign::has;
use bifro_tests::tls::Authority;
use serde_json::json;
use std::net::TcpListener;
use std::process::Command;

/// An error that would hit every row holds the queue, makes no dead letter, and ends with its repair.
#[test]
fn a_table_that_takes_no_row_holds_the_queue() {
    let Some(server) = Server::new() else { return };
    server.sql("CREATE ROLE writer LOGIN; REVOKE CREATE ON SCHEMA public FROM public");
    let keys = "table = 'readings'\ncolumns = { time = '${time}', value = '${payload}' }";
    let node = nodes::one(&connector(&server.url("writer"), keys), &[]);
    let held = |cause: &str, repair: &str| {
        until_state(&node, NAME, "held", cause);
        server.sql(repair);
    };
    let positions = "CREATE TABLE bifro_positions (table_name text, incarnation text, number bigint NOT NULL,
        previous bigint NOT NULL, written_at timestamptz NOT NULL, PRIMARY KEY (table_name, incarnation));
        GRANT SELECT, INSERT, UPDATE ON bifro_positions TO writer";
    publish(&node, [("t/a", "1")]);
    held("permission denied for schema", positions);
    held("\"readings\" does not exist", "CREATE TABLE readings (time int)");
    held("no column \"value\"", "ALTER TABLE readings ADD value int");
    let partitioned =
        "DROP TABLE readings; CREATE TABLE readings (time timestamptz, value int) PARTITION BY LIST (time)";
    held("does not fit its column's type", partitioned);
    held("permission denied for table readings", "GRANT INSERT ON readings TO writer");
    held("no partition", "CREATE TABLE rest PARTITION OF readings DEFAULT");
    until_empty(&node, NAME);

    // These changes meet a connection that has already seen the table.
    server.sql("ALTER TABLE readings ALTER value TYPE float8");
    publish(&node, [("t/a", "2.5")]);
    until_empty(&node, NAME);
    server.sql("ALTER TABLE readings ADD site int NOT NULL DEFAULT 0; ALTER TABLE readings ALTER site DROP DEFAULT");
    publish(&node, [("t/a", "3")]);
    held("\"site\" of \"readings\" is NOT NULL", "ALTER TABLE readings DROP site");
    assert_eq!(until_empty(&node, NAME)["dead_letters"], 0);
    assert_eq!(server.sql("SELECT value FROM readings ORDER BY time"), "1\n2.5\n3");
}

/// A server that is read-only or has a full disk holds the queue, and makes no dead letter.
#[test]
fn a_server_that_cannot_write_holds_the_queue() {
    let Some(server) = Server::new() else { return };
    server.sql(
        "CREATE ROLE writer LOGIN SUPERUSER; ALTER ROLE writer SET default_transaction_read_only = on;
        CREATE TABLE readings (value int);
        CREATE FUNCTION fail() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN RAISE disk_full; END';
        CREATE TRIGGER fail AFTER INSERT ON readings FOR EACH ROW EXECUTE FUNCTION fail()",
    );
    let node = nodes::one(&connector(&server.url("writer"), "table = 'readings'\ncolumns.value = '${payload}'"), &[]);
    publish(&node, [("t/a", "1")]);
    until_state(&node, NAME, "held", "must name a primary");
    server.sql("ALTER ROLE writer RESET ALL");
    until_state(&node, NAME, "held", "make room");
    server.sql("DROP TRIGGER fail ON readings");
    assert_eq!(until_empty(&node, NAME)["dead_letters"], 0);
    assert_eq!(server.sql("TABLE readings"), "1");
}

/// Each `sslmode` verifies what it promises, and a trial leaves no table behind.
#[test]
fn sslmode_decides_what_is_verified() {
    let Some(mut server) = Server::new() else { return };
    let (ours, other) = (Authority::new("ours"), Authority::new("other"));
    let client = ours.issue("certified", &[], false);
    let files = [("ours", ours.pem()), ("other", other.pem()), ("crt", client.certificate), ("key", client.key)];
    let node = nodes::one("", &files.each_ref().map(|(name, text)| (*name, text.as_bytes())));
    let (url, certified) = (server.url("admin"), server.url("certified"));
    let check = |query: &str, ca: Option<&str>, cause: &str| {
        let found =
            problem(&node, &config(&format!("{url}{query}"), json!({ "ca_file": ca.map(|ca| node.dir.join(ca)) })));
        assert!(found.contains(cause) && found.is_empty() == cause.is_empty(), "{query} {ca:?}: {found}");
    };
    check("", None, "");
    check("?sslmode=require", None, "does not support TLS");
    check("", Some("ours"), "does not support TLS");

    server.sql("CREATE ROLE certified LOGIN SUPERUSER");
    server.use_tls(&ours.issue("db", &["db.invalid"], false), &ours);
    check("?sslmode=require", None, "");
    check("?sslmode=require", Some("other"), "UnknownIssuer");
    check("?sslmode=verify-ca", Some("ours"), "");
    check("?sslmode=verify-ca", Some("other"), "UnknownIssuer");
    check("?sslmode=verify-full", None, "UnknownIssuer");
    check("?sslmode=verify-full", Some("ours"), "not valid for name");
    check("", Some("ours"), "not valid for name");

    assert!(problem(&node, &config(&certified, json!({}))).contains("client certificate"));
    let keys = json!({ "cert_file": node.dir.join("crt"), "key_file": node.dir.join("key") });
    assert_eq!(problem(&node, &config(&certified, keys)), "");
    assert_eq!(server.sql("SELECT count(*) FROM pg_tables WHERE schemaname = 'public'"), "0");
}

/// A changed password file and a changed CA take effect without a reload. The file overrides the URL's password.
#[test]
fn changed_files_are_read_again() {
    let Some(mut server) = Server::new() else { return };
    let (old, new) = (Authority::new("old"), Authority::new("new"));
    server.sql("CREATE ROLE guarded LOGIN SUPERUSER PASSWORD 'first secret'");
    server.use_tls(&old.issue("db", &["127.0.0.1"], false), &old);
    let url = format!("{}?channel_binding=require", server.url("nobody:url-secret"));
    let keys = "user = 'guarded'\npassword_file = 'password'\nca_file = 'ca.pem'";
    let node = nodes::one(&connector(&url, keys), &[("password", b"first secret\n"), ("ca.pem", old.pem().as_bytes())]);
    publish(&node, [("t/a", "1")]);
    until_empty(&node, NAME);

    server.sql("ALTER ROLE guarded PASSWORD 'second secret'");
    server.use_tls(&new.issue("db", &["127.0.0.1"], false), &new);
    publish(&node, [("t/a", "2")]);
    until_state(&node, NAME, "held", "UnknownIssuer");
    std::fs::write(node.dir.join("ca.pem"), new.pem()).unwrap();
    let queue = until_state(&node, NAME, "held", "password authentication failed");
    std::fs::write(node.dir.join("password"), "second secret").unwrap();
    until_empty(&node, NAME);
    assert_eq!(server.sql("SELECT count(*) FROM mqtt_messages"), "2");
    let shown = format!("{queue}{}", node.log_lines().concat());
    assert!(["first secret", "second secret", "url-secret"].iter().all(|secret| !shown.contains(secret)), "{shown}");
}

#[test]
fn a_silent_host_is_passed_over_and_each_cause_is_named() {
    let Some(server) = Server::new() else { return };
    server.sql("CREATE ROLE writer LOGIN SUPERUSER; ALTER ROLE writer SET default_transaction_read_only = on");
    let silent = TcpListener::bind("127.0.0.1:0").unwrap();
    let hosts = format!("{},{}", silent.local_addr().unwrap(), server.proxy.address);
    let url = format!("postgres://writer@{hosts}/postgres?target_session_attrs=primary&connect_timeout=1");
    let node = nodes::one(&connector(&url, ""), &[]);
    publish(&node, [("t/a", "1")]);
    let queue = until_state(&node, NAME, "retrying", "does not allow writes");
    assert!(queue["problem"].as_str().unwrap().contains("has not answered in 1s"), "{queue}");
    server.sql("ALTER ROLE writer RESET ALL");
    until_empty(&node, NAME);
    assert_eq!(server.sql("SELECT count(*) FROM mqtt_messages"), "1");
}

/// Such certificates are their own CA or have no extensions. Issuer, time and name are still checked.
#[test]
fn certificates_from_plain_openssl_commands_are_verified() {
    if !has(&["openssl"]) {
        return;
    }
    let Some(mut server) = Server::new() else { return };
    let node = nodes::one("", &[]);
    let request = "req -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=localhost";
    for line in [
        &format!("{request}/O=CA -x509 -keyout ca.key -out ca"),
        &format!("{request}/O=CA -x509 -keyout namesake.key -out namesake"),
        &format!("{request} -keyout db.key -out request"),
        "x509 -req -in request -CA ca -CAkey ca.key -set_serial 1 -out db",
        "x509 -req -in request -CA ca -CAkey ca.key -set_serial 2 -out expired -days 0",
    ] {
        let output = Command::new("openssl").args(line.split(' ')).current_dir(&node.dir).output().unwrap();
        assert!(output.status.success(), "{output:?}");
    }
    let (port, read) = (server.proxy.address.port(), |name| std::fs::read_to_string(node.dir.join(name)).unwrap());
    let trial = |host: &str, query: &str| {
        let query = query.replace("cert=", &format!("cert={}/", node.dir.display()));
        problem(&node, &config(&format!("postgres://admin@{host}:{port}/postgres?{query}"), json!({})))
    };
    for (name, key, version) in [("ca", "ca.key", "1.3"), ("db", "db.key", "1.3"), ("db", "db.key", "1.2")] {
        server.present(&read(name), &read(key), &format!("ssl_max_protocol_version = 'TLSv{version}'"));
        assert_eq!(trial("127.0.0.1", "sslmode=require"), "");
        assert_eq!(trial("127.0.0.1", "sslmode=verify-ca&sslrootcert=ca"), "");
        assert_eq!(trial("localhost", "sslmode=verify-full&sslrootcert=ca"), "");
        assert!(trial("127.0.0.1", "sslmode=verify-full&sslrootcert=ca").contains("NotValidForName"));
        assert!(trial("localhost", "sslmode=prefer&sslrootcert=namesake").contains("invalid peer certificate"));
    }
    server.present(&read("expired"), &read("db.key"), "");
    nodes::until("it has expired", || trial("localhost", "sslrootcert=ca").to_lowercase().contains("expired"));
}
