//! A fleet that connects at once: anonymously, with imported SHA-256 hashes, and with users in PostgreSQL.
//!
//! `BIFRO_POSTGRES_URL` names a database in which `psql` may replace the tables `bifro_users` and `bifro_rules`.

use crate::columns::sql;
use crate::cpus::cpu_of;
use crate::{Row, choose};
use bifro_core::client::Version;
use bifro_mqtt::packet::Packet;
use bifro_tests::api::Api;
use bifro_tests::load::{Incoming, Swarm};
use bifro_tests::process::fresh_dir;
use bifro_tests::{Broker, ConnectOptions};
use ring::digest::{SHA256, digest};
use std::time::{Duration, Instant};

const DEVICES: usize = 15_000;

/// A device without an answer after this time counts as refused.
const WAIT_MAX: Duration = Duration::from_secs(60);

const QUERIES: &str = r#"
user_query = "SELECT password_hash, salt, is_superuser FROM bifro_users WHERE username = ${username} LIMIT 1"
rules_query = "SELECT permission, action, topic FROM bifro_rules WHERE username = ${username}"
"#;

/// One reconnect of the fleet.
struct Storm {
    per_s: f64,
    cpu_per_login: Duration,
    refused: usize,
}

pub(crate) fn measure() -> Vec<Row> {
    let mut kinds = vec![("anonymous", "anonymous", String::new()), ("imported SHA-256", "users", String::new())];
    match std::env::var("BIFRO_POSTGRES_URL") {
        Ok(url) => kinds.push(("PostgreSQL with an empty cache", "database", fill(&url))),
        Err(_) => eprintln!("BIFRO_POSTGRES_URL is not set, so PostgreSQL is not measured"),
    }
    // The kinds take turns, because a machine's speed drifts.
    let (rounds, mut storms) = (choose(5, 1), Vec::from_iter(kinds.iter().map(|_| Vec::new())));
    for _ in 0..rounds {
        kinds.iter().zip(&mut storms).for_each(|((_, provider, table), all)| all.push(storm(provider, table)));
    }
    storms.iter_mut().for_each(|all| all.sort_by(|one, other| one.per_s.total_cmp(&other.per_s)));
    let row = |(name, all): (&str, &Vec<Storm>)| {
        let Storm { per_s, cpu_per_login, .. } = all[rounds / 2];
        let figure = format!(
            "{per_s:.0}/s [{:.0} to {:.0}], {:.0} % of anonymous; {cpu_per_login:.0?} of the broker's CPU each; {} refused",
            all[0].per_s,
            all[rounds - 1].per_s,
            100.0 * per_s / storms[0][rounds / 2].per_s,
            all.iter().map(|storm| storm.refused).sum::<usize>()
        );
        Row::new(format!("{DEVICES} logins at once, median of {rounds}: {name}"), figure)
    };
    kinds.iter().map(|(name, ..)| *name).zip(&storms).map(row).collect()
}

/// Gives each device a user and two rules. Returns the broker's configuration.
fn fill(url: &str) -> String {
    let statements = format!(
        "DROP TABLE IF EXISTS bifro_users, bifro_rules;
         CREATE TABLE bifro_users AS SELECT 'device-' || n AS username, n::text AS salt, false AS is_superuser,
           encode(sha256((n || 'password-' || n)::bytea), 'hex') AS password_hash FROM generate_series(1, {DEVICES}) n;
         CREATE TABLE bifro_rules AS SELECT username, 'allow' AS permission, action, action || '/' || username AS topic
           FROM bifro_users, unnest(ARRAY['publish', 'subscribe']) action;
         CREATE INDEX ON bifro_users (username); CREATE INDEX ON bifro_rules (username); ANALYZE bifro_users, bifro_rules"
    );
    sql(url, &statements);
    format!("[auth.database]\nurl = {url:?}{QUERIES}")
}

/// Imports the same users from a file in the format of EMQX.
fn import(broker: &Broker) {
    let line = |n| {
        let hash = digest(&SHA256, format!("{n}password-{n}").as_bytes());
        format!("device-{n},{},{n},false\n", hex::encode(hash))
    };
    let (dir, lines) = (fresh_dir("logins"), String::from_iter((1..=DEVICES).map(line)));
    let file = dir.join("users.csv").to_string_lossy().into_owned();
    std::fs::write(&file, format!("user_id,password_hash,salt,is_superuser\n{lines}")).expect("a file for the users");
    Api::of(broker).ctl(&["users", "import", &file, "--hash", "sha256:prefix"], 0);
    std::fs::remove_dir_all(dir).expect("it was just made");
}

/// The broker is new, so its caches are empty. No device waits for the answer to another.
fn storm(provider: &str, table: &str) -> Storm {
    let listener = format!("[[listener]]\nprotocol = 'tcp'\nbind = '127.0.0.1:0'\nauth = ['{provider}']\n");
    // With one address, the kernel would search long for the last free ports.
    let broker = Broker::start_with(1, &(listener.repeat(2) + table), &[]);
    let addresses = [0, 1].map(|n| broker.nth_address("tcp", n));
    if provider == "users" {
        import(&broker);
    }
    let (mut swarm, mut admitted) = (Swarm::new(broker.tcp()), 0);
    let (began, before, mut devices) = (Instant::now(), cpu_of(broker.pid()), (1..=DEVICES).peekable());
    // A refused device leaves the swarm.
    while (devices.peek().is_some() || admitted < swarm.len()) && began.elapsed() < WAIT_MAX {
        for n in devices.by_ref().take(100) {
            let credentials = (provider != "anonymous").then(|| (format!("device-{n}"), format!("password-{n}")));
            swarm.set_broker(addresses[n % 2]);
            swarm.connect(&ConnectOptions { credentials, ..ConnectOptions::new(Version::V5, &format!("device-{n}")) });
        }
        swarm.turn(Duration::from_millis(devices.peek().is_none().into()), |_, _, incoming| {
            admitted +=
                usize::from(matches!(incoming, Incoming::Packet(Packet::ConnAck(ack)) if !ack.reason.is_error()));
        });
    }
    let (per_s, cpu) = (admitted as f64 / began.elapsed().as_secs_f64(), cpu_of(broker.pid()) - before);
    // The broker closes first, so that this process does not run out of ports.
    drop(broker);
    Storm { per_s, cpu_per_login: cpu / DEVICES as u32, refused: DEVICES - admitted }
}
