//! Applies disabled roles to the rest of the configuration.

use super::document::Document;
use super::error::ConfigError;
use super::rules::Report;
use bifro_core::config::{NodeConfig, StoreDurability};

/// Removes the settings of disabled roles. Returns an error for each key that contradicts the roles.
pub(super) fn apply(document: &Document<'_>, config: &mut NodeConfig) -> Vec<ConfigError> {
    let (mut report, roles) = (Report { document, errors: Vec::new() }, config.roles);
    let others = [("inbox", roles.inbox), ("retain", roles.retain), ("session_dict", roles.session_dict)];
    if let Some((name, _)) = others.into_iter().chain([("mqtt", roles.mqtt)]).find(|(_, is_on)| !is_on) {
        let problem = "a node without [cluster] needs all roles, because there is no other node";
        report.refuse(config.cluster.is_none(), &format!("roles.{name}"), problem);
    }
    report.refuse(
        !roles.inbox && config.store.durability == StoreDurability::Volatile,
        "roles.inbox",
        "a node without storage may have to keep its clients' sessions itself: store.durability = \"volatile\" needs inbox = true",
    );
    if !roles.mqtt {
        let is_set = document.has("listener") && !config.listener.is_empty();
        report.refuse(is_set, "listener", "does nothing: roles.mqtt = false, so no client connects to this node");
        config.listener.clear();
    }
    if !roles.api {
        let is_set = document.has("admin.bind") && config.admin.bind.is_some();
        report.refuse(is_set, "admin.bind", "does nothing: roles.api = false, so there is no endpoint");
        config.admin.bind = None;
    }
    report.errors
}
