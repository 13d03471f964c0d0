//! The settings of tenants in the configuration file.

use bifro_broker::TenantPolicy;
use bifro_core::config::{NodeConfig, TenantConfig};
use bifro_core::settings::{QuotaLimits, TenantSettings};
use std::collections::BTreeMap;

/// `[tenant_defaults]` and `[tenant.NAME]`.
#[derive(Debug)]
pub(super) struct ConfiguredTenants {
    defaults: TenantConfig,
    named: BTreeMap<String, TenantConfig>,
}

impl ConfiguredTenants {
    pub(super) fn of(config: &NodeConfig) -> Self {
        Self { defaults: config.tenant_defaults.clone(), named: config.tenant.clone() }
    }

    /// The tenants that have a table.
    pub(super) fn names(&self) -> impl Iterator<Item = &String> {
        self.named.keys()
    }

    pub(super) fn has_table(&self, tenant: &str) -> bool {
        self.named.contains_key(tenant)
    }

    /// The table of a tenant, or the defaults.
    pub(super) fn table(&self, tenant: &str) -> &TenantConfig {
        self.named.get(tenant).unwrap_or(&self.defaults)
    }
}

impl TenantPolicy for ConfiguredTenants {
    fn policy(&self, tenant: &str) -> (TenantSettings, QuotaLimits) {
        let config = self.table(tenant);
        (config.settings.clone(), config.quota.clone())
    }
}
