//! Revocation lists, and which certificates each of them speaks for.
//!
//! CAs with one name and different keys may use the same serial numbers. So a CA with a list of its own is bound only
//! by its own lists. A CA without one is bound by all lists with its name, because its old key may be gone.

use super::algorithms::{self, ALGORITHMS};
use super::authorities::Authorities;
use super::config::Revocation;
use super::pem::PemFile;
use super::refusals::Rejection;
use super::term::{Term, date};
use crate::files::FileFault;
use bifro_core::credentials::{Fingerprint, Reliance};
use hashbrown::HashSet;
use rustls::CertificateError;
use x509_parser::certificate::X509Certificate;
use x509_parser::extensions::{DistributionPointName, IssuingDistributionPoint, ParsedExtension};
use x509_parser::prelude::FromDer;
use x509_parser::revocation_list::CertificateRevocationList;
use x509_parser::x509::ReasonCode;

/// What revocation lists know a certificate by.
pub(super) fn issuer_and_serial(certificate: &X509Certificate<'_>) -> Fingerprint {
    Fingerprint::of(&[certificate.issuer().as_raw(), certificate.raw_serial()])
}

/// Who has signed a list.
#[derive(Debug)]
enum Signer {
    /// One of the listener's CAs.
    Authority(Fingerprint),
    /// Perhaps an intermediate CA that clients send. Only a handshake has its key.
    Unknown { message: Box<[u8]>, signature: Box<[u8]> },
}

/// The part of a CA's certificates that a list is for (RFC 5280, 5.2.5).
#[derive(Debug, Default)]
struct Scope {
    omits_authorities: bool,
    omits_clients: bool,
    /// Empty if the list is for all distribution points.
    points: Vec<String>,
}

fn names_of(point: Option<&DistributionPointName<'_>>) -> Vec<String> {
    let Some(DistributionPointName::FullName(names)) = point else { return Vec::new() };
    names.iter().map(ToString::to_string).collect()
}

impl Scope {
    fn of(list: &CertificateRevocationList<'_>) -> Result<Self, &'static str> {
        let mut scope = Self::default();
        for extension in list.extensions() {
            match extension.parsed_extension() {
                ParsedExtension::IssuingDistributionPoint(
                    point @ IssuingDistributionPoint { indirect_crl: false, only_some_reasons: None, .. },
                ) => {
                    scope.omits_authorities = point.only_contains_user_certs;
                    scope.omits_clients = point.only_contains_ca_certs;
                    scope.points = names_of(point.distribution_point.as_ref());
                }
                _ if extension.critical => return Err("has a delta, indirect or partial list: use the CA's full list"),
                _ => {}
            }
        }
        Ok(scope)
    }

    fn has(&self, certificate: &X509Certificate<'_>, is_client: bool) -> bool {
        let own = certificate.extensions().iter().find_map(|extension| match extension.parsed_extension() {
            ParsedExtension::CRLDistributionPoints(all) => Some(&all.points),
            _ => None,
        });
        let has_point = own.filter(|_| !self.points.is_empty()).is_none_or(|own| {
            own.iter().flat_map(|it| names_of(it.distribution_point.as_ref())).any(|name| self.points.contains(&name))
        });
        let is_omitted = if is_client { self.omits_clients } else { self.omits_authorities };
        has_point && !is_omitted
    }
}

#[derive(Debug)]
struct List {
    file: String,
    issuer: Box<[u8]>,
    /// The same, for messages.
    issuer_name: String,
    signer: Signer,
    /// The listener's CAs with the issuer's name: those that it binds, and those that have other lists.
    bound: Vec<Fingerprint>,
    exempt: Vec<Fingerprint>,
    scope: Scope,
    revoked: HashSet<Fingerprint>,
    /// The revoked certificates whose reason is that a newer one replaces them.
    superseded: HashSet<Fingerprint>,
    begins_s: i64,
    ends_s: i64,
}

impl List {
    fn read(file: &PemFile, der: &[u8], authorities: &Authorities) -> Result<Self, FileFault> {
        let (_, list) = CertificateRevocationList::from_der(der)
            .map_err(|error| file.fault(format!("has a revocation list that cannot be read: {error}")))?;
        if let Some(problem) = algorithms::signature_problem(&list.signature_algorithm) {
            return Err(file.fault(format!("has a revocation list that {problem}")));
        }
        let (issuer, issuer_name) = (list.issuer().as_raw(), list.issuer().to_string());
        let (message, signature) = (list.tbs_cert_list.as_ref(), &*list.signature_value.data);
        let signers = Vec::from_iter(authorities.named(issuer).filter(|it| it.has_signed(message, signature)));
        let signer = match signers.iter().find(|it| it.may_revoke) {
            Some(authority) => Signer::Authority(authority.fingerprint),
            None if signers.is_empty() => Signer::Unknown { message: message.into(), signature: signature.into() },
            None => {
                let problem = "whose certificate does not permit it to sign revocation lists";
                return Err(file.fault(format!("is from {issuer_name}, {problem}")));
            }
        };
        let entries = list.iter_revoked_certificates();
        let superseded = entries.filter(|it| it.reason_code().is_some_and(|(_, why)| why == ReasonCode::Superseded));
        Ok(Self {
            file: file.name.clone(),
            issuer: issuer.into(),
            issuer_name,
            signer,
            bound: Vec::new(),
            exempt: Vec::new(),
            scope: Scope::of(&list).map_err(|problem| file.fault(problem))?,
            revoked: list.iter_revoked_certificates().map(|it| Fingerprint::of(&[issuer, it.raw_serial()])).collect(),
            superseded: superseded.map(|it| Fingerprint::of(&[issuer, it.raw_serial()])).collect(),
            begins_s: list.last_update().timestamp(),
            ends_s: list.next_update().map_or(i64::MAX, |time| time.timestamp()),
        })
    }

    const fn authority(&self) -> Option<Fingerprint> {
        if let Signer::Authority(authority) = self.signer { Some(authority) } else { None }
    }

    fn binds(&self, Reliance { authorities, .. }: &Reliance) -> bool {
        authorities.iter().any(|it| self.bound.contains(it)) || !authorities.iter().any(|it| self.exempt.contains(it))
    }

    /// `issuer` is the intermediate CA that has issued the certificate in question, if there is one.
    fn is_genuine(&self, issuer: Option<&X509Certificate<'_>>) -> bool {
        let Signer::Unknown { message, signature } = &self.signer else { return true };
        issuer.is_some_and(|issuer| algorithms::has_signed(issuer.public_key().raw, ALGORITHMS.all, message, signature))
    }
}

/// The revocation lists of a listener.
#[derive(Debug)]
pub(super) struct Lists {
    all: Vec<List>,
    is_strict: bool,
}

impl Lists {
    /// # Errors
    /// A list cannot be used, or is not from the CA that it names.
    pub(super) fn read(revocation: &Revocation, authorities: &Authorities) -> Result<Self, FileFault> {
        let mut all = Vec::new();
        for file in &revocation.lists {
            for der in file.revocation_lists()? {
                all.push(List::read(file, &der, authorities)?);
            }
        }
        let signers = Vec::from_iter(all.iter().filter_map(List::authority));
        for list in &mut all {
            let namesakes = authorities.named(&list.issuer).map(|it| it.fingerprint);
            let (bound, exempt) = namesakes.partition(|it| list.authority() == Some(*it) || !signers.contains(it));
            (list.bound, list.exempt) = (bound, exempt);
            // The list of a removed key does no harm while the other keys have their own.
            if list.authority().is_none() && !list.bound.is_empty() {
                let problem = format!("is not signed by the {} of client_ca", list.issuer_name);
                return Err(FileFault { path: list.file.clone(), line: None, problem });
            }
        }
        Ok(Self { all, is_strict: revocation.is_strict })
    }

    pub(super) const fn is_empty(&self) -> bool {
        self.all.is_empty()
    }

    pub(super) fn terms(&self) -> impl Iterator<Item = Term> {
        self.all.iter().map(|list| Term::revocation_list(&list.file, list.begins_s, list.ends_s))
    }

    pub(super) fn revoke(&self, reliance: &Reliance) -> bool {
        let has_one = |list: &List| reliance.certificates.iter().any(|it| list.revoked.contains(it));
        self.all.iter().any(|list| has_one(list) && list.binds(reliance))
    }

    /// Whether `superseded` is the reason for each of these certificates that a list revokes.
    pub(super) fn supersede(&self, reliance: &Reliance) -> bool {
        let has_other_reason = |list: &List| {
            reliance.certificates.iter().any(|it| list.revoked.contains(it) && !list.superseded.contains(it))
        };
        !self.all.iter().any(|list| list.binds(reliance) && has_other_reason(list))
    }

    /// Checks that the lists can speak for each certificate of a verified `path`, which begins with the client's.
    pub(super) fn cover(&self, path: &[X509Certificate<'_>], reliance: &Reliance, now_s: i64) -> Result<(), Rejection> {
        let unknown = |cause: &str| Err(Rejection::new(CertificateError::UnknownRevocationStatus, cause));
        for (depth, certificate) in path.iter().enumerate() {
            let is_named = |list: &&List| *list.issuer == *certificate.issuer().as_raw() && list.binds(reliance);
            let named = Vec::from_iter(self.all.iter().filter(is_named));
            let genuine = Vec::from_iter(named.iter().filter(|list| list.is_genuine(path.get(depth + 1))));
            if let (Some(list), []) = (named.first(), &genuine[..]) {
                return unknown(&format!("cannot be checked: {} is not signed by its {}", list.file, list.issuer_name));
            }
            let covering = genuine.iter().filter(|list| list.scope.has(certificate, depth == 0));
            match covering.map(|list| list.ends_s).max() {
                _ if !self.is_strict => {}
                None => return unknown("is not covered by any revocation list, and crl_strict = true"),
                Some(ends_s) if ends_s <= now_s => {
                    let cause = format!("the revocation list is out of date since {}", date(ends_s));
                    return unknown(&format!("cannot be checked: {cause}, and crl_strict = true"));
                }
                Some(_) => {}
            }
        }
        Ok(())
    }
}
