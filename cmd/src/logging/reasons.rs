//! Finds the file and line of the limit or rule that caused an event.

use crate::acl::AclAuthorizer;
use crate::config::{Lines, Loaded};
use bifro_core::event::{Event, EventKind, Setting};
use bifro_core::plugin::Action;
use std::sync::Arc;

/// Knows which settings of tenants do not come from the file.
pub(crate) trait Overridden: Send + Sync + std::fmt::Debug {
    /// What has set this key, unless it is the file.
    fn by(&self, tenant: &str, key: &str) -> Option<String>;
}

/// The parts of the current configuration that events refer to.
#[derive(Debug, Default)]
pub struct Reasons {
    file: String,
    lines: Lines,
    listeners: Vec<String>,
    pub(super) acl: Arc<AclAuthorizer>,
    overridden: Option<Arc<dyn Overridden>>,
}

impl Reasons {
    /// Builds it from the configuration, the listeners' names and the access rules.
    pub fn new(loaded: &Loaded, listeners: Vec<String>, acl: Arc<AclAuthorizer>) -> Self {
        Self { file: loaded.source.to_string(), lines: loaded.lines.clone(), listeners, acl, overridden: None }
    }

    /// Adds the settings of tenants from other sources.
    pub(crate) fn with(self, overridden: Arc<dyn Overridden>) -> Self {
        Self { overridden: Some(overridden), ..self }
    }

    /// A listener's name.
    pub(super) fn listener(&self, index: u16) -> Option<&str> {
        self.listeners.get(usize::from(index)).map(String::as_str)
    }

    /// The limit or rule behind `event`, with file and line where it has any.
    pub(super) fn behind(&self, event: &Event) -> Option<String> {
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
        let stated = keys.iter().find_map(|key| Some(format!("{}: {key}", self.lines.origin(&self.file, key)?)));
        stated.unwrap_or_else(|| format!("{} (default)", keys.last().map_or("", String::as_str)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::Source;
    use bifro_core::client::{ClientInfo, Transport, Version};

    fn event(setting: &'static Setting) -> Event {
        let client = ClientInfo {
            tenant: "acme".into(),
            user: "u".into(),
            client_id: "c".into(),
            version: Version::V5,
            transport: Transport::Tcp,
            peer: None,
            rules: [].into(),
            expires_at: None,
        };
        Event::of(EventKind::BadPacket, Some(&Arc::new(client)), "").because_of(setting)
    }

    #[test]
    fn a_limit_is_named_with_the_line_that_sets_it() {
        let text = "[[listener]]\nprotocol = \"tcp\"\nbind = \"127.0.0.1:1\"\nconnections_max = 2\n\
                    [tenant_defaults]\nreceive_maximum = 5\npayload_bytes_max = 10\n[tenant.acme]\npayload_bytes_max = 20\n";
        let loaded = Loaded::parse(text, Source::File("/etc/node.toml".into())).expect("in order");
        let reasons = Reasons::new(&loaded, vec!["tcp 127.0.0.1:1".to_owned()], Arc::default());
        let behind = |setting| reasons.behind(&event(setting)).expect("a setting");
        assert_eq!(
            behind(&Setting::Tenant("payload_bytes_max")),
            "/etc/node.toml:9: tenant.acme.payload_bytes_max",
            "the tenant's own"
        );
        assert_eq!(behind(&Setting::Tenant("receive_maximum")), "/etc/node.toml:6: tenant_defaults.receive_maximum");
        assert_eq!(behind(&Setting::Tenant("will_bytes_max")), "tenant_defaults.will_bytes_max (default)");
        assert_eq!(behind(&Setting::Listener("connections_max")), "/etc/node.toml:4: listener[0].connections_max");
        assert_eq!(behind(&Setting::Node("node.memory_budget_mib")), "node.memory_budget_mib (default)");
        assert_eq!(reasons.listener(0), Some("tcp 127.0.0.1:1"));
    }
}
