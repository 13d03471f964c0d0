//! Accepting and receiving: echo, pauses, and running out of buffers or descriptors.

use super::*;

#[test]
fn what_a_client_says_is_received_and_what_is_sent_is_read() {
    for small in small_rings() {
        let mut bench = Bench::new(small);
        let (mut client, slot) = bench.connect();
        bench.ring.recv(slot);
        client.write_all(b"hello").expect("write");
        bench.until("received", |bench| bench.bytes_of(slot) == b"hello");
        bench.ring.send(slot, wire(b"world"));
        assert!(bench.ring.is_sending(slot));
        let mut answer = [0; 5];
        bench.until("sent", |bench| bench.sent.len() == 1);
        client.read_exact(&mut answer).expect("read");
        assert_eq!(&answer, b"world");
        let (sent, wire, error) = bench.sent.pop().expect("one");
        assert_eq!((sent, wire.bytes.as_slice(), error.is_none()), (slot, &b"world"[..], true));
        assert!(!bench.ring.is_sending(slot));
    }
}

#[test]
fn the_peer_address_of_an_accepted_connection_is_known() {
    for small in small_rings() {
        let mut ring = Ring::new(small).expect("a ring");
        let listener = listener_tcp(([127, 0, 0, 1], 0).into(), 16, true).expect("listener");
        let addr = SockRef::from(&listener).local_addr().ok().and_then(|addr| addr.as_socket()).expect("bound");
        ring.listen(listener, 42);
        let client = TcpStream::connect(addr).expect("connect");
        let mut events = Vec::new();
        while events.is_empty() {
            ring.turn(&mut events).expect("turn");
        }
        let Some(Event::Accepted { listener: 42, peer, .. }) = events.pop() else { panic!("not accepted") };
        assert_eq!(peer, client.local_addr().ok());
        drop(client);
    }
}

#[test]
fn an_idle_turn_costs_at_most_one_system_call() {
    for small in small_rings() {
        let mut bench = Bench::new(small);
        let (_client, slot) = bench.connect();
        bench.ring.recv(slot);
        bench.round_trip();
        bench.turn();
        let before = bench.ring.counters();
        for _ in 0..1000 {
            bench.turn();
        }
        assert_eq!(bench.ring.counters(), after_idle_turns(before, small.backend, 1000));
    }
}

#[test]
fn a_paused_connection_is_not_read_until_it_resumes() {
    for small in small_rings() {
        let mut bench = Bench::new(small);
        let (mut client, slot) = bench.connect();
        bench.ring.recv(slot);
        client.write_all(b"before ").expect("write");
        bench.until("received", |bench| bench.bytes_of(slot) == b"before ");
        bench.ring.pause_recv(slot);
        bench.round_trip();
        client.write_all(b"after").expect("write");
        bench.round_trip();
        assert_eq!(bench.bytes_of(slot), b"before ");
        bench.ring.resume_recv(slot);
        bench.until("received", |bench| bench.bytes_of(slot) == b"before after");
    }
}

#[test]
fn a_limited_connection_is_read_in_small_parts_to_its_end() {
    for small in small_rings() {
        // Below and above the size of a buffer.
        for limit in [100, 1_000] {
            let mut bench = Bench::new(small);
            let (mut client, slot) = bench.connect();
            bench.ring.recv(slot);
            bench.round_trip();
            bench.ring.limit_recv(slot, NonZeroU16::new(limit).expect("not zero"));
            bench.round_trip();
            client.write_all(&pattern(20_000)).expect("write");
            drop(client);
            while bench.closed.is_empty() {
                let before = bench.bytes_of(slot).len();
                bench.until("more", |bench| bench.bytes_of(slot).len() > before || !bench.closed.is_empty());
                bench.ring.pause_recv(slot);
                bench.round_trip();
                // The next receive has been queued before the pause.
                assert!(bench.bytes_of(slot).len() - before <= 2 * usize::from(limit));
                bench.ring.resume_recv(slot);
            }
            assert_eq!(bench.bytes_of(slot), pattern(20_000));
        }
    }
}

#[test]
fn pausing_and_resuming_within_a_turn_loses_nothing() {
    for small in small_rings() {
        let mut bench = Bench::new(small);
        let (mut client, slot) = bench.connect();
        bench.ring.recv(slot);
        let said = pattern(200_000);
        let copy = said.clone();
        let writer = std::thread::spawn(move || client.write_all(&copy).map(|()| client));
        let mut toggles = 0;
        bench.until("all received", |bench| {
            bench.ring.pause_recv(slot);
            if toggles % 3 == 0 {
                bench.turn();
            }
            bench.ring.resume_recv(slot);
            toggles += 1;
            bench.bytes_of(slot).len() == said.len()
        });
        assert_eq!(bench.bytes_of(slot), said);
        writer.join().expect("writer").expect("write");
    }
}

#[test]
fn want_of_buffers_ends_when_buffers_come_back() {
    for small in small_rings() {
        let mut bench = Bench::new(RingConfig { buffers: 2, buffer_bytes: 64, ..small });
        let (mut client, slot) = bench.connect();
        bench.ring.recv(slot);
        let said = pattern(100_000);
        let copy = said.clone();
        let writer = std::thread::spawn(move || client.write_all(&copy).map(|()| client));
        bench.until("all received", |bench| bench.bytes_of(slot).len() == said.len());
        assert_eq!(bench.bytes_of(slot), said);
        assert!(bench.ring.counters().enobufs > 0);
        let client = writer.join().expect("writer").expect("write");
        // With every buffer on loan the ring waits instead of spinning.
        bench.recycles = false;
        let mut client = client;
        client.write_all(&said[..1000]).expect("write");
        bench.until("all buffers on loan", |bench| bench.held.len() == 2);
        bench.turn();
        bench.turn();
        let idle = bench.ring.counters();
        for _ in 0..100 {
            bench.turn();
        }
        assert_eq!(bench.ring.counters(), after_idle_turns(idle, small.backend, 100));
        bench.recycles = true;
        for buffer in std::mem::take(&mut bench.held) {
            bench.ring.recycle(buffer);
        }
        bench.until("the rest", |bench| bench.bytes_of(slot).len() == said.len() + 1000);
    }
}

#[test]
fn many_connections_share_few_buffers() {
    for small in small_rings() {
        let mut bench = Bench::new(RingConfig { entries: 8, cq_entries: 16, buffers: 4, buffer_bytes: 64, ..small });
        let clients: Vec<_> = (0..100).map(|_| bench.connect()).collect();
        for (mut client, slot) in clients.iter().map(|(client, slot)| (client, *slot)) {
            bench.ring.recv(slot);
            client.write_all(&slot.index.to_le_bytes().repeat(100)).expect("write");
        }
        for (_, slot) in &clients {
            bench.until("received", |bench| bench.bytes_of(*slot) == slot.index.to_le_bytes().repeat(100));
            bench.ring.send(*slot, wire(b"ok"));
        }
        bench.until("sent", |bench| bench.sent.len() == 100);
        assert_eq!(
            bench.ring.counters().queue_full > 0,
            small.backend == Backend::IoUring,
            "eight entries are too few for a hundred connections"
        );
    }
}

/// Runs on its own thread with its own table of descriptors, so that no other test runs out of them.
#[test]
fn without_descriptors_accepting_stops_and_goes_on_when_resumed() {
    for small in small_rings() {
        let test = move || {
            let mut bench = Bench::new(small);
            bench.turn();
            let mut clients: Vec<TcpStream> =
                (0..3).map(|_| TcpStream::connect(bench.addr).expect("connect")).collect();
            bench.until("accepted", |bench| bench.accepted.len() == 3);
            // SAFETY: gives this thread a copy of the table; all descriptors made here are closed on this thread.
            assert_eq!(unsafe { libc::unshare(libc::CLONE_FILES) }, 0);
            let late = socket2::Socket::new(socket2::Domain::IPV4, socket2::Type::STREAM, None).expect("socket");
            let mut hoard: Vec<OwnedFd> = Vec::new();
            while let Ok(fd) = late.try_clone().map(OwnedFd::from) {
                hoard.push(fd);
            }
            late.connect(&bench.addr.into()).expect("connect");
            bench.until("refused", |bench| !bench.accept_failures.is_empty());
            assert_eq!(bench.accept_failures[0].raw_os_error(), Some(libc::EMFILE));
            bench.turn();
            assert_eq!(bench.accept_failures.len(), 1, "accepting waits to be resumed");
            hoard.truncate(hoard.len() - 2);
            bench.ring.resume_accept(0);
            bench.until("accepted", |bench| bench.accepted.len() == 4);
            clients.push(late.into());
        };
        std::thread::spawn(test).join().expect("the test");
    }
}

#[test]
fn a_turn_takes_a_bounded_batch_from_the_backlog() {
    for config in small_rings() {
        for (is_many, expected) in [(false, ACCEPTS), (true, ACCEPTS_MANY)] {
            let mut bench = Bench::new(config);
            bench.ring.accept_many(0, is_many);
            let clients: Vec<_> = (0..100).map(|_| TcpStream::connect(bench.addr).expect("it listens")).collect();
            let (mut events, mut largest) = (Vec::new(), 0);
            while events.len() < clients.len() {
                let before = events.len();
                bench.ring.turn(&mut events).expect("a turn");
                largest = largest.max(events.len() - before);
            }
            assert_eq!(largest, expected as usize);
        }
    }
}

#[test]
fn nobody_is_accepted_after_listening_stopped() {
    for small in small_rings() {
        let mut bench = Bench::new(small);
        let (_client, _slot) = bench.connect();
        bench.ring.stop_listening();
        bench.until("refused", |bench| TcpStream::connect(bench.addr).is_err());
        assert!(bench.accept_failures.is_empty());
    }
}

#[test]
fn a_socket_file_is_replaced_only_if_nobody_listens() {
    for small in small_rings() {
        let path = std::env::temp_dir().join(format!("bifro-ring-{}.sock", std::process::id()));
        let first = listener_unix(&path, 0o600, 16).expect("bound");
        let mode = std::os::unix::fs::PermissionsExt::mode(&std::fs::metadata(&path).expect("file").permissions());
        assert_eq!(mode & 0o777, 0o600);
        assert_eq!(listener_unix(&path, 0o600, 16).expect_err("in use").kind(), io::ErrorKind::AddrInUse);
        drop(first);
        let mut bench = Bench::new(small);
        let second = listener_unix(&path, 0o666, 16).expect("the stale file is replaced");
        bench.ring.stop_listening();
        let mut events = Vec::new();
        bench.ring.listen(second, 1);
        let mut client = std::os::unix::net::UnixStream::connect(&path).expect("connect");
        while !matches!(events.last(), Some(Event::Accepted { listener: 1, .. })) {
            bench.ring.turn(&mut events).expect("turn");
        }
        let Some(Event::Accepted { fd, peer, .. }) = events.pop() else { panic!("just seen") };
        assert_eq!(peer, None);
        let slot = bench.ring.add(fd);
        bench.ring.recv(slot);
        client.write_all(b"local").expect("write");
        bench.until("received", |bench| bench.bytes_of(slot) == b"local");
        std::fs::remove_file(&path).expect("removed");
        std::fs::write(&path, "precious").expect("written");
        assert_eq!(listener_unix(&path, 0o600, 16).expect_err("not a socket").kind(), io::ErrorKind::AddrInUse);
        assert_eq!(std::fs::read(&path).expect("still there"), b"precious");
        std::fs::remove_file(&path).expect("removed");
    }
}

#[test]
fn bytes_behind_urgent_data_arrive_on_epoll() {
    let mut bench = Bench::new(small_rings().last().expect("epoll"));
    let (mut client, slot) = bench.connect();
    bench.ring.recv(slot);
    client.set_nodelay(true).expect("option");
    client.write_all(b"before ").expect("write");
    SockRef::from(&client).send_out_of_band(b"!").expect("write");
    client.write_all(b"after").expect("write");
    bench.until("received", |bench| bench.bytes_of(slot) == b"before after");
}

#[test]
fn an_end_during_a_pause_is_reported_after_the_last_bytes() {
    for small in small_rings() {
        // Around the sizes of one buffer and of one vectored read.
        for len in [0, 511, 512, 4095, 4096, 4097] {
            let mut bench = Bench::new(small);
            let (mut client, slot) = bench.connect();
            bench.ring.recv(slot);
            bench.ring.pause_recv(slot);
            bench.round_trip();
            client.write_all(&pattern(len)).expect("write");
            drop(client);
            bench.round_trip();
            assert!(bench.closed.is_empty());
            bench.ring.resume_recv(slot);
            bench.until("ended", |bench| !bench.closed.is_empty());
            assert_eq!(bench.bytes_of(slot), pattern(len));
        }
    }
}

#[test]
fn on_epoll_a_flood_exceeds_its_share_of_a_turn_and_then_comes_last() {
    let mut bench = Bench::new(RingConfig { turn_bytes: 5000, ..small_rings().last().expect("epoll") });
    let mut add = || {
        let (client, server) = std::os::unix::net::UnixStream::pair().expect("a pair");
        let slot = bench.ring.add(server.into());
        bench.ring.recv(slot);
        (client, slot)
    };
    let ((mut flooder, flood), (mut other, quiet)) = (add(), add());
    flooder.write_all(&pattern(50_000)).expect("write");
    other.write_all(b"ping").expect("write");
    bench.turn();
    assert_eq!((bench.bytes_of(flood).len(), bench.bytes_of(quiet).len()), (16 * 512, 0), "it took every buffer");
    bench.turn();
    assert_eq!(bench.bytes_of(quiet), b"ping");
    bench.until("the rest", |bench| bench.bytes_of(flood) == pattern(50_000));
}
