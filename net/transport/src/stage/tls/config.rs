//! Builds a rustls server configuration from files. Every error names the file and the reason. A failed load changes
//! nothing, because the caller updates the listener's [`TlsCell`] only on success.

use super::names::CertificatesByName;
use super::pem::PemFile;
use super::term::Term;
use super::tickets::{TicketSecret, Tickets};
use super::trust::Trust;
use super::{RECORD_PLAIN_BYTES, chain, clients, suites};
use crate::files::FileFault;
use bifro_core::config::TlsVersion;
use bifro_core::credentials::{Fingerprint, Reliance};
use rustls::crypto::{CryptoProvider, ring};
use rustls::server::danger::ClientCertVerifier;
use rustls::server::{NoServerSessionStorage, WebPkiClientVerifier};
use rustls::sign::CertifiedKey;
use rustls::{NamedGroup, ServerConfig, version};
use std::ops::RangeInclusive;
use std::sync::{Arc, PoisonError, RwLock};
use thiserror::Error;

/// Maximum certificates per listener. They are searched linearly for the client's SNI name.
pub const CERTIFICATES_MAX: usize = 64;

/// What a listener may set as the most plaintext in a record: the range that max_fragment_length spans.
pub const RECORD_BYTES: RangeInclusive<usize> = 512..=RECORD_PLAIN_BYTES;

/// A certificate with its intermediates and private key.
#[derive(Clone, Debug)]
pub struct CertificateSource {
    /// The certificates, in any order.
    pub chain: PemFile,
    /// The key (PKCS#8, PKCS#1 or SEC1).
    pub key: PemFile,
}

/// Whether clients present certificates, and which CAs are trusted.
#[derive(Clone, Debug, Default)]
pub enum ClientAuth {
    /// They are not asked for one.
    #[default]
    Off,
    /// They may present one; if they do, it must be valid and signed by one of these authorities.
    Optional(PemFile),
    /// They must present one that is valid and signed by one of these authorities.
    Required(PemFile),
}

/// Revocation of client certificates.
#[derive(Clone, Debug, Default)]
pub struct Revocation {
    /// Revocation lists, each file with one or more.
    pub lists: Vec<PemFile>,
    /// Reject certificates that no current revocation list covers.
    pub is_strict: bool,
}

/// The inputs of a listener's TLS configuration.
#[derive(Clone, Debug, Default)]
pub struct TlsSource {
    /// Certificates to choose from by the name the client asks for. The first is the default, for clients that ask for
    /// none of the names or send no name.
    pub certificates: Vec<CertificateSource>,
    /// Lowest version.
    pub minimum: TlsVersion,
    /// Client certificates.
    pub client_auth: ClientAuth,
    /// Revoked client certificates.
    pub revocation: Revocation,
    /// Give out no session tickets.
    pub no_tickets: bool,
    /// The most plaintext in a record that is sent, within [`RECORD_BYTES`]. A client may ask for less.
    pub record_bytes_max: Option<usize>,
}

/// Why a TLS configuration was not accepted.
#[derive(Debug, Error)]
pub enum TlsConfigError {
    /// A file cannot be read, or does not hold what it should.
    #[error(transparent)]
    File(#[from] FileFault),
    /// No certificate, or more than [`CERTIFICATES_MAX`].
    #[error("between 1 and {CERTIFICATES_MAX} certificates are needed, not {count}")]
    CertificateCount {
        /// How many are configured.
        count: usize,
    },
    /// The crypto provider does not support the configuration.
    #[error("TLS configuration: {0}")]
    Provider(#[source] rustls::Error),
}

/// What a handshake starts from.
#[derive(Debug)]
pub(super) struct Offer {
    pub(super) with_p384: Arc<ServerConfig>,
    /// The same without that group. The groups of a rustls configuration cannot be changed later.
    pub(super) without_p384: Arc<ServerConfig>,
    pub(super) record_bytes: usize,
    /// `None` if clients are not asked for certificates.
    pub(super) trust: Option<Arc<Trust>>,
}

/// A listener's TLS as loaded.
#[derive(Clone, Debug)]
pub struct ListenerTls {
    /// The rustls configuration.
    pub config: Arc<ServerConfig>,
    offer: Arc<Offer>,
    /// `None` if it gives out no tickets.
    ticket_secret: Option<TicketSecret>,
    /// The validity periods of its certificates and revocation lists.
    pub terms: Arc<[Term]>,
    /// What makes some clients refuse a certificate, and what to do.
    pub doubts: Vec<String>,
    /// What it was made of.
    pub source: Arc<TlsSource>,
}

impl ListenerTls {
    /// The CAs of clients.
    pub fn authorities(&self) -> impl Iterator<Item = Fingerprint> {
        self.offer.trust.iter().flat_map(|trust| trust.authorities())
    }

    /// All warnings about the files at `now_s`, in seconds since 1970.
    pub fn remarks(&self, now_s: i64) -> Vec<String> {
        self.terms.iter().filter_map(|term| term.remark(now_s)).chain(self.doubts.iter().cloned()).collect()
    }
}

/// A listener's TLS, replaceable while it runs: new connections take the new one, live ones keep theirs.
#[derive(Debug)]
pub struct TlsCell {
    tls: RwLock<ListenerTls>,
    /// See [`Reliance::port`].
    pub port: u16,
}

impl TlsCell {
    /// A cell that holds `tls`.
    pub const fn new(tls: ListenerTls) -> Self {
        Self::on_port(tls, 0)
    }

    /// The same, for the MQTT listener with this port.
    pub const fn on_port(tls: ListenerTls, port: u16) -> Self {
        Self { tls: RwLock::new(tls), port }
    }

    /// The configuration for a connection accepted now, and its tickets if it gets any.
    pub(super) fn for_handshake(&self) -> (Arc<Offer>, Option<Arc<Tickets>>) {
        // The value is only ever replaced whole, so it is valid even if a holder panicked.
        let tls = self.tls.read().unwrap_or_else(PoisonError::into_inner);
        let tickets = tls.ticket_secret.clone().map(|secret| Tickets::new(secret, Arc::clone(&tls.config.ticketer)));
        (Arc::clone(&tls.offer), tickets)
    }

    /// The rustls configuration in use, for a server that does its own I/O.
    pub fn config(&self) -> Arc<ServerConfig> {
        Arc::clone(&self.tls.read().unwrap_or_else(PoisonError::into_inner).config)
    }

    /// The validity periods of the files in use.
    pub fn terms(&self) -> Arc<[Term]> {
        Arc::clone(&self.tls.read().unwrap_or_else(PoisonError::into_inner).terms)
    }

    /// Whether a revocation list in use has one of these certificates.
    pub fn revokes(&self, reliance: &Reliance) -> bool {
        let tls = self.tls.read().unwrap_or_else(PoisonError::into_inner);
        tls.offer.trust.as_ref().is_some_and(|trust| trust.revokes(reliance))
    }

    /// Whether the lists give `superseded` as the reason for each of these certificates that they revoke.
    pub fn has_renewed(&self, reliance: &Reliance) -> bool {
        let tls = self.tls.read().unwrap_or_else(PoisonError::into_inner);
        tls.offer.trust.as_ref().is_some_and(|trust| trust.has_renewed(reliance))
    }

    /// The CAs of clients that are in use.
    pub fn authorities(&self) -> Vec<Fingerprint> {
        self.tls.read().unwrap_or_else(PoisonError::into_inner).authorities().collect()
    }

    /// The contents of the files in use.
    pub fn source(&self) -> Arc<TlsSource> {
        Arc::clone(&self.tls.read().unwrap_or_else(PoisonError::into_inner).source)
    }

    /// See [`Trust::objection`].
    pub(super) fn objection(&self, reliance: &Reliance) -> Option<&'static str> {
        self.tls.read().unwrap_or_else(PoisonError::into_inner).offer.trust.as_ref()?.objection(reliance)
    }

    /// Replaces the configuration for new connections.
    pub fn replace(&self, tls: ListenerTls) {
        // Long revocation lists are freed after the lock is released, because shards wait for it.
        let _old = std::mem::replace(&mut *self.tls.write().unwrap_or_else(PoisonError::into_inner), tls);
    }
}

/// Builds a server configuration. Does no I/O, except for generating random ticket keys.
///
/// # Errors
/// When a file's content is unusable; the error names it.
pub fn load(source: &TlsSource) -> Result<ListenerTls, TlsConfigError> {
    let provider = Arc::new(suites::provider());
    let (mut terms, mut doubts) = (Vec::new(), Vec::new());
    let (mut certificates, mut private_keys) = (CertificatesByName::default(), Vec::new());
    if !(1..=CERTIFICATES_MAX).contains(&source.certificates.len()) {
        return Err(TlsConfigError::CertificateCount { count: source.certificates.len() });
    }
    for pair in &source.certificates {
        private_keys.extend_from_slice(pair.key.private_key()?.secret_der());
        let (certificate, term, warning) = certified_key(pair, &provider)?;
        certificates.add(certificate).map_err(|problem| pair.chain.fault(problem))?;
        terms.push(term);
        doubts.extend(warning);
    }
    let certificates = Arc::new(certificates);
    let trust = match &source.client_auth {
        ClientAuth::Off => None,
        ClientAuth::Optional(file) | ClientAuth::Required(file) => {
            Some(Arc::new(Trust::new(file, &source.revocation)?))
        }
    };
    terms.extend(trust.iter().flat_map(|trust| trust.terms()));
    let is_required = matches!(source.client_auth, ClientAuth::Required(_));
    let verifier: Arc<dyn ClientCertVerifier> = match trust.clone() {
        Some(trust) => Arc::new(clients::Verifier { trust, is_required }),
        None => WebPkiClientVerifier::no_client_auth(),
    };
    // A resumed session would not verify the client's certificate again: it may have expired since, or been revoked.
    let gives_tickets = !source.no_tickets && !verifier.offer_client_auth();
    let ticketer = gives_tickets.then(ring::Ticketer::new).transpose().map_err(TlsConfigError::Provider)?;
    let versions: &[_] = match source.minimum {
        TlsVersion::V12 => &[&version::TLS13, &version::TLS12],
        TlsVersion::V13 => &[&version::TLS13],
    };
    let configure = |provider| {
        let mut config = ServerConfig::builder_with_provider(provider)
            .with_protocol_versions(versions)
            .map_err(TlsConfigError::Provider)?
            .with_client_cert_verifier(verifier.clone())
            .with_cert_resolver(certificates.clone());
        config.enable_secret_extraction = true;
        // Resumption state travels in tickets, so nothing is kept per client.
        config.session_storage = Arc::new(NoServerSessionStorage {});
        // A client of MQTT has one connection at a time, and gets a new ticket with each.
        config.send_tls13_tickets = gives_tickets.into();
        if let Some(ticketer) = &ticketer {
            config.ticketer = Arc::clone(ticketer);
        }
        Ok::<_, TlsConfigError>(Arc::new(config))
    };
    let mut cheap = CryptoProvider::clone(&provider);
    cheap.kx_groups.retain(|group| group.name() != NamedGroup::secp384r1);
    let config = configure(provider)?;
    let offer = Arc::new(Offer {
        with_p384: Arc::clone(&config),
        without_p384: configure(Arc::new(cheap))?,
        record_bytes: source.record_bytes_max.unwrap_or(usize::MAX).clamp(*RECORD_BYTES.start(), *RECORD_BYTES.end()),
        trust,
    });
    let ticket_secret = gives_tickets.then(|| TicketSecret::new(&private_keys));
    Ok(ListenerTls { config, offer, ticket_secret, terms: terms.into(), doubts, source: Arc::new(source.clone()) })
}

fn certified_key(
    source: &CertificateSource,
    provider: &CryptoProvider,
) -> Result<(Arc<CertifiedKey>, Term, Option<String>), TlsConfigError> {
    let unusable =
        "has a key that cannot be used: a listener needs RSA with 2048 to 4096 bits, P-256, P-384 or Ed25519";
    let key =
        provider.key_provider.load_private_key(source.key.private_key()?).map_err(|_| source.key.fault(unusable))?;
    let chain = chain::arrange(&source.chain, &source.key, &*key)?;
    Ok((Arc::new(CertifiedKey::new(chain.certificates, key)), chain.term, chain.warning))
}
