//! Certificates for tests, made afresh each time, and TLS connections that check them.

use crate::client::Stream;
use rcgen::{
    BasicConstraints, CertificateParams, CertificateRevocationListParams, CertifiedIssuer, DnType, IsCa, KeyIdMethod,
    KeyPair, RevokedCertParams, SerialNumber,
};
use rustls::crypto::CryptoProvider;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use rustls::{ClientConfig, ClientConnection, NamedGroup, RootCertStore, StreamOwned};
use std::io;
use std::net::{SocketAddr, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

/// A connection whose handshake is complete.
pub type TlsStream = StreamOwned<ClientConnection, TcpStream>;

impl Stream for TlsStream {
    fn set_timeout(&mut self, timeout: Duration) {
        self.sock.set_read_timeout(Some(timeout)).expect("a positive timeout");
    }
}

/// The cryptography of a client that sends a key for X25519 first, as most do. rustls would begin with P-384.
pub fn provider() -> Arc<CryptoProvider> {
    #[expect(deprecated, reason = "ring has no post-quantum group")]
    let mut provider = rustls::crypto::ring::default_provider();
    provider.kx_groups.sort_by_key(|group| group.name() != NamedGroup::X25519);
    Arc::new(provider)
}

/// A client configuration with a trusted CA and an optional client certificate.
///
/// # Panics
/// If the certificates are invalid.
pub fn client_config(trusted: &Authority, identity: Option<&Identity>) -> Arc<ClientConfig> {
    let mut roots = RootCertStore::empty();
    let authority = CertificateDer::from_pem_slice(trusted.pem().as_bytes()).expect("an authority");
    roots.add(authority).expect("an authority");
    let builder = ClientConfig::builder_with_provider(provider()).with_safe_default_protocol_versions();
    let builder = builder.expect("the provider knows both versions").with_root_certificates(roots);
    Arc::new(match identity {
        None => builder.with_no_client_auth(),
        Some(identity) => {
            let chain = CertificateDer::pem_slice_iter(identity.certificate.as_bytes()).flatten().collect();
            let key = PrivateKeyDer::from_pem_slice(identity.key.as_bytes()).expect("a key");
            builder.with_client_auth_cert(chain, key).expect("the key fits the certificate")
        }
    })
}

/// Connects to `localhost` at this address and completes the handshake. A broker that wants another client certificate
/// may say so only at the first read.
///
/// # Errors
/// When either side refuses the other.
pub fn dial(address: SocketAddr, config: &Arc<ClientConfig>) -> io::Result<TlsStream> {
    handshake(TcpStream::connect(address)?, "localhost", config)
}

/// As [`dial`], on an open socket and with any server name.
///
/// # Errors
/// When either side refuses the other.
pub fn handshake(mut socket: TcpStream, name: &str, config: &Arc<ClientConfig>) -> io::Result<TlsStream> {
    socket.set_nodelay(true)?;
    socket.set_read_timeout(Some(crate::PATIENCE))?;
    let name = ServerName::try_from(name.to_owned()).expect("a name");
    let mut connection = ClientConnection::new(config.clone(), name).map_err(io::Error::other)?;
    while connection.is_handshaking() {
        connection.complete_io(&mut socket)?;
    }
    Ok(StreamOwned::new(connection, socket))
}

/// An authority, as PEM and as a signer.
#[derive(Debug)]
pub struct Authority {
    issuer: CertifiedIssuer<'static, KeyPair>,
}

/// A certificate with its key, as PEM.
#[derive(Clone, Debug)]
pub struct Identity {
    /// Certificate.
    pub certificate: String,
    /// Private key.
    pub key: String,
    serial: u64,
}

static SERIAL: AtomicU64 = AtomicU64::new(1);

fn authority_params(name: &str) -> CertificateParams {
    let mut params = CertificateParams::default();
    params.distinguished_name.push(DnType::CommonName, name);
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    params
}

impl Authority {
    /// A new authority.
    ///
    /// # Panics
    /// If no key can be made.
    pub fn new(name: &str) -> Self {
        let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).expect("a key");
        Self { issuer: CertifiedIssuer::self_signed(authority_params(name), key).expect("a self-signed authority") }
    }

    /// An authority below this one, and its certificate.
    ///
    /// # Panics
    /// If it cannot be made.
    pub fn intermediate(&self, name: &str) -> (Self, Identity) {
        let (mut params, serial) = (authority_params(name), SERIAL.fetch_add(1, Ordering::Relaxed));
        params.serial_number = Some(serial.into());
        let issuer = CertifiedIssuer::signed_by(
            params,
            KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).expect("a key"),
            &self.issuer,
        );
        let issuer = issuer.expect("an authority");
        let identity = Identity { certificate: issuer.pem(), key: issuer.key().serialize_pem(), serial };
        (Self { issuer }, identity)
    }

    /// Its certificate.
    pub fn pem(&self) -> String {
        self.issuer.pem()
    }

    /// A certificate for these names (DNS or addresses) with this common name.
    ///
    /// # Panics
    /// If it cannot be made.
    pub fn issue(&self, common_name: &str, names: &[&str], expired: bool) -> Identity {
        let names: Vec<String> = names.iter().map(|&name| name.into()).collect();
        let mut params = CertificateParams::new(names).expect("valid names");
        params.distinguished_name.push(DnType::CommonName, common_name);
        if expired {
            params.not_before = rcgen::date_time_ymd(2000, 1, 1);
            params.not_after = rcgen::date_time_ymd(2001, 1, 1);
        }
        let serial = SERIAL.fetch_add(1, Ordering::Relaxed);
        params.serial_number = Some(SerialNumber::from(serial));
        let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).expect("a key");
        let certificate = params.signed_by(&key, &self.issuer).expect("a certificate");
        Identity { certificate: certificate.pem(), key: key.serialize_pem(), serial }
    }

    /// A revocation list for these certificates, in PEM.
    ///
    /// # Panics
    /// If it cannot be made.
    pub fn revoke(&self, revoked: &[&Identity]) -> String {
        self.revoke_and_supersede(revoked, &[])
    }

    /// As [`Self::revoke`], with further certificates whose reason is that they were renewed.
    ///
    /// # Panics
    /// If the list cannot be signed.
    pub fn revoke_and_supersede(&self, revoked: &[&Identity], renewed: &[&Identity]) -> String {
        let renewed = renewed.iter().map(|identity| (identity, Some(rcgen::RevocationReason::Superseded)));
        let all = revoked.iter().map(|identity| (identity, None)).chain(renewed);
        let revoked_certs = all.map(|(identity, reason_code)| RevokedCertParams {
            serial_number: SerialNumber::from(identity.serial),
            revocation_time: rcgen::date_time_ymd(2000, 1, 1),
            reason_code,
            invalidity_date: None,
        });
        let list = CertificateRevocationListParams {
            this_update: rcgen::date_time_ymd(2000, 1, 1),
            next_update: rcgen::date_time_ymd(2100, 1, 1),
            crl_number: SerialNumber::from(1),
            issuing_distribution_point: None,
            revoked_certs: revoked_certs.collect(),
            key_identifier_method: KeyIdMethod::Sha256,
        };
        list.signed_by(&self.issuer).and_then(|list| list.pem()).expect("a list")
    }
}
