//! Finds the file and line of the limit or rule that caused an event.

use super::Lines;
use bifro_access::acl::AclAuthorizer;
use bifro_core::event::{Event, EventKind, Setting};
use bifro_core::plugin::Action;
use std::sync::Arc;

/// Knows which settings of tenants do not come from the file.
pub trait Overridden: Send + Sync + std::fmt::Debug {
    /// What has set this key, unless it is the file.
    fn by(&self, tenant: &str, key: &str) -> Option<String>;
}

/// Where the keys of a configuration were set.
#[derive(Debug, Default)]
pub struct Origins {
    pub file: String,
    pub lines: Lines,
}

/// The parts of the current configuration that events refer to.
#[derive(Debug, Default)]
pub struct Reasons {
    origins: Origins,
    listeners: Vec<String>,
    pub(super) acl: Arc<AclAuthorizer>,
    overridden: Option<Arc<dyn Overridden>>,
}

impl Reasons {
    /// Builds it from the configuration, the listeners' names and the access rules.
    pub fn new(origins: impl Into<Origins>, listeners: Vec<String>, acl: Arc<AclAuthorizer>) -> Self {
        Self { origins: origins.into(), listeners, acl, overridden: None }
    }

    /// Adds the settings of tenants from other sources.
    pub fn with(self, overridden: Arc<dyn Overridden>) -> Self {
        Self { overridden: Some(overridden), ..self }
    }

    /// A listener's name.
    pub fn listener(&self, index: u16) -> Option<&str> {
        self.listeners.get(usize::from(index)).map(String::as_str)
    }

    /// The limit or rule behind `event`, with file and line where it has any.
    pub fn behind(&self, event: &Event) -> Option<String> {
        if let Some(setting) = event.setting {
            return Some(self.place_of(*setting, event));
        }
        let action = match event.kind {
            // A refused client has a topic if its will is the reason.
            EventKind::PubActionDisallow | EventKind::NotAuthorizedClient => Action::Publish,
            EventKind::SubActionDisallow | EventKind::SubRevoked => Action::Subscribe,
            _ => return None,
        };
        self.acl.explain(event.client.as_deref()?, action, event.topic.as_deref()?)
    }

    fn place_of(&self, setting: Setting, event: &Event) -> String {
        let keys = match setting {
            // The API may have set it, so it has no place in the file.
            Setting::Node(key @ "max_mib") => return format!("the queue's {key}"),
            Setting::Node(key) => vec![key.to_owned()],
            Setting::Listener(key) => {
                let listener = event.unauthenticated.as_ref().map_or(0, |unauthenticated| unauthenticated.listener);
                vec![format!("listener[{listener}].{key}")]
            }
            Setting::Tenant(key) => {
                if let Some(source) = event.tenant().and_then(|tenant| self.overridden.as_ref()?.by(tenant, key)) {
                    return format!("{source}: {key}");
                }
                let own = event.tenant().map(|tenant| format!("tenant.{tenant}.{key}"));
                own.into_iter().chain([format!("tenant_defaults.{key}")]).collect()
            }
        };
        let Origins { file, lines } = &self.origins;
        let stated = keys.iter().find_map(|key| Some(format!("{}: {key}", lines.origin(file, key)?)));
        stated.unwrap_or_else(|| format!("{} (default)", keys.last().map_or("", String::as_str)))
    }
}
