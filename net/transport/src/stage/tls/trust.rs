//! Whether the certificate of an open connection is still trusted, after the CAs or revocation lists have changed.
//!
//! To verify it again would cost a kilobyte for each connection, and a signature check at each change. So a connection
//! keeps only fingerprints.

use super::pem::PemFile;
use super::suites;
use crate::files::FileFault;
use bifro_core::credentials::{Fingerprint, Reliance};
use hashbrown::HashSet;
use rustls::crypto::WebPkiSupportedAlgorithms;
use rustls::pki_types::CertificateDer;
use x509_parser::certificate::X509Certificate;
use x509_parser::prelude::FromDer;
use x509_parser::revocation_list::CertificateRevocationList;

/// Further up in a chain, a CA is known only by its name, so that a long chain costs no more signature checks.
const CHECKED_DEPTH_MAX: usize = 4;

fn parse(der: &[u8]) -> Option<X509Certificate<'_>> {
    Some(X509Certificate::from_der(der).ok()?.1)
}

/// What revocation lists know a certificate by.
fn issuer_and_serial(certificate: &X509Certificate<'_>) -> Fingerprint {
    Fingerprint::of(&[certificate.issuer().as_raw(), certificate.raw_serial()])
}

#[derive(Debug)]
struct Authority {
    subject: Box<[u8]>,
    key: Box<[u8]>,
    /// Of subject and key, which stay the same when a CA's certificate is extended.
    fingerprint: Fingerprint,
}

/// The CAs in a file.
#[derive(Debug)]
pub struct Authorities {
    all: Vec<Authority>,
    algorithms: WebPkiSupportedAlgorithms,
}

impl Authorities {
    /// # Errors
    /// The file has no certificates.
    pub fn of(file: &PemFile) -> Result<Self, FileFault> {
        let authority = |certificate: X509Certificate<'_>| {
            let (subject, key) = (certificate.subject().as_raw(), &*certificate.public_key().subject_public_key.data);
            Authority { subject: subject.into(), key: key.into(), fingerprint: Fingerprint::of(&[subject, key]) }
        };
        let all = file.certificates()?.iter().filter_map(|der| parse(der)).map(authority).collect();
        Ok(Self { all, algorithms: suites::provider().signature_verification_algorithms })
    }

    /// Whether one of them has signed `certificate` itself, without an intermediate.
    pub fn have_issued(&self, certificate: &X509Certificate<'_>) -> bool {
        self.named_by(certificate).any(|authority| self.has_signed(authority, certificate))
    }

    fn has_signed(&self, authority: &Authority, certificate: &X509Certificate<'_>) -> bool {
        let (signed, signature) = (certificate.tbs_certificate.as_ref(), &certificate.signature_value.data);
        self.algorithms.all.iter().any(|it| it.verify_signature(&authority.key, signed, signature).is_ok())
    }

    fn named_by(&self, certificate: &X509Certificate<'_>) -> impl Iterator<Item = &Authority> {
        self.all.iter().filter(|authority| *authority.subject == *certificate.issuer().as_raw())
    }
}

/// The CAs of a listener, and what they have revoked.
#[derive(Debug)]
pub(super) struct Trust {
    authorities: Authorities,
    revoked: HashSet<Fingerprint>,
}

impl Trust {
    /// From files that the verifier has accepted.
    pub(super) fn new(authorities: &PemFile, lists: &[PemFile]) -> Result<Self, FileFault> {
        let mut revoked = HashSet::new();
        for file in lists {
            for (_, list) in file.revocation_lists()?.iter().flat_map(|der| CertificateRevocationList::from_der(der)) {
                let issuer = list.issuer().as_raw();
                revoked.extend(list.iter_revoked_certificates().map(|it| Fingerprint::of(&[issuer, it.raw_serial()])));
            }
        }
        Ok(Self { authorities: Authorities::of(authorities)?, revoked })
    }

    /// For a `chain` that was verified with these files, leaf first.
    pub(super) fn reliance(&self, chain: &[CertificateDer<'_>], port: u16) -> Reliance {
        let mut reliance = Reliance { port, ..Reliance::default() };
        for (depth, certificate) in chain.iter().filter_map(|der| parse(der)).enumerate() {
            // No list revokes a root, and some CAs give its serial number to a device as well.
            if depth == 0 || certificate.issuer().as_raw() != certificate.subject().as_raw() {
                reliance.certificates.push(issuer_and_serial(&certificate));
                // A CA may keep its name when it gets a new key. Only the signature tells the two apart.
                let named = || self.authorities.named_by(&certificate);
                let is_checked = depth < CHECKED_DEPTH_MAX && named().count() > 1;
                let issuers = named().filter(|it| !is_checked || self.authorities.has_signed(it, &certificate));
                reliance.authorities.extend(issuers.map(|it| it.fingerprint));
            }
        }
        reliance
    }

    pub(super) fn revokes(&self, reliance: &Reliance) -> bool {
        reliance.certificates.iter().any(|certificate| self.revoked.contains(certificate))
    }

    pub(super) fn authorities(&self) -> impl Iterator<Item = Fingerprint> {
        self.authorities.all.iter().map(|it| it.fingerprint)
    }

    /// Why a client that was verified earlier is no longer trusted, if so.
    pub(super) fn objection(&self, reliance: &Reliance) -> Option<&'static str> {
        let is_listed = |wanted: &Fingerprint| self.authorities().any(|it| it == *wanted);
        if self.revokes(reliance) {
            Some("the client's certificate has been revoked")
        } else if !reliance.authorities.iter().all(is_listed) {
            Some("the CA of the client's certificate was removed from client_ca")
        } else {
            None
        }
    }
}
