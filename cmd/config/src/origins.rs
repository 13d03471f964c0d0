//! Tells the log where the keys of a configuration were set.

use super::Loaded;
use bifro_events::logging::Origins;

impl From<&Loaded> for Origins {
    fn from(loaded: &Loaded) -> Self {
        Self { file: loaded.source.to_string(), lines: loaded.lines.clone() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Source;
    use bifro_core::client::{ClientInfo, Transport, Version};
    use bifro_core::event::{Event, EventKind, Setting};
    use bifro_events::logging::Reasons;
    use std::sync::Arc;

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
            credentials: Default::default(),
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
