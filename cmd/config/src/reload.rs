//! Compares configurations at a reload. Most keys about tenants, logging and certificates take effect at once. The
//! others need a restart and are reported.

use super::{Loaded, Printed, QueuesConfig};
use bifro_access::auth::AuthConfig;
use bifro_core::config::{ListenerConfig, NodeConfig};
use std::collections::BTreeMap;

/// The outcome of comparing the configuration in force with a new one.
#[derive(Clone, Debug, PartialEq)]
pub struct Reload {
    /// The configuration to put in force now: the new one where a key can change, the old one elsewhere.
    pub config: NodeConfig,
    /// Keys that changed but need a restart; `config` has their old values.
    pub needs_restart: Vec<String>,
}

/// Compares the configuration in force with one just loaded. What files contain (certificates, access rules, passwords)
/// is not compared: it is read again at each reload. `[auth]`, `[acl]` and the queues of the new one can be put in
/// force as they are.
pub fn diff(old: &Loaded, new: &Loaded) -> Reload {
    let wanted = without_tenants(&new.config);
    let mut config = with_live_keys(without_tenants(&old.config), &wanted);
    let AuthConfig { hash_threads, hash_queue_max, .. } = old.auth;
    let auth = AuthConfig { hash_threads, hash_queue_max, ..new.auth.clone() };
    let now = leaves(&Printed { config: &config, auth: &auth, acl: &new.acl, queues: QueuesConfig::default() });
    let wanted = leaves(&Printed { config: &wanted, auth: &new.auth, acl: &new.acl, queues: QueuesConfig::default() });
    let keys = now.keys().chain(wanted.keys());
    let mut needs_restart: Vec<String> = keys.filter(|&key| now.get(key) != wanted.get(key)).cloned().collect();
    bifro_core::sort::ascending(&mut needs_restart);
    needs_restart.dedup();
    // All tenant keys are live, and there may be many tenants, so they are not compared.
    config.tenant.clone_from(&new.config.tenant);
    Reload { config, needs_restart }
}

/// A copy of everything but `[tenant.NAME]`.
fn without_tenants(config: &NodeConfig) -> NodeConfig {
    NodeConfig {
        node: config.node.clone(),
        store: config.store.clone(),
        cluster: config.cluster.clone(),
        roles: config.roles,
        admin: config.admin.clone(),
        limits: config.limits.clone(),
        log: config.log.clone(),
        listener: config.listener.clone(),
        tenant_defaults: config.tenant_defaults.clone(),
        tenant: BTreeMap::new(),
    }
}

/// `config` with the live keys of `new`, except for named tenants.
fn with_live_keys(mut config: NodeConfig, new: &NodeConfig) -> NodeConfig {
    config.log.level = new.log.level;
    config.log.events.clone_from(&new.log.events);
    config.store.replicas = new.store.replicas;
    config.store.move_mib_per_s = new.store.move_mib_per_s;
    config.tenant_defaults = new.tenant_defaults.clone();
    if let (Some(ours), Some(theirs)) = (&mut config.cluster, &new.cluster) {
        ours.zone.clone_from(&theirs.zone);
        ours.groups.clone_from(&theirs.groups);
        ours.server_reference.clone_from(&theirs.server_reference);
    }
    if let (Some(ours), Some(theirs)) = (&mut config.admin.tls, &new.admin.tls) {
        ours.clone_from(theirs);
    }
    for (ours, theirs) in config.listener.iter_mut().zip(&new.listener) {
        let place = |listener: &ListenerConfig| (listener.protocol, listener.bind, listener.path.clone());
        if place(ours) == place(theirs) {
            ours.auth.clone_from(&theirs.auth);
            ours.tls.clone_from(&theirs.tls);
            ours.tenant.clone_from(&theirs.tenant);
            ours.tenant_by_server_name.clone_from(&theirs.tenant_by_server_name);
            ours.tenants_share_credentials = theirs.tenants_share_credentials;
        }
    }
    config
}

/// Every value of a configuration under its dotted path; arrays of plain values count as one value.
fn leaves(printed: &Printed<'_>) -> BTreeMap<String, toml::Value> {
    // By way of the text, because a second serializer would compile the code of all sections again.
    let table = printed.to_toml().parse().expect("the serializer writes valid TOML");
    let mut out = BTreeMap::new();
    collect(String::new(), toml::Value::Table(table), &mut out);
    out
}

fn collect(path: String, value: toml::Value, out: &mut BTreeMap<String, toml::Value>) {
    match value {
        toml::Value::Table(table) => {
            for (key, value) in table {
                let path = if path.is_empty() { key } else { format!("{path}.{key}") };
                collect(path, value, out);
            }
        }
        toml::Value::Array(elements) if elements.iter().any(toml::Value::is_table) => {
            for (index, element) in elements.into_iter().enumerate() {
                collect(format!("{path}[{index}]"), element, out);
            }
        }
        leaf => drop(out.insert(path, leaf)),
    }
}
