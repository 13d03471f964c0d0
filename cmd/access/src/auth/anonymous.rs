//! Clients without credentials, or with credentials that no provider can check.

use super::chain::{Answer, Attempt, Call, Provider};
use super::config::AnonymousConfig;
use super::grounds::REMOTE_ANONYMOUS;
use bifro_core::client::Transport;
use bifro_core::credentials::{Credentials, Proof};
use bifro_core::plugin::{AuthRequest, Grant, Refusal};
use bifro_core::tenant::TenantName;
use std::sync::Arc;

/// Admits anonymous clients from the addresses that the configuration trusts.
pub(super) struct Anonymous {
    loopback_only: bool,
    ignore_credentials: bool,
    tenant: Option<TenantName>,
}

impl Anonymous {
    /// `is_alone` means that the chain has no other provider. Only then are credentials ignored by default; otherwise
    /// wrong credentials could admit a client as anonymous.
    pub(super) fn new(config: &AnonymousConfig, is_alone: bool) -> Self {
        Self {
            loopback_only: config.loopback_only,
            ignore_credentials: config.ignore_credentials.unwrap_or(is_alone),
            tenant: config.tenant.as_deref().map(TenantName::from),
        }
    }

    fn answer(&self, call: &Call) -> Answer {
        let request = &call.request;
        // Many clients send the empty fields of their settings.
        let sends_credentials = request.username.as_deref().is_some_and(|name| !name.is_empty())
            || request.password.as_deref().is_some_and(|password| !password.is_empty());
        if request.enhanced.is_some() || (sends_credentials && !self.ignore_credentials) {
            return call.pass("the client sends credentials, and ignore_credentials is off");
        }
        if self.loopback_only && !is_local(request) {
            let why = request.elsewhere.as_deref().unwrap_or("its address is another machine's");
            let why = format!("loopback_only admits clients of this machine alone: {why}");
            return call.refuse(Refusal::NotAuthorized, why);
        }
        let tenant = request.tenant.as_ref().or(self.tenant.as_ref()).cloned();
        let proof = if is_local(request) { Proof::None } else { Proof::Provider(REMOTE_ANONYMOUS) };
        let credentials = Credentials { proof, certificate: None };
        Answer::Granted(Box::new(Grant { tenant, credentials, ..Grant::default() }))
    }
}

impl Provider for Anonymous {
    fn attempt(self: Arc<Self>, call: &Arc<Call>) -> Attempt {
        Attempt::Now(self.answer(call))
    }
}

/// Whether the client is on this machine: a loopback address or a Unix socket, with no sign of forwarding. A peer
/// without an address on any other transport is not local.
fn is_local(request: &AuthRequest) -> bool {
    match request.peer {
        _ if request.elsewhere.is_some() => false,
        Some(peer) => peer.ip().to_canonical().is_loopback(),
        None => request.transport == Transport::Unix,
    }
}
