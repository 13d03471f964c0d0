//! Node certificates from `[cluster.tls]`. The node's own can be renewed while it runs; the CAs are read once.
//!
//! Both ends of a connection present a certificate. It must be issued by the cluster's CA for this purpose and for the
//! name [`SERVER_NAME`], and be currently valid. All nodes use that name, since their addresses change. It excludes
//! certificates that the same CA issued for other services.
//!
//! A node verifies its own certificate at startup, and does not start if its peers would reject it.

use super::tls::{SERVER_NAME, provider};
use crate::files::FileFault;
use crate::stage::tls::{PemFile, Term};
use bifro_core::config::ClusterTlsConfig;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerifier};
use rustls::client::{ResolvesClientCert, WebPkiServerVerifier, verify_server_name};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::server::{ClientHello, ParsedCertificate, ResolvesServerCert, VerifierBuilderError, WebPkiClientVerifier};
use rustls::sign::CertifiedKey;
use rustls::{
    CertificateError, DigitallySignedStruct, DistinguishedName, InconsistentKeys, RootCertStore, SignatureScheme,
};
use std::fmt;
use std::path::Path;
use std::sync::{Arc, PoisonError, RwLock};
use x509_parser::time::ASN1Time;

/// The contents of the files in `[cluster.tls]`.
#[derive(Clone, Debug)]
pub struct ClusterPem {
    /// One or more trusted CAs.
    pub ca: PemFile,
    /// The node's certificate, followed by any intermediates.
    pub certificate: PemFile,
    /// The private key of the node's certificate.
    pub key: PemFile,
}

/// An unusable file in `[cluster.tls]`.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("cluster.tls.{key} = \"{file}\": {problem}")]
pub struct CertificateFault {
    /// Its configuration key.
    pub key: &'static str,
    /// The file.
    pub file: String,
    /// What is wrong with it, and what to do.
    pub problem: String,
}

/// A node's certificate, key and trusted CAs. Clones share them.
#[derive(Clone)]
pub struct Certificates {
    authorities: Arc<RootCertStore>,
    ca: Arc<PemFile>,
    identity: Arc<Identity>,
}

/// The certificate that new connections get, with its validity period.
#[derive(Debug)]
pub(super) struct Identity(RwLock<(Arc<CertifiedKey>, Term)>);

impl Identity {
    fn current(&self) -> (Arc<CertifiedKey>, Term) {
        self.0.read().unwrap_or_else(PoisonError::into_inner).clone()
    }
}

impl ResolvesServerCert for Identity {
    fn resolve(&self, _: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        Some(self.current().0)
    }
}

impl ResolvesClientCert for Identity {
    fn resolve(&self, _: &[&[u8]], _: &[SignatureScheme]) -> Option<Arc<CertifiedKey>> {
        Some(self.current().0)
    }

    fn has_certs(&self) -> bool {
        true
    }
}

impl fmt::Debug for Certificates {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Certificates")
    }
}

impl Certificates {
    /// Reads the files and checks that nodes with the same CA would accept the certificate.
    ///
    /// # Errors
    /// Names the first unusable file and the reason.
    pub fn load(files: &ClusterTlsConfig) -> Result<Self, CertificateFault> {
        Self::load_under(read("ca", &files.ca)?, files)
    }

    /// Reads the certificate and the key again. They must suit the CAs in force, which the other nodes have too.
    ///
    /// # Errors
    /// As [`Self::load`].
    pub fn load_renewed(&self, files: &ClusterTlsConfig) -> Result<Self, CertificateFault> {
        let name = format!("{} as it was when the node started", self.ca.name);
        Self::load_under(PemFile { name, bytes: self.ca.bytes.clone() }, files)
    }

    /// Presents the certificate of `renewed` from now on.
    pub fn renew(&self, renewed: &Self) {
        let current = renewed.identity.current();
        *self.identity.0.write().unwrap_or_else(PoisonError::into_inner) = current;
    }

    fn load_under(ca: PemFile, files: &ClusterTlsConfig) -> Result<Self, CertificateFault> {
        Self::new(&ClusterPem {
            ca,
            certificate: read("certificate", &files.certificate)?,
            key: read("key", &files.key)?,
        })
    }

    /// As [`Self::load`], from the files' contents.
    ///
    /// # Errors
    /// As [`Self::load`].
    pub fn new(pem: &ClusterPem) -> Result<Self, CertificateFault> {
        let certificates = Self::parse(pem)?;
        certificates.check().map_err(|error| {
            let problem = match error {
                rustls::Error::InvalidCertificate(error) => describe(&error, &pem.ca.name),
                error => error.to_string(),
            };
            fault("certificate", &pem.certificate, problem)
        })?;
        Ok(certificates)
    }

    /// Parses the files without verifying the certificate against the CAs.
    pub(super) fn parse(pem: &ClusterPem) -> Result<Self, CertificateFault> {
        let authorities = authorities(&pem.ca)?;
        let chain = pem.certificate.certificates().map_err(of("certificate"))?;
        let key = pem.key.private_key().map_err(of("key"))?;
        let key = provider().key_provider.load_private_key(key);
        let key = key.map_err(|error| fault("key", &pem.key, format!("has a key that cannot be used: {error}")))?;
        let identity = CertifiedKey::new(chain, key);
        match identity.keys_match() {
            // `Unknown`: this kind of key cannot be compared. The first handshake will reveal a mismatch.
            Ok(()) | Err(rustls::Error::InconsistentKeys(InconsistentKeys::Unknown)) => {}
            Err(rustls::Error::InconsistentKeys(_)) => {
                let problem = format!("is not the key of the certificate in {}", pem.certificate.name);
                return Err(fault("key", &pem.key, problem));
            }
            Err(error) => return Err(fault("certificate", &pem.certificate, error.to_string())),
        }
        let term = Term::of(&pem.certificate, &identity.cert[0]).map_err(of("certificate"))?;
        let identity = Arc::new(Identity(RwLock::new((Arc::new(identity), term))));
        Ok(Self { authorities: Arc::new(authorities), ca: Arc::new(pem.ca.clone()), identity })
    }

    /// The validity period of the node's certificate.
    pub fn term(&self) -> Term {
        self.identity.current().1
    }

    /// Verifies the node's own certificate as a peer would, both as server and as client.
    fn check(&self) -> Result<(), rustls::Error> {
        let (own, _) = self.identity.current();
        let (leaf, intermediates) = own.cert.split_first().ok_or(rustls::Error::NoCertificatesPresented)?;
        let builder = |error: VerifierBuilderError| rustls::Error::General(error.to_string());
        let (server, client) = (self.server_verifier().map_err(builder)?, self.client_verifier().map_err(builder)?);
        let now = UnixTime::now();
        server.verify_server_cert(leaf, intermediates, &node_name(), &[], now)?;
        client.verify_client_cert(leaf, intermediates, now)?;
        Ok(())
    }

    /// Presents the certificate, both as server and as client.
    pub(super) fn resolver(&self) -> Arc<Identity> {
        self.identity.clone()
    }

    /// Verifies the nodes that this one dials.
    pub(super) fn server_verifier(&self) -> Result<Arc<WebPkiServerVerifier>, VerifierBuilderError> {
        WebPkiServerVerifier::builder_with_provider(self.authorities.clone(), provider()).build()
    }

    /// Verifies the nodes that dial this one.
    pub(super) fn client_verifier(&self) -> Result<Arc<NodeVerifier>, VerifierBuilderError> {
        let chains = WebPkiClientVerifier::builder_with_provider(self.authorities.clone(), provider()).build()?;
        Ok(Arc::new(NodeVerifier(chains)))
    }
}

/// Requires the node name in client certificates too. TLS itself checks only the server's name.
#[derive(Debug)]
pub(super) struct NodeVerifier(Arc<dyn ClientCertVerifier>);

impl ClientCertVerifier for NodeVerifier {
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        self.0.root_hint_subjects()
    }

    fn verify_client_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, rustls::Error> {
        let verified = self.0.verify_client_cert(end_entity, intermediates, now)?;
        verify_server_name(&ParsedCertificate::try_from(end_entity)?, &node_name())?;
        Ok(verified)
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        self.0.verify_tls12_signature(message, cert, dss)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        self.0.verify_tls13_signature(message, cert, dss)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.0.supported_verify_schemes()
    }
}

fn node_name() -> ServerName<'static> {
    ServerName::try_from(SERVER_NAME).expect("the constant is a DNS name: a test makes a certificate for it")
}

fn fault(key: &'static str, file: &PemFile, problem: impl Into<String>) -> CertificateFault {
    CertificateFault { key, file: file.name.clone(), problem: problem.into() }
}

fn read(key: &'static str, path: &str) -> Result<PemFile, CertificateFault> {
    PemFile::read(Path::new(path)).map_err(of(key))
}

/// Adds the configuration key to a file error.
fn of(key: &'static str) -> impl FnOnce(FileFault) -> CertificateFault {
    move |fault| CertificateFault { key, file: fault.path, problem: fault.problem }
}

/// The CAs in the file that are currently valid. An expired CA may be listed beside its successor. Handshakes do not
/// check a CA's validity period, so this is the only check.
fn authorities(file: &PemFile) -> Result<RootCertStore, CertificateFault> {
    let mut trusted = RootCertStore::empty();
    let mut out_of_time = None;
    for der in file.certificates().map_err(of("ca"))? {
        let (_, certificate) = x509_parser::parse_x509_certificate(&der)
            .map_err(|error| fault("ca", file, format!("has a certificate that cannot be read: {error}")))?;
        if !certificate.is_ca() {
            return Err(fault(
                "ca",
                file,
                format!("has the certificate of {}, which is not a CA", certificate.subject()),
            ));
        }
        let (valid, now) = (certificate.validity(), ASN1Time::now());
        if valid.not_after < now {
            out_of_time = Some(format!("expired on {}: make a new CA, or configure a valid one", valid.not_after));
        } else if valid.not_before > now {
            out_of_time = Some(format!("is not valid before {}: check the clock", valid.not_before));
        } else {
            trusted.add(der).map_err(|error| fault("ca", file, format!("has a CA that cannot be used: {error}")))?;
        }
    }
    match out_of_time {
        Some(problem) if trusted.is_empty() => Err(fault("ca", file, problem)),
        _ => Ok(trusted),
    }
}

/// Explains why peers would reject this node's certificate.
fn describe(error: &CertificateError, ca: &str) -> String {
    match error {
        CertificateError::Expired | CertificateError::ExpiredContext { .. } => {
            "has expired: make a new one with `bifroctl certs node --force`".to_owned()
        }
        CertificateError::NotValidYet | CertificateError::NotValidYetContext { .. } => {
            "is not valid yet: check the clock".to_owned()
        }
        CertificateError::UnknownIssuer | CertificateError::BadSignature => {
            format!("was not issued by the CA in {ca}, or its intermediate certificates are missing")
        }
        CertificateError::NotValidForName | CertificateError::NotValidForNameContext { .. } => {
            format!("is not for the name {SERVER_NAME:?}, which every node needs: make one with `bifroctl certs node`")
        }
        CertificateError::InvalidPurpose | CertificateError::InvalidPurposeContext { .. } => {
            "must be for servers and for clients: make one with `bifroctl certs node`".to_owned()
        }
        other => other.to_string(),
    }
}
