//! Connects to Kafka, and turns the errors of the client library into faults.

use crate::target::timeout;
use crate::{ConfigError, Fault, credentials};
use bifro_api_types::connectors::ConnectorConfig;
use futures_util::future::select_ok;
use krafka::admin::{AdminClient, DescribeTopicsOptions, TopicDescription};
use krafka::auth::{AuthConfig, TlsConfig};
use krafka::error::ErrorCode;
use krafka::{Kafka, KrafkaError};
use std::time::Duration;
use tokio::net::TcpStream;

/// Bytes of a client id at most.
const ID_BYTES_MAX: usize = 1_000;

/// How long a topic may be unknown before it counts as missing. Kafka may be creating it.
const TOPIC_WAIT_MAX: Duration = Duration::from_secs(3);

const DENIED: &str = "permission denied";
const MISSING: &str = "it does not exist: create it in Kafka";

/// Makes the settings of a SASL mechanism from user and password.
type Mechanism = fn(String, String) -> AuthConfig;

/// An operation on a topic, with its code in Kafka's protocol.
#[derive(Clone, Copy, Debug)]
pub(super) enum Access {
    Read = 3,
    Write = 4,
}

/// How to reach Kafka.
pub(super) struct Client {
    /// The client id, which is also the consumer group.
    pub(super) id: String,
    pub(super) timeout: Duration,
    servers: String,
    is_tls: bool,
    sasl: Option<Mechanism>,
    config: ConnectorConfig,
}

fn is_server(server: &str) -> bool {
    let is_host = |host: &str| host.chars().all(|c| c.is_ascii_alphanumeric() || ".-_:[]".contains(c));
    server.rsplit_once(':').is_some_and(|(host, port)| !host.is_empty() && is_host(host) && port.parse::<u16>().is_ok())
}

fn mechanism(config: &ConnectorConfig) -> Result<Option<Mechanism>, ConfigError> {
    let has_password = config.password.is_some() || config.password_file.is_some();
    match (config.sasl.as_deref(), config.user.is_some(), has_password) {
        (None, false, false) => Ok(None),
        (Some("plain"), true, true) => Ok(Some(AuthConfig::sasl_plain)),
        (Some("scram-sha-256"), true, true) => Ok(Some(AuthConfig::sasl_scram_sha256)),
        (Some("scram-sha-512"), true, true) => Ok(Some(AuthConfig::sasl_scram_sha512)),
        _ => {
            let problem =
                "a login needs user, a password, and sasl = \"plain\", \"scram-sha-256\" or \"scram-sha-512\"";
            Err(ConfigError::new("sasl", problem))
        }
    }
}

/// The client id, which also names the consumer group.
pub(crate) fn client_id(config: &ConnectorConfig) -> String {
    config.client_id.clone().unwrap_or_else(|| super::group::plain(config))
}

impl Client {
    pub(super) fn new(config: &ConnectorConfig) -> Result<Self, ConfigError> {
        let (is_tls, servers) = match config.url.split_once("://") {
            Some((scheme @ ("kafka" | "kafkas"), servers)) if servers.split(',').all(is_server) => {
                (scheme == "kafkas", servers.to_owned())
            }
            _ => return Err(ConfigError::new("url", "write kafka://HOST:PORT,HOST:PORT, or kafkas://… for TLS")),
        };
        if !is_tls && (config.ca_file.is_some() || config.cert_file.is_some()) {
            return Err(ConfigError::new("url", "ca_file and cert_file need TLS: write kafkas://"));
        }
        let id = client_id(config);
        if !(1..=ID_BYTES_MAX).contains(&id.len()) || id.contains(char::is_control) {
            return Err(ConfigError::new("client_id", format!("allowed are 1 to {ID_BYTES_MAX} bytes of plain text")));
        }
        Ok(Self { id, timeout: timeout(config), servers, is_tls, sasl: mechanism(config)?, config: config.clone() })
    }

    /// Reads the files with passwords and certificates.
    fn security(&self) -> Result<AuthConfig, Fault> {
        let config = &self.config;
        let login = match (self.sasl, config.user.clone(), credentials::password(config)?) {
            (Some(mechanism), Some(user), Some(password)) => mechanism(user, password),
            _ => AuthConfig::plaintext(),
        };
        if !self.is_tls {
            return Ok(login);
        }
        // The library takes no ready settings of rustls. These are made only to name a wrong file as all kinds do.
        credentials::tls(config)?;
        let mut tls = TlsConfig::new();
        if let Some(file) = &config.ca_file {
            tls = tls.with_ca_cert_pem(credentials::read("ca_file", file)?);
        }
        if let (Some(cert), Some(key)) = (&config.cert_file, &config.key_file) {
            let key = credentials::read("key_file", key)?.into_bytes();
            tls = tls.with_client_cert_pem(credentials::read("cert_file", cert)?, key);
        }
        Ok(login.with_tls(tls))
    }

    /// With `may_create`, Kafka creates missing topics if it is configured to do so.
    pub(super) async fn connect(&self, may_create: bool) -> Result<Kafka, Fault> {
        let builder = Kafka::builder(&self.servers)
            .client_id(&self.id)
            .security(self.security()?)
            .allow_auto_create_topics(may_create)
            .connect_timeout(self.timeout)
            .request_timeout(self.timeout);
        let kafka = self.ask("cannot connect", builder.connect()).await?;
        self.check_advertised(&kafka).await.map(|()| kafka)
    }

    /// After the first contact, a client uses the addresses that Kafka advertises. These are often wrong.
    async fn check_advertised(&self, kafka: &Kafka) -> Result<(), Fault> {
        let brokers = async {
            // Only a consumer shows what the first contact has answered.
            let consumer = kafka.consumer_without_group().metrics_push(false).build().await?;
            let metadata = consumer.fetch_metadata(None).await?;
            consumer.close().await.map(|()| metadata.brokers)
        };
        let brokers = self.ask("cannot connect", brokers).await?;
        let mut addresses = Vec::from_iter(brokers.iter().map(|broker| broker.address().to_owned()));
        if addresses.is_empty() || self.servers.split(',').any(|server| addresses.iter().any(|it| it == server)) {
            return Ok(());
        }
        bifro_core::sort::ascending(&mut addresses);
        let any = select_ok(addresses.iter().cloned().map(TcpStream::connect).map(Box::pin));
        if let Ok(Ok(_)) = tokio::time::timeout(self.timeout, any).await {
            return Ok(());
        }
        let (addresses, remedy) = (addresses.join(", "), "correct advertised.listeners in Kafka");
        Err(Fault::Standing(format!("Kafka answers, but advertises {addresses}, which cannot be reached: {remedy}")))
    }

    /// Waits for an answer until the timeout. `what` begins the text of a fault.
    pub(super) async fn ask<T>(&self, what: &str, call: impl Future<Output = krafka::Result<T>>) -> Result<T, Fault> {
        let silent = |_| Fault::passing(format!("{what}: Kafka did not answer within {} s", self.timeout.as_secs()));
        tokio::time::timeout(self.timeout, call).await.map_err(silent)?.map_err(|error| fault(what, &error))
    }

    /// Shorter than the timeout, so that a missing topic is not mistaken for silence.
    pub(super) fn topic_wait(&self) -> Duration {
        TOPIC_WAIT_MAX.min(self.timeout / 2)
    }

    /// Describes a topic that exists and allows `access`.
    pub(super) async fn describe(
        &self,
        admin: &AdminClient,
        topic: &str,
        access: Access,
    ) -> Result<TopicDescription, Fault> {
        let described = async {
            let mut answers = admin.describe_topics([topic], DescribeTopicsOptions::default()).await?;
            answers.remove(topic).unwrap_or_else(|| Err(KrafkaError::unknown_topic(topic)))
        };
        let description = self.ask(&format!("topic {topic}"), described).await?;
        if description.authorized_operations.is_some_and(|allowed| allowed & (1 << access as u8) == 0) {
            return Err(Fault::Standing(format!("topic {topic}: {DENIED}: allow {access:?} in Kafka's ACLs")));
        }
        Ok(description)
    }
}

/// Whether the fault says that a topic does not exist.
pub(super) fn is_missing(fault: &Fault) -> bool {
    matches!(fault, Fault::Standing(text) if text.ends_with(MISSING))
}

/// Whether other topics may work in spite of a fault in a write.
pub(super) fn is_about_topic(fault: &Fault) -> bool {
    is_missing(fault) || matches!(fault, Fault::Standing(text) if text.contains(DENIED))
}

/// Classifies an error. `what` begins the text.
pub(super) fn fault(what: &str, error: &KrafkaError) -> Fault {
    let standing = |problem: &str| Fault::Standing(format!("{what}: {problem}"));
    let code = match error {
        // The library takes no verifier of ours.
        _ if error.to_string().contains("CaUsedAsEndEntity") => {
            return standing("Kafka's certificate is that of a CA: make it anew with basicConstraints=CA:FALSE");
        }
        KrafkaError::Broker { code, .. } => *code,
        KrafkaError::UnknownTopic { .. } => ErrorCode::UnknownTopicOrPartition,
        KrafkaError::Auth { .. } => return standing(&format!("{error}; check the login and the certificates")),
        KrafkaError::DeliveryTimeout { .. } | KrafkaError::OutOfOrderSequence { .. } => ErrorCode::RequestTimedOut,
        _ if error.is_retriable() => ErrorCode::NetworkException,
        _ => return standing(&error.to_string()),
    };
    match code {
        ErrorCode::UnknownTopicOrPartition => standing(MISSING),
        ErrorCode::TopicAuthorizationFailed | ErrorCode::GroupAuthorizationFailed => {
            standing(&format!("{DENIED} ({code:?}): allow this user in Kafka's ACLs"))
        }
        ErrorCode::UnknownMemberId => standing("other consumers use this group: choose another client_id"),
        ErrorCode::MessageTooLarge | ErrorCode::RecordListTooLarge => {
            Fault::BadAmong(format!("{what}: the record is too large: raise max.message.bytes in Kafka"))
        }
        ErrorCode::InvalidRecord | ErrorCode::InvalidTimestamp => {
            Fault::BadAmong(format!("{what}: Kafka refuses the record ({code:?}): check its key and its time"))
        }
        _ if code.is_retriable() => Fault::passing(format!("{what}: {error}")),
        _ => standing(&error.to_string()),
    }
}
