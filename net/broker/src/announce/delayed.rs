//! Publishes a message for `$delayed/N/TOPIC` when its range says that it is due. [`Hub::publish`] has sent it there.

use super::rights::right_to_publish;
use crate::hub::port::Awaited;
use crate::hub::{Hub, Source};
use crate::publish::Principal;
use bifro_core::blob::BlobBytes;
use bifro_core::delayed::{DelayedMessage, DueMessage};
use bifro_core::event::{Event as Report, EventKind};
use bifro_core::ids::TenantIdx;
use bifro_core::message::{Flags, MessageView, QoS};
use bifro_core::plugin::Remnant;
use bifro_core::ports::InternalState;

/// Publishes a message that is due, or drops it.
pub(crate) fn decide(hub: &mut Hub, due: Box<DueMessage>) {
    let DueMessage { delayed: DelayedMessage { client, message, .. }, expiry_at, stored } = &*due;
    match right_to_publish(hub, client, message, Remnant::DelayedMessage) {
        Err(why) => discard(hub, &due, why),
        Ok(_) if expiry_at.is_some_and(|at| at <= hub.clients.now) => {
            discard(hub, &due, "it is overdue, and its Message Expiry Interval has passed");
        }
        Ok(_) if stored.is_repeated && message.qos() == QoS::AtMostOnce => {
            discard(hub, &due, "it has QoS 0, and may have been sent before a failure");
        }
        Ok(tenant) if message.blob().is_some() => {
            let message = message.clone();
            let req = hub.services.expect(Awaited::DelayedBlob(tenant, due));
            hub.services.ask().load_blob(hub.clients.now, req, &message, None, true);
        }
        Ok(tenant) => publish(hub, tenant, &due, message.payload()),
    }
}

/// The blob of a due message is loaded, or no node has it.
pub(crate) fn blob_loaded(hub: &mut Hub, tenant: TenantIdx, due: &DueMessage, bytes: Option<BlobBytes>) {
    match bytes {
        // The next leader has it.
        _ if hub.services.peek().internal_state(due.stored) == InternalState::Gone => {}
        Some(payload) => publish(hub, tenant, due, &payload),
        None => discard(hub, due, "no node has its payload any more"),
    }
}

fn publish(hub: &mut Hub, tenant: TenantIdx, due: &DueMessage, payload: &[u8]) {
    let DueMessage { delayed: DelayedMessage { client, received_at, message, .. }, expiry_at, stored } = due;
    let flags = message.flags().with(Flags::DELAYED);
    let view = &MessageView { payload, blob: None, expiry_at: *expiry_at, flags, ..message.view() };
    hub.clients.metrics.delayed_published.add(1);
    hub.clients.work += 1;
    hub.clients.observe_message(tenant, Some(client), view);
    hub.publish_dated(Source::Broker(Principal::Range(*stored)), tenant, client, view, *received_at);
}

fn discard(hub: &mut Hub, due: &DueMessage, why: &str) {
    let DueMessage { delayed: DelayedMessage { client, message, .. }, stored, .. } = due;
    let detail = format!("a delayed message is dropped: {why}");
    hub.clients.metrics.dropped_delayed.add(1);
    hub.clients.report(&Report::of(EventKind::PubDistError, Some(client), detail).on(message.topic()));
    hub.services.ask().vacate_internal(hub.clients.now, *stored);
}
