//! The tenant of a client from its listener, or from the server name that it asks for (SNI).
//!
//! A client chooses both freely, so neither proves anything. Invariant: credentials open one tenant only, unless the
//! operator has set `tenants_share_credentials`.

use super::config::ProviderKind;
use bifro_core::config::ListenerConfig;
use bifro_core::plugin::{AuthRequest, Grant};
use bifro_core::tenant::{DEFAULT_TENANT, TenantName};
use std::collections::{HashMap, HashSet};

/// The tenants of one listener. By default it has none, and the credentials decide.
#[derive(Clone, Default)]
pub(super) struct ListenerTenants {
    by_server_name: HashMap<Box<str>, TenantName>,
    otherwise: Option<TenantName>,
    /// The providers whose credentials need not name the tenant.
    implied_for: Vec<ProviderKind>,
}

impl ListenerTenants {
    /// Those of the listener with this index. `chains` has the providers of each listener.
    pub(super) fn new(index: usize, listeners: &[ListenerConfig], chains: &[Vec<ProviderKind>]) -> Self {
        let Some((listener, chain)) = listeners.get(index).zip(chains.get(index)) else { return Self::default() };
        let is_implied = |kind: &ProviderKind| match kind {
            _ if listener.tenants_share_credentials => true,
            // Each listener has CAs of its own.
            ProviderKind::Certificate => have_one_tenant([listener]),
            _ => have_one_tenant(listeners.iter().zip(chains).filter_map(|(it, all)| all.contains(kind).then_some(it))),
        };
        let names = listener.tenant_by_server_name.iter();
        Self {
            by_server_name: names.map(|(name, tenant)| (name.as_str().into(), tenant.as_str().into())).collect(),
            otherwise: listener.tenant.as_deref().map(TenantName::from),
            implied_for: chain.iter().copied().filter(is_implied).collect(),
        }
    }

    /// Sets the tenant of `request`, if the listener decides it.
    ///
    /// # Errors
    /// Why the client is refused.
    pub(super) fn choose(&self, request: &mut AuthRequest) -> Result<(), String> {
        let named = request.server_name.as_ref().and_then(|name| self.by_server_name.get(name));
        request.tenant = named.or(self.otherwise.as_ref()).cloned();
        match &request.server_name {
            _ if request.tenant.is_some() || self.by_server_name.is_empty() => Ok(()),
            Some(name) => Err(format!("the listener's tenant_by_server_name does not list {name:?}")),
            None => Err("neither the client nor a proxy has sent a server name (SNI): set the listener's tenant, \
                         or HAProxy's `proxy-v2-options authority`"
                .into()),
        }
    }

    /// Keeps what `provider` has granted within the tenant of `request`.
    ///
    /// # Errors
    /// Why the client is refused.
    pub(super) fn confine(
        &self,
        provider: ProviderKind,
        request: &AuthRequest,
        grant: &mut Grant,
    ) -> Result<(), String> {
        let Some(tenant) = &request.tenant else { return Ok(()) };
        match &grant.tenant {
            Some(own) if own == tenant => Ok(()),
            Some(own) => {
                Err(format!("the credentials are of the tenant {own:?}, but the client connects to {tenant:?}"))
            }
            None if **tenant == *DEFAULT_TENANT || self.implied_for.contains(&provider) => {
                grant.tenant = Some(tenant.clone());
                Ok(())
            }
            None => Err(format!(
                "the credentials name no tenant, so they would open other tenants besides {tenant:?}: let the provider \
                 name the tenant, or set the listener's tenants_share_credentials"
            )),
        }
    }
}

/// Whether credentials without a tenant would lead to the same tenant on all of `listeners`.
fn have_one_tenant<'a>(listeners: impl IntoIterator<Item = &'a ListenerConfig>) -> bool {
    let mut tenants = HashSet::new();
    for ListenerConfig { tenant, tenant_by_server_name, .. } in listeners {
        tenants.extend(tenant_by_server_name.values().map(String::as_str));
        tenants.extend(tenant.as_deref().or(tenant_by_server_name.is_empty().then_some(DEFAULT_TENANT)));
    }
    tenants.len() == 1
}
