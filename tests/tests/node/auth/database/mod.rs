//! Users and rules from real PostgreSQL and MariaDB servers.

/// Makes two tests of a function.
macro_rules! on_both {
    ($test:ident) => {
        mod $test {
            #[test]
            fn postgres() {
                super::Database::postgres().into_iter().for_each(super::$test);
            }

            #[test]
            fn mariadb() {
                super::Database::mariadb().into_iter().for_each(super::$test);
            }
        }
    };
}

mod bad_input;
mod changes;
mod connections;
mod mariadb;
mod other_logins;
mod recipes;

use super::{admitted, login};
use crate::connectors::postgres::server::Server;
use crate::connectors::proxy::Proxy;
use bifro_core::client::Version;
use bifro_mqtt::reason::Reason;
use bifro_tests::{Broker, Client};
use mariadb::MariaDb;
use std::sync::atomic::{AtomicU32, Ordering};

const LISTENER: &str = "[[listener]]\nprotocol = \"tcp\"\nbind = \"127.0.0.1:0\"\nauth = [\"database\"]\n";

/// The password of all users, and its SHA-256 with the suffix `salt`.
const PASSWORD: &str = "secret";
const HASH: &str = "f84fa2149dbb62ed4e0cf1f550d2949b33a6513d3a7707e08502511c79ccb0ee";

const TABLES: &str = "
    CREATE TABLE mqtt_user (username varchar(100), password_hash text, salt text, is_superuser boolean, tenant text);
    CREATE TABLE mqtt_acl (username varchar(100), permission text, action text, topic text, qos smallint, retain smallint)";

/// A server with the tables of EMQX. The broker logs in as `guarded`, which may only read.
pub(crate) enum Database {
    Postgres(Server),
    MariaDb(MariaDb),
}

/// The keys after `url` in a section of the manual.
pub(crate) fn recipe(heading: &str) -> String {
    let section = include_str!("../../../../../docs/databases.md").split_once(&format!("## {heading}\n")).unwrap().1;
    section.split_once("?sslmode=verify-full\"\n").unwrap().1.split_once("```").unwrap().0.to_owned()
}

impl Database {
    pub(crate) fn postgres() -> Option<Self> {
        let server = Server::new()?;
        server.sql(&format!("{TABLES}; CREATE USER guarded PASSWORD 'p@ssw0rd' IN ROLE pg_read_all_data"));
        Some(Self::Postgres(server))
    }

    fn mariadb() -> Option<Self> {
        let server = MariaDb::new()?;
        server.sql(&format!("{TABLES}; GRANT SELECT ON mqtt.* TO guarded IDENTIFIED BY 'p@ssw0rd'"));
        Some(Self::MariaDb(server))
    }

    pub(crate) fn sql(&self, sql: &str) -> String {
        match self {
            Self::Postgres(server) => server.sql(sql),
            Self::MariaDb(server) => server.sql(sql),
        }
    }

    fn proxy(&self) -> &Proxy {
        match self {
            Self::Postgres(server) => &server.proxy,
            Self::MariaDb(server) => &server.proxy,
        }
    }

    /// The text for this kind of server.
    fn choose<'a>(&self, postgres: &'a str, mariadb: &'a str) -> &'a str {
        if matches!(self, Self::Postgres(_)) { postgres } else { mariadb }
    }

    /// `[auth.database]` with these keys.
    pub(crate) fn table(&self, keys: &str) -> String {
        let (scheme, name) = (self.choose("postgres", "mysql"), self.choose("postgres", "mqtt"));
        format!("[auth.database]\nurl = \"{scheme}://guarded:p%40ssw0rd@{}/{name}\"\n{keys}\n", self.proxy().address)
    }

    fn broker(&self, keys: &str) -> Broker {
        Broker::start_with(1, &(self.table(keys) + LISTENER), &[])
    }

    pub(crate) fn add_user(&self, name: &str) {
        let name = name.replace('\'', "''");
        self.sql(&format!("INSERT INTO mqtt_user VALUES ('{name}', '{HASH}', 'salt', NULL, 'default')"));
    }

    /// Each rule is `PERMISSION ACTION TOPIC`.
    pub(crate) fn add_rules(&self, user: &str, rules: &[&str]) {
        let row = |rule: &&str| format!("('{user}', '{}', NULL, NULL)", rule.replacen(' ', "','", 2));
        self.sql(&format!("INSERT INTO mqtt_acl VALUES {}", Vec::from_iter(rules.iter().map(row)).join(",")));
    }
}

fn connect(broker: &Broker, user: &str) -> Client {
    admitted(broker.tcp(), "c1", user, PASSWORD)
}

/// Each attempt has its own client id, because the log leaves out repeats.
fn refusal(broker: &Broker, user: &str) -> Option<Reason> {
    static ATTEMPTS: AtomicU32 = AtomicU32::new(0);
    let id = format!("attempt-{}", ATTEMPTS.fetch_add(1, Ordering::Relaxed));
    login(broker.tcp(), Version::V5, &id, Some((user, PASSWORD))).err()
}

/// The user is refused, and the log has the cause but no secret.
#[track_caller]
fn expect_refusal(broker: &Broker, user: &str, reason: Reason, cause: &str) {
    assert_eq!(refusal(broker, user), Some(reason), "{user}: {cause}");
    broker.wait_for_log(cause, |line| line.contains(cause));
    let is_leak = |line: &String| [PASSWORD, &HASH[..16], "ssw0rd"].iter().any(|secret| line.contains(secret));
    assert_eq!(broker.log_lines().into_iter().find(is_leak), None);
}
