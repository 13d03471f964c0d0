//! The encoding of a [`Message`]: an unaligned rkyv archive, validated on every read.

use crate::message::Message;
use rkyv::rancor;
use rkyv::util::AlignedVec;

/// Encodes a message. At most [`crate::limits::DATAGRAM_BYTES`] unless it [is bulk](Message::is_bulk).
///
/// # Panics
/// Never: a message has no parts whose archiving can fail.
pub fn encode(message: &Message) -> AlignedVec {
    rkyv::to_bytes::<rancor::Error>(message).expect("plain values can be archived")
}

/// Returns `None` if the bytes are not a valid message.
pub fn decode(bytes: &[u8]) -> Option<Message> {
    rkyv::from_bytes::<Message, rancor::Error>(bytes).ok()
}
