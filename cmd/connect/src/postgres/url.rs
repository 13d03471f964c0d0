//! A connection URL as libpq reads it. Errors never quote the URL, because it may have a password.

use crate::ConfigError;
use percent_encoding::{NON_ALPHANUMERIC, percent_decode_str, utf8_percent_encode};
use std::collections::BTreeMap;
use tokio_postgres::Config;
use tokio_postgres::config::Host;

/// Parameters that the library reads as libpq does.
const PASSED_ON: [&str; 14] = [
    "application_name",
    "channel_binding",
    "connect_timeout",
    "dbname",
    "keepalives",
    "keepalives_idle",
    "keepalives_interval",
    "keepalives_retries",
    "load_balance_hosts",
    "options",
    "password",
    "sslnegotiation",
    "tcp_user_timeout",
    "user",
];

const DEFAULT_PORT: u16 = 5432;

pub(super) struct Url {
    /// Without a host and without the settings of TLS.
    pub(super) settings: Config,
    pub(super) hosts: Vec<(String, u16)>,
    pub(super) sslmode: Option<String>,
    pub(super) sslrootcert: Option<String>,
    pub(super) sslcert: Option<String>,
    pub(super) sslkey: Option<String>,
}

fn malformed() -> ConfigError {
    let form = "postgres://USER:PASSWORD@HOST:PORT/DATABASE, with special characters encoded, such as %40 for @";
    ConfigError::new("url", format!("write it as {form}"))
}

/// A parameter as the library spells it. It is empty if it asks for what always holds.
fn translate(name: &str, value: &str) -> Result<String, ConfigError> {
    let (name, value) = match (name, value) {
        ("target_session_attrs", "primary") => (name, "read-write"),
        ("target_session_attrs", _) => (name, value),
        ("keepalives_count", _) => ("keepalives_retries", value),
        ("gssencmode", "disable" | "prefer")
        | ("client_encoding" | "fallback_application_name" | "sslcompression", _)
        | ("ssl_min_protocol_version", "TLSv1" | "TLSv1.1" | "TLSv1.2")
        | ("sslsni", "1") => return Ok(String::new()),
        _ if PASSED_ON.contains(&name) => (name, value),
        // To ignore it could weaken a check.
        _ => {
            let others = "host, port, sslmode, sslrootcert, sslcert, sslkey, target_session_attrs";
            return Err(ConfigError::new("url", format!("its parameters can be {others}, {}", PASSED_ON.join(", "))));
        }
    };
    let pair = format!("{name}={}&", utf8_percent_encode(value, NON_ALPHANUMERIC));
    match format!("postgres://?{pair}").parse::<Config>() {
        Ok(_) => Ok(pair),
        Err(_) => Err(ConfigError::new("url", format!("the value of {name} is not supported"))),
    }
}

/// The parameters `host` and `port` replace the list before the path.
fn hosts(list: &str, names: Option<String>, ports: Option<String>) -> Option<Vec<(String, u16)>> {
    let listed: Config = format!("postgres://{list}").parse().ok()?;
    let name_of = |host: &Host| match host {
        Host::Tcp(name) => name.clone(),
        Host::Unix(directory) => directory.display().to_string(),
    };
    let names: Vec<_> = match names {
        Some(names) => names.split(',').map(str::to_owned).collect(),
        None => listed.get_hosts().iter().map(name_of).collect(),
    };
    let ports = match ports {
        Some(ports) => ports.split(',').map(|port| port.parse().ok()).collect::<Option<_>>()?,
        None if list.is_empty() => vec![DEFAULT_PORT],
        None => listed.get_ports().to_vec(),
    };
    let is_complete = !names.is_empty() && !names.contains(&String::new()) && [1, names.len()].contains(&ports.len());
    is_complete.then(|| names.into_iter().zip(ports.into_iter().cycle()).collect())
}

impl Url {
    pub(super) fn parse(url: &str) -> Result<Self, ConfigError> {
        let Some(("postgres" | "postgresql", rest)) = url.split_once("://") else { return Err(malformed()) };
        let (address, query) = rest.split_once('?').unwrap_or((rest, ""));
        let (login, place) = address.split_once('@').unwrap_or(("", address));
        // With a second `@`, a piece of the password would be taken for the host.
        if place.contains('@') {
            return Err(malformed());
        }
        let (list, database) = place.split_once('/').unwrap_or((place, ""));
        let mut parameters = BTreeMap::new();
        for parameter in query.split_terminator('&') {
            let (name, value) = parameter.split_once('=').ok_or_else(malformed)?;
            parameters.insert(name, percent_decode_str(value).decode_utf8().map_err(|_| malformed())?.into_owned());
        }
        let [names, ports, sslmode, sslrootcert, sslcert, sslkey] =
            ["host", "port", "sslmode", "sslrootcert", "sslcert", "sslkey"].map(|name| parameters.remove(name));
        let query = parameters.iter().map(|(name, value)| translate(name, value)).collect::<Result<String, _>>()?;
        let settings = format!("postgres://{login}@/{database}?{query}").parse().map_err(|_| malformed())?;
        let hosts = hosts(list, names, ports).ok_or_else(malformed)?;
        Ok(Self { settings, hosts, sslmode, sslrootcert, sslcert, sslkey })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hosts_are_found_in_each_spelling() {
        for (url, expected) in [
            ("postgres://u@a,[::1]:7/d", &[("a", 5432), ("::1", 7)][..]),
            ("postgresql:///d?host=a,b&port=7", &[("a", 7), ("b", 7)]),
            ("postgres://%2Frun%2Fpostgresql/d", &[("/run/postgresql", 5432)]),
            ("postgres://a:7?host=/run/postgresql", &[("/run/postgresql", 7)]),
        ] {
            let hosts = Url::parse(url).unwrap().hosts;
            assert_eq!(Vec::from_iter(hosts.iter().map(|(name, port)| (&**name, *port))), expected);
        }
        assert!(Url::parse("postgres:///d").is_err() && Url::parse("postgres://a,b,c?port=1,2").is_err());
    }

    #[test]
    fn parameters_replace_the_login_and_the_database() {
        let settings = Url::parse("postgres://a:b@h/c?user=u@x&password=%26%25&dbname=d").unwrap().settings;
        let found = (settings.get_user(), settings.get_password(), settings.get_dbname());
        assert_eq!(found, (Some("u@x"), Some(&b"&%"[..]), Some("d")));
    }
}
