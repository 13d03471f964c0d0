//! The application message as the broker owns it, and the borrowed view through which it is encoded.

use crate::blob::Blob;
use crate::ids::PublisherKey;
use crate::time::Instant;
use alloc::boxed::Box;
use alloc::sync::Arc;

/// Quality of service [MQTT-4.3].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
#[repr(u8)]
pub enum QoS {
    /// At most once.
    AtMostOnce = 0,
    /// At least once.
    AtLeastOnce = 1,
    /// Exactly once.
    ExactlyOnce = 2,
}

impl QoS {
    /// The level for its two bits on the wire; 3 is reserved [MQTT-3.3.1-4].
    pub const fn from_bits(bits: u8) -> Option<Self> {
        match bits {
            0 => Some(Self::AtMostOnce),
            1 => Some(Self::AtLeastOnce),
            2 => Some(Self::ExactlyOnce),
            _ => None,
        }
    }
}

/// What the broker notes about a message. Shards, frames and records carry the bits without knowing what they mean.
///
/// A new flag takes one of the four *lasting* bits, which records keep. Release 0.5 cannot read them, so set such a
/// flag only when the lowest [level](crate::version::Levels) is `V0_6_FINISHED`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Flags(u8);

impl Flags {
    /// No flag.
    pub const NONE: Self = Self(0);
    /// It is a will, which later messages of any QoS must not overtake. Records do not keep this.
    pub const WILL: Self = Self(1 << 2);
    /// It was acknowledged before it fell due, so no receiver refuses it for lack of room. Records do not keep this.
    pub const DELAYED: Self = Self(1 << 3);

    const PROMISED: Self = Self::WILL.with(Self::DELAYED);
    const LASTING: u8 = 0xf0;

    /// Whether one of these flags is set.
    pub const fn has(self, flags: Self) -> bool {
        self.0 & flags.0 != 0
    }

    /// Sets these flags, too.
    #[must_use]
    pub const fn with(self, flags: Self) -> Self {
        Self(self.0 | flags.0)
    }

    /// Clears these flags.
    #[must_use]
    pub const fn without(self, flags: Self) -> Self {
        Self(self.0 & !flags.0)
    }

    /// The lasting flags, in the upper half of a byte.
    pub const fn lasting_bits(self) -> u8 {
        self.0 & Self::LASTING
    }

    /// Splits a byte into the lasting flags and its lower half.
    pub const fn split_lasting(byte: u8) -> (Self, u8) {
        (Self(byte & Self::LASTING), byte & !Self::LASTING)
    }
}

/// A borrowed message: what a decoded PUBLISH and a stored [`Message`] have in common.
#[derive(Clone, Copy, Debug)]
pub struct MessageView<'a> {
    /// Topic name, never empty, never with wildcards.
    pub topic: &'a str,
    /// The properties that are forwarded unaltered [MQTT5-3.3.2.3], already encoded and in their order: payload format,
    /// content type, response topic, correlation data, user properties. No length prefix; no expiry, alias or ids.
    pub properties: &'a [u8],
    /// Application payload. Empty while its blob has no bytes: see [`Self::payload_bytes`].
    pub payload: &'a [u8],
    /// Set if the payload is a blob.
    pub blob: Option<&'a Arc<Blob>>,
    /// Who has sent it, as [`id_of_user`](crate::client::ClientInfo::id_of_user). Empty unless a queue may need it.
    pub sender: &'a [u8],
    /// QoS the publisher used.
    pub qos: QoS,
    /// Retain flag as published.
    pub retain: bool,
    /// What the broker has noted about it.
    pub flags: Flags,
    /// When the message expires, if it does [MQTT5-3.3.2-5].
    pub expiry_at: Option<Instant>,
    /// Who published it.
    pub publisher: PublisherKey,
}

impl<'a> MessageView<'a> {
    /// A message without properties, sender, expiry and flags.
    pub const fn new(topic: &'a str, payload: &'a [u8], qos: QoS, publisher: PublisherKey) -> Self {
        Self {
            topic,
            properties: &[],
            payload,
            blob: None,
            sender: &[],
            qos,
            retain: false,
            flags: Flags::NONE,
            expiry_at: None,
            publisher,
        }
    }

    /// Whether the broker has accepted it earlier and nobody could send it again, so that no receiver may refuse it.
    pub const fn is_promised(&self) -> bool {
        self.flags.has(Flags::PROMISED)
    }

    /// The size of the payload, also if it is not loaded.
    #[inline]
    pub fn payload_bytes(&self) -> usize {
        self.blob.map_or(self.payload.len(), |blob| blob.id().size())
    }

    /// An owned copy whose payload is `blob`.
    pub fn with_blob(&self, blob: &Arc<Blob>) -> Arc<Message> {
        MessageView { blob: Some(blob), ..*self }.to_message()
    }

    /// An owned copy: two allocations, one for the header and one for topic, properties and payload together.
    /// A blob is shared, not copied.
    ///
    /// # Panics
    /// If the topic is longer than 65,535 bytes or the properties longer than 4 GiB, which no decoded packet can be.
    pub fn to_message(&self) -> Arc<Message> {
        let trailer = if self.sender.is_empty() { 0 } else { self.sender.len() + size_of::<usize>() };
        let payload = if self.blob.is_some() { &[] } else { self.payload };
        let bytes = self.topic.len() + self.properties.len() + payload.len() + trailer;
        let mut body = alloc::vec::Vec::with_capacity(bytes);
        body.extend_from_slice(self.topic.as_bytes());
        body.extend_from_slice(self.properties);
        body.extend_from_slice(payload);
        let has_sender = !self.sender.is_empty();
        if has_sender {
            body.extend_from_slice(self.sender);
            body.extend_from_slice(&self.sender.len().to_le_bytes());
        }
        Arc::new(Message {
            body: match self.blob {
                None => Body::Whole(body.into()),
                Some(blob) => Body::WithBlob(Box::new((body.into(), blob.clone()))),
            },
            topic_len: u16::try_from(self.topic.len()).expect("a topic name has a two-byte length"),
            properties_len: u32::try_from(self.properties.len()).expect("properties fit a packet"),
            qos: self.qos,
            bits: u8::from(self.retain) * RETAIN + u8::from(has_sender) * SENDER + self.flags.0,
            expiry_at: self.expiry_at,
            publisher: self.publisher,
        })
    }
}

/// A message the broker holds on to, shared between shards by reference count and never changed.
#[derive(Debug)]
pub struct Message {
    body: Body,
    properties_len: u32,
    topic_len: u16,
    qos: QoS,
    /// [`RETAIN`], [`SENDER`] and the [`Flags`].
    bits: u8,
    expiry_at: Option<Instant>,
    publisher: PublisherKey,
}

// Stored summaries of queues add up footprints, which include this size.
const _: () = assert!(size_of::<Message>() == 40);

/// Topic, properties, payload and sender.
#[derive(Debug)]
enum Body {
    Whole(Box<[u8]>),
    /// The bytes lack the payload.
    WithBlob(Box<(Box<[u8]>, Arc<Blob>)>),
}

impl core::ops::Deref for Body {
    type Target = [u8];

    #[inline]
    fn deref(&self) -> &[u8] {
        match self {
            Self::Whole(bytes) => bytes,
            Self::WithBlob(both) => {
                core::hint::cold_path();
                &both.0
            }
        }
    }
}

const RETAIN: u8 = 1;
/// The body ends with the sender and its length. Messages without one pay nothing for it.
const SENDER: u8 = 2;

impl Message {
    /// The size of the loaded message, for budgets and quotas. The sender does not count, because a session's
    /// record lacks it, and the message must have the same size when it is read back.
    #[inline]
    pub fn footprint_bytes(&self) -> usize {
        self.own_bytes() + self.blob_bytes()
    }

    /// The part of the footprint that is a blob.
    #[inline]
    pub fn blob_bytes(&self) -> usize {
        self.blob().map_or(0, |blob| blob.id().size())
    }

    /// The part of the footprint that is not in memory, because its blob has no bytes.
    #[inline]
    pub fn unloaded_bytes(&self) -> usize {
        self.blob().filter(|blob| blob.bytes().is_none()).map_or(0, |blob| blob.id().size())
    }

    /// The footprint without a blob.
    #[inline]
    pub fn own_bytes(&self) -> usize {
        self.split_sender(&self.body).0.len() + size_of::<Self>() + 2 * size_of::<usize>()
    }

    /// The topic name.
    pub fn topic(&self) -> &str {
        // The first `topic_len` bytes were copied from a `str` and are never changed.
        smoothutf8::from_utf8(self.topic_bytes()).expect("copied from a str")
    }

    /// The topic name, without the cost of checking it again.
    #[inline]
    pub fn topic_bytes(&self) -> &[u8] {
        &self.body[..self.topic_len as usize]
    }

    /// The QoS that the publisher used.
    pub const fn qos(&self) -> QoS {
        self.qos
    }

    /// The retain flag as published.
    pub const fn retain(&self) -> bool {
        self.bits & RETAIN != 0
    }

    /// What the broker has noted about it.
    pub const fn flags(&self) -> Flags {
        Flags(self.bits & !(RETAIN | SENDER))
    }

    /// See [`Flags::WILL`].
    pub const fn is_will(&self) -> bool {
        self.flags().has(Flags::WILL)
    }

    /// See [`MessageView::is_promised`].
    pub const fn is_promised(&self) -> bool {
        self.flags().has(Flags::PROMISED)
    }

    /// Who published it.
    pub const fn publisher(&self) -> PublisherKey {
        self.publisher
    }

    /// When the message expires, if it does.
    pub const fn expiry_at(&self) -> Option<Instant> {
        self.expiry_at
    }

    /// The payload, if it is a blob.
    #[inline]
    pub fn blob(&self) -> Option<&Arc<Blob>> {
        match &self.body {
            Body::Whole(_) => None,
            Body::WithBlob(both) => Some(&both.1),
        }
    }

    /// The same message without the bytes of its blob. It stays so, whoever loads that blob.
    pub fn unloaded(self: &Arc<Self>) -> Arc<Self> {
        self.blob().map_or_else(|| self.clone(), |blob| self.view().with_blob(&Blob::pending(blob.id())))
    }

    /// The size of the payload, also if it is not loaded.
    pub fn payload_bytes(&self) -> usize {
        self.blob().map_or_else(|| self.payload().len(), |blob| blob.id().size())
    }

    /// The payload. Empty while its blob has no bytes.
    #[inline]
    pub fn payload(&self) -> &[u8] {
        if let Some(blob) = self.blob() {
            return blob.bytes().map_or(&[], |bytes| bytes);
        }
        self.split_sender(&self.body[self.topic_len as usize + self.properties_len as usize..]).0
    }

    /// Splits the end of the body into payload and sender.
    #[inline]
    fn split_sender<'a>(&self, end: &'a [u8]) -> (&'a [u8], &'a [u8]) {
        if self.bits & SENDER == 0 {
            return (end, &[]);
        }
        let (both, length) = end.split_last_chunk().expect("the flag says so");
        both.split_at(both.len() - usize::from_le_bytes(*length))
    }

    /// The borrowed view of this message.
    #[inline]
    pub fn view(&self) -> MessageView<'_> {
        let (topic, rest) = self.body.split_at(self.topic_len as usize);
        let (properties, end) = rest.split_at(self.properties_len as usize);
        let (payload, sender) = self.split_sender(end);
        MessageView {
            topic: smoothutf8::from_utf8(topic).expect("copied from a str"),
            properties,
            payload: if self.blob().is_some() { self.payload() } else { payload },
            blob: self.blob(),
            sender,
            qos: self.qos,
            retain: self.retain(),
            flags: self.flags(),
            expiry_at: self.expiry_at,
            publisher: self.publisher,
        }
    }
}
