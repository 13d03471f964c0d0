//! Turns a listener's `auth` list into the providers that it asks.

use bifro_access::auth::AuthConfig;
use bifro_access::auth::ProviderKind::{self, Anonymous, Certificate, Database, Http, Jwt, PasswordFile, Scram, Users};
use bifro_core::config::{AuthMethod, ListenerConfig};

/// The providers of `listener`, in the order in which they are asked.
pub(super) fn of(listener: &ListenerConfig, auth: &AuthConfig) -> Vec<ProviderKind> {
    let providers = |method: &AuthMethod| match method {
        AuthMethod::Anonymous => vec![Anonymous],
        AuthMethod::PasswordFile => vec![PasswordFile],
        AuthMethod::Users => vec![Users],
        AuthMethod::Scram => vec![Scram],
        AuthMethod::Jwt => vec![Jwt],
        AuthMethod::Database => vec![Database],
        AuthMethod::Http => vec![Http],
        AuthMethod::Certificate => vec![Certificate],
        AuthMethod::Configured => configured(listener, auth),
    };
    listener.auth.iter().flat_map(providers).collect()
}

fn configured(listener: &ListenerConfig, auth: &AuthConfig) -> Vec<ProviderKind> {
    let is_asked = |kind: &ProviderKind| match kind {
        Certificate if !listener.verifies_clients() => false,
        // Loopback is not trusted here: sidecars and port forwarders bring remote clients into a container that way.
        Anonymous => !auth.anonymous.loopback_only,
        _ => !lacks_table(auth, *kind),
    };
    [Certificate, Scram, PasswordFile, Jwt, Database, Http, Anonymous].into_iter().filter(is_asked).collect()
}

/// Whether a provider needs a table that `[auth]` does not have.
pub(super) fn lacks_table(auth: &AuthConfig, kind: ProviderKind) -> bool {
    match kind {
        Anonymous | Users => false,
        PasswordFile => auth.password_file.is_none(),
        Scram => auth.scram.is_none(),
        Jwt => !auth.has_jwt(),
        Database => auth.database.is_none(),
        Http => auth.http.is_none(),
        Certificate => auth.certificate.is_none(),
    }
}
