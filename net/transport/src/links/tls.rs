//! TLS for QUIC between nodes, in the underlay and between shards. With [`Certificates`], both ends are verified.
//! Without them, a self-signed certificate is generated at each start, and only the [`super::Secret`] authenticates.

use super::Certificates;
use super::limits::REASON_CHARS;
use crate::any_server::AnyServer;
use quinn_proto::ConnectionError;
use quinn_proto::crypto::rustls::{QuicClientConfig, QuicServerConfig};
use rcgen::{CertificateParams, KeyPair, PKCS_ECDSA_P256_SHA256};
use rustls::AlertDescription;
use rustls::CipherSuite;
use rustls::client::Resumption;
use rustls::crypto::CryptoProvider;
use rustls::server::NoServerSessionStorage;
use std::fmt;
use std::io;
use std::sync::Arc;

/// The server name in every handshake, whatever the address. It is the DNS name in each node's certificate.
pub const SERVER_NAME: &str = "bifro-uring-node";
/// QUIC's error codes for TLS alerts begin here (RFC 9000, 20.1).
const CRYPTO_ERRORS: u64 = 0x100;

/// Generating a certificate or setting up TLS failed.
#[derive(Debug, thiserror::Error)]
#[error("TLS between nodes: {0}")]
pub struct TlsError(String);

impl TlsError {
    fn new(error: impl fmt::Display) -> Self {
        Self(error.to_string())
    }
}

impl From<TlsError> for io::Error {
    fn from(error: TlsError) -> Self {
        Self::other(error)
    }
}

/// The server configuration, TLS 1.3 only. `protocols` lists the ALPN names, newest first, and the first common one is
/// used. Without `certificates`, one is generated and clients are not asked for theirs.
///
/// # Errors
/// If the machine has no random numbers, or rustls refuses.
pub fn server(protocols: &[Vec<u8>], certificates: Option<&Certificates>) -> Result<QuicServerConfig, TlsError> {
    let builder = rustls::ServerConfig::builder_with_provider(provider())
        .with_protocol_versions(&[&rustls::version::TLS13])
        .map_err(TlsError::new)?;
    let mut config = match certificates {
        Some(certificates) => {
            let verifier = certificates.client_verifier().map_err(TlsError::new)?;
            builder.with_client_cert_verifier(verifier).with_cert_resolver(certificates.resolver())
        }
        None => {
            // rcgen's default is P-384, whose handshakes cost several times as much.
            let key = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256).map_err(TlsError::new)?;
            let made = CertificateParams::new([SERVER_NAME.to_owned()]).and_then(|params| params.self_signed(&key));
            let chain = vec![made.map_err(TlsError::new)?.into()];
            builder.with_no_client_auth().with_single_cert(chain, key.into()).map_err(TlsError::new)?
        }
    };
    // A resumed session would not verify certificates again: they may have expired since.
    config.session_storage = Arc::new(NoServerSessionStorage {});
    config.send_tls13_tickets = 0;
    config.alpn_protocols = protocols.to_vec();
    QuicServerConfig::try_from(config).map_err(TlsError::new)
}

/// The client configuration. `protocols` is as for [`server`]. Without `certificates`, any server certificate is
/// accepted.
///
/// # Errors
/// If rustls refuses.
pub fn client(protocols: &[Vec<u8>], certificates: Option<&Certificates>) -> Result<QuicClientConfig, TlsError> {
    let builder = rustls::ClientConfig::builder_with_provider(provider())
        .with_protocol_versions(&[&rustls::version::TLS13])
        .map_err(TlsError::new)?;
    let mut config = match certificates {
        Some(certificates) => {
            let verifier = certificates.server_verifier().map_err(TlsError::new)?;
            builder.with_webpki_verifier(verifier).with_client_cert_resolver(certificates.resolver())
        }
        None => {
            let any = Arc::new(AnyServer::new(provider()));
            builder.dangerous().with_custom_certificate_verifier(any).with_no_client_auth()
        }
    };
    config.resumption = Resumption::disabled();
    config.alpn_protocols = protocols.to_vec();
    QuicClientConfig::try_from(config).map_err(TlsError::new)
}

/// Advice for the log if [`is_other_version`].
pub const OTHER_VERSION: &str = "it has no protocol version in common with this node, so the older node needs an \
    upgrade. 0.6 accepts only 0.5, and only until the cluster's upgrade is finished (see docs/compatibility.md)";

/// Whether a connection failed because its ends have no protocol version in common.
pub fn is_other_version(lost: &ConnectionError) -> bool {
    let code = match lost {
        ConnectionError::TransportError(error) => error.code,
        ConnectionError::ConnectionClosed(close) => close.error_code,
        _ => return false,
    };
    u64::from(code) == CRYPTO_ERRORS + u64::from(u8::from(AlertDescription::NoApplicationProtocol))
}

/// Advice for the log if a connection failed because of a certificate or a version, otherwise `None`.
pub fn refusal(lost: &ConnectionError) -> Option<String> {
    match lost {
        _ if is_other_version(lost) => Some(OTHER_VERSION.to_owned()),
        ConnectionError::TransportError(error) => {
            let advice = advice(error.code.into())?;
            Some(format!("its certificate {advice} ({})", printable(&error.reason)))
        }
        ConnectionError::ConnectionClosed(close) => {
            Some(format!("the peer rejects this node's certificate, which {}", advice(close.error_code.into())?))
        }
        _ => None,
    }
}

/// Explains a QUIC error code that carries a TLS alert (RFC 9001, 4.8) about a certificate (RFC 8446, 6.2).
fn advice(code: u64) -> Option<&'static str> {
    let alert = u8::try_from(code.checked_sub(CRYPTO_ERRORS)?).ok()?;
    match AlertDescription::from(alert) {
        AlertDescription::UnknownCA | AlertDescription::DecryptError => {
            Some("is from a different CA: check that cluster.tls.ca is the same on all nodes")
        }
        AlertDescription::CertificateRequired => {
            Some("is missing: check that either all nodes have [cluster.tls] or none has")
        }
        AlertDescription::CertificateExpired => {
            Some("has expired or is not valid yet: check its dates, and the clocks of both nodes")
        }
        AlertDescription::BadCertificate
        | AlertDescription::UnsupportedCertificate
        | AlertDescription::CertificateUnknown => {
            Some("is not a node certificate: make one with `bifroctl certs node`")
        }
        _ => None,
    }
}

/// Sanitises text from a peer for the log.
pub(super) fn printable(text: &str) -> String {
    text.chars().filter(|c| !c.is_control()).take(REASON_CHARS).collect()
}

/// Prefers AES-128, which costs a quarter less than AES-256. Encryption is a tenth of a forwarded message's cost.
pub(super) fn provider() -> Arc<CryptoProvider> {
    let mut provider = crate::stage::tls::classical_provider();
    bifro_core::sort::by_key(&mut provider.cipher_suites, |suite| {
        suite.suite() != CipherSuite::TLS13_AES_128_GCM_SHA256
    });
    // rustls would prefer P-384, which is slow and costs a retry.
    provider.kx_groups.retain(|group| group.name() != rustls::NamedGroup::secp384r1);
    Arc::new(provider)
}
