//! Turns binary payloads into JSON: CBOR, Protobuf and Sparkplug B. No I/O and no clock.
//!
//! All three follow the same rules. Integers stay exact, bytes become base64, and `NaN` and the infinities become
//! text. What cannot be decoded for certain is an error.

pub mod cbor;
mod json;
pub mod protobuf;
pub mod sparkplug;

/// Levels of a payload at most. Decoders recurse.
pub const DEPTH_MAX: usize = 64;

/// Bytes of a binary payload at most, after it is unpacked. Decoding can take sixteen times as much memory.
pub const PAYLOAD_BYTES_MAX: usize = 8 << 20;

/// Bytes of the JSON at most. Names and default values can make it much larger than its payload.
pub const JSON_BYTES_MAX: usize = 32 << 20;

/// Why a payload gives no JSON.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// It does not have the format.
    #[error("{0}")]
    Malformed(String),
    /// It exceeds [`DEPTH_MAX`].
    #[error("it is nested more than {DEPTH_MAX} levels deep")]
    TooDeep,
    /// It exceeds the limit of this number of things.
    #[error("it exceeds the limit of {0} {1}")]
    TooLarge(usize, &'static str),
}

impl Error {
    fn malformed(problem: impl ToString) -> Self {
        Self::Malformed(problem.to_string())
    }

    const fn check_size(size: usize, limit: usize, things: &'static str) -> Result<(), Self> {
        if size > limit { Err(Self::TooLarge(limit, things)) } else { Ok(()) }
    }
}
