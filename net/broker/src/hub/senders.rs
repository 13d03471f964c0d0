//! Adds to a message who has sent it: for queues, and for subscribers if the tenant has `sender_properties`.

use crate::Broker;
use crate::publish::Event;
use bifro_core::client::Client;
use bifro_core::ids::{Slot, TenantIdx};
use bifro_core::message::MessageView;
use bifro_core::time::Instant;
use bifro_mqtt::session::PublishToken;
use std::io::Write;
use std::time::{Duration, UNIX_EPOCH};

/// Buffers for the parts of a message that name its sender.
#[derive(Debug, Default)]
pub(crate) struct SenderBuffers {
    sender: Vec<u8>,
    properties: Vec<u8>,
}

/// Appends the properties of the [sender](bifro_mqtt::sender).
pub(crate) fn append_sender(properties: &mut Vec<u8>, received_at_us: u64, client_id: &str, user: &str) {
    let mut time = [0; "2026-03-01T12:00:00.000Z".len()];
    // Only a time after the year 9999 fails, and stays empty.
    let written = write!(
        &mut time[..],
        "{}",
        humantime::format_rfc3339_millis(UNIX_EPOCH + Duration::from_micros(received_at_us))
    );
    let time = written.ok().and_then(|()| str::from_utf8(&time).ok()).unwrap_or_default();
    bifro_mqtt::sender::append(properties, time, client_id, user);
}

impl Broker {
    #[inline(always)]
    pub(crate) fn may_need_sender(&self, tenant: TenantIdx, topic: &str) -> bool {
        self.queues.hooks.is_some()
            || self.clients.tenants.ctx(tenant).settings.sender_properties
            || topic.starts_with('$')
    }

    /// Calls `route` with a new message as its receivers need it: in an envelope if it is delayed, and otherwise with
    /// its sender. Returns false if its delay is invalid.
    #[inline(never)]
    pub(crate) fn with_sender(
        &mut self,
        (tenant, client): (TenantIdx, &Client),
        view: &MessageView<'_>,
        route: impl FnOnce(&mut Self, &MessageView<'_>),
    ) -> bool {
        if let Some(parsed) = self.clients.cx(tenant).delay_of(view.topic) {
            return self.with_envelope(client, parsed, view, route);
        }
        self.with_sender_at((tenant, client), self.clocks.agreed().date(self.now), view, route);
        true
    }

    /// Calls `route` with a message that names its sender, if anybody needs that.
    pub(crate) fn with_sender_at(
        &mut self,
        (tenant, client): (TenantIdx, &Client),
        received_at: Instant,
        view: &MessageView<'_>,
        route: impl FnOnce(&mut Self, &MessageView<'_>),
    ) {
        let (mut buffers, mut view) = (std::mem::take(&mut self.senders), *view);
        let SenderBuffers { sender, properties } = &mut buffers;
        if self.queues.hooks.is_some() {
            sender.clear();
            [&*client.client_id, "\0", &*client.user].iter().for_each(|part| sender.extend_from_slice(part.as_bytes()));
            view.sender = sender;
        }
        if self.clients.tenants.ctx(tenant).settings.sender_properties {
            bifro_mqtt::sender::copy_others(view.properties, properties);
            append_sender(properties, received_at.as_micros(), &client.client_id, &client.user);
            view.properties = properties;
        }
        route(self, &view);
        self.senders = buffers;
    }

    /// Routes a client's publish with its sender.
    #[inline(never)]
    pub(crate) fn publish_with_sender(&mut self, slot: Slot, view: &MessageView<'_>, token: Option<PublishToken>) {
        let Some((client, tenant)) = self.clients.identity(slot) else { return };
        let waiter = token.map(|token| (slot, token));
        // The session has checked the delay.
        self.with_sender((tenant, &client), view, |this, view| {
            this.route(Event::Publish { tenant, view, retain_for: view.retain.then_some(&client), waiter })
        });
    }
}
