//! Decides whether a will or a delayed message may still be published. Rights may have ended while it waited.

use crate::hub::Hub;
use bifro_core::client::Client;
use bifro_core::ids::TenantIdx;
use bifro_core::message::Message;
use bifro_core::plugin::{Action, Manner, Remnant};

/// The tenant in which a client may publish a message now, or why it may not.
pub(crate) fn right_to_publish(
    hub: &mut Hub,
    client: &Client,
    message: &Message,
    remnant: Remnant,
) -> Result<TenantIdx, &'static str> {
    if let Some(revocation) = hub.clients.authorizer.revocation(client, remnant) {
        return Err(revocation);
    }
    // Delayed messages wait during a suspension. One that had begun before it goes on.
    let is_will = remnant == Remnant::Will;
    let tenant = hub.intern_tenant(&client.tenant).filter(|tenant| !(is_will && tenant.settings.suspended));
    let tenant = tenant.ok_or("the tenant is suspended")?.idx;
    let (topic, manner) =
        (hub.clients.cx(tenant).target_of(message.topic()), Manner::message(message.qos(), message.retain()));
    let is_allowed = hub.clients.authorizer.permits(client, Action::Publish, topic, manner);
    is_allowed.then_some(tenant).ok_or("no permission to publish to the topic")
}
