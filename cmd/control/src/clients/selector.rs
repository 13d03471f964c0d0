//! Applies the conditions that select clients.

use crate::Answer;
use crate::keys::Permissions;
use crate::local::Local;
use bifro_api_types::Problem;
use bifro_api_types::clients::{ClientName, ClientQuery, Selector};
use bifro_api_types::keys::Principal;
use bifro_core::admin::{Scan, SessionKey};
use bifro_core::ids::TenantIdx;
use bifro_core::settings::{Quota, QuotaLimits, TenantSettings};
use bifro_core::tenant::TenantCtx;
use bifro_events::selection::Selected;
use bifro_mqtt::topic::{TopicLimits, check_name};
use std::sync::Arc;

/// Checks the conditions, and restricts them to what `who` may see.
pub(crate) fn restrict(selector: Selector, who: &Principal) -> Answer<Selector> {
    if let Some(topic) = &selector.topic {
        check_name(topic, &TopicLimits::HARD).map_err(|error| Problem::invalid("topic", error.to_string()))?;
    }
    Ok(Selector { tenant: who.scope(selector.tenant)?, ..selector })
}

/// The name of one client that `who` may see.
pub(crate) fn resolve(query: ClientQuery, who: &Principal) -> Answer<ClientName> {
    Ok(ClientName { tenant: who.tenant(query.tenant)?, client_id: query.client_id, user: query.user })
}

pub(crate) fn scan(selector: &Selector, from: u32, limit: usize, lists_subscriptions: bool) -> Scan {
    Scan { selection: Arc::new(Selected(selector.clone())), from, limit, lists_subscriptions }
}

/// The conditions that the shards leave to the admin thread.
pub(crate) fn has_state(selector: &Selector, is_connected: bool, queued: usize) -> bool {
    selector.connected.is_none_or(|wanted| wanted == is_connected) && queued >= selector.queued_min.unwrap_or(0)
}

pub(crate) fn session_key(local: &Local, name: &ClientName) -> SessionKey {
    // A question must not create a tenant. One that is unknown here has no session here, under any index.
    let tenant = local.registry.find(&name.tenant).unwrap_or_else(|| {
        let (settings, quota) = (TenantSettings::default(), Arc::new(Quota::new(&QuotaLimits::default())));
        Arc::new(TenantCtx { idx: TenantIdx(u32::MAX), name: name.tenant.as_str().into(), settings, quota })
    });
    SessionKey { tenant, client_id: name.client_id.as_str().into(), user: name.user.as_deref().map(Box::from) }
}
