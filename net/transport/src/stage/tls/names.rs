//! Which certificate to present: the first that is valid for the name the client asks for by SNI, else the default.

use rustls::client::verify_server_name;
use rustls::pki_types::ServerName;
use rustls::server::{ClientHello, ParsedCertificate, ResolvesServerCert};
use rustls::sign::CertifiedKey;
use std::sync::Arc;

/// A listener's certificates. The first is the default.
#[derive(Debug)]
pub(super) struct CertificatesByName(pub(super) Vec<Arc<CertifiedKey>>);

impl ResolvesServerCert for CertificatesByName {
    fn resolve(&self, hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        let wanted = hello.server_name().filter(|_| self.0.len() > 1);
        let wanted = wanted.and_then(|name| ServerName::try_from(name).ok());
        let chosen = wanted.and_then(|name| self.0.iter().find(|certificate| is_valid_for(certificate, &name)));
        chosen.or(self.0.first()).cloned()
    }
}

/// Whether the leaf names `name`, wildcards included.
fn is_valid_for(certificate: &CertifiedKey, name: &ServerName<'_>) -> bool {
    certificate
        .end_entity_cert()
        .and_then(ParsedCertificate::try_from)
        .is_ok_and(|leaf| verify_server_name(&leaf, name).is_ok())
}
