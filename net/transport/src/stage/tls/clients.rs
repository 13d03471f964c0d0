//! Verifies client certificates against CAs and revocation lists, and records the subject of a rejected one for the
//! log.

use super::config::{ClientAuth, Revocation};
use super::pem::PemFile;
use super::term::Term;
use crate::files::FileFault;
use rustls::client::danger::HandshakeSignatureValid;
use rustls::crypto::CryptoProvider;
use rustls::pki_types::{CertificateDer, CertificateRevocationListDer, UnixTime};
use rustls::server::WebPkiClientVerifier;
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{DigitallySignedStruct, DistinguishedName, SignatureScheme};
use std::cell::Cell;
use std::sync::Arc;
use x509_parser::certificate::X509Certificate;
use x509_parser::prelude::FromDer;
use x509_parser::revocation_list::CertificateRevocationList;

/// The subject of a rejected certificate is untrusted, so it is truncated to this many characters.
const SUBJECT_CHARS_MAX: usize = 200;

/// Builds the verifier of client certificates. Also returns the validity periods of the revocation lists.
///
/// # Errors
/// A CA or list is unusable. This includes lists that rustls would load, but that would fail every handshake.
pub(super) fn verifier(
    client_auth: &ClientAuth,
    revocation: &Revocation,
    provider: &Arc<CryptoProvider>,
) -> Result<(Arc<dyn ClientCertVerifier>, Vec<Term>), FileFault> {
    let (authorities, is_optional) = match client_auth {
        ClientAuth::Off => return Ok((WebPkiClientVerifier::no_client_auth(), Vec::new())),
        ClientAuth::Optional(file) => (file, true),
        ClientAuth::Required(file) => (file, false),
    };
    let trusted = Arc::new(authorities.authorities()?);
    let builder = || WebPkiClientVerifier::builder_with_provider(Arc::clone(&trusted), Arc::clone(provider));
    let (mut terms, mut lists) = (Vec::new(), Vec::new());
    for file in &revocation.lists {
        let found = file.revocation_lists()?;
        for list in &found {
            terms.push(check_list(file, list, authorities, provider)?);
        }
        // Build with this file alone first, so that an error can name it.
        builder().with_crls(found.clone()).build().map_err(|error| file.fault(error.to_string()))?;
        lists.extend(found);
    }
    let mut builder = builder().with_crls(lists);
    if revocation.is_strict {
        builder = builder.enforce_revocation_expiration();
    } else {
        // A list of one authority must not shut out the clients of another.
        builder = builder.allow_unknown_revocation_status();
    }
    if is_optional {
        builder = builder.allow_unauthenticated();
    }
    let verifier = builder.build().map_err(|error| authorities.fault(error.to_string()))?;
    Ok((Arc::new(ReviewedVerifier { chains: verifier, review: record_refused }), terms))
}

/// Verifies a revocation list's signature if its issuer is among `authorities`.
fn check_list(
    file: &PemFile,
    list: &CertificateRevocationListDer<'_>,
    authorities: &PemFile,
    provider: &CryptoProvider,
) -> Result<Term, FileFault> {
    let (_, parsed) = CertificateRevocationList::from_der(list)
        .map_err(|error| file.fault(format!("has a revocation list that cannot be read: {error}")))?;
    let (Some(_), Some(next)) = (parsed.version(), parsed.next_update()) else {
        return Err(file.fault(
            "has a revocation list of version 1, which cannot be used; `openssl ca -gencrl -crlexts crl_ext` makes one of version 2",
        ));
    };
    let (signed, signature) = (parsed.tbs_cert_list.as_ref(), &parsed.signature_value.data);
    let algorithms = provider.signature_verification_algorithms.all;
    // If no CA has that name, the issuer is an intermediate that clients send. Handshakes then verify the signature.
    let mut fault = None;
    for der in authorities.certificates()? {
        let Ok((_, authority)) = X509Certificate::from_der(&der) else { continue };
        if authority.subject().as_raw() != parsed.issuer().as_raw() {
            continue;
        }
        let key = &authority.public_key().subject_public_key.data;
        let may_sign = authority.key_usage().is_ok_and(|usage| usage.is_none_or(|usage| usage.value.crl_sign()));
        fault = if !may_sign {
            Some(format!("is from {}, whose certificate does not permit it to sign revocation lists", parsed.issuer()))
        } else if !algorithms.iter().any(|algorithm| algorithm.verify_signature(key, signed, signature).is_ok()) {
            Some(format!("is not signed by the {} of {}", parsed.issuer(), authorities.name))
        } else {
            None
        };
        if fault.is_none() {
            break;
        }
    }
    match fault {
        Some(problem) => Err(file.fault(problem)),
        None => Ok(Term::revocation_list(&file.name, parsed.last_update().timestamp(), next.timestamp())),
    }
}

thread_local! {
    /// The subject of the last certificate rejected on this thread. rustls returns only the reason to the session,
    /// which runs on the same thread.
    static REFUSED: Cell<Option<String>> = const { Cell::new(None) };
}

/// The subject of the certificate that was just refused on this thread.
pub(super) fn take_refused() -> Option<String> {
    REFUSED.take()
}

/// Records the subject of a rejected certificate.
fn record_refused(certificate: &CertificateDer<'_>, verdict: Verdict) -> Verdict {
    verdict.inspect_err(|_| {
        let subject = X509Certificate::from_der(certificate).map(|(_, one)| one.subject().to_string());
        REFUSED.set(subject.ok().map(|subject| subject.chars().take(SUBJECT_CHARS_MAX).collect()));
    })
}

/// The outcome of verifying a client's certificate.
pub(crate) type Verdict = Result<ClientCertVerified, rustls::Error>;

/// Verifies as `chains` does, and passes the verdict on the client's own certificate through `review`.
#[derive(Debug)]
pub(crate) struct ReviewedVerifier {
    pub(crate) chains: Arc<dyn ClientCertVerifier>,
    pub(crate) review: fn(&CertificateDer<'_>, Verdict) -> Verdict,
}

impl ClientCertVerifier for ReviewedVerifier {
    fn offer_client_auth(&self) -> bool {
        self.chains.offer_client_auth()
    }

    fn client_auth_mandatory(&self) -> bool {
        self.chains.client_auth_mandatory()
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        self.chains.root_hint_subjects()
    }

    fn verify_client_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Verdict {
        (self.review)(end_entity, self.chains.verify_client_cert(end_entity, intermediates, now))
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        self.chains.verify_tls12_signature(message, cert, dss)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        self.chains.verify_tls13_signature(message, cert, dss)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.chains.supported_verify_schemes()
    }
}
