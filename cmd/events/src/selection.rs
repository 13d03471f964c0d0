//! Selects clients for a list of the API. The shards check each connection.

use bifro_api_types::clients::Selector;
use bifro_core::admin::Selection;
use bifro_core::client::ClientInfo;
use bifro_mqtt::topic::{ParsedFilter, TopicLimits, filter_matches};
use std::net::SocketAddr;

pub fn address_of(client: &ClientInfo) -> Option<String> {
    client.peer.map(|peer| SocketAddr::new(peer.ip.to_canonical(), peer.port).to_string())
}

/// The conditions that the shards check.
#[derive(Debug)]
pub struct Selected(pub Selector);

impl Selection for Selected {
    fn has_client(&self, client: &ClientInfo) -> bool {
        let is = |wanted: &Option<String>, found: &str| wanted.as_deref().is_none_or(|wanted| wanted == found);
        is(&self.0.client_id, &client.client_id)
            && is(&self.0.tenant, &client.tenant)
            && is(&self.0.user, &client.user)
            && self.0.id_prefix.as_deref().is_none_or(|prefix| client.client_id.starts_with(prefix))
            && self.0.protocol.is_none_or(|protocol| protocol == client.version.into())
            && self.0.address.is_none_or(|network| client.peer.is_some_and(|peer| network.contains(peer.ip)))
    }

    fn needs_subscription(&self) -> bool {
        self.0.filter.is_some() || self.0.topic.is_some()
    }

    fn has_subscription(&self, full: &str) -> bool {
        let plain = || ParsedFilter::parse(full, &TopicLimits::HARD).map_or(full, |parsed| parsed.filter);
        self.0.filter.as_deref().is_none_or(|filter| filter == full || filter == plain())
            && self.0.topic.as_deref().is_none_or(|topic| filter_matches(plain(), topic))
    }
}
