//! The broker's connections to the database: their number, their failures, and TLS.

use super::*;
use crate::connectors::outages::Target;
use crate::connectors::postgres::pooler::PgBouncer;
use crate::node::auth::access::may_publish;
use bifro_mqtt::packet::Packet;
use bifro_tests::ConnectOptions;
use bifro_tests::tls::Authority;

fn begin_login(broker: &Broker, number: usize) -> Client {
    let (mut client, credentials) = (Client::open(broker.tcp(), Version::V5), Some(("ann".into(), PASSWORD.into())));
    client
        .send_bytes(&ConnectOptions { credentials, ..ConnectOptions::new(Version::V5, &number.to_string()) }.encode());
    client
}

on_both!(an_outage_admits_nobody_and_disconnects_nobody);
fn an_outage_admits_nobody_and_disconnects_nobody(mut database: Database) {
    database.add_user("ann");
    database.add_rules("ann", &["allow all a"]);
    let keys = recipe("EMQX") + "cache_ttl_s = 0\n[auth.anonymous]\nignore_credentials = true";
    let config = database.table(&keys) + &LISTENER.replace("\"database\"", "'database', 'anonymous'");
    let broker = Broker::start_with(1, &config, &[]);
    let mut ann = connect(&broker, "ann");
    database.proxy().close_all();
    assert_eq!(refusal(&broker, "ann"), None, "a closed connection is replaced");
    match &mut database {
        Database::Postgres(server) => {
            server.sql("CHECKPOINT");
            server.kill();
        }
        Database::MariaDb(server) => server.kill(),
    }
    let late = Broker::start_with(1, &config, &[]);
    expect_refusal(&broker, "ann", Reason::SERVER_UNAVAILABLE, "check the server");
    expect_refusal(&late, "nobody", Reason::SERVER_UNAVAILABLE, "check the server");
    assert_eq!(broker.metric("bifro_api_database_failures_total"), 1.0);
    assert!(may_publish(&mut ann, "a") && !may_publish(&mut ann, "b"));
    match &mut database {
        Database::Postgres(server) => server.start(),
        Database::MariaDb(server) => server.start(),
    }
    assert_eq!([refusal(&broker, "ann"), refusal(&late, "ann")], [None; 2]);
}

on_both!(connections_queue_and_time_are_limited);
fn connections_queue_and_time_are_limited(mut database: Database) {
    database.add_user("ann");
    let broker = database.broker(&(recipe("EMQX") + "pool_size = 2\nqueue_max = 38\ntimeout_s = 60"));
    match &mut database {
        Database::Postgres(server) => server.freeze(),
        Database::MariaDb(server) => server.signal(libc::SIGSTOP),
    }
    let waiting = Vec::from_iter((0..40).map(|number| begin_login(&broker, number)));
    broker.wait_for_metric("bifro_api_database_logins", |logins| logins == 40.0);
    expect_refusal(&broker, "ann", Reason::SERVER_UNAVAILABLE, "queue_max is reached");
    match &mut database {
        Database::Postgres(server) => server.thaw(),
        Database::MariaDb(server) => server.signal(libc::SIGCONT),
    }
    for mut client in waiting {
        assert!(matches!(client.recv().packet(), Packet::ConnAck(ack) if ack.reason == Reason::SUCCESS));
    }
    let open = database.choose("pg_stat_activity WHERE usename", "information_schema.processlist WHERE user");
    let count = || database.sql(&format!("SELECT count(*) FROM {open} = 'guarded'"));
    assert_eq!(count(), "2");

    let sleep = database.choose("AND pg_sleep(600) IS NULL", "AND sleep(600) = 7");
    let slow = database.broker(&(recipe("EMQX").replace("LIMIT 1", sleep) + "timeout_s = 1"));
    assert_eq!(refusal(&slow, "ann"), Some(Reason::SERVER_UNAVAILABLE));
    crate::connectors::nodes::until("the server has ended the query", || count() == "2");
}

#[test]
fn silent_connections_fail_only_one_login() {
    let Some(database) = Database::postgres() else { return };
    database.add_user("ann");
    // Slow queries overlap, so each opens a connection.
    let broker =
        database.broker(&(recipe("EMQX").replace("LIMIT 1", "AND pg_sleep(0.3) IS NOT NULL") + "cache_ttl_s = 0"));
    for mut client in [0, 1, 2].map(|number| begin_login(&broker, number)) {
        client.recv();
    }
    database.proxy().forget_all();
    assert_eq!([refusal(&broker, "ann"), refusal(&broker, "ann")], [Some(Reason::SERVER_UNAVAILABLE), None]);
}

on_both!(tls_is_verified_and_has_no_fallback);
fn tls_is_verified_and_has_no_fallback(mut database: Database) {
    database.add_user("ann");
    database.sql(database.choose(
        "CREATE USER certified IN ROLE pg_read_all_data",
        "GRANT SELECT ON mqtt.* TO certified IDENTIFIED BY 'p@ssw0rd' REQUIRE X509",
    ));
    let (authority, other) = (Authority::new("ours"), Authority::new("theirs"));
    let client = authority.issue("certified", &[], false);
    let keys = recipe("EMQX") + "ca_file = 'ca'\ncert_file = 'cert'\nkey_file = 'key'\npassword_file = 'password'";
    let config = database.table(&keys).replace("guarded:p%40ssw0rd", "certified") + LISTENER;
    let start = |trusted: &Authority, host: &str| {
        let files =
            [("ca", &*trusted.pem()), ("cert", &client.certificate), ("key", &client.key), ("password", "p@ssw0rd\n")];
        Broker::start_with(1, &config.replace("@127.0.0.1", host), &files.map(|(name, text)| (name, text.as_bytes())))
    };
    let broker = start(&authority, "@localhost");
    expect_refusal(&broker, "ann", Reason::SERVER_UNAVAILABLE, database.choose("TLS", "SSL"));
    let identity = authority.issue("server", &["localhost"], false);
    match &mut database {
        Database::Postgres(server) => server.use_tls(&identity, &authority),
        Database::MariaDb(server) => server.use_tls(&identity, &authority),
    }
    connect(&broker, "ann");
    expect_refusal(&start(&other, "@localhost"), "ann", Reason::SERVER_UNAVAILABLE, "UnknownIssuer");
    expect_refusal(&start(&authority, "@127.0.0.1"), "ann", Reason::SERVER_UNAVAILABLE, "not valid for name");
    if matches!(database, Database::MariaDb(_)) {
        // The certificates that MySQL makes for itself name no host, and their files end with a NUL.
        let start = |trusted: &Authority| {
            let (ca, config) = (trusted.pem() + "\0", config.replace("/mqtt\"", "/mqtt?verify_identity=false\""));
            let files = [("ca", &*ca), ("cert", &client.certificate), ("key", &client.key), ("password", "p@ssw0rd")];
            Broker::start_with(1, &config, &files.map(|(name, text)| (name, text.as_bytes())))
        };
        connect(&start(&authority), "ann");
        expect_refusal(&start(&other), "ann", Reason::SERVER_UNAVAILABLE, "UnknownIssuer");
    }
}

#[test]
fn logins_pass_a_pooler_and_leave_nothing_on_its_connections() {
    let (Some(database), address) = (Database::postgres(), crate::connectors::nodes::free_address()) else { return };
    let Database::Postgres(server) = &database else { unreachable!() };
    let Some(_pooler) = PgBouncer::start(server, address) else { return };
    crate::connectors::nodes::until("the pooler listens", || std::net::TcpStream::connect(address).is_ok());
    database.add_user("ann");
    // Slow queries overlap, so the pooler uses both of its connections.
    let condition = "AND pg_sleep(0.02) IS NOT NULL AND NOT EXISTS (SELECT FROM pg_prepared_statements)";
    let keys = recipe("EMQX").replace("LIMIT 1", condition) + "cache_ttl_s = 0\ntimeout_s = 60";
    let config = format!("[auth.database]\nurl = 'postgres://admin:new@{address}/postgres'\n{keys}\n{LISTENER}");
    let broker = Broker::start_with(1, &config, &[]);
    for mut client in Vec::from_iter((0..30).map(|number| begin_login(&broker, number))) {
        assert!(matches!(client.recv().packet(), Packet::ConnAck(ack) if ack.reason == Reason::SUCCESS));
    }
}
