//! Bounds and what happens at them: slow readers, flooding writers, memory, bandwidth, time.

use super::*;

const KIB: usize = 1 << 10;

/// A subscriber that does not read, and a publisher.
fn with_slow_subscriber(setup: Setup, qos: QoS) -> (Node, Who, Who) {
    let mut node = Node::new(setup);
    let (publisher, slow) = (node.client(0, "p"), node.client(0, "slow"));
    node.subscribed(slow, "t", qos);
    node.peers[slow].stalled = true;
    (node, publisher, slow)
}

#[test]
fn qos_0_beyond_the_high_water_mark_is_dropped_and_what_fitted_arrives() {
    let (mut node, publisher, slow) =
        with_slow_subscriber(Setup { high_water_bytes: 64 * KIB, ..Setup::default() }, QoS::AtMostOnce);
    for _ in 0..200 {
        node.publish(publisher, "t", &[b'x'; KIB], None);
        node.settle();
    }
    let dropped = node.metrics(0).dropped_qos0_slow.read() as usize;
    assert!((70..=85).contains(&dropped), "64 KiB are in the buffer, and as many in the queue: {dropped}");
    node.peers[slow].stalled = false;
    node.settle();
    assert_eq!(node.hear(slow).len(), 200 - dropped);
    node.publish(publisher, "t", b"again", None);
    node.settle();
    assert_eq!(node.hear(slow), ["PUBLISH q0 t=again"]);
    node.advance(Duration::from_secs(60));
    assert!(node.is_open(slow), "it reads again");
}

#[test]
fn qos_1_waits_for_the_wire_and_is_lost_nowhere() {
    let (mut node, publisher, slow) =
        with_slow_subscriber(Setup { high_water_bytes: 16 * KIB, ..Setup::default() }, QoS::AtLeastOnce);
    for n in 1..=50 {
        node.publish(publisher, "t", &[b'x'; KIB], Some(n));
        node.settle();
        assert_eq!(node.hear(publisher).len(), 1, "taken over into the session's queue");
    }
    assert!(node.brokers[0].hub.clients.conns.get(node.peers[slow].slot).expect("open").session.queued_bytes() > 0);
    node.peers[slow].stalled = false;
    node.settle();
    assert_eq!(node.hear(slow).len(), 50);
}

#[test]
fn a_subscriber_that_never_reads_is_told_and_cut_off_and_its_memory_is_free() {
    let (mut node, publisher, slow) =
        with_slow_subscriber(Setup { high_water_bytes: 16 * KIB, ..Setup::default() }, QoS::AtMostOnce);
    // The time for CONNECT must not be taken for the time to read.
    node.advance(Duration::from_secs(9));
    for _ in 0..40 {
        node.publish(publisher, "t", &[b'x'; KIB], None);
        node.settle();
    }
    node.advance(Duration::from_secs(29));
    assert!(node.is_open(slow));
    node.advance(Duration::from_secs(2));
    assert_eq!(node.metrics(0).slow_disconnects.read(), 1);
    assert!(node.is_open(slow), "its last bytes may still go out");
    node.advance(Duration::from_secs(4));
    assert_eq!(node.peers[slow].end, Some(End::Aborted));
    node.settle();
    assert_eq!(node.metrics(0).write_buffer_bytes.read(), 0);
}

#[test]
fn publishers_pause_while_the_budget_is_used_up_and_their_silence_is_forgiven() {
    let setup = Setup { budget_bytes: 400 * KIB as u64, high_water_bytes: 1 << 20, ..Setup::default() };
    let (mut node, _, slow) = with_slow_subscriber(setup, QoS::AtLeastOnce);
    let publisher = node.client_with(0, Version::V5, "alive", &[], 2);
    let mut sent = 0;
    while !node.peers[publisher].paused {
        sent += 1;
        node.publish(publisher, "t", &[b'x'; 8 * KIB], Some(sent));
        node.settle();
    }
    assert_eq!(node.brokers[0].hub.clients.starved.len(), 1);
    for _ in 0..5 {
        node.advance(Duration::from_secs(1));
        node.send(publisher, &Packet::PingReq);
    }
    assert!(node.is_open(publisher), "its pings have come, we did not read them");
    node.hear(publisher);
    node.peers[slow].stalled = false;
    while node.peers[publisher].paused {
        node.settle();
        for line in node.hear(slow) {
            let id = line.split(['#', ' ']).nth(3).and_then(|id| id.parse().ok()).expect("a packet identifier");
            node.puback(slow, id);
        }
    }
    node.settle();
    assert_eq!(node.hear(publisher), ["PINGRESP"; 5]);
    node.advance(Duration::from_secs(5));
    assert!(!node.is_open(publisher), "now its silence counts");
}

#[test]
fn an_exhausted_shard_refuses_connect() {
    let setup = Setup { budget_bytes: 40 * KIB as u64, ..Setup::default() };
    let (mut node, publisher, _slow) = with_slow_subscriber(setup, QoS::AtMostOnce);
    for _ in 0..3 {
        node.publish(publisher, "t", &[b'x'; 20 * KIB], None);
        node.settle();
    }
    let refused = node.accept(0, Version::V5);
    node.send(refused, &connect(Version::V5, "new", &[], 0));
    node.settle();
    assert_eq!(node.hear(refused), ["CONNACK 0x97 QUOTA_EXCEEDED"]);
    assert_eq!(node.peers[refused].end, Some(End::Closed));
}

#[test]
fn a_shard_that_queues_have_exhausted_admits_their_clients() {
    ["t", "$share/g/t"].into_iter().for_each(exhaust_and_return);
}

fn exhaust_and_return(filter: &str) {
    let mut node = Node::new(Setup { budget_bytes: 400 * KIB as u64, ..Setup::default() });
    let (publisher, away) = (node.client(0, "p"), node.persistent(0, "away"));
    node.subscribed(away, filter, QoS::AtLeastOnce);
    node.end(away);
    for id in 1..=30 {
        node.settle();
        node.publish(publisher, "t", &[b'x'; 20 * KIB], Some(id));
    }
    for (id, properties, answer) in [("new", &[][..], "CONNACK 0x97"), ("away", &[0x11, 0, 0, 0, 60], "CONNACK 0x00")] {
        let client = node.accept(0, Version::V5);
        node.send(client, &connect(Version::V5, id, properties, 0));
        node.settle();
        assert!(node.hear(client)[0].starts_with(answer), "{id}");
    }
}

#[test]
fn subscriptions_count_in_the_budget_and_are_refused_when_it_is_exhausted() {
    let mut node = Node::new(Setup { budget_bytes: 400 * KIB as u64, ..Setup::default() });
    let client = node.client(0, "c");
    let filter = |n: usize| format!("{n}{}", "x".repeat(20 * KIB));
    let mut granted = 0;
    loop {
        node.subscribe(client, &filter(granted), QoS::AtMostOnce);
        node.settle();
        if node.hear(client) != ["SUBACK 100 [0]"] {
            break;
        }
        granted += 1;
    }
    assert!((2..20).contains(&granted), "{granted} filters of 20 KiB in a budget of 400 KiB");
    node.subscribe(client, &filter(0), QoS::AtMostOnce);
    node.settle();
    assert_eq!(node.hear(client), ["SUBACK 100 [0]"], "what there is can be repeated");
    node.end(client);
    node.settle();
    assert_eq!(node.metrics(0).subscription_bytes.read() + node.metrics(0).route_bytes.read(), 0);
}

/// However many subscriptions a client has: others have their turns while it leaves.
#[test]
fn a_client_with_many_subscriptions_leaves_in_steps() {
    let tenant = TenantSettings { subscriptions_per_session_max: 10_000, ..TenantSettings::default() };
    let mut node = Node::new(Setup { tenant, ..Setup::default() });
    let (client, other) = (node.client(0, "c"), node.client(0, "other"));
    for n in 0..5_000 {
        node.subscribe(client, &format!("a/{n}"), QoS::AtMostOnce);
    }
    node.settle();
    node.subscribed(other, "a/7", QoS::AtMostOnce);
    let slot = node.peers[client].slot;
    node.brokers[0].handle_broken(slot);
    let mut turns = 0;
    while node.is_open(client) {
        node.turn(0);
        turns += 1;
    }
    // Two in each turn of a test.
    assert!((2_500..2_510).contains(&turns), "{turns} turns for 5,000 subscriptions");
    node.settle();
    assert_eq!(node.brokers[0].hub.clients.fanout().subscriptions(), 1);
    node.publish(other, "a/7", b"x", None);
    node.settle();
    assert_eq!(node.hear(other).len(), 1, "who stays is found");
}

#[test]
fn bandwidth_limits_pause_a_connection_and_always_let_it_go_on() {
    let tenant = TenantSettings { inbound_bytes_per_s_max: 1_000, ..TenantSettings::default() };
    let mut node = Node::new(Setup { tenant, ..Setup::default() });
    let client = node.client(0, "c");
    node.subscribed(client, "t", QoS::AtMostOnce);
    for _ in 0..10 {
        node.publish(client, "t", &[b'x'; 480], None);
        node.publish(client, "t", &[b'x'; 480], None);
        node.settle();
        // Bytes that were on their way when the pause began arrive when its time is over, and before its timer.
        let due = node.brokers[0]
            .hub
            .clients
            .conns
            .get(node.peers[client].slot)
            .and_then(|conn| conn.activity.shaper.as_ref()?.receive_at);
        if let Some(at) = due {
            node.now = at;
            node.brokers[0].set_now(at);
            let slot = node.peers[client].slot;
            node.brokers[0].receive(slot, &[0xc0, 0]);
        }
        node.advance(Duration::from_secs(1));
    }
    node.advance(Duration::from_secs(60));
    assert!(!node.peers[client].paused && node.peers[client].unread.is_empty());
    let published = node.hear(client).iter().filter(|line| line.starts_with("PUBLISH")).count();
    assert_eq!(published, 20);
    assert!(
        node.brokers[0].hub.clients.wheel.len() < 20,
        "{} calls of the wheel for one connection",
        node.brokers[0].hub.clients.wheel.len()
    );
}

/// [MQTT-3.1.2-24] [MQTT5-3.1.2-22]
#[test]
fn silence_for_one_and_a_half_keep_alives_ends_a_session() {
    let mut node = Node::new(Setup::default());
    let (silent, pinging) =
        (node.client_with(0, Version::V311, "a", &[], 10), node.client_with(0, Version::V311, "b", &[], 10));
    for _ in 0..2 {
        node.advance(Duration::from_secs(7));
        assert!(node.is_open(silent));
        node.send(pinging, &Packet::PingReq);
    }
    node.advance(Duration::from_secs(2));
    assert!(!node.is_open(silent) && node.is_open(pinging));
}

#[test]
fn a_turn_counts_what_it_delivers_so_that_it_can_be_bounded() {
    let mut node = Node::new(Setup::default());
    let publisher = node.client(0, "p");
    for n in 0..50 {
        let subscriber = node.client(0, &format!("s{n}"));
        node.subscribed(subscriber, "t", QoS::AtMostOnce);
    }
    // The first search takes three steps. Within a burst of QoS 0, a quarter of the later deliveries counts.
    for (is_qos1, expected) in [(true, 3 + 10 * 50), (false, 50 + 9 * 12)] {
        (1..=10).for_each(|n| node.publish(publisher, "t", b"x", is_qos1.then_some(n)));
        node.turn(0);
        assert_eq!(node.brokers[0].work(), expected);
    }
}

#[test]
fn an_idle_shard_wakes_rarely() {
    let mut node = Node::new(Setup::default());
    for n in 0..100 {
        node.client_with(0, Version::V5, &format!("c{n}"), &[], 60);
    }
    let mut wakes = 0;
    let end = node.now + Duration::from_secs(60);
    while let Some(next) = node.brokers[0].next_deadline().filter(|&next| next < end) {
        node.now = next;
        node.settle();
        wakes += 1;
    }
    assert!(wakes < 40, "{wakes} wake-ups in a minute");
}

/// A PUBLISH with QoS 1 to `t`, identifier 1.
fn publish_of(version: Version, payload: usize) -> Vec<u8> {
    let payload = vec![b'x'; payload];
    let (packet_id, properties) = (Some(id(1)), PublishProperties::default());
    let publish = Publish {
        dup: false,
        qos: QoS::AtLeastOnce,
        retain: false,
        topic: "t",
        packet_id,
        properties,
        payload: &payload,
    };
    let mut bytes = Vec::new();
    encode(&Packet::Publish(publish), version, &mut bytes);
    bytes
}

#[test]
fn what_is_too_large_is_passed_over_as_it_comes_and_kept_nowhere() {
    let tenant = TenantSettings { payload_bytes_max: 1, ..TenantSettings::default() };
    let mut node = Node::new(Setup { tenant, ..Setup::default() });
    let subscriber = node.client(0, "s");
    node.subscribed(subscriber, "t", QoS::AtMostOnce);
    let client = node.client_with(0, Version::V5, "c", &[], 0);
    let mut bytes = publish_of(Version::V5, 400 * KIB);
    bytes.extend(publish_of(Version::V5, 1));
    // The header in pieces, the rest too; and all as one.
    let (header, rest) = bytes.split_at(7);
    for piece in [4_096, 100_000, bytes.len()] {
        let parts = if piece < bytes.len() {
            header.chunks(3).chain(rest.chunks(piece))
        } else {
            [].chunks(1).chain(bytes.chunks(piece))
        };
        for part in parts {
            node.peers[client].unread.push_back(part.to_vec());
            node.turn(0);
            let held = node.brokers[0]
                .hub
                .clients
                .conns
                .get(node.peers[client].slot)
                .expect("open")
                .activity
                .partial
                .capacity();
            assert!(held <= 2 * 4_096, "{held} bytes are kept");
        }
        node.settle();
        assert_eq!(
            node.hear(client),
            ["PUBACK 1 0x97 QUOTA_EXCEEDED", "PUBACK 1 0x00 SUCCESS"],
            "in pieces of {piece}"
        );
        assert_eq!(node.hear(subscriber), ["PUBLISH q0 t=x"]);
    }
}

/// [MQTT-3.1.2-24] [MQTT5-3.1.2-22]: silence is what ends a session.
#[test]
fn a_client_whose_packet_takes_longer_than_its_keep_alive_is_not_silent() {
    for (payload_bytes_max, answer) in
        [(1, "PUBACK 1 0x97 QUOTA_EXCEEDED"), (15 << 20, "PUBACK 1 0x10 NO_MATCHING_SUBSCRIBERS")]
    {
        let tenant = TenantSettings { payload_bytes_max, ..TenantSettings::default() };
        let mut node = Node::new(Setup { tenant, ..Setup::default() });
        let client = node.client_with(0, Version::V5, "slow", &[], 2);
        let bytes = publish_of(Version::V5, 400 * KIB);
        let (parts, last) = bytes.split_at(bytes.len() - 1);
        for part in parts.chunks(40 * KIB) {
            node.peers[client].unread.push_back(part.to_vec());
            node.advance(Duration::from_secs(2));
        }
        assert!(node.is_open(client));
        node.peers[client].unread.push_back(last.to_vec());
        node.settle();
        assert_eq!(node.hear(client), [answer]);
        node.advance(Duration::from_secs(4));
        assert!(!node.is_open(client));
    }
}

#[test]
fn half_packets_fill_the_memory_of_a_shard_and_no_more() {
    let mut node = Node::new(Setup { budget_bytes: 1_000 * KIB as u64, ..Setup::default() });
    let bytes = publish_of(Version::V5, 400 * KIB);
    let clients: Vec<_> = (0..20).map(|n| node.client(0, &format!("c{n}"))).collect();
    for part in bytes[..300 * KIB].chunks(10 * KIB) {
        for &client in &clients {
            if node.is_open(client) {
                node.peers[client].unread.push_back(part.to_vec());
            }
        }
        node.settle();
        let held = node.metrics(0).write_buffer_bytes.read() as usize;
        assert!(held < 1_400 * KIB, "{held} bytes");
    }
    let open: Vec<_> = clients.iter().copied().filter(|&client| node.is_open(client)).collect();
    assert!((1..20).contains(&open.len()), "{} of 20 are left", open.len());
    for client in open {
        node.peers[client].unread.push_back(bytes[300 * KIB..].to_vec());
        node.settle();
        assert_eq!(node.hear(client), ["PUBACK 1 0x10 NO_MATCHING_SUBSCRIBERS"]);
    }
}

#[test]
fn a_tenant_that_has_used_up_its_bytes_is_read_more_slowly_and_loses_nothing() {
    let mut node = Node::new(Setup::default());
    let client = node.client_with(0, Version::V311, "c", &[], 1);
    let limits = QuotaLimits { total_inbound_bytes_per_second: 100, ..QuotaLimits::default() };
    node.registry.all().iter().for_each(|tenant| tenant.quota.set_limits(&limits));
    node.publish(client, "t", &[b'x'; 450], Some(1));
    node.publish(client, "t", b"x", Some(2));
    node.settle();
    node.advance(Duration::from_millis(2_900));
    assert_eq!(node.hear(client), ["PUBACK 1 0x00 SUCCESS"], "more than a second's worth passes");
    assert!(node.peers[client].paused && node.is_open(client), "its silence does not count");
    node.advance(Duration::from_secs(1));
    assert_eq!(node.hear(client), ["PUBACK 2 0x00 SUCCESS"]);
    assert!(!node.peers[client].paused);
    node.advance(Duration::from_secs(4));
    assert!(!node.is_open(client), "now its silence counts again");
}

#[test]
fn at_the_quota_of_connections_a_device_still_replaces_its_own() {
    let mut node = Node::new(Setup { shards: 2, ..Setup::default() });
    let limits = QuotaLimits { total_connections: 1, ..QuotaLimits::default() };
    node.registry.all().iter().for_each(|tenant| tenant.quota.set_limits(&limits));
    let mut old = node.client(0, "c");
    for shard in [0, 1] {
        let new = node.client(shard, "c");
        node.advance(Duration::from_secs(5));
        assert!(node.is_open(new) && !node.is_open(old));
        old = new;
    }
}

#[test]
fn a_ping_is_answered_while_output_waits_for_its_bandwidth() {
    let tenant = TenantSettings { outbound_bytes_per_s_max: 1_000, ..TenantSettings::default() };
    let mut node = Node::new(Setup { tenant, ..Setup::default() });
    let client = node.client(0, "c");
    node.subscribed(client, "t", QoS::AtMostOnce);
    node.publish(client, "t", &[b'x'; 10_000], None);
    node.settle();
    assert_eq!(node.hear(client).len(), 0, "a second's worth has left");
    node.send(client, &Packet::PingReq);
    node.settle();
    assert_eq!(node.hear(client), ["PUBLISH q0 t=xxxxxxxxxxxxxxxxxxxx", "PINGRESP"], "nine seconds of debt");
    node.publish(client, "t", b"held", None);
    for _ in 0..3 {
        node.send(client, &Packet::PingReq);
        node.advance(Duration::from_secs(2));
        assert_eq!(node.hear(client), ["PINGRESP"]);
    }
    node.advance(Duration::from_secs(4));
    assert_eq!(node.hear(client), ["PUBLISH q0 t=held"]);
}

#[test]
fn output_that_waits_for_its_bandwidth_counts_as_unread_only_once_it_is_sent() {
    for reads in [true, false] {
        let tenant = TenantSettings { outbound_bytes_per_s_max: 10_000, ..TenantSettings::default() };
        let mut node = Node::new(Setup { tenant, ..Setup::default() });
        let (publisher, client) =
            (node.client_with(0, Version::V5, "p", &[], 0), node.client_with(0, Version::V5, "c", &[], 0));
        node.subscribed(client, "t", QoS::AtMostOnce);
        let payload = vec![b'x'; 1_500_000];
        node.publish(publisher, "t", &payload, None);
        node.advance(Duration::from_secs(148));
        assert_eq!(node.hear(client).len(), 0);
        node.publish(publisher, "t", &payload, None);
        node.advance(Duration::from_secs(2));
        assert_eq!(node.hear(client).len(), 1, "each takes 150 s");
        node.peers[client].stalled = !reads;
        (0..60).for_each(|_| node.advance(Duration::from_secs(10)));
        assert_eq!((node.is_open(client), node.metrics(0).slow_disconnects.read()), (reads, u64::from(!reads)));
        assert_eq!(node.hear(client).len(), usize::from(reads));
    }
}
