//! Sending: shared payloads, more pieces than a request holds, slow readers, peers that are gone.

use super::*;
use bifro_core::ids::PublisherKey;
use bifro_core::message::{MessageView, QoS};
use bifro_mqtt::wire::SharedBytes;

/// A wire of `cuts` shared payloads of `payload` bytes between small headers, and the bytes it stands for.
fn wire_with_cuts(cuts: usize, payload: usize) -> (Wire, Vec<u8>) {
    let payload = pattern(payload);
    let view = MessageView::new("t", &payload, QoS::AtMostOnce, PublisherKey(0));
    let message = view.to_message();
    let mut wire = Wire::default();
    for cut in 0..cuts {
        wire.bytes.extend_from_slice(&cut.to_le_bytes());
        wire.push_shared(SharedBytes::Payload(message.clone()));
    }
    wire.bytes.extend_from_slice(b"end");
    let bytes = wire.pieces().collect::<Vec<_>>().concat();
    (wire, bytes)
}

#[test]
fn shared_payloads_arrive_in_their_places() {
    for small in small_rings() {
        let mut bench = Bench::new(small);
        let (client, slot) = bench.connect();
        let reader = read_all(client);
        let (wire, expected) = wire_with_cuts(3, 100_000);
        bench.ring.send(slot, wire);
        bench.until("sent", |bench| bench.sent.len() == 1);
        bench.ring.close(slot);
        bench.until("closed", |bench| bench.ring.sockets() == 0);
        assert!(reader.join().expect("reader").expect("read") == expected);
    }
}

#[test]
fn more_pieces_than_one_request_holds_go_out_in_several() {
    for small in small_rings() {
        let mut bench = Bench::new(small);
        let (client, slot) = bench.connect();
        let reader = read_all(client);
        let (wire, expected) = wire_with_cuts(3000, 700);
        let cuts = wire.cuts().len();
        bench.ring.send(slot, wire);
        bench.until("sent", |bench| bench.sent.len() == 1);
        assert_eq!(bench.sent[0].1.cuts().len(), cuts, "the wire comes back whole");
        // On epoll a full socket also ends a request.
        let most = if small.backend == Backend::IoUring { 5 } else { 100 };
        assert!((5..=most).contains(&bench.ring.counters().short_sends), "6001 pieces, 1024 at a time");
        bench.ring.close(slot);
        bench.until("closed", |bench| bench.ring.sockets() == 0);
        assert!(reader.join().expect("reader").expect("read") == expected);
    }
}

#[test]
fn a_slow_reader_delays_only_itself() {
    for small in small_rings() {
        let mut bench = Bench::new(small);
        let (slow, slow_slot) = bench.connect();
        let bytes = pattern(16 << 20);
        bench.ring.send(slow_slot, wire(&bytes));
        bench.round_trip();
        assert!(bench.ring.is_sending(slow_slot) && bench.sent.is_empty());
        let (mut quick, quick_slot) = bench.connect();
        for _ in 0..100 {
            bench.ring.send(quick_slot, wire(b"tick"));
            let sent = bench.sent.len();
            bench.until("sent", |bench| bench.sent.len() > sent);
            quick.read_exact(&mut [0; 4]).expect("read");
        }
        let reader = read_all(slow);
        bench.until("sent", |bench| !bench.ring.is_sending(slow_slot));
        bench.ring.close(slow_slot);
        bench.until("closed", |bench| bench.ring.sockets() == 1);
        assert!(reader.join().expect("reader").expect("read") == bytes);
    }
}

#[test]
fn sending_to_a_peer_that_is_gone_returns_the_wire_with_the_error() {
    for small in small_rings() {
        let mut bench = Bench::new(small);
        let (client, slot) = bench.connect();
        bench.ring.recv(slot);
        SockRef::from(&client).set_linger(Some(Duration::ZERO)).expect("option");
        drop(client);
        bench.until("reset", |bench| !bench.closed.is_empty());
        assert_eq!(bench.closed[0].1.as_ref().and_then(io::Error::raw_os_error), Some(libc::ECONNRESET));
        bench.ring.send(slot, wire(b"too late"));
        bench.until("failed", |bench| !bench.sent.is_empty());
        let (_, wire, error) = bench.sent.pop().expect("one");
        assert_eq!(wire.bytes, b"too late");
        assert_eq!(error.and_then(|error| error.raw_os_error()), Some(libc::EPIPE));
        bench.ring.abort(slot);
        assert_eq!(bench.ring.sockets(), 0);
    }
}

#[test]
#[should_panic(expected = "one send in flight")]
fn a_second_send_while_one_is_in_flight_is_a_fault_of_the_caller() {
    for small in small_rings() {
        let mut bench = Bench::new(small);
        let (_client, slot) = bench.connect();
        bench.ring.send(slot, wire(b"one"));
        bench.ring.send(slot, wire(b"two"));
    }
}

#[test]
fn the_kernel_tells_how_far_a_peer_has_read_while_a_send_is_in_flight() {
    for small in small_rings() {
        let mut bench = Bench::new(small);
        let (mut client, slot) = bench.connect();
        let outflow = |bench: &Bench| bench.ring.outflow(slot).expect("it is open");
        let acknowledged = |bench: &Bench| outflow(bench).acknowledged_bytes.expect("it is TCP");
        let before = acknowledged(&bench);
        bench.ring.send(slot, wire(b"tick"));
        bench.until("acknowledged", |bench| acknowledged(bench) == before + 4);
        assert_eq!(outflow(&bench).waiting_bytes, 0, "it is unread, but the peer's socket has it");
        bench.until("sent", |bench| bench.sent.len() == 1);
        bench.ring.send(slot, wire(&pattern(64 << 20)));
        bench.until("the peer has no room", |bench| outflow(bench).waiting_bytes > 0);
        let goal = acknowledged(&bench) + (1 << 20);
        client.set_nonblocking(true).expect("option");
        bench.until("progress", |bench| {
            assert!(!matches!(client.read(&mut [0; 4_096]), Ok(0)), "the stream goes on");
            acknowledged(bench) >= goal
        });
        assert!(bench.ring.is_sending(slot));
        bench.ring.abort(slot);
        bench.until("closed", |bench| bench.ring.outflow(slot).is_none());
    }
}

#[test]
fn the_kernel_tells_whether_the_peer_of_a_unix_socket_has_read() {
    for small in small_rings() {
        let mut bench = Bench::new(small);
        let (mut client, socket) = std::os::unix::net::UnixStream::pair().expect("a pair");
        let slot = bench.ring.add(socket.into());
        bench.ring.send(slot, wire(b"tick"));
        bench.until("sent", |bench| bench.sent.len() == 1);
        let unread = bench.ring.outflow(slot).expect("it is open");
        assert!(unread.acknowledged_bytes.is_none() && unread.waiting_bytes >= 4, "{unread:?}");
        client.read_exact(&mut [0; 4]).expect("read");
        assert_eq!(bench.ring.outflow(slot), Some(Outflow::default()));
    }
}

#[test]
fn a_small_send_passes_large_ones_which_arrive_whole_unless_aborted() {
    for small in small_rings() {
        let mut bench = Bench::new(small);
        let mut large = Vec::from_iter((0..8).map(|_| bench.connect()).map(|(client, slot)| (read_all(client), slot)));
        let (_client, other) = bench.connect();
        large.iter().for_each(|(_, slot)| bench.ring.send(*slot, wire_with_cuts(2, 300_000).0));
        bench.ring.send(other, b"pong".to_vec().into());
        let mut events = Vec::new();
        bench.ring.turn(&mut events).expect("a turn");
        assert!(matches!(events[..], [Event::Sent { slot, .. }] if slot == other));
        assert_eq!(bench.ring.counters().short_sends, 2, "two slices in a turn");

        let (aborted, slot) = large.pop().expect("there are eight");
        bench.ring.abort(slot);
        large.iter().for_each(|(_, slot)| bench.ring.close(*slot));
        bench.until("closed", |bench| bench.ring.sockets() == 1);
        assert_eq!(aborted.join().expect("reader").expect("read"), b"");
        for (reader, _) in large {
            assert!(reader.join().expect("reader").expect("read") == wire_with_cuts(2, 300_000).1);
        }
    }
}
