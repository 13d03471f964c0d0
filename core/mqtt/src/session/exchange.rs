//! The messages that pass through a session: publishes to route, and deliveries to send.

use alloc::boxed::Box;
use alloc::rc::Rc;
use bifro_core::event::DropReason;
use bifro_core::ids::{InboxSeq, PublisherKey};
use bifro_core::message::{MessageView, QoS};
use bifro_core::ports::{GroupName, PortError};
use bifro_core::time::Instant;
use core::num::NonZeroU32;

/// A PUBLISH that passed all checks and should be routed. It is the only output that borrows from the packet, so the
/// payload is copied only if it must be kept.
///
/// It has no `Cow` or other enum with data: those move through memory, which stalls the processor for every message.
#[derive(Debug)]
pub struct PublishRequest<'p> {
    pub(super) topic: &'p str,
    /// Replaces `topic` if the client sent only an alias.
    pub(super) aliased_topic: Option<Rc<str>>,
    pub(super) properties: &'p [u8],
    /// Replaces `properties` if those to forward were not adjacent.
    pub(super) joined_properties: Option<Box<[u8]>>,
    /// Payload.
    pub payload: &'p [u8],
    /// QoS.
    pub qos: QoS,
    /// Retain flag: the message (or its absence, if the payload is empty) is to be retained.
    pub retain: bool,
    /// Expiry.
    pub expiry_at: Option<Instant>,
    /// For [`Session::handle_published`](super::Session::handle_published); none for QoS 0, which nobody waits for.
    pub token: Option<PublishToken>,
}

impl PublishRequest<'_> {
    /// The message to route.
    #[inline]
    pub fn view(&self, publisher: PublisherKey) -> MessageView<'_> {
        let topic = self.aliased_topic.as_deref().unwrap_or(self.topic);
        let properties = self.joined_properties.as_deref().unwrap_or(self.properties);
        let plain = MessageView::new(topic, self.payload, self.qos, publisher);
        MessageView { properties, retain: self.retain, expiry_at: self.expiry_at, ..plain }
    }
}

/// Correlates a QoS 1 or 2 publish with its completion.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct PublishToken(pub u32);

/// How routing a publish ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Published {
    /// Every receiver has accepted it.
    Done {
        /// The topic has subscribers.
        matched: bool,
    },
    /// Refused or timed out. MQTT 5 clients receive 0x97 or 0x83. MQTT 3.x clients get no acknowledgement, and retry.
    Failed(PortError),
}

/// How a message is to be delivered to this session.
#[derive(Clone, Copy, Debug)]
pub struct Delivery<'a> {
    /// QoS: the lower of publish and subscription.
    pub qos: QoS,
    /// Retain flag.
    pub retain: bool,
    /// Ids of all subscriptions that matched.
    pub subscription_ids: &'a [NonZeroU32],
    /// Check the permission for this topic again.
    pub check: bool,
    /// Sequence number in the inbox, for persistent sessions.
    pub seq: Option<InboxSeq>,
    /// The shared subscription (filter without prefix, group) through which it came.
    pub shared: Option<(&'a str, &'a GroupName)>,
}

/// The outcome of a delivery.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Delivered {
    /// On the wire.
    Sent,
    /// In the session's queue.
    Queued,
    /// Dropped, and counted.
    Dropped(DropReason),
}
