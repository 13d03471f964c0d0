//! Keeps a misspelt name in a certificate, a token or a database from making a tenant without rules or quotas.
//!
//! On some platforms, tenants exist only in such credentials, so a new name is normal there. The tenants that exist
//! show which kind of platform this is. A new name is refused if both of these hold:
//!
//! - An operator has created a tenant, or has given one rules.
//! - No tenant exists only through its logins.
//!
//! A tenant whose plan does not exist would have no quotas either, so its logins are refused too.

use crate::{Control, lock};
use bifro_access::accounts::{Key, Snapshot};
use bifro_access::auth::TenantScreen;
use bifro_core::tenant::DEFAULT_TENANT;
use std::sync::{Arc, Mutex};

#[derive(Debug)]
pub(crate) struct UnknownTenants {
    control: Arc<Control>,
    /// The last verdict, with the digests of the records that it rests on. Finding it takes a pass over all tenants.
    verdict: Mutex<Option<([u64; 2], bool)>>,
}

impl UnknownTenants {
    pub(crate) fn new(control: Arc<Control>) -> Self {
        Self { control, verdict: Mutex::default() }
    }

    fn are_refused(&self, accounts: &Snapshot) -> bool {
        let (digests, mut verdict) = ([self.control.directory.digest(), accounts.digest()], lock(&self.verdict));
        verdict.take_if(|(known, _)| *known != digests);
        verdict.get_or_insert_with(|| (digests, self.has_managed(accounts) && !self.has_implicit(accounts))).1
    }

    fn has_managed(&self, accounts: &Snapshot) -> bool {
        let has_rules = |tenant: &str| tenant != DEFAULT_TENANT && accounts.summary(tenant).has_rules();
        self.control.local.policies.has_created() || accounts.tenants().any(has_rules)
    }

    /// Whether a tenant is in use that no operator has set up.
    fn has_implicit(&self, accounts: &Snapshot) -> bool {
        let with_usage = accounts.below(Key::TOTALS, "").filter_map(|entry| Some(entry.key()?.tenant()));
        let on_this_node = self.control.local.registry.all();
        let mut in_use = with_usage.chain(on_this_node.iter().map(|tenant| &*tenant.name));
        in_use.any(|tenant| !self.control.is_set_up(tenant) && accounts.gone_at(tenant) == 0)
    }
}

/// Whether a tenant has had clients on any node.
pub(crate) fn has_usage(accounts: &Snapshot, tenant: &str) -> bool {
    accounts.below(&Key::Total { tenant, node: "" }.text(), "").next().is_some()
}

/// Whether operators use `bifroctl tenants create` here, and no tenant comes from its logins.
pub(crate) fn are_all_created(control: &Arc<Control>) -> bool {
    !control.admits_unknown_tenants
        && control.local.policies.has_created()
        && !UnknownTenants::new(control.clone()).has_implicit(&control.accounts.snapshot())
}

impl TenantScreen for UnknownTenants {
    fn objection(&self, tenant: &str) -> Option<String> {
        if let Some(plan) = self.control.local.policies.missing_plan_of(tenant) {
            return Some(format!(
                "the tenant {tenant:?} has the plan {plan:?}, which does not exist: correct the name, or run \
                 `bifroctl plans set`"
            ));
        }
        if self.control.admits_unknown_tenants || tenant == DEFAULT_TENANT {
            return None;
        }
        let accounts = self.control.accounts.snapshot();
        // The registry also keeps the names of deleted tenants.
        let is_met = accounts.gone_at(tenant) == 0 && self.control.local.registry.find(tenant).is_some();
        if is_met || self.control.is_set_up(tenant) || has_usage(&accounts, tenant) || !self.are_refused(&accounts) {
            return None;
        }
        Some(format!(
            "there is no tenant {tenant:?}: correct the credentials, or run `bifroctl tenants create`. To let logins \
             make tenants without rules, set admin.admit_unknown_tenants"
        ))
    }
}
