//! Explains failed handshakes to the operator: what the client did, and how to fix it.

use super::term::date;
use rustls::{AlertDescription, CertificateError, Error, InvalidMessage, PeerIncompatible};

/// Explains an error that rustls detected or received as an alert.
pub(super) fn explain(error: &Error) -> String {
    use AlertDescription as A;
    match error {
        Error::InvalidMessage(InvalidMessage::InvalidContentType) => {
            "the client does not speak TLS, which this listener requires".to_owned()
        }
        Error::NoCertificatesPresented => {
            "the client has no certificate, but client_auth is \"required\"".to_owned()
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
        Error::InvalidCertificate(error) => format!("the client's certificate {}", refused(error)),
        other => other.to_string(),
    }
}

/// What is wrong with a client's certificate.
pub(super) fn refused(error: &CertificateError) -> String {
    use CertificateError as E;
    let day = |time: &rustls::pki_types::UnixTime| date(i64::try_from(time.as_secs()).unwrap_or(i64::MAX));
    match error {
        E::ExpiredContext { not_after, .. } => format!("expired on {}", day(not_after)),
        E::NotValidYetContext { not_before, .. } => {
            format!("is not valid before {}: check the clock of this machine", day(not_before))
        }
        E::Revoked => "has been revoked".to_owned(),
        E::UnknownIssuer | E::BadSignature => "was not issued by a CA in client_ca".to_owned(),
        E::InvalidPurpose | E::InvalidPurposeContext { .. } => {
            "is not for clients: its extendedKeyUsage lacks clientAuth".to_owned()
        }
        E::UnknownRevocationStatus => "is not covered by any revocation list, and crl_strict = true".to_owned(),
        E::ExpiredRevocationListContext { next_update, .. } => {
            format!(
                "cannot be checked: the revocation list is out of date since {}, and crl_strict = true",
                day(next_update)
            )
        }
        // These verifier errors are available only as text.
        E::Other(other) if other.to_string() == "UnsupportedCertVersion" => {
            "is of X.509 version 1, which cannot be verified; to make a valid certificate, run `echo \
             extendedKeyUsage=clientAuth | openssl x509 -req -in client.csr -CA ca.crt -CAkey ca.key -CAcreateserial \
             -days 365 -extfile /dev/stdin -out client.crt`"
                .to_owned()
        }
        E::Other(other) if other.to_string() == "CaUsedAsEndEntity" => {
            "is a CA certificate: clients need their own certificates".to_owned()
        }
        other => format!("is not valid ({other})"),
    }
}
