//! The certificates in a file of CAs, and which of them has issued a certificate.

use super::algorithms::{self, ALGORITHMS};
use super::pem::PemFile;
use crate::files::FileFault;
use bifro_core::credentials::Fingerprint;
use rustls::pki_types::CertificateDer;
use x509_parser::certificate::X509Certificate;
use x509_parser::prelude::FromDer;

pub(super) fn parse(der: &[u8]) -> Option<X509Certificate<'_>> {
    Some(X509Certificate::from_der(der).ok()?.1)
}

pub(super) fn is_self_issued(certificate: &X509Certificate<'_>) -> bool {
    certificate.issuer().as_raw() == certificate.subject().as_raw()
}

#[derive(Debug)]
pub(super) struct Authority {
    pub(super) der: CertificateDer<'static>,
    subject: Box<[u8]>,
    /// Its SubjectPublicKeyInfo.
    key: Box<[u8]>,
    /// Of subject and key, which stay the same when a CA's certificate is extended.
    pub(super) fingerprint: Fingerprint,
    /// False if the certificate says that it is no CA. It then admits only the client that presents it.
    pub(super) may_issue: bool,
    pub(super) may_revoke: bool,
    pub(super) has_name_constraints: bool,
}

impl Authority {
    fn read(file: &PemFile, der: CertificateDer<'static>) -> Result<Self, FileFault> {
        let certificate = parse(&der).ok_or_else(|| file.fault("has a certificate that cannot be read"))?;
        let (subject, key) = (certificate.subject().as_raw(), certificate.public_key());
        if let Some(problem) = algorithms::key_problem(key) {
            return Err(file.fault(format!("{} would admit nobody, because it {problem}", certificate.subject())));
        }
        Ok(Self {
            subject: subject.into(),
            key: key.raw.into(),
            fingerprint: Fingerprint::of(&[subject, &key.subject_public_key.data]),
            may_issue: certificate.basic_constraints().is_ok_and(|limits| limits.is_none_or(|it| it.value.ca)),
            may_revoke: certificate.key_usage().is_ok_and(|usage| usage.is_none_or(|it| it.value.crl_sign())),
            has_name_constraints: !matches!(certificate.name_constraints(), Ok(None)),
            der: der.clone(),
        })
    }

    pub(super) fn has_signed(&self, message: &[u8], signature: &[u8]) -> bool {
        algorithms::has_signed(&self.key, ALGORITHMS.all, message, signature)
    }

    pub(super) fn has_issued(&self, certificate: &X509Certificate<'_>) -> bool {
        self.has_signed(certificate.tbs_certificate.as_ref(), &certificate.signature_value.data)
    }
}

/// The CAs in a file.
#[derive(Debug)]
pub struct Authorities(pub(super) Vec<Authority>);

impl Authorities {
    /// # Errors
    /// The file has no certificates, or one whose key cannot be used.
    pub fn of(file: &PemFile) -> Result<Self, FileFault> {
        file.certificates()?.into_iter().map(|der| Authority::read(file, der)).collect::<Result<_, _>>().map(Self)
    }

    /// The one that has signed `certificate` itself, without an intermediate.
    pub fn issuer_of(&self, certificate: &X509Certificate<'_>) -> Option<Fingerprint> {
        let issuer = self.named(certificate.issuer().as_raw()).find(|authority| authority.has_issued(certificate));
        issuer.map(|authority| authority.fingerprint)
    }

    /// Tells each of them from all other CAs.
    pub fn fingerprints(&self) -> impl Iterator<Item = Fingerprint> {
        self.0.iter().map(|authority| authority.fingerprint)
    }

    /// There can be several, because a CA may keep its name when it gets a new key.
    pub(super) fn named<'a>(&'a self, name: &'a [u8]) -> impl Iterator<Item = &'a Authority> {
        self.0.iter().filter(move |authority| *authority.subject == *name)
    }
}
