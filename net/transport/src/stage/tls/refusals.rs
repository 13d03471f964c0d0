//! Explains failed handshakes to the operator: what the client did, and how to fix it.

use super::algorithms::{self, KEYS};
use super::authorities::{is_self_issued, parse};
use super::term::date;
use rustls::pki_types::CertificateDer;
use rustls::{AlertDescription, CertificateError, Error, InvalidMessage, PeerIncompatible};
use webpki::Error as PathError;
use x509_parser::certificate::X509Certificate;

/// Explains an error that rustls detected or received as an alert.
pub(super) fn explain(error: &Error) -> String {
    use AlertDescription as A;
    match error {
        Error::InvalidMessage(InvalidMessage::InvalidContentType) => {
            "the client does not speak TLS, which this listener requires".to_owned()
        }
        Error::NoCertificatesPresented => {
            format!("the client has sent no certificate, but client_auth is \"required\"; its key must be {KEYS}")
        }
        Error::PeerIncompatible(PeerIncompatible::NoCipherSuitesInCommon | PeerIncompatible::NoKxGroupsInCommon) => {
            "the client has no cipher in common with this listener, which needs AES-GCM or ChaCha20, and ECDHE with \
             X25519, P-256 or P-384; for CBC and PSK, see docs/security.md, \"Old ciphers\""
                .to_owned()
        }
        Error::PeerIncompatible(PeerIncompatible::NoSignatureSchemesInCommon) => {
            "the client cannot use the key of this listener's certificate: add an RSA or ECDSA certificate for the \
             same name as [[listener.tls.sni]]"
                .to_owned()
        }
        Error::PeerIncompatible(PeerIncompatible::Tls12NotOfferedOrEnabled) => {
            "the client supports no TLS version that min_version permits".to_owned()
        }
        Error::AlertReceived(
            alert @ (A::UnknownCA
            | A::BadCertificate
            | A::UnsupportedCertificate
            | A::CertificateExpired
            | A::CertificateUnknown
            // The client trusts a CA with the right name but another key.
            | A::DecryptError),
        ) => format!(
            "the client rejects this listener's certificate ({alert:?}): check that it trusts the CA, and that the \
             certificate is for the name it connects to"
        ),
        Error::AlertReceived(A::IllegalParameter) => {
            format!(
                "{error}: check that the client supports the curve of this listener's certificate. If it uses \
                 wolfSSL, it may refuse the session ticket: set no_tickets = true"
            )
        }
        Error::InvalidCertificate(error) => format!("the client has not proven that it owns its certificate ({error})"),
        other => other.to_string(),
    }
}

/// Why a client's certificate is rejected.
#[derive(Debug)]
pub(super) struct Rejection {
    /// Chooses the alert that the client gets.
    pub(super) error: CertificateError,
    /// Continues the sentence "The certificate ...".
    pub(super) cause: String,
}

impl Rejection {
    pub(super) fn new(error: CertificateError, cause: impl Into<String>) -> Self {
        Self { error, cause: cause.into() }
    }

    pub(super) fn expired(ends_s: i64) -> Self {
        Self::new(CertificateError::Expired, format!("expired on {}", date(ends_s)))
    }

    pub(super) fn early(begins_s: i64) -> Self {
        let cause = format!("is not valid before {}: check the clock of this machine", date(begins_s));
        Self::new(CertificateError::NotValidYet, cause)
    }

    pub(super) fn not_for_clients() -> Self {
        Self::new(CertificateError::InvalidPurpose, "is not for clients: its extendedKeyUsage lacks clientAuth")
    }

    /// Explains why no path leads from `leaf` through the certificates that were `sent` with it to a CA.
    pub(super) fn of_path(error: &PathError, leaf: &X509Certificate<'_>, sent: &[CertificateDer<'_>]) -> Self {
        let issuer = leaf.issuer();
        let foreign = format!("names {issuer} as its issuer, but was not issued by a CA in client_ca");
        let unusual = |feature: &str| {
            let remedy = format!("so its issuer {issuer} must itself be in client_ca, without name constraints");
            Self::new(CertificateError::UnknownIssuer, format!("{feature}, {remedy}"))
        };
        match (error, algorithm_problem(leaf, sent)) {
            (PathError::CertExpired { not_after, .. }, _) => Self::expired(not_after.as_secs().cast_signed()),
            (PathError::CertNotValidYet { not_before, .. }, _) => Self::early(not_before.as_secs().cast_signed()),
            (PathError::RequiredEkuNotFoundContext(_) | PathError::EmptyEkuExtension, _) => Self::not_for_clients(),
            (PathError::UnknownIssuer, _) => Self::new(CertificateError::UnknownIssuer, foreign),
            (_, Some(problem)) => Self::new(CertificateError::BadSignature, problem),
            (
                PathError::InvalidSignatureForPublicKey
                | PathError::UnsupportedSignatureAlgorithmForPublicKeyContext(_),
                _,
            ) => Self::new(CertificateError::BadSignature, foreign),
            (PathError::UnsupportedCertVersion, _) => unusual("is of X.509 version 1"),
            (PathError::CaUsedAsEndEntity, _) => unusual("is a CA certificate"),
            (PathError::UnsupportedCriticalExtension, _) => unusual("has an unusual critical extension"),
            (other, _) => Self::new(CertificateError::BadEncoding, format!("is not valid ({other})")),
        }
    }
}

/// The first key or signature of a chain that is broken or not supported.
fn algorithm_problem(leaf: &X509Certificate<'_>, sent: &[CertificateDer<'_>]) -> Option<String> {
    let of_intermediate = |it: X509Certificate<'_>| {
        let problem = algorithms::key_problem(it.public_key());
        let problem = problem.or_else(|| algorithms::signature_problem(&it.signature_algorithm))?;
        Some(format!("depends on {}, which {problem}", it.subject()))
    };
    let intermediates = || sent.iter().filter_map(|der| parse(der)).filter(|it| !is_self_issued(it));
    algorithms::signature_problem(&leaf.signature_algorithm).or_else(|| intermediates().find_map(of_intermediate))
}
