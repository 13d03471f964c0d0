//! Lets rustls ask a listener's [`Trust`] about client certificates, and records why one was rejected for the log.

use super::algorithms::{self, ALGORITHMS};
use super::authorities::parse;
use super::trust::Trust;
use rustls::client::danger::HandshakeSignatureValid;
use rustls::crypto::verify_tls13_signature_with_raw_key;
use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{CertificateError, DigitallySignedStruct, DistinguishedName, Error, SignatureScheme};
use std::cell::Cell;
use std::sync::Arc;

/// A rejected certificate is untrusted, so what the log quotes from it is truncated to this many characters.
const SUBJECT_CHARS_MAX: usize = 200;
const CAUSE_CHARS_MAX: usize = 500;

thread_local! {
    /// The subject of the last certificate rejected on this thread, and the cause. rustls returns only the kind of the
    /// error to the session, which runs on the same thread.
    static REFUSED: Cell<Option<(String, String)>> = const { Cell::new(None) };
}

/// The subject of the certificate that was just refused on this thread, and the cause.
pub(super) fn take_refused() -> Option<(String, String)> {
    REFUSED.take()
}

#[derive(Debug)]
pub(super) struct Verifier {
    pub(super) trust: Arc<Trust>,
    pub(super) is_required: bool,
}

impl ClientCertVerifier for Verifier {
    fn client_auth_mandatory(&self) -> bool {
        self.is_required
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &self.trust.hints
    }

    fn verify_client_cert(
        &self,
        der: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        let Err(rejection) = self.trust.verify(der, intermediates, now) else {
            return Ok(ClientCertVerified::assertion());
        };
        let subject = parse(der).map_or_else(|| "a client".to_owned(), |it| it.subject().to_string());
        let cut = |text: &str, chars| text.chars().take(chars).collect();
        REFUSED.set(Some((cut(&subject, SUBJECT_CHARS_MAX), cut(&rejection.cause, CAUSE_CHARS_MAX))));
        Err(rejection.error.into())
    }

    // The functions of rustls for these two cannot read a certificate of version 1.
    fn verify_tls12_signature(
        &self,
        message: &[u8],
        der: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let key = parse(der).ok_or(CertificateError::BadEncoding)?.tbs_certificate.subject_pki.raw;
        let scheme = ALGORITHMS.mapping.iter().find(|(scheme, _)| *scheme == signed.scheme);
        let is_valid = scheme.is_some_and(|(_, them)| algorithms::has_signed(key, them, message, signed.signature()));
        is_valid.then(HandshakeSignatureValid::assertion).ok_or(CertificateError::BadSignature.into())
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        der: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let key = parse(der).ok_or(CertificateError::BadEncoding)?.tbs_certificate.subject_pki.raw;
        verify_tls13_signature_with_raw_key(message, &key.into(), signed, &ALGORITHMS)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        ALGORITHMS.supported_schemes()
    }
}
