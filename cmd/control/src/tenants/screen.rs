//! Keeps a misspelt name in a certificate, a token or a database from making a tenant without rules or quotas.
//!
//! On some platforms, tenants exist only in such credentials, so a new name is normal there. The tenants that exist
//! show which kind of platform this is. A new name is refused if both of these hold:
//!
//! - An operator has created a tenant, or has given one rules.
//! - No tenant exists only through its logins.
//!
//! A tenant whose plan does not exist would have no quotas either, so its logins are refused too.

use crate::records::RecordStore;
use bifro_access::accounts::{Key, Snapshot};
use bifro_access::auth::TenantScreen;
use bifro_access::lock;
use bifro_core::tenant::DEFAULT_TENANT;
use std::sync::{Arc, Mutex};

#[derive(Debug)]
pub(crate) struct UnknownTenants {
    store: Arc<RecordStore>,
    /// The last verdict, with the digests of the records that it rests on. Finding it takes a pass over all tenants.
    verdict: Mutex<Option<([u64; 2], bool)>>,
}

impl UnknownTenants {
    pub(crate) fn new(store: Arc<RecordStore>) -> Self {
        Self { store, verdict: Mutex::default() }
    }

    fn are_refused(&self, accounts: &Snapshot) -> bool {
        let (digests, mut verdict) = ([self.store.directory.table().digest(), accounts.digest()], lock(&self.verdict));
        match *verdict {
            Some((known, are_refused)) if known == digests => are_refused,
            _ => {
                let are_refused = self.has_managed(accounts) && !has_implicit(&self.store, accounts);
                *verdict = Some((digests, are_refused));
                are_refused
            }
        }
    }

    fn has_managed(&self, accounts: &Snapshot) -> bool {
        let has_rules = |tenant: &str| tenant != DEFAULT_TENANT && accounts.summary(tenant).has_rules();
        self.store.local.policies.has_created() || accounts.tenants().any(has_rules)
    }
}

/// Whether a tenant is in use that no operator has set up.
fn has_implicit(store: &RecordStore, accounts: &Snapshot) -> bool {
    let with_usage = accounts.below(Key::TOTALS, "").filter_map(|entry| Some(entry.account()?.tenant()));
    let on_this_node = store.local.registry.all();
    let mut in_use = with_usage.chain(on_this_node.iter().map(|tenant| &*tenant.name));
    in_use.any(|tenant| !is_set_up(store, tenant) && accounts.gone_at(tenant) == 0)
}

/// Whether an operator has given a tenant settings, users or rules, or has named it in the configuration.
fn is_set_up(store: &RecordStore, tenant: &str) -> bool {
    tenant == DEFAULT_TENANT
        || store.local.policies.knows(tenant)
        || store.accounts.snapshot().summary(tenant).has_any()
        || store.local.auth().is_some_and(|auth| auth.names_tenant(tenant))
}

/// Whether a tenant is set up, or has clients on this node.
pub(crate) fn knows_tenant(store: &RecordStore, tenant: &str) -> bool {
    is_set_up(store, tenant) || store.local.registry.find(tenant).is_some()
}

/// Warns of plans, and of tenants in `acl.file`, that may be misspelt.
pub(crate) fn warn_of_unknown_names(store: &RecordStore) {
    for plan in store.local.policies.missing_plans() {
        tracing::warn!("there is no plan {plan:?}, so its tenants admit no clients: see `bifroctl plans`");
    }
    store.local.state.events.acl().warn_of_tenants(|tenant| knows_tenant(store, tenant));
}

/// Whether a tenant has had clients on any node.
pub(crate) fn has_usage(accounts: &Snapshot, tenant: &str) -> bool {
    accounts.below(&Key::Total { tenant, node: "" }.text(), "").next().is_some()
}

/// Whether operators use `bifroctl tenants create` here, and no tenant comes from its logins.
pub(crate) fn are_all_created(store: &RecordStore) -> bool {
    !store.local.policies.admits_unknown_tenants
        && store.local.policies.has_created()
        && !has_implicit(store, &store.accounts.snapshot())
}

impl TenantScreen for UnknownTenants {
    fn objection(&self, tenant: &str) -> Option<String> {
        if let Some(plan) = self.store.local.policies.missing_plan_of(tenant) {
            return Some(format!(
                "the tenant {tenant:?} has the plan {plan:?}, which does not exist: correct the name, or run \
                 `bifroctl plans set`"
            ));
        }
        if self.store.local.policies.admits_unknown_tenants || tenant == DEFAULT_TENANT {
            return None;
        }
        let accounts = self.store.accounts.snapshot();
        // The registry also keeps the names of deleted tenants.
        let is_met = accounts.gone_at(tenant) == 0 && self.store.local.registry.find(tenant).is_some();
        if is_met || is_set_up(&self.store, tenant) || has_usage(&accounts, tenant) || !self.are_refused(&accounts) {
            return None;
        }
        Some(format!(
            "there is no tenant {tenant:?}: correct the credentials, or run `bifroctl tenants create`. To let logins \
             make tenants without rules, set admin.admit_unknown_tenants"
        ))
    }
}
