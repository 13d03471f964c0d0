//! The encoding of a [`Message`]: an unaligned rkyv archive, validated on every read.

use crate::message::Message;
use alloc::string::{String, ToString};
use core::fmt;
use rkyv::rancor;
use rkyv::util::AlignedVec;

/// The bytes are not a valid message.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Malformed(String);

impl fmt::Display for Malformed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "not a membership message: {}", self.0)
    }
}

impl core::error::Error for Malformed {}

/// Encodes a message. At most [`crate::limits::DATAGRAM_BYTES`] unless it [is bulk](Message::is_bulk).
///
/// # Panics
/// Never: a message has no parts whose archiving can fail.
pub fn encode(message: &Message) -> AlignedVec {
    rkyv::to_bytes::<rancor::Error>(message).expect("plain values can be archived")
}

/// Decodes a message.
///
/// # Errors
/// If the bytes are not a valid message.
pub fn decode(bytes: &[u8]) -> Result<Message, Malformed> {
    rkyv::from_bytes::<Message, rancor::Error>(bytes).map_err(|error| Malformed(error.to_string()))
}
