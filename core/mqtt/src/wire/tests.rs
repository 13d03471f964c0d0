//! The order of copied bytes and shared payloads.

use super::*;
use bifro_core::ids::PublisherKey;
use bifro_core::message::{MessageView, QoS};

fn message(payload: &[u8]) -> Arc<Message> {
    let view = MessageView::new("t", payload, QoS::AtMostOnce, PublisherKey(0));
    view.to_message()
}

fn joined(wire: &Wire) -> Vec<u8> {
    let bytes: Vec<u8> = wire.pieces().flatten().copied().collect();
    assert_eq!(bytes.len(), wire.len());
    bytes
}

#[test]
fn pieces_come_in_the_order_in_which_they_were_put() {
    let mut wire = Wire::default();
    wire.bytes.extend_from_slice(b"ab");
    wire.push_shared(SharedBytes::Payload(message(b"ONE")));
    wire.push_shared(SharedBytes::Payload(message(b"TWO")));
    wire.bytes.extend_from_slice(b"cd");
    wire.push_shared(SharedBytes::Payload(message(b"")));
    wire.bytes.extend_from_slice(b"ef");
    assert_eq!(joined(&wire), b"abONETWOcdef");
    assert_eq!(wire.shared_bytes(), 6);
    assert!(wire.pieces().all(|piece| !piece.is_empty()));
}

#[test]
fn a_payload_may_be_first_and_last() {
    let mut wire = Wire::default();
    wire.push_shared(SharedBytes::Payload(message(b"ONE")));
    assert_eq!(joined(&wire), b"ONE");
    assert!(!wire.is_empty());
}

#[test]
fn clearing_keeps_nothing_but_the_allocation() {
    let mut wire = Wire::default();
    assert!(wire.is_empty());
    wire.bytes.extend_from_slice(b"ab");
    wire.push_shared(SharedBytes::Payload(message(b"ONE")));
    let capacity = wire.bytes.capacity();
    wire.clear();
    assert!(wire.is_empty() && wire.cuts().is_empty());
    assert_eq!((wire.pieces().count(), wire.bytes.capacity()), (0, capacity));
}

#[test]
fn no_part_of_shared_packets_is_copied() {
    let mut wire = Wire::from(b"ab".to_vec());
    wire.push_shared(SharedBytes::Packets(Arc::from(&b"-ONETWO-"[..]), 1..7));
    wire.bytes.extend_from_slice(b"cd");
    let all = b"abONETWOcd";
    for (start, end) in (0..=all.len()).flat_map(|end| (0..=end).map(move |start| (start, end))) {
        let mut part = Wire::new();
        part.extend_from(&wire, start..end);
        assert_eq!(joined(&part), all[start..end]);
        assert!(part.bytes.iter().all(u8::is_ascii_lowercase), "{start}..{end}");
    }
}
