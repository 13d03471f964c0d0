//! Adds to a message who has sent it: for queues, and for subscribers if the tenant has `sender_properties`.

use bifro_core::client::Client;
use bifro_core::message::MessageView;
use bifro_core::tenant::TenantCtx;
use bifro_core::time::Instant;
use std::io::Write;
use std::time::{Duration, UNIX_EPOCH};

/// Names the senders of messages.
#[derive(Debug, Default)]
pub(crate) struct Senders {
    /// A queue needs the sender of each message.
    pub(crate) has_queues: bool,
    // Buffers for the parts of the current message.
    sender: Vec<u8>,
    properties: Vec<u8>,
}

impl Senders {
    /// The message with its sender, if anybody needs that.
    #[inline]
    pub(super) fn stamp<'a>(
        &'a mut self,
        tenant: &TenantCtx,
        client: &Client,
        received_at: Instant,
        mut view: MessageView<'a>,
    ) -> MessageView<'a> {
        let Self { has_queues, sender, properties } = self;
        if *has_queues {
            sender.clear();
            [&*client.client_id, "\0", &*client.user].iter().for_each(|part| sender.extend_from_slice(part.as_bytes()));
            view.sender = sender;
        }
        if tenant.settings.sender_properties {
            bifro_mqtt::sender::copy_others(view.properties, properties);
            append_sender(properties, received_at.as_micros(), &client.client_id, &client.user);
            view.properties = properties;
        }
        view
    }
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
