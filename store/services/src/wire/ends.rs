//! The two ends of a link, as the [wire format](mod@bifro_core::wire) needs them. Messages and clients travel as
//! [records](bifro_range::record).

use bifro_core::client::{Client, ClientInfo};
use bifro_core::ids::TenantIdx;
use bifro_core::message::Message;
use bifro_core::ports::{RetainedMessage, Via};
use bifro_core::tenant::TenantName;
use bifro_core::time::Instant;
use bifro_core::version::LinkVersion;
use bifro_core::wire::{Sink, Source, Wire};
use bifro_range::record::{decode_client, decode_message, encode_client, encode_message};
use bifro_range::retain::{Replica, Version};
use std::sync::Arc;

pub(super) struct Encoder {
    pub(super) bytes: Vec<u8>,
    pub(super) version: LinkVersion,
    pub(super) now: Option<Instant>,
}

impl Sink for Encoder {
    fn buffer(&mut self) -> &mut Vec<u8> {
        &mut self.bytes
    }

    fn version(&self) -> LinkVersion {
        self.version
    }

    fn now(&self) -> Instant {
        self.now.expect("a message with a time is sent with `send_remote_at`")
    }

    fn message(&mut self, message: &Message) {
        encode_message(message, self.now()).put(self);
    }

    fn client(&mut self, client: &ClientInfo) {
        encode_client(client).put(self);
    }

    fn retained(&mut self, retained: &RetainedMessage) {
        Replica { retained: retained.clone(), version: Version::OLDEST }.encode(self.now()).put(self);
    }
}

/// When and how a message has arrived.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Arrival<'a> {
    pub(crate) now: Instant,
    pub(crate) via: Via,
    pub(crate) tenant: Option<TenantIdx>,
    /// `None` also if this shard does not know the tenant.
    pub(crate) tenant_name: Option<&'a TenantName>,
}

pub(super) struct Decoder<'a> {
    pub(super) rest: &'a [u8],
    pub(super) version: LinkVersion,
    pub(super) arrival: Arrival<'a>,
}

impl Source for Decoder<'_> {
    fn rest(&self) -> &[u8] {
        self.rest
    }

    fn bytes(&mut self, count: usize) -> Option<&[u8]> {
        self.rest.split_off(..count)
    }

    fn version(&self) -> LinkVersion {
        self.version
    }

    fn now(&self) -> Instant {
        self.arrival.now
    }

    fn via(&self) -> Via {
        self.arrival.via
    }

    fn tenant(&self) -> Option<TenantIdx> {
        self.arrival.tenant
    }

    fn tenant_name(&self) -> Option<&TenantName> {
        self.arrival.tenant_name
    }

    fn message(&mut self) -> Option<Arc<Message>> {
        let now = self.now();
        decode_message(self.byte_list()?, now).ok()
    }

    fn client(&mut self) -> Option<Client> {
        decode_client(self.byte_list()?).ok()
    }

    fn retained(&mut self) -> Option<RetainedMessage> {
        let now = self.now();
        Replica::decode(self.byte_list()?, now).ok().map(|replica| replica.retained)
    }
}
