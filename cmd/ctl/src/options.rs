//! Connection options of the MQTT commands.

use super::error::CtlError;
use super::server::Server;
use bifro_core::client::Version;
use bifro_core::message::QoS;
use bifro_transport::files;
use clap::{Args, ValueEnum};
use std::path::PathBuf;
use std::time::Duration;

/// Largest password file of a client.
const PASSWORD_BYTES_MAX: usize = 65_535 + 2;

/// Protocol version to speak.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, ValueEnum)]
pub(crate) enum Protocol {
    /// MQTT 3.1.1.
    #[value(name = "3.1.1")]
    V311,
    /// MQTT 5.0.
    #[default]
    #[value(name = "5")]
    V5,
}

/// Options of the connection.
#[derive(Clone, Debug, Args)]
pub(crate) struct ConnectOptions {
    /// Host name or address of the broker; also accepts `host:port` and `mqtts://host`.
    #[arg(long, short = 'H', default_value = "localhost", value_parser = Server::parse)]
    pub(crate) host: Server,
    /// Port of the broker; 1883, with TLS 8883. Overrides a port in --host.
    #[arg(long, short)]
    pub(crate) port: Option<u16>,
    /// Version of MQTT.
    #[arg(long, short = 'V', value_enum, default_value_t)]
    pub(crate) protocol: Protocol,
    /// Client identifier; without one the broker assigns it.
    #[arg(long, short, default_value = "")]
    pub(crate) id: String,
    /// User name.
    #[arg(long, short)]
    pub(crate) username: Option<String>,
    /// Password; visible to other users of this machine.
    #[arg(long, short = 'P', conflicts_with = "password_file")]
    pub(crate) password: Option<String>,
    /// File with the password; line breaks at its end are not part of it.
    #[arg(long)]
    pub(crate) password_file: Option<PathBuf>,
    /// Seconds to wait for the connection, and for each answer.
    #[arg(long, default_value_t = 10, value_parser = clap::value_parser!(u64).range(1..=3600))]
    pub(crate) timeout: u64,
    /// Use TLS and trust the web's certificate authorities, unless --cafile names others.
    #[arg(long)]
    pub(crate) tls: bool,
    /// PEM file of certificate authorities to trust; implies --tls.
    #[arg(long)]
    pub(crate) cafile: Option<PathBuf>,
    /// PEM file with the client's certificate chain; implies --tls.
    #[arg(long, requires = "key")]
    pub(crate) cert: Option<PathBuf>,
    /// PEM file with the client's private key.
    #[arg(long, requires = "cert")]
    pub(crate) key: Option<PathBuf>,
    /// Use TLS without verifying the broker's certificate. An attacker on the network can then read and change all
    /// traffic.
    #[arg(long, conflicts_with = "cafile")]
    pub(crate) insecure: bool,
}

impl ConnectOptions {
    pub(crate) const fn uses_tls(&self) -> bool {
        self.tls || self.host.tls || self.insecure || self.cafile.is_some() || self.cert.is_some()
    }

    pub(crate) fn port(&self) -> u16 {
        self.port.or(self.host.port).unwrap_or(if self.uses_tls() { 8883 } else { 1883 })
    }

    /// Host and port, for messages.
    pub(crate) fn server(&self) -> String {
        Server { port: Some(self.port()), ..self.host.clone() }.to_string()
    }

    pub(crate) const fn version(&self) -> Version {
        match self.protocol {
            Protocol::V311 => Version::V311,
            Protocol::V5 => Version::V5,
        }
    }

    pub(crate) const fn timeout(&self) -> Duration {
        Duration::from_secs(self.timeout)
    }

    /// The password from `--password` or `--password-file`.
    pub(crate) fn password(&self) -> Result<Option<Vec<u8>>, CtlError> {
        let Some(path) = &self.password_file else {
            return Ok(self.password.clone().map(String::into_bytes));
        };
        Ok(Some(files::read_secret(path, PASSWORD_BYTES_MAX)?))
    }
}

/// Reads `--qos`.
pub(crate) fn parse_qos(text: &str) -> Result<QoS, String> {
    let bits = text.parse().ok();
    bits.and_then(QoS::from_bits).ok_or_else(|| "QoS is 0, 1 or 2".to_owned())
}
