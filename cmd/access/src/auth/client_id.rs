//! `auth.client_id`: which client ids a user may connect with.
//!
//! Any user may use an id that the broker assigned. The client needs it to reconnect, and nobody can guess it.

use super::error::LoadError;
use bifro_core::plugin::{AuthRequest, ClientCertificate};
use serde::{Deserialize, Serialize};
use x509_parser::certificate::X509Certificate;
use x509_parser::extensions::GeneralName;
use x509_parser::prelude::FromDer;

/// How a client id must relate to the authenticated identity.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ClientIdRule {
    /// Any.
    #[default]
    Any,
    /// The user's name.
    Username,
    /// The user's name, alone or followed by `auth.client_id_separator` and any text.
    UsernamePrefix,
    /// A name in the client's certificate: its Common Name, or a subject alternative name.
    Certificate,
}

impl ClientIdRule {
    /// Checks `auth.client_id_separator`.
    pub(super) fn check(self, separator: Option<&str>) -> Result<(), LoadError> {
        let refuse = |key, problem| Err(LoadError::setting(key, problem));
        match (self, separator) {
            (Self::UsernamePrefix, None) => refuse(
                "auth.client_id",
                "username_prefix would let the user ann use the ids of anna: set client_id_separator to the character \
                 that follows the user name in your ids, such as \"-\". No user name may contain it",
            ),
            (Self::UsernamePrefix, Some(separator)) if separator.chars().count() > 1 => {
                refuse("auth.client_id_separator", "must be one character")
            }
            (Self::UsernamePrefix, _) | (_, None) => Ok(()),
            (_, Some(_)) => refuse("auth.client_id_separator", "does nothing without client_id = \"username_prefix\""),
        }
    }

    /// Whether `user` may use the requested client id.
    pub(super) fn admits(self, separator: Option<char>, request: &AuthRequest, user: &str) -> bool {
        let client_id = &*request.client_id;
        match self {
            Self::Any => true,
            _ if is_assigned(client_id) => true,
            Self::Username => client_id == user,
            Self::UsernamePrefix if user.is_empty() => false,
            // Each id has one owner, because the name ends at the first separator.
            Self::UsernamePrefix => match separator {
                Some(separator) => client_id.split(separator).next() == Some(user),
                None => client_id.starts_with(user),
            },
            Self::Certificate => request.certificate.as_ref().is_some_and(|certificate| match certificate {
                ClientCertificate::Der(der, _) => names(der, client_id),
                ClientCertificate::CommonName(name) => **name == *client_id,
            }),
        }
    }
}

/// Whether the id has the form that the broker assigns: `auto-` and 128 bits in hexadecimal.
fn is_assigned(client_id: &str) -> bool {
    let digits = client_id.strip_prefix("auto-");
    digits.is_some_and(|digits| digits.len() == 32 && digits.bytes().all(|byte| byte.is_ascii_hexdigit()))
}

/// Whether a certificate, which the listener has verified, names `client_id`.
fn names(der: &[u8], client_id: &str) -> bool {
    let Ok((_, certificate)) = X509Certificate::from_der(der) else { return false };
    let mut common_names = certificate.subject().iter_common_name();
    if common_names.any(|name| super::certificate::text(name).as_deref() == Ok(client_id)) {
        return true;
    }
    let Ok(Some(extension)) = certificate.subject_alternative_name() else { return false };
    extension.value.general_names.iter().any(|name| match name {
        GeneralName::DNSName(name) | GeneralName::RFC822Name(name) | GeneralName::URI(name) => *name == client_id,
        _ => false,
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::auth::testing::plain_request;

    fn admits(rule: ClientIdRule, client_id: &str, user: &str) -> bool {
        rule.admits(Some('-'), &AuthRequest { client_id: client_id.into(), ..plain_request() }, user)
    }

    #[test]
    fn a_client_id_is_the_users_name_or_begins_with_it_where_that_is_asked() {
        use ClientIdRule::{Any, Certificate, Username, UsernamePrefix};
        for (client_id, user, admitted) in [
            ("ann", "ann", [true, true, true]),
            ("ann-phone", "ann", [true, false, true]),
            ("anna", "ann", [true, false, false]),
            ("anna-phone", "ann", [true, false, false]),
            ("ann-marie-phone", "ann-marie", [true, false, false]),
            ("phone", "ann", [true, false, false]),
            ("phone", "", [true, false, false]),
            ("auto-00112233445566778899aabbccddeeff", "ann", [true, true, true]),
            ("auto-ann", "", [true, false, false]),
        ] {
            assert_eq!(
                [Any, Username, UsernamePrefix].map(|rule| admits(rule, client_id, user)),
                admitted,
                "{client_id}"
            );
        }
        assert!(!admits(Certificate, "ann", "ann"), "there is none");
        assert!(UsernamePrefix.check(None).is_err_and(|error| error.to_string().contains("client_id_separator")));
        assert_eq!(["", "-", "--"].map(|it| UsernamePrefix.check(Some(it)).is_ok()), [true, true, false]);
    }

    #[test]
    fn a_client_id_is_any_name_in_the_certificate_where_that_is_asked() {
        let mut params = rcgen::CertificateParams::default();
        params.distinguished_name = rcgen::DistinguishedName::new();
        params.distinguished_name.push(rcgen::DnType::CommonName, "meter-7");
        let uri = "urn:dev:7".try_into().expect("ASCII");
        params.subject_alt_names = vec![rcgen::SanType::URI(uri)];
        let key = rcgen::KeyPair::generate().expect("a key");
        let der = ClientCertificate::Der(
            params.self_signed(&key).expect("a certificate").der().to_vec().into(),
            Default::default(),
        );
        for (client_id, admitted) in [("meter-7", true), ("urn:dev:7", true), ("meter-8", false), ("meter", false)] {
            let request =
                AuthRequest { client_id: client_id.into(), certificate: Some(der.clone()), ..plain_request() };
            assert_eq!(ClientIdRule::Certificate.admits(None, &request, "whoever"), admitted, "{client_id}");
        }
    }
}
