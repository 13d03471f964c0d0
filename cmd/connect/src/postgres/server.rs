//! The URL of a server, and connections to it.

use super::faults;
use crate::{ConfigError, Fault, credentials};
use bifro_api_types::connectors::ConnectorConfig;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::verify_server_cert_signed_by_trust_anchor;
use rustls::crypto::{WebPkiSupportedAlgorithms, verify_tls12_signature, verify_tls13_signature};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::{DigitallySignedStruct, RootCertStore, SignatureScheme};
use std::sync::Arc;
use tokio::task::JoinSet;
use tokio_postgres::config::{Host, SslMode};
use tokio_postgres::{Client, Config};
use tokio_postgres_rustls::MakeRustlsConnect;

/// The parameters that a URL may have besides `sslmode`. None of them is a secret.
const PARAMETERS: [&str; 4] = ["application_name", "channel_binding", "options", "target_session_attrs"];

pub(super) struct Server {
    settings: Config,
    /// The certificate must be for the host. Otherwise it is checked only against `ca_file`, if there is one.
    verifies_name: bool,
    config: ConnectorConfig,
}

/// Dropping it closes the socket, even if the server is silent.
pub(super) struct Connection {
    pub(super) client: Client,
    _driver: JoinSet<Result<(), tokio_postgres::Error>>,
}

/// Returns the settings and `sslmode`, of which the library knows only some values. Errors do not quote the URL.
fn parse_url(url: &str) -> Result<(Config, Option<&str>), ConfigError> {
    let (address, query) = url.split_once('?').unwrap_or((url, ""));
    let (mut sslmode, mut others) = (None, Vec::new());
    for parameter in query.split_terminator('&') {
        match parameter.split_once('=') {
            Some(("sslmode", mode)) => sslmode = Some(mode),
            Some((name, _)) if PARAMETERS.contains(&name) => others.push(parameter),
            _ => {
                return Err(ConfigError::new(
                    "url",
                    format!("its parameters can be sslmode, {}", PARAMETERS.join(", ")),
                ));
            }
        }
    }
    let is_host = |host: &Host| !matches!(host, Host::Tcp(name) if name.is_empty());
    let has_hosts = |settings: &Config| !settings.get_hosts().is_empty() && settings.get_hosts().iter().all(is_host);
    let has_scheme = url.starts_with("postgres://") || url.starts_with("postgresql://");
    // With a second `@`, a piece of the password would be taken for the host.
    let is_clear = address.matches('@').count() <= 1;
    match format!("{address}?{}", others.join("&")).parse() {
        Ok(settings) if has_scheme && is_clear && has_hosts(&settings) => Ok((settings, sslmode)),
        _ => {
            let form =
                "postgres://USER:PASSWORD@HOST:PORT/DATABASE, with special characters encoded, such as %40 for @";
            Err(ConfigError::new("url", format!("write it as {form}")))
        }
    }
}

impl Server {
    pub(super) fn parse(config: &ConnectorConfig) -> Result<Self, ConfigError> {
        let ((mut settings, sslmode), has_ca) = (parse_url(&config.url)?, config.ca_file.is_some());
        let sslmode = sslmode.unwrap_or(if has_ca { "verify-full" } else { "prefer" });
        settings.ssl_mode(match sslmode {
            "disable" | "allow" | "prefer" if has_ca => {
                return Err(ConfigError::new("url", "this sslmode allows plain text: remove it, or remove ca_file"));
            }
            "verify-ca" if !has_ca => return Err(ConfigError::new("ca_file", "sslmode verify-ca needs this key")),
            "disable" => SslMode::Disable,
            "allow" | "prefer" => SslMode::Prefer,
            "require" | "verify-ca" | "verify-full" => SslMode::Require,
            _ => {
                let modes = "sslmode can be disable, allow, prefer, require, verify-ca or verify-full";
                return Err(ConfigError::new("url", modes));
            }
        });
        if let Some(user) = &config.user {
            settings.user(user);
        }
        if settings.get_user().is_none_or(str::is_empty) {
            return Err(ConfigError::new("user", "name the database user here or in url"));
        }
        if settings.get_application_name().is_none() {
            settings.application_name(format!("bifro-uring {}", config.name));
        }
        // A silent host must leave time for the next one.
        settings.connect_timeout(crate::target::timeout(config) / settings.get_hosts().len() as u32);
        Ok(Self { settings, verifies_name: sslmode == "verify-full", config: config.clone() })
    }

    pub(super) async fn connect(&self) -> Result<Connection, Fault> {
        let (mut settings, mut tls) = (self.settings.clone(), credentials::tls(&self.config)?);
        if let Some(password) = credentials::password(&self.config)? {
            settings.password(password);
        }
        if !self.verifies_name {
            let roots = self.config.ca_file.as_deref().map(roots).transpose()?;
            let verifier = AnyName { roots, algorithms: tls.crypto_provider().signature_verification_algorithms };
            tls.dangerous().set_certificate_verifier(Arc::new(verifier));
        }
        let (client, connection) = settings.connect(MakeRustlsConnect::new(tls)).await.map_err(faults::of)?;
        Ok(Connection { client, _driver: JoinSet::from_iter([connection]) })
    }
}

fn roots(file: &str) -> Result<RootCertStore, Fault> {
    let (mut roots, text) = (RootCertStore::empty(), credentials::read("ca_file", file)?);
    roots.add_parsable_certificates(CertificateDer::pem_slice_iter(text.as_bytes()).flatten());
    Ok(roots)
}

/// Accepts a certificate for any name, as libpq does below `verify-full`. Without roots it also accepts any issuer.
#[derive(Debug)]
struct AnyName {
    roots: Option<RootCertStore>,
    algorithms: WebPkiSupportedAlgorithms,
}

impl ServerCertVerifier for AnyName {
    fn verify_server_cert(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        if let Some(roots) = &self.roots {
            let certificate = ParsedCertificate::try_from(certificate)?;
            verify_server_cert_signed_by_trust_anchor(&certificate, roots, intermediates, now, self.algorithms.all)?;
        }
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        verify_tls12_signature(message, certificate, signature, &self.algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        verify_tls13_signature(message, certificate, signature, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}
