//! The two brokers of a copy: their flags, and the MQTT version that each supports.

use crate::CtlError;
use crate::connection::Connection;
use crate::options::{ConnectOptions, Protocol};
use crate::server::Server;
use bifro_mqtt::reason::Reason;
use clap::Args;
use std::fmt;
use std::path::PathBuf;
use std::time::Duration;

/// Declares the flags of one side. clap cannot flatten one struct twice with different prefixes.
macro_rules! endpoint_args {
    ($name:ident, $side:literal) => {
        #[derive(Debug, Args)]
        pub(super) struct $name {
            /// The broker: `mqtt://host:port`, or `mqtts://host:port` for TLS.
            #[arg(id = $side, long = $side, value_name = "URL")]
            url: String,
            /// User name.
            #[arg(id = concat!($side, "-username"), long = concat!($side, "-username"), value_name = "NAME")]
            username: Option<String>,
            /// Password; visible to other users of this machine.
            #[arg(id = concat!($side, "-password"), long = concat!($side, "-password"), value_name = "PASSWORD")]
            password: Option<String>,
            /// File with the password.
            #[arg(id = concat!($side, "-password-file"), long = concat!($side, "-password-file"), value_name = "FILE")]
            #[arg(conflicts_with = concat!($side, "-password"))]
            password_file: Option<PathBuf>,
            /// Client identifier; by default the broker assigns one.
            #[arg(id = concat!($side, "-id"), long = concat!($side, "-id"), value_name = "ID")]
            id: Option<String>,
            /// MQTT version; by default 5, or 3.1.1 if the broker rejects that.
            #[arg(id = concat!($side, "-protocol"), long = concat!($side, "-protocol"), value_name = "VERSION")]
            protocol: Option<Protocol>,
            /// PEM file of the certificate authorities to trust; implies TLS.
            #[arg(id = concat!($side, "-cafile"), long = concat!($side, "-cafile"), value_name = "FILE")]
            cafile: Option<PathBuf>,
            /// PEM file with the client's certificate chain; implies TLS.
            #[arg(id = concat!($side, "-cert"), long = concat!($side, "-cert"), value_name = "FILE")]
            #[arg(requires = concat!($side, "-key"))]
            cert: Option<PathBuf>,
            /// PEM file with the client's private key.
            #[arg(id = concat!($side, "-key"), long = concat!($side, "-key"), value_name = "FILE")]
            #[arg(requires = concat!($side, "-cert"))]
            key: Option<PathBuf>,
            /// Use TLS without verifying the broker's certificate.
            #[arg(id = concat!($side, "-insecure"), long = concat!($side, "-insecure"))]
            #[arg(conflicts_with = concat!($side, "-cafile"))]
            insecure: bool,
        }

        impl $name {
            /// Connects once, to check the credentials and choose the MQTT version.
            pub(super) fn probe(&self, timeout: u64, idle: Duration) -> Result<Endpoint, CtlError> {
                let options = ConnectOptions {
                    host: parse_url($side, &self.url)?,
                    port: None,
                    protocol: self.protocol.unwrap_or_default(),
                    id: self.id.clone().unwrap_or_default(),
                    username: self.username.clone(),
                    password: self.password.clone(),
                    password_file: self.password_file.clone(),
                    timeout,
                    tls: false,
                    cafile: self.cafile.clone(),
                    cert: self.cert.clone(),
                    key: self.key.clone(),
                    insecure: self.insecure,
                };
                Endpoint { options, idle }.negotiate(self.protocol.is_none())
            }
        }
    };
}

endpoint_args!(SourceArgs, "from");
endpoint_args!(TargetArgs, "to");

/// Not a clap parser, because clap would print the URL with any password in it.
fn parse_url(side: &str, url: &str) -> Result<Server, CtlError> {
    let parsed = if url.contains('@') {
        Err(format!("give credentials with --{side}-username and --{side}-password-file, not in the URL"))
    } else {
        Server::parse(url)
    };
    parsed.map_err(|problem| CtlError::Usage(format!("--{side}: {problem}")))
}

/// A broker that has accepted a connection with these options.
pub(super) struct Endpoint {
    options: ConnectOptions,
    /// The time without a retained message after which no more are expected.
    pub(super) idle: Duration,
}

impl Endpoint {
    pub(super) fn connect(&self) -> Result<Connection, CtlError> {
        Connection::open(&self.options)
    }

    fn negotiate(mut self, may_downgrade: bool) -> Result<Self, CtlError> {
        match self.connect() {
            // An MQTT 3 broker sends a CONNACK that is malformed in MQTT 5, or just closes the connection.
            Err(
                CtlError::Protocol { .. }
                | CtlError::Lost { .. }
                | CtlError::Refused { reason: Reason::UNSUPPORTED_PROTOCOL_VERSION | Reason(1), .. },
            ) if may_downgrade => {
                self.options.protocol = Protocol::V311;
                self.negotiate(false)
            }
            connection => connection?.close().map(|()| self),
        }
    }
}

impl fmt::Display for Endpoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let version = if self.options.protocol == Protocol::V5 { "5" } else { "3.1.1" };
        write!(f, "{} (MQTT {version})", self.options.server())
    }
}
