//! Applies disabled roles to the rest of the configuration.

use super::document::Document;
use super::error::ConfigError;
use bifro_core::config::{NodeConfig, StoreDurability};

/// Removes the settings of disabled roles. Returns an error for each key that contradicts the roles.
pub(super) fn apply(document: &Document<'_>, config: &mut NodeConfig) -> Vec<ConfigError> {
    let mut wrong = Vec::new();
    let states = |path: &str| document.entries().iter().any(|entry| entry.path == path);
    let roles = config.roles;
    let others = [("inbox", roles.inbox), ("retain", roles.retain), ("session_dict", roles.session_dict)];
    let missing = others.into_iter().chain([("mqtt", roles.mqtt)]).find(|(_, is_on)| !is_on);
    if let (Some((name, _)), None) = (missing, &config.cluster) {
        wrong.push(document.error(
            &format!("roles.{name}"),
            "a node without [cluster] needs all roles, because there is no other node",
        ));
    }
    if !roles.inbox && config.store.durability == StoreDurability::Volatile {
        wrong.push(document.error(
            "roles.inbox",
            "a node without storage may have to keep its clients' sessions itself: store.durability = \"volatile\" needs inbox = true",
        ));
    }
    if !roles.mqtt {
        if states("listener") && !config.listener.is_empty() {
            wrong.push(
                document.error("listener", "does nothing: roles.mqtt = false, so no client connects to this node"),
            );
        }
        config.listener.clear();
    }
    if !roles.api && config.admin.bind.is_some() {
        if states("admin.bind") {
            wrong.push(document.error("admin.bind", "does nothing: roles.api = false, so there is no endpoint"));
        }
        config.admin.bind = None;
    }
    wrong
}
