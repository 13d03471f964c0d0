//! Applies the conditions that select clients.

use super::access::Permissions;
use super::local::Local;
use bifro_api_types::Problem;
use bifro_api_types::clients::{ClientName, ClientQuery, Selector};
use bifro_api_types::keys::Principal;
use bifro_core::admin::{Scan, Selection, SessionKey};
use bifro_core::client::ClientInfo;
use bifro_core::ids::TenantIdx;
use bifro_core::limits::TOPIC_LEVELS_HARD_MAX;
use bifro_core::settings::{Quota, QuotaLimits, TenantSettings};
use bifro_core::tenant::TenantCtx;
use bifro_mqtt::topic::{ParsedFilter, TopicLimits, check_name, filter_matches};
use std::net::SocketAddr;
use std::sync::Arc;

/// What MQTT itself allows. A tenant's limits may have been higher when a topic was first used.
pub(super) const ANY_TOPIC: TopicLimits =
    TopicLimits { bytes_max: 65_535, levels_max: TOPIC_LEVELS_HARD_MAX, level_bytes_max: 65_535 };

pub(super) fn address_of(client: &ClientInfo) -> Option<String> {
    client.peer.map(|peer| SocketAddr::new(peer.ip.to_canonical(), peer.port).to_string())
}

/// Checks the conditions, and restricts them to what `who` may see.
pub(super) fn restrict(selector: Selector, who: &Principal) -> Result<Selector, Problem> {
    if let Some(topic) = &selector.topic {
        check_name(topic, &ANY_TOPIC).map_err(|error| Problem::invalid("topic", error.to_string()))?;
    }
    Ok(Selector { tenant: who.scope(selector.tenant)?, ..selector })
}

/// The name of one client that `who` may see.
pub(super) fn resolve(query: ClientQuery, who: &Principal) -> Result<ClientName, Problem> {
    Ok(ClientName { tenant: who.tenant(query.tenant)?, client_id: query.client_id, user: query.user })
}

pub(super) fn scan(selector: &Selector, from: u32, limit: usize, lists_subscriptions: bool) -> Scan {
    Scan { selection: Arc::new(Selected(selector.clone())), from, limit, lists_subscriptions }
}

/// The conditions that the shards leave to the admin thread.
pub(super) fn has_state(selector: &Selector, is_connected: bool, queued: usize) -> bool {
    selector.connected.is_none_or(|wanted| wanted == is_connected) && queued >= selector.queued_min.unwrap_or(0)
}

pub(super) fn session_key(local: &Local, name: &ClientName) -> SessionKey {
    // A question must not create a tenant. One that is unknown here has no session here, under any index.
    let tenant = local.registry.find(&name.tenant).unwrap_or_else(|| {
        let (settings, quota) = (TenantSettings::default(), Arc::new(Quota::new(&QuotaLimits::default())));
        Arc::new(TenantCtx { idx: TenantIdx(u32::MAX), name: name.tenant.as_str().into(), settings, quota })
    });
    SessionKey { tenant, client_id: name.client_id.as_str().into(), user: name.user.as_deref().map(Box::from) }
}

/// The conditions that the shards check.
#[derive(Debug)]
struct Selected(Selector);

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
        let plain = || ParsedFilter::parse(full, &ANY_TOPIC).map_or(full, |parsed| parsed.filter);
        self.0.filter.as_deref().is_none_or(|filter| filter == full || filter == plain())
            && self.0.topic.as_deref().is_none_or(|topic| filter_matches(plain(), topic))
    }
}
