//! Turns a listener's `auth` list into the providers that it asks.

use bifro_access::auth::{AuthConfig, ProviderKind};
use bifro_core::config::{AuthMethod, ListenerConfig};

/// The providers of `listener`, in the order in which they are asked.
pub(super) fn of(listener: &ListenerConfig, auth: &AuthConfig) -> Vec<ProviderKind> {
    let providers = |method: &AuthMethod| match method {
        AuthMethod::Anonymous => vec![ProviderKind::Anonymous],
        AuthMethod::PasswordFile => vec![ProviderKind::PasswordFile],
        AuthMethod::Users => vec![ProviderKind::Users],
        AuthMethod::Scram => vec![ProviderKind::Scram],
        AuthMethod::Jwt => vec![ProviderKind::Jwt],
        AuthMethod::Database => vec![ProviderKind::Database],
        AuthMethod::Http => vec![ProviderKind::Http],
        AuthMethod::Certificate => vec![ProviderKind::Certificate],
        AuthMethod::Configured => configured(listener, auth),
    };
    listener.auth.iter().flat_map(providers).collect()
}

fn configured(listener: &ListenerConfig, auth: &AuthConfig) -> Vec<ProviderKind> {
    let providers = [
        (ProviderKind::Certificate, auth.certificate.is_some() && listener.verifies_clients()),
        (ProviderKind::Scram, auth.scram.is_some()),
        (ProviderKind::PasswordFile, auth.password_file.is_some()),
        (ProviderKind::Jwt, auth.has_jwt()),
        (ProviderKind::Database, auth.database.is_some()),
        (ProviderKind::Http, auth.http.is_some()),
        // Loopback is not trusted here: sidecars and port forwarders bring remote clients into a container that way.
        (ProviderKind::Anonymous, !auth.anonymous.loopback_only),
    ];
    providers.into_iter().filter_map(|(kind, is_configured)| is_configured.then_some(kind)).collect()
}
