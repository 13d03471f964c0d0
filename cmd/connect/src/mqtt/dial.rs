//! From an address to an accepted CONNECT: TLS, the choice of a dialect, and the far side's limits.

use super::Bridge;
use super::wire::{PACKET_BYTES_MAX, Stream, Wire};
use crate::{ConfigError, Fault, credentials, target};
use bifro_api_types::connectors::ConnectorConfig;
use bifro_core::client::Version;
use bifro_core::message::QoS;
use bifro_mqtt::codec::DecodeError;
use bifro_mqtt::packet::{ConnAck, Connect, Packet, Will};
use bifro_mqtt::property::{Properties, PropertyId, PropertyWriter};
use bifro_mqtt::reason::Reason;
use rustls::pki_types::ServerName;
use std::io;
use std::mem::take;
use std::os::fd::AsFd;
use std::sync::Arc;
use std::time::Duration;
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;

const KEEP_ALIVE_S: u16 = 60;

/// Messages that the far side may have in flight to the bridge.
const RECEIVE_MAXIMUM: u16 = 1_024;

/// Characters of a Reason String that an error quotes.
const DETAIL_CHARACTERS_MAX: usize = 200;

/// The return code of MQTT 3 for a protocol level that the broker does not know.
const UNACCEPTABLE_VERSION: u8 = 1;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Dialect {
    V5,
    /// MQTT 3.1.1 with mosquitto's bridge flag, which stands for No Local and Retain As Published.
    Flagged,
    Plain,
}

/// The session on the far side. An attempt that is not used can still replace a lost session by an empty one, which the
/// next CONNACK then calls present.
pub(super) struct Session {
    client_id: String,
    is_persistent: bool,
    /// Such an attempt has been told that the session is lost.
    is_lost: bool,
    /// For each dialect, the CONNECTs without an answer since the last connection.
    unanswered: [u64; 3],
}

impl Session {
    pub(super) const fn new(client_id: String, is_persistent: bool) -> Self {
        Self { client_id, is_persistent, is_lost: false, unanswered: [0; 3] }
    }

    fn resume(&mut self, welcome: Welcome, dialect: Dialect) -> Welcome {
        let has_session = !take(&mut self.is_lost);
        let is_certain = take(&mut self.unanswered)[dialect as usize] == 0;
        Welcome { has_session, has_subscriptions: has_session && is_certain, ..welcome }
    }
}

/// What a CONNACK says.
#[derive(Clone, Copy, Debug)]
pub(super) struct Welcome {
    pub(super) version: Version,
    pub(super) has_session: bool,
    /// It is certainly the session of the last connection.
    pub(super) has_subscriptions: bool,
    /// The far side supports Subscription Identifiers.
    pub(super) has_identifiers: bool,
    pub(super) qos: QoS,
    pub(super) retain: bool,
    pub(super) packet_bytes: usize,
    pub(super) receive_maximum: Option<u16>,
    pub(super) keep_alive: Duration,
}

/// Why an attempt has failed.
enum Refusal {
    /// The far side says that it lacks the dialect.
    Dialect,
    /// It has not answered with a CONNACK. Some brokers refuse a dialect so, and a restart looks the same.
    Unclear(String),
    Other(Fault),
}

impl From<Fault> for Refusal {
    fn from(fault: Fault) -> Self {
        Self::Other(fault)
    }
}

#[derive(Debug)]
pub(super) struct Dialer {
    /// Host and port.
    address: String,
    tls_name: Option<ServerName<'static>>,
    /// In the order in which they are tried.
    dialects: &'static [Dialect],
}

/// A reason code with the far side's own words.
pub(super) fn explain(reason: Reason, properties: &Properties<'_>) -> String {
    match properties.reason_string().or_else(|| properties.server_reference()) {
        Some(text) => format!("{reason}, {:?}", String::from_iter(text.chars().take(DETAIL_CHARACTERS_MAX))),
        None => reason.to_string(),
    }
}

fn fits_a_packet(text: &str) -> bool {
    text.len() <= u16::MAX.into() && !text.contains('\0')
}

impl Dialer {
    /// `key` is the key that has `url`.
    pub(super) fn new(config: &ConnectorConfig, key: &str, url: &str) -> Result<Self, ConfigError> {
        let wrong = || ConfigError::new(key, "write mqtt://HOST:PORT, or mqtts://HOST:PORT for TLS");
        let url = reqwest::Url::parse(url).map_err(|_| wrong())?;
        if !url.username().is_empty() || url.password().is_some() {
            return Err(ConfigError::new(key, "put the credentials into the keys user and password"));
        }
        let is_bare = matches!(url.path(), "" | "/") && url.query().is_none() && url.fragment().is_none();
        let host = url.host_str().filter(|_| is_bare).ok_or_else(wrong)?;
        let name = ServerName::try_from(host.trim_matches(['[', ']']).to_owned());
        let (tls_name, port) = match url.scheme() {
            "mqtt" => (None, 1883),
            "mqtts" => (Some(name.map_err(|_| wrong())?), 8883),
            _ => return Err(wrong()),
        };
        if tls_name.is_none() && (config.ca_file.is_some() || config.cert_file.is_some() || config.alpn.is_some()) {
            return Err(ConfigError::new(key, "certificates and alpn are used only with mqtts://"));
        }
        if config.alpn.as_ref().is_some_and(|name| name.is_empty() || name.len() > u8::MAX.into()) {
            return Err(ConfigError::new("alpn", "allowed are 1 to 255 bytes"));
        }
        let dialects: &[Dialect] = match config.version.as_deref() {
            None => &[Dialect::V5, Dialect::Flagged, Dialect::Plain],
            Some("5") => &[Dialect::V5],
            Some("3.1.1") => &[Dialect::Flagged, Dialect::Plain],
            Some(_) => return Err(ConfigError::new("version", "allowed are \"5\" and \"3.1.1\"")),
        };
        for (key, text) in [("client_id", &config.client_id), ("user", &config.user)] {
            if text.as_ref().is_some_and(|text| text.is_empty() || !fits_a_packet(text)) {
                return Err(ConfigError::new(key, "allowed are 1 to 65535 bytes without NUL"));
            }
        }
        // [MQTT-3.1.2-22]
        let has_password = config.password.is_some() || config.password_file.is_some();
        if has_password && config.user.is_none() && dialects != [Dialect::V5] {
            return Err(ConfigError::new("user", "a password needs a user, unless version is \"5\""));
        }
        Ok(Self { address: format!("{host}:{}", url.port().unwrap_or(port)), tls_name, dialects })
    }

    /// Connects with the best dialect that the far side accepts.
    pub(super) async fn dial(&self, bridge: &Bridge, session: &mut Session) -> Result<(Wire, Welcome), Fault> {
        let (timeout, address) = (target::timeout(&bridge.config), &self.address);
        let (mut dialects, mut unclear, mut is_second_round) = (self.dialects.iter(), None, false);
        while let Some(&dialect) = dialects.next() {
            let attempt = tokio::time::timeout(timeout, self.attempt(bridge, session, dialect)).await;
            match attempt.map_err(|_| Fault::passing(format!("{address} has not answered within timeout_s")))? {
                // The far side may only just have started, and accept the better dialect now.
                Ok((wire, _)) if unclear.is_some() && !is_second_round => {
                    wire.close().await;
                    (dialects, unclear, is_second_round) = (self.dialects.iter(), None, true);
                }
                Ok((wire, welcome)) => {
                    let Some(filter) = bridge.mapping.echo.as_ref().filter(|_| dialect == Dialect::Plain) else {
                        return Ok((wire, session.resume(welcome, dialect)));
                    };
                    wire.close().await;
                    return Err(Fault::Standing(format!(
                        "{address} refuses the bridge flag of MQTT 3.1.1, so it would send back what goes out and \
                         matches {filter:?}: use MQTT 5, or make `filters` and `incoming` not overlap"
                    )));
                }
                Err(Refusal::Dialect) => {}
                Err(Refusal::Unclear(cause)) => unclear = Some(cause),
                Err(Refusal::Other(fault)) => return Err(fault),
            }
        }
        Err(match unclear {
            Some(cause) => Fault::passing(format!(
                "{address} has not answered CONNECT ({cause}): if this lasts, check the port, TLS and `version`"
            )),
            None => Fault::Standing(format!("{address} refuses this version of MQTT: change or remove `version`")),
        })
    }

    async fn attempt(
        &self,
        bridge: &Bridge,
        session: &mut Session,
        dialect: Dialect,
    ) -> Result<(Wire, Welcome), Refusal> {
        let (config, status) = (&bridge.config, bridge.mapping.status.as_ref());
        let will = status.filter(|_| session.is_persistent).map(|online| Will {
            topic: &online.topic,
            payload: b"offline",
            qos: online.qos,
            retain: online.retain,
            properties: Properties::default(),
        });
        let password = credentials::password(config)?;
        if password.as_ref().is_some_and(|password| password.len() > u16::MAX.into()) {
            return Err(Fault::Standing("the password is longer than the 65535 bytes of MQTT".to_owned()).into());
        }
        let version = if dialect == Dialect::V5 { Version::V5 } else { Version::V311 };
        let mut wire = self.open(config, version).await?;
        let mut properties = Vec::new();
        PropertyWriter::new(&mut properties)
            .u32(PropertyId::SessionExpiryInterval, if session.is_persistent { u32::MAX } else { 0 })
            .u16(PropertyId::ReceiveMaximum, RECEIVE_MAXIMUM);
        wire.queue(&Packet::Connect(Connect {
            version,
            bridge: dialect == Dialect::Flagged,
            clean_start: !session.is_persistent,
            keep_alive: KEEP_ALIVE_S,
            properties: Properties::new(&properties),
            client_id: &session.client_id,
            will,
            username: config.user.as_deref(),
            password: password.as_deref().map(str::as_bytes),
        }));
        session.unanswered[dialect as usize] += 1;
        let welcome = loop {
            wire.transfer(true).await.map_err(|error| self.broken(&error))?;
            match wire.packet() {
                Ok(None) => {}
                Ok(Some((Packet::ConnAck(ack), _))) => break self.welcome(&ack, version),
                Err(DecodeError::ReasonUnknown { code: UNACCEPTABLE_VERSION }) => break Err(Refusal::Dialect),
                Ok(Some(_)) | Err(_) => return Err(Refusal::Unclear("its answer is not a CONNACK".to_owned())),
            }
        };
        session.unanswered[dialect as usize] -= 1;
        session.is_lost |= welcome.as_ref().is_ok_and(|welcome| !welcome.has_session);
        Ok((wire, welcome?))
    }

    async fn open(&self, config: &ConnectorConfig, version: Version) -> Result<Wire, Refusal> {
        let failed = |error| Fault::passing(format!("cannot connect to {}: {error}", self.address));
        let tcp = TcpStream::connect(&self.address).await.map_err(failed)?;
        tcp.set_nodelay(true).map_err(failed)?;
        let socket = tcp.as_fd().try_clone_to_owned().map_err(failed)?.into();
        let stream: Box<dyn Stream> = match self.tls_name.clone() {
            None => Box::new(tcp),
            Some(name) => {
                let mut tls = credentials::tls(config)?;
                tls.alpn_protocols.extend(config.alpn.clone().map(String::into_bytes));
                let connector = TlsConnector::from(Arc::new(tls));
                Box::new(connector.connect(name, tcp).await.map_err(|error| self.broken(&error))?)
            }
        };
        Ok(Wire::new(stream, socket, version))
    }

    fn broken(&self, error: &io::Error) -> Refusal {
        match error.get_ref().and_then(|inner| inner.downcast_ref::<rustls::Error>()) {
            Some(error) => Refusal::Other(Fault::Standing(format!(
                "TLS with {} has failed ({error}): check the host name, ca_file, cert_file and alpn",
                self.address
            ))),
            None => Refusal::Unclear(error.kind().to_string()),
        }
    }

    fn welcome(&self, ack: &ConnAck<'_>, version: Version) -> Result<Welcome, Refusal> {
        let properties = &ack.properties;
        let reason = Reason::of_connack(ack.reason);
        let refusal = format!("{} refuses the connection ({})", self.address, explain(reason, properties));
        let standing = |remedy| Err(Fault::Standing(format!("{refusal}: {remedy}")).into());
        let keep_alive_s = properties.server_keep_alive().filter(|&seconds| seconds > 0).unwrap_or(KEEP_ALIVE_S);
        match reason {
            Reason::SUCCESS => Ok(Welcome {
                version,
                has_session: ack.session_present,
                has_subscriptions: ack.session_present,
                has_identifiers: version == Version::V5
                    && properties.subscription_identifier_available() != Some(false),
                qos: properties.maximum_qos().unwrap_or(QoS::ExactlyOnce),
                retain: properties.retain_available().unwrap_or(true),
                packet_bytes: properties.maximum_packet_size().unwrap_or(u32::MAX).min(PACKET_BYTES_MAX) as usize,
                receive_maximum: properties.receive_maximum(),
                keep_alive: Duration::from_secs(keep_alive_s.into()),
            }),
            Reason::UNSUPPORTED_PROTOCOL_VERSION => Err(Refusal::Dialect),
            Reason::CLIENT_IDENTIFIER_NOT_VALID => standing("set client_id"),
            Reason::RETAIN_NOT_SUPPORTED => standing("set retain = false, or remove status_topic"),
            Reason::QOS_NOT_SUPPORTED => standing("set qos = 0, or remove status_topic"),
            Reason::SERVER_MOVED => standing("change url"),
            Reason::BAD_USER_NAME_OR_PASSWORD
            | Reason::NOT_AUTHORIZED
            | Reason::BANNED
            | Reason::BAD_AUTHENTICATION_METHOD => standing("check user, password and the permissions there"),
            _ => Err(Fault::passing(refusal).into()),
        }
    }
}
