//! Whether a listener trusts a client's certificate: in the handshake, and after the CAs or revocation lists have
//! changed.
//!
//! To verify an open connection again would cost a kilobyte for each, and a signature check at each change. So a
//! connection keeps only fingerprints.

use super::algorithms::{self, ALGORITHMS};
use super::authorities::{Authorities, Authority, is_self_issued, parse};
use super::config::Revocation;
use super::lists::{Lists, issuer_and_serial};
use super::pem::PemFile;
use super::refusals::Rejection;
use super::term::Term;
use crate::files::FileFault;
use bifro_core::credentials::{Fingerprint, Reliance};
use rustls::pki_types::{CertificateDer, TrustAnchor, UnixTime};
use rustls::{CertificateError, DistinguishedName};
use webpki::{EndEntityCert, Error as PathError, KeyUsage};
use x509_parser::certificate::X509Certificate;
use x509_parser::extensions::{ParsedExtension, X509Extension};

/// Further up in a chain, a CA is known only by its name, so that a long chain costs no more signature checks.
const CHECKED_DEPTH_MAX: usize = 4;

/// The CAs of a listener, and what they have revoked.
#[derive(Debug)]
pub(super) struct Trust {
    authorities: Authorities,
    /// Those that may issue certificates.
    anchors: Vec<TrustAnchor<'static>>,
    /// The names that clients are told.
    pub(super) hints: Vec<DistinguishedName>,
    lists: Lists,
    /// The intermediate CAs among `authorities` that are revoked. A chain ends at them, so it does not show that.
    revoked_authorities: Vec<Fingerprint>,
}

impl Trust {
    /// # Errors
    /// A CA or a list cannot be used.
    pub(super) fn new(file: &PemFile, revocation: &Revocation) -> Result<Self, FileFault> {
        let (authorities, store) = (Authorities::of(file)?, file.authorities()?);
        let hints = store.subjects();
        let anchors = store.roots.into_iter().zip(&authorities.0).filter(|(_, authority)| authority.may_issue);
        let anchors = anchors.map(|(anchor, _)| anchor).collect();
        let lists = Lists::read(revocation, &authorities)?;
        let mut trust = Self { authorities, anchors, hints, lists, revoked_authorities: Vec::new() };
        while let Some(authority) = trust.next_revoked_authority() {
            trust.revoked_authorities.push(authority);
        }
        Ok(trust)
    }

    /// A CA may have several certificates, and is revoked when all of them are.
    fn next_revoked_authority(&self) -> Option<Fingerprint> {
        let is_revoked = |authority: &Authority| {
            parse(&authority.der).is_some_and(|it| !is_self_issued(&it))
                && self.revokes(&self.reliance([&authority.der], 0))
        };
        let all = self.authorities.0.iter();
        let candidates = all.clone().filter(|it| !self.revoked_authorities.contains(&it.fingerprint) && is_revoked(it));
        let mut fingerprints = candidates.map(|it| it.fingerprint);
        fingerprints.find(|&own| all.clone().filter(|it| it.fingerprint == own).all(is_revoked))
    }

    /// Verifies the certificates that a client has sent.
    pub(super) fn verify(
        &self,
        der: &CertificateDer<'_>,
        sent: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<(), Rejection> {
        let unreadable = || Rejection::new(CertificateError::BadEncoding, "cannot be read");
        let (leaf, now_s) = (parse(der).ok_or_else(unreadable)?, now.as_secs().cast_signed());
        if let Some(problem) = algorithms::key_problem(leaf.public_key()) {
            return Err(Rejection::new(CertificateError::BadSignature, problem));
        }
        let is_listed = || self.authorities.named(leaf.issuer().as_raw()).any(|it| it.der[..] == der[..]);
        let intermediates = match self.find_path(der, sent, now) {
            Ok(intermediates) => intermediates,
            Err(error) => {
                let is_trusted = is_listed() || is_too_strict(&error) && self.has_issued_freely(&leaf);
                is_trusted.ok_or_else(|| Rejection::of_path(&error, &leaf, sent))?;
                check_alone(&leaf, now_s)?;
                Vec::new()
            }
        };
        if self.lists.is_empty() {
            return Ok(());
        }
        let reliance = self.reliance([der].into_iter().chain(&intermediates), 0);
        if self.revokes(&reliance) {
            return Err(Rejection::new(CertificateError::Revoked, "has been revoked"));
        }
        let path: Option<Vec<_>> = [Some(leaf)].into_iter().chain(intermediates.iter().map(|it| parse(it))).collect();
        self.lists.cover(&path.ok_or_else(unreadable)?, &reliance, now_s)
    }

    /// The intermediates that lead to a CA by the rules of the web, beginning with the issuer of `der`.
    fn find_path(
        &self,
        der: &CertificateDer<'_>,
        sent: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<Vec<CertificateDer<'static>>, PathError> {
        let leaf = EndEntityCert::try_from(der)?;
        let path =
            leaf.verify_for_usage(ALGORITHMS.all, &self.anchors, sent, now, KeyUsage::client_auth(), None, None)?;
        Ok(path.intermediate_certificates().map(|it| it.der().into_owned()).collect())
    }

    /// Whether one of the CAs has issued `leaf` itself, and has no name constraints, which only webpki applies.
    fn has_issued_freely(&self, leaf: &X509Certificate<'_>) -> bool {
        let mut named = self.authorities.named(leaf.issuer().as_raw());
        named.any(|it| it.may_issue && !it.has_name_constraints && it.has_issued(leaf))
    }

    /// For a `chain` that was verified with these files, leaf first.
    pub(super) fn reliance<'a, 'b: 'a>(
        &self,
        chain: impl IntoIterator<Item = &'a CertificateDer<'b>>,
        port: u16,
    ) -> Reliance {
        let mut reliance = Reliance { port, ..Reliance::default() };
        for (depth, certificate) in chain.into_iter().filter_map(|der| parse(der)).enumerate() {
            // No list revokes a root, and some CAs give its serial number to a device as well.
            if depth == 0 || !is_self_issued(&certificate) {
                reliance.certificates.push(issuer_and_serial(&certificate));
                // A CA may keep its name when it gets a new key. Only the signature tells the two apart.
                let named = || self.authorities.named(certificate.issuer().as_raw());
                let is_checked = depth < CHECKED_DEPTH_MAX && named().count() > 1;
                let issuers = named().filter(|it| !is_checked || it.has_issued(&certificate));
                reliance.authorities.extend(issuers.map(|it| it.fingerprint));
            }
        }
        reliance
    }

    pub(super) fn revokes(&self, reliance: &Reliance) -> bool {
        self.lists.revoke(reliance) || reliance.authorities.iter().any(|it| self.revoked_authorities.contains(it))
    }

    pub(super) fn has_renewed(&self, reliance: &Reliance) -> bool {
        self.lists.supersede(reliance) && !reliance.authorities.iter().any(|it| self.revoked_authorities.contains(it))
    }

    pub(super) fn authorities(&self) -> impl Iterator<Item = Fingerprint> {
        self.authorities.0.iter().map(|it| it.fingerprint)
    }

    /// The validity periods of the revocation lists.
    pub(super) fn terms(&self) -> impl Iterator<Item = Term> {
        self.lists.terms()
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

/// Whether only a rule of the web refuses the certificate. OpenSSL accepts such certificates, and makes some by
/// default.
const fn is_too_strict(error: &PathError) -> bool {
    use PathError::{CaUsedAsEndEntity, UnsupportedCertVersion, UnsupportedCriticalExtension};
    matches!(error, UnsupportedCertVersion | CaUsedAsEndEntity | UnsupportedCriticalExtension)
}

/// The checks of a client's certificate that do not depend on its issuer.
fn check_alone(leaf: &X509Certificate<'_>, now_s: i64) -> Result<(), Rejection> {
    let (begins_s, ends_s) = (leaf.validity().not_before.timestamp(), leaf.validity().not_after.timestamp());
    (begins_s <= now_s).ok_or_else(|| Rejection::early(begins_s))?;
    (now_s <= ends_s).ok_or_else(|| Rejection::expired(ends_s))?;
    let is_for_clients = leaf.extended_key_usage().is_ok_and(|usage| usage.is_none_or(|it| it.value.client_auth));
    is_for_clients.ok_or_else(Rejection::not_for_clients)?;
    let unknown = leaf.extensions().iter().find(|it| it.critical && !is_understood(it));
    unknown.map_or(Ok(()), |it| {
        let cause = format!("has the unknown critical extension {}", it.oid.to_id_string());
        Err(Rejection::new(CertificateError::UnhandledCriticalExtension, cause))
    })
}

/// Every policy is acceptable, because a listener asks for none.
fn is_understood(extension: &X509Extension<'_>) -> bool {
    use ParsedExtension as E;
    matches!(
        extension.parsed_extension(),
        E::BasicConstraints(_)
            | E::KeyUsage(_)
            | E::ExtendedKeyUsage(_)
            | E::SubjectAlternativeName(_)
            | E::CertificatePolicies(_)
            | E::CRLDistributionPoints(_)
    )
}
