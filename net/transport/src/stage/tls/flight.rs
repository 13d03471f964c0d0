//! Starts a new record with each message of the broker's first flight.
//!
//! rustls cuts the flight of TLS 1.2 into small records anywhere. mbedTLS 2.28 cannot join the parts of a message, so
//! each stays whole, even beyond the limit. These records are not encrypted, so a small device can read them in parts
//! (RFC 8449, 4). The transcript ignores how they are cut.

use super::RECORD_PLAIN_BYTES;
use super::hello::field;
use super::records::HANDSHAKE;

/// Rewrites the handshake records that begin at `net[start]`. Records behind them stay as they are.
pub(super) fn align(net: &mut Vec<u8>, start: usize) {
    let flight = net.split_off(start);
    let (mut records, mut joined) = (&flight[..], Vec::new());
    while let [HANDSHAKE, _, _, rest @ ..] = records {
        records = rest;
        joined.extend_from_slice(field::<2>(&mut records));
    }
    let mut messages = &joined[..];
    while let [_kind, rest @ ..] = messages {
        let mut rest = rest;
        field::<3>(&mut rest);
        for fragment in messages[..messages.len() - rest.len()].chunks(RECORD_PLAIN_BYTES) {
            let [high, low] = u16::try_from(fragment.len()).expect("at most one record").to_be_bytes();
            net.extend_from_slice(&[HANDSHAKE, 3, 3, high, low]);
            net.extend_from_slice(fragment);
        }
        messages = rest;
    }
    net.extend_from_slice(records);
}
