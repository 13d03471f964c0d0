//! Which certificate to present: one for the name that the client asks for by SNI, else one for the default's name.
//! Among the certificates for one name, the client gets the first whose kind of key it supports.

use super::algorithms::ALGORITHMS;
use super::authorities::parse;
use rustls::SignatureScheme;
use rustls::server::{ClientHello, ResolvesServerCert};
use rustls::sign::CertifiedKey;
use std::sync::Arc;
use x509_parser::certificate::X509Certificate;
use x509_parser::extensions::GeneralName;

#[derive(Debug)]
struct Named {
    certified: Arc<CertifiedKey>,
    /// In lower case.
    hosts: Vec<String>,
    /// It is the default, or has a name in common with the default.
    is_fallback: bool,
}

impl Named {
    /// Tells kinds of keys apart: RSA, and each curve.
    fn scheme(&self) -> Option<SignatureScheme> {
        self.certified.key.choose_scheme(&ALGORITHMS.supported_schemes()).map(|signer| signer.scheme())
    }
}

/// The host names of a certificate. Old clients use the Common Name if it has none.
fn hosts(certificate: &X509Certificate<'_>) -> Vec<String> {
    let alternatives = certificate.subject_alternative_name().ok().flatten();
    let names = alternatives.iter().flat_map(|extension| &extension.value.general_names);
    let mut hosts = Vec::from_iter(names.filter_map(|name| match name {
        GeneralName::DNSName(host) => Some(host.to_ascii_lowercase()),
        _ => None,
    }));
    if hosts.is_empty() {
        let common = certificate.subject().iter_common_name().next().and_then(|name| name.as_str().ok());
        hosts.push(common.unwrap_or_default().to_ascii_lowercase());
    }
    hosts
}

/// A listener's certificates. The first is the default.
#[derive(Debug, Default)]
pub(super) struct CertificatesByName(Vec<Named>);

impl CertificatesByName {
    /// # Errors
    /// No client would ever get this certificate.
    pub(super) fn add(&mut self, certified: Arc<CertifiedKey>) -> Result<(), &'static str> {
        let hosts = certified.cert.first().and_then(|der| parse(der)).map_or_default(|leaf| hosts(&leaf));
        let is_fallback = self.0.first().is_none_or(|default| hosts.iter().any(|it| default.hosts.contains(it)));
        let new = Named { certified, hosts, is_fallback };
        let rivals = Vec::from_iter(self.0.iter().filter(|earlier| earlier.scheme() == new.scheme()));
        if new.hosts.iter().all(|host| rivals.iter().any(|earlier| earlier.hosts.contains(host))) {
            return Err(
                "would never be used, because earlier certificates have its names and its kind of key: remove it",
            );
        }
        self.0.push(new);
        Ok(())
    }
}

impl ResolvesServerCert for CertificatesByName {
    fn resolve(&self, hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        if let [only] = &self.0[..] {
            return Some(only.certified.clone());
        }
        let wanted = hello.server_name().unwrap_or_default().trim_end_matches('.').to_ascii_lowercase();
        let parent = wanted.split_once('.').map(|(_, parent)| parent);
        let is_wildcard_for = |host: &String| parent.is_some() && host.strip_prefix("*.") == parent;
        let exact = self.0.iter().filter(|it| !wanted.is_empty() && it.hosts.contains(&wanted));
        let by_wildcard = self.0.iter().filter(|it| it.hosts.iter().any(is_wildcard_for));
        let mut candidates = exact.chain(by_wildcard).chain(self.0.iter().filter(|it| it.is_fallback));
        // rustls has left out the schemes that the client's cipher suites cannot use.
        let usable = candidates.find(|it| it.certified.key.choose_scheme(hello.signature_schemes()).is_some());
        usable.or(self.0.first()).map(|it| it.certified.clone())
    }
}
