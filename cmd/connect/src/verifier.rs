//! Checks a target's certificate as OpenSSL's clients do, such as libpq and mosquitto.
//!
//! The commands in their manuals make certificates that the web's rules refuse: they have version 1, or are a CA, and
//! they name the host only as their common name. All other certificates are left to rustls.

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{verify_server_cert_signed_by_trust_anchor, verify_server_name};
use rustls::crypto::{WebPkiSupportedAlgorithms, verify_tls13_signature_with_raw_key};
use rustls::pki_types::{CertificateDer, ServerName, SignatureVerificationAlgorithm, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::{CertificateError, DigitallySignedStruct, Error, RootCertStore, SignatureScheme};
use webpki::RawPublicKeyEntity;
use x509_parser::prelude::{FromDer, GeneralName, X509Certificate, X509Version};

#[derive(Debug)]
pub(crate) struct Verifier {
    /// The certificates of `ca_file`. Without them, any certificate is accepted.
    pub(crate) trusted: Option<Vec<CertificateDer<'static>>>,
    pub(crate) verifies_name: bool,
    pub(crate) algorithms: WebPkiSupportedAlgorithms,
}

pub(crate) fn parse<'a>(der: &'a CertificateDer<'_>) -> Result<X509Certificate<'a>, Error> {
    Ok(X509Certificate::from_der(der).map_err(|_| CertificateError::BadEncoding)?.1)
}

fn has_signed(
    signer: &X509Certificate<'_>,
    message: &[u8],
    signature: &[u8],
    algorithms: &[&dyn SignatureVerificationAlgorithm],
) -> bool {
    RawPublicKeyEntity::try_from(&signer.public_key().raw.into())
        .is_ok_and(|key| algorithms.iter().any(|it| key.verify_signature(*it, message, signature).is_ok()))
}

/// Only rustls applies name constraints, and not to common names. So a CA that has some gets no exception.
fn is_unconstrained(authority: &X509Certificate<'_>) -> bool {
    matches!(authority.name_constraints(), Ok(None))
}

/// Whether a certificate names the host in a way that rustls does not accept. The common name counts only if no
/// alternative name could name such a host.
fn has_old_style_name(certificate: &X509Certificate<'_>, host: &ServerName<'_>) -> bool {
    let Ok(extension) = certificate.subject_alternative_name() else { return false };
    let (is_address, host) = (matches!(host, ServerName::IpAddress(_)), host.to_str());
    let parent = host.split_once('.').map(|(_, parent)| parent).filter(|parent| !is_address && parent.contains('.'));
    let is_host = |name: &str| match name.strip_prefix("*.") {
        Some(domain) => parent.is_some_and(|parent| parent.eq_ignore_ascii_case(domain)),
        None => name.eq_ignore_ascii_case(&host),
    };
    let mut has_alternative = false;
    for name in extension.iter().flat_map(|it| &it.value.general_names) {
        match name {
            GeneralName::DNSName(name) if is_address && is_host(name) => return true,
            GeneralName::DNSName(_) => has_alternative = true,
            GeneralName::IPAddress(_) => has_alternative |= is_address,
            _ => {}
        }
    }
    let common_name = certificate.subject().iter_common_name().next().and_then(|name| name.as_str().ok());
    !has_alternative && common_name.is_some_and(is_host)
}

impl Verifier {
    fn has_issued(&self, authority: &X509Certificate<'_>, certificate: &X509Certificate<'_>) -> bool {
        let (content, signature) = (certificate.tbs_certificate.as_ref(), &certificate.signature_value.data);
        authority.subject().as_raw() == certificate.issuer().as_raw()
            && is_unconstrained(authority)
            && has_signed(authority, content, signature, self.algorithms.all)
    }
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        der: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        host: &ServerName<'_>,
        _: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let Some(trusted) = &self.trusted else { return Ok(ServerCertVerified::assertion()) };
        let (certificate, is_trusted) = (parse(der)?, trusted.iter().any(|it| it[..] == der[..]));
        let is_authority = certificate.is_ca() && is_unconstrained(&certificate);
        if is_trusted || is_authority || certificate.version() == X509Version::V1 {
            let is_issued = trusted.iter().flat_map(parse).any(|authority| self.has_issued(&authority, &certificate));
            let (validity, now) = (certificate.validity(), now.as_secs().cast_signed());
            (is_trusted || is_issued).ok_or(CertificateError::UnknownIssuer)?;
            (validity.not_before.timestamp() <= now).ok_or(CertificateError::NotValidYet)?;
            (now <= validity.not_after.timestamp()).ok_or(CertificateError::Expired)?;
        } else {
            let (mut roots, parsed) = (RootCertStore::empty(), ParsedCertificate::try_from(der)?);
            roots.add_parsable_certificates(trusted.iter().cloned());
            verify_server_cert_signed_by_trust_anchor(&parsed, &roots, intermediates, now, self.algorithms.all)?;
        }
        if !self.verifies_name {
            return Ok(ServerCertVerified::assertion());
        }
        let mut authorities = intermediates.iter().chain(trusted).map(parse);
        if !has_old_style_name(&certificate, host) || !authorities.all(|it| it.as_ref().is_ok_and(is_unconstrained)) {
            // rustls looks only at alternative names, and cannot read version 1, which has none.
            matches!(certificate.subject_alternative_name(), Ok(Some(_))).ok_or(CertificateError::NotValidForName)?;
            verify_server_name(&ParsedCertificate::try_from(der)?, host)?;
        }
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        der: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let scheme = self.algorithms.mapping.iter().find(|(scheme, _)| *scheme == signed.scheme);
        let algorithms = scheme.map_or_default(|(_, algorithms)| *algorithms);
        has_signed(&parse(der)?, message, signed.signature(), algorithms).ok_or(CertificateError::BadSignature)?;
        Ok(HandshakeSignatureValid::assertion())
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        der: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls13_signature_with_raw_key(message, &parse(der)?.public_key().raw.into(), signed, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}
