//! Records what clients sent and received, and checks it against the broker's guarantees.
//!
//! The [`Checker`] compares [`Event`]s with [`Promise`]s, and finds every [`Violation`]. It is pure: no sockets, no
//! clock. A test gives it the events as they occur, or keeps them in a [`History`], which can also explain a violation.
//!
//! # Model
//! A *stream* is what one publisher sends to one topic, numbered from 0. An *audience* is one subscriber, or all
//! members of one shared group together. Rules, per audience and stream:
//! - what the broker has acknowledged arrives and is kept (unless the promise is at most once);
//! - first deliveries have increasing numbers, if the promise has an [`Order`] [MQTT-4.6.0-6];
//! - duplicates occur only where MQTT allows them: never at QoS 2; at QoS 1 with DUP set [MQTT-3.3.1-1] or after a
//!   group member left with the message; at QoS 0 and 1 after the publisher resent it as a new message, which happens
//!   only for an unacknowledged QoS 1 publish; at QoS 1 also after a failure ([`Guarantee::AtLeastOnceUnmarked`]);
//! - nothing arrives that was not published before, or that nobody promised.
//!
//! Per client id: once two connections both have their CONNACK, at most one of them is served for later requests.

mod check;
#[cfg(test)]
mod tests;

pub use check::{Checker, Counts, Violation, check};

use bifro_core::message::QoS;

/// Identifies a message by stream and sequence number.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct Mark {
    /// The stream.
    pub stream: u32,
    /// Its sequence number, from 0.
    pub seq: u32,
}

impl Mark {
    /// Bytes of a mark at the start of a payload.
    pub const BYTES: usize = 8;

    /// A payload of `length` bytes (at least [`Mark::BYTES`]): the mark, followed by a filler derived from it.
    pub fn payload(self, length: usize) -> Vec<u8> {
        let mut payload = Vec::with_capacity(length.max(Self::BYTES));
        payload.extend_from_slice(&self.stream.to_be_bytes());
        payload.extend_from_slice(&self.seq.to_be_bytes());
        payload.resize(length.max(Self::BYTES), self.filler());
        payload
    }

    /// The mark in a payload, or `None` if the payload is truncated or its filler is wrong.
    pub fn parse(payload: &[u8]) -> Option<Self> {
        let stream = u32::from_be_bytes(payload.get(..4)?.try_into().ok()?);
        let seq = u32::from_be_bytes(payload.get(4..8)?.try_into().ok()?);
        let mark = Self { stream, seq };
        payload[Self::BYTES..].iter().all(|&byte| byte == mark.filler()).then_some(mark)
    }

    /// The next message of its stream.
    #[must_use]
    pub const fn next(self) -> Self {
        Self { seq: self.seq + 1, ..self }
    }

    const fn filler(self) -> u8 {
        self.seq.to_be_bytes()[3] ^ self.stream.to_be_bytes()[3]
    }
}

/// Something a client did or saw.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Event {
    /// A publisher sent it, for the first time or, at QoS 1, again. A repetition at QoS 2 is part of the same exchange.
    Published {
        /// The message.
        mark: Mark,
    },
    /// The broker took it over: PUBACK or PUBREC without an error, or, at QoS 0, whatever proves that it was taken.
    Acknowledged {
        /// The message.
        mark: Mark,
    },
    /// The broker refused it, and the publisher gave it up. It may still arrive, at any place in its stream.
    Refused {
        /// The message.
        mark: Mark,
    },
    /// A subscriber got it.
    Received {
        /// The audience.
        audience: u32,
        /// Which member of it.
        member: u32,
        /// The message.
        mark: Mark,
        /// DUP was set.
        dup: bool,
        /// It counts as delivered: the subscriber acknowledged it, or did not need to.
        kept: bool,
    },
    /// A member left its group, perhaps with messages unacknowledged.
    Departed {
        /// The audience.
        audience: u32,
        /// The member.
        member: u32,
    },
    /// A connection got its CONNACK for a client id.
    Connected {
        /// Client id.
        id: u32,
        /// Connection.
        conn: u32,
    },
    /// A connection got an answer or a message.
    Served {
        /// Client id.
        id: u32,
        /// Connection.
        conn: u32,
        /// The logical time at which the request was sent or the message published.
        cause: usize,
    },
}

impl Event {
    /// An audience has got a message and kept it. For tests in which neither the member nor DUP matters.
    pub const fn received(audience: u32, mark: Mark) -> Self {
        Self::Received { audience, member: 0, mark, dup: false, kept: true }
    }

    /// The message that it is about, if any.
    pub const fn mark(&self) -> Option<Mark> {
        match *self {
            Self::Published { mark }
            | Self::Acknowledged { mark }
            | Self::Refused { mark }
            | Self::Received { mark, .. } => Some(mark),
            Self::Departed { .. } | Self::Connected { .. } | Self::Served { .. } => None,
        }
    }
}

/// What is promised.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum Guarantee {
    /// May be lost, comes no more often than it was sent.
    AtMostOnce,
    /// Not lost once acknowledged, comes again with DUP.
    AtLeastOnce,
    /// Not lost once acknowledged, may come again without DUP. A node sends a QoS 1 message again to the next leader of
    /// a range, and nobody can mark that copy.
    AtLeastOnceUnmarked,
    /// Not lost once acknowledged, never comes twice.
    ExactlyOnce,
}

impl Guarantee {
    /// What a QoS promises although nodes fail.
    pub const fn through_failures(qos: QoS) -> Self {
        match qos {
            QoS::AtMostOnce => Self::AtMostOnce,
            QoS::AtLeastOnce => Self::AtLeastOnceUnmarked,
            QoS::ExactlyOnce => Self::ExactlyOnce,
        }
    }
}

/// The order of first deliveries.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Order {
    /// None is promised.
    Any,
    /// The numbers rise.
    Rising,
    /// The numbers rise by one, because the publisher gives up nothing. So a loss shows at once.
    Gapless,
}

/// A promise to an audience about a part of a stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Promise {
    /// The audience.
    pub audience: u32,
    /// The stream.
    pub stream: u32,
    /// The first sequence number it covers. Earlier messages may or may not arrive.
    pub from: u32,
    /// The delivery guarantee.
    pub guarantee: Guarantee,
    /// The order of first deliveries.
    pub order: Order,
}

impl Promise {
    /// A promise about a whole stream.
    pub const fn new(audience: u32, stream: u32, guarantee: Guarantee, order: Order) -> Self {
        Self { audience, stream, from: 0, guarantee, order }
    }
}

/// Events in the order they occurred.
#[derive(Clone, Debug, Default)]
pub struct History {
    events: Vec<Event>,
}

impl History {
    /// Records an event.
    pub fn push(&mut self, event: Event) {
        self.events.push(event);
    }

    /// All recorded events.
    pub fn events(&self) -> &[Event] {
        &self.events
    }

    /// The logical time: how many events there are.
    pub const fn now(&self) -> usize {
        self.events.len()
    }
}
