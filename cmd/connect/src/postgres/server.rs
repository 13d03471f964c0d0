//! The hosts of a database, and connections to the first of them that answers.

use super::faults;
use super::url::Url;
use crate::{ConfigError, Fault, credentials};
use bifro_api_types::connectors::ConnectorConfig;
use std::hash::{BuildHasher, RandomState};
use std::time::Duration;
use tokio::task::JoinSet;
use tokio_postgres::config::{LoadBalanceHosts, SslMode, SslNegotiation};
use tokio_postgres::{Client, Config};
use tokio_postgres_rustls::MakeRustlsConnect;

pub(crate) struct Server {
    /// Without a host. The library would wait for ever for a host that accepts TCP and then says nothing.
    settings: Config,
    hosts: Vec<(String, u16)>,
    /// How long each host may take until the login is complete.
    patience: Duration,
    /// The certificate must be for the host. Otherwise it is checked only against `ca_file`, if there is one.
    verifies_name: bool,
    /// With the files that the URL names.
    config: ConnectorConfig,
}

/// Dropping it closes the socket, even if the server is silent.
pub(crate) struct Connection {
    pub(crate) client: Client,
    _driver: JoinSet<Result<(), tokio_postgres::Error>>,
}

/// Returns the mode, and whether the host name is verified. A CA always rules out a fallback to plain text.
fn ssl_mode(url: &Url, has_ca_file: bool) -> Result<(SslMode, bool), ConfigError> {
    let (has_ca, wrong) = (has_ca_file || url.sslrootcert.is_some(), |problem| Err(ConfigError::new("url", problem)));
    match url.sslmode.as_deref().unwrap_or(if has_ca { "verify-full" } else { "prefer" }) {
        "verify-full" => Ok((SslMode::Require, true)),
        _ if url.sslrootcert.as_deref() == Some("system") => wrong("sslrootcert=system needs sslmode=verify-full"),
        "disable" | "allow" | "prefer" if has_ca_file => {
            wrong("this sslmode allows plain text: remove it, or remove ca_file")
        }
        "verify-ca" if !has_ca => Err(ConfigError::new("ca_file", "sslmode verify-ca needs this key")),
        "disable" => Ok((SslMode::Disable, false)),
        "allow" | "prefer" if !has_ca => Ok((SslMode::Prefer, false)),
        "allow" | "prefer" | "require" | "verify-ca" => Ok((SslMode::Require, false)),
        _ => wrong("sslmode can be disable, allow, prefer, require, verify-ca or verify-full"),
    }
}

impl Server {
    pub(crate) fn parse(config: &ConnectorConfig) -> Result<Self, ConfigError> {
        let (url, mut config) = (Url::parse(&config.url)?, config.clone());
        let (mode, verifies_name) = ssl_mode(&url, config.ca_file.is_some())?;
        config.ca_file = config.ca_file.or(url.sslrootcert.filter(|file| file != "system"));
        config.cert_file = config.cert_file.or(url.sslcert);
        config.key_file = config.key_file.or(url.sslkey);
        credentials::check(&config)?;
        let Url { mut settings, hosts, .. } = url;
        if let Some(user) = &config.user {
            settings.user(user);
        }
        if settings.get_user().is_none_or(str::is_empty) {
            return Err(ConfigError::new("user", "name the database user here or in url"));
        }
        if settings.get_application_name().is_none() {
            settings.application_name(format!("bifro-uring {}", config.name));
        }
        let share = crate::target::timeout(&config) / hosts.len() as u32;
        let patience = settings.get_connect_timeout().copied().unwrap_or(share);
        // For the library, this is the time for one TCP connection. A host name may have a second address.
        settings.connect_timeout(patience / 2).ssl_mode(mode);
        Ok(Self { settings, hosts, patience, verifies_name, config })
    }

    /// The hosts that are reached over a network without TLS, or without a check of their certificates.
    pub(crate) fn unverified_hosts(&self) -> Vec<String> {
        let has_check = self.verifies_name || self.config.ca_file.is_some();
        let is_verified = has_check && self.settings.get_ssl_mode() == SslMode::Require;
        let names = self.hosts.iter().map(|(name, _)| name);
        names.filter(|name| !is_verified && !name.starts_with('/')).cloned().collect()
    }

    /// If all hosts fail, the fault names the cause for each.
    pub(crate) async fn connect(&self) -> Result<Connection, Fault> {
        let (mut settings, tls) = (self.settings.clone(), self.tls()?);
        if let Some(password) = credentials::password(&self.config)? {
            settings.password(password);
        }
        let (mut hosts, mut faults) = (Vec::from_iter(&self.hosts), Vec::new());
        if settings.get_load_balance_hosts() == LoadBalanceHosts::Random {
            let random = RandomState::new();
            bifro_core::sort::by_key(&mut hosts, |host| random.hash_one(host));
        }
        for (name, port) in hosts {
            let mut settings = settings.clone();
            let attempt = settings.host(name).port(*port).connect(tls.clone());
            match faults::within(self.patience, async { attempt.await.map_err(faults::of) }).await {
                Ok((client, driver)) => return Ok(Connection { client, _driver: JoinSet::from_iter([driver]) }),
                Err(fault) => faults.push(fault.at(&format!("{name}:{port}"))),
            }
        }
        Err(Fault::of_all(&faults))
    }

    fn tls(&self) -> Result<MakeRustlsConnect, Fault> {
        let mut tls = credentials::tls_with(&self.config, self.verifies_name)?;
        if self.settings.get_ssl_negotiation() == SslNegotiation::Direct {
            tls.alpn_protocols = vec![b"postgresql".to_vec()];
        }
        Ok(MakeRustlsConnect::new(tls))
    }
}
