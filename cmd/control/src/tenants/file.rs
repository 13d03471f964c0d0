//! The settings of tenants in the configuration file.

use bifro_broker::{FORWARDED_PAYLOAD_MAX, TenantPolicy};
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
    /// In a cluster, payload limits are capped at what can be forwarded to other nodes.
    pub(super) fn of(config: &NodeConfig) -> Self {
        let mut tenants = Self { defaults: config.tenant_defaults.clone(), named: config.tenant.clone() };
        if config.cluster.is_some() {
            for key in tenants.bound_payloads() {
                tracing::warn!(
                    "{key} is bounded to {FORWARDED_PAYLOAD_MAX} bytes on a node with [cluster]: larger messages cannot go to other nodes"
                );
            }
        }
        tenants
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

    /// Caps the limits and returns the keys that were too high. An inherited default is reported once.
    fn bound_payloads(&mut self) -> Vec<String> {
        let defaults = self.defaults.settings.clone();
        let mut keys = bound("tenant_defaults", &mut self.defaults.settings, None);
        for (name, tenant) in &mut self.named {
            keys.extend(bound(&format!("tenant.{name}"), &mut tenant.settings, Some(&defaults)));
        }
        keys
    }
}

fn bound(table: &str, settings: &mut TenantSettings, inherited: Option<&TenantSettings>) -> Vec<String> {
    let payloads = (&mut settings.payload_bytes_max, inherited.map(|of| of.payload_bytes_max), "payload_bytes_max");
    let wills = (&mut settings.will_bytes_max, inherited.map(|of| of.will_bytes_max), "will_bytes_max");
    let mut keys = Vec::new();
    for (bytes, inherited, key) in [payloads, wills] {
        if *bytes > FORWARDED_PAYLOAD_MAX {
            keys.extend((inherited != Some(*bytes)).then(|| format!("{table}.{key} = {bytes}")));
            *bytes = FORWARDED_PAYLOAD_MAX;
        }
    }
    keys
}

impl TenantPolicy for ConfiguredTenants {
    fn policy(&self, tenant: &str) -> (TenantSettings, QuotaLimits) {
        let config = self.table(tenant);
        (config.settings.clone(), config.quota.clone())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use bifro_core::config::ClusterConfig;

    #[test]
    fn a_node_of_a_cluster_accepts_no_payload_that_cannot_go_to_the_others_and_names_the_keys() {
        let above = TenantSettings { payload_bytes_max: 250 << 20, ..TenantSettings::default() };
        let tenant = |settings: &TenantSettings| TenantConfig { settings: settings.clone(), ..TenantConfig::default() };
        let own = TenantSettings { will_bytes_max: 16 << 20, ..above.clone() };
        let named = [("inherits".to_owned(), tenant(&above)), ("own".to_owned(), tenant(&own))];
        let mut config = NodeConfig { tenant_defaults: tenant(&above), tenant: named.into(), ..NodeConfig::default() };
        let accepted = |config: &NodeConfig, name: &str| {
            let (settings, _) = ConfiguredTenants::of(config).policy(name);
            (settings.payload_bytes_max, settings.will_bytes_max)
        };
        assert_eq!(accepted(&config, "own"), (250 << 20, 16 << 20), "alone it can do what it says");
        config.cluster = Some(ClusterConfig::default());
        for (name, will) in [("any", above.will_bytes_max), ("inherits", above.will_bytes_max), ("own", 15 << 20)] {
            assert_eq!(accepted(&config, name), (15 << 20, will), "{name}");
        }
        let mut tenants = ConfiguredTenants { defaults: config.tenant_defaults, named: config.tenant };
        let keys = ["tenant_defaults.payload_bytes_max = 262144000", "tenant.own.will_bytes_max = 16777216"];
        assert_eq!(tenants.bound_payloads(), keys);
    }
}
