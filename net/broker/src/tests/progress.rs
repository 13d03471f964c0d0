//! Clients on thin links, clients that read nothing, and the pace of bandwidth limits.

use super::*;

const SECOND: Duration = Duration::from_secs(1);
/// Session Expiry Interval of an hour.
const PERSISTENT: &[u8] = &[0x11, 0, 0, 0x0e, 0x10];

/// A publisher, and a subscriber of `t` with these CONNECT properties and this Keep Alive.
fn pair(tenant: TenantSettings, properties: &[u8], keep_alive: u16) -> (Node, Who, Who) {
    let mut node = Node::new(Setup { tenant, ..Setup::default() });
    let (publisher, subscriber) = (node.client(0, "p"), node.client_with(0, Version::V5, "s", properties, keep_alive));
    node.subscribed(subscriber, "t", QoS::AtLeastOnce);
    (node, publisher, subscriber)
}

fn limited(outbound_bytes_per_s_max: u64) -> TenantSettings {
    TenantSettings { outbound_bytes_per_s_max, ..TenantSettings::default() }
}

fn publish(node: &mut Node, publisher: Who, count: u16, bytes: usize) {
    for id in 1..=count {
        node.publish(publisher, "t", &vec![b'x'; bytes], Some(id));
        node.settle();
    }
}

/// The client is put out after `limits.slow_subscriber_s` from now, and at most a tenth of that and a second later.
#[track_caller]
fn assert_closed_in_time(node: &mut Node, who: Who) {
    node.advance(30 * SECOND);
    assert_eq!(node.metrics(0).slow_disconnects.read(), 0);
    node.advance(4 * SECOND);
    assert_eq!(node.metrics(0).slow_disconnects.read(), 1);
    node.advance(4 * SECOND);
    assert!(!node.is_open(who));
}

#[test]
fn a_client_stays_while_it_reads_however_little_and_is_closed_when_it_stops() {
    for bytes in [100_000, 2_000_000] {
        let (mut node, publisher, device) = pair(TenantSettings::default(), &[], 0);
        node.peers[device].stalled = true;
        publish(&mut node, publisher, 1, bytes);
        for _ in 0..100 {
            node.advance(29 * SECOND);
            node.peers[device].read_bytes.1 += 1;
        }
        assert_closed_in_time(&mut node, device);
    }
}

/// Its socket has taken a full window of messages, and no send is in flight.
#[test]
fn a_client_without_keep_alive_that_acknowledges_nothing_is_closed() {
    for properties in [&[][..], PERSISTENT] {
        let (mut node, publisher, subscriber) = pair(TenantSettings::default(), properties, 0);
        publish(&mut node, publisher, 200, 10);
        assert_closed_in_time(&mut node, subscriber);
    }
}

#[test]
fn pings_do_not_save_a_client_without_keep_alive_that_acknowledges_nothing() {
    for (properties, limit) in [(&[][..], 0), (PERSISTENT, 0), (&[], 1_000)] {
        let (mut node, publisher, subscriber) = pair(limited(limit), properties, 0);
        publish(&mut node, publisher, 200, 10);
        let seconds = (1..=60).find(|_| {
            node.send(subscriber, &Packet::PingReq);
            node.advance(SECOND);
            node.metrics(0).slow_disconnects.read() == 1
        });
        assert!(matches!(seconds, Some(31..=34)), "closed after {seconds:?} s under a limit of {limit}");
    }
}

#[test]
fn a_client_may_take_long_to_acknowledge_if_it_has_a_keep_alive_or_holds_nothing_up() {
    for (keep_alive, messages, sends) in
        [(600, 200, "nothing"), (30, 200, "ping"), (0, 100, "nothing"), (0, 200, "ack")]
    {
        let (mut node, publisher, worker) = pair(TenantSettings::default(), &[], keep_alive);
        publish(&mut node, publisher, messages, 10);
        for id in 1..=20 {
            node.advance(29 * SECOND);
            match sends {
                "ping" => node.send(worker, &Packet::PingReq),
                "ack" => node.puback(worker, id),
                _ => {}
            }
        }
        assert!(node.is_open(worker), "Keep Alive {keep_alive}, {messages} messages, sends {sends}");
    }
}

#[test]
fn pings_do_not_save_a_client_that_reads_nothing() {
    let (mut node, publisher, subscriber) = pair(TenantSettings::default(), &[], 10);
    node.peers[subscriber].stalled = true;
    publish(&mut node, publisher, 2, 10);
    for second in 1..=31 {
        node.send(subscriber, &Packet::PingReq);
        node.advance(SECOND);
        assert_eq!(node.metrics(0).slow_disconnects.read(), u64::from(second == 31), "after {second} s");
    }
}

#[test]
fn a_low_bandwidth_limit_does_not_delay_the_end_of_a_client_that_reads_nothing() {
    let (mut node, publisher, subscriber) = pair(limited(100), &[], 600);
    publish(&mut node, publisher, 3, 1_000_000);
    node.advance(100 * SECOND);
    node.peers[subscriber].stalled = true;
    assert_closed_in_time(&mut node, subscriber);
}

#[test]
fn a_client_that_has_caught_up_is_idle_again() {
    let (mut node, publisher, subscriber) = pair(TenantSettings::default(), &[], 0);
    node.peers[subscriber].stalled = true;
    publish(&mut node, publisher, 1, 100_000);
    node.advance(10 * SECOND);
    node.peers[subscriber].stalled = false;
    node.advance(4 * SECOND);
    let clients = &node.brokers[0].hub.clients;
    assert!(!clients.conns.get(node.peers[subscriber].slot).expect("it is open").activity.is_allocated());
    assert_eq!(clients.wheel.len(), 0);
}

#[test]
fn limited_output_leaves_evenly_and_unchanged() {
    for (count, bytes) in [(100, 1_000), (4, 25_000), (1, 100_000)] {
        let [free, paced] = [0, 10_000].map(|limit| {
            let (mut node, publisher, subscriber) = pair(limited(limit), &[], 0);
            node.advance(SECOND);
            publish(&mut node, publisher, count, bytes);
            for quarter in 0..36 {
                let (received, allowed) = (node.peers[subscriber].received.len(), 10_000 + quarter * 2_500);
                assert!(limit == 0 || (allowed - 1_300..=allowed).contains(&received), "{received} of {allowed}");
                node.advance(SECOND / 4);
            }
            node.advance(SECOND);
            std::mem::take(&mut node.peers[subscriber].received)
        });
        assert!(free.len() > 100_000 && paced == free, "{count} messages");
    }
}

#[test]
fn limited_input_is_handled_evenly_and_to_its_end() {
    let tenant = TenantSettings { inbound_bytes_per_s_max: 10_000, ..TenantSettings::default() };
    let mut node = Node::new(Setup { tenant, ..Setup::default() });
    let (publisher, subscriber) = (node.client_with(0, Version::V5, "p", &[], 1), node.client(0, "s"));
    node.subscribed(subscriber, "t", QoS::AtMostOnce);
    node.advance(SECOND);
    // Each packet has 100 bytes.
    (0..1_000).for_each(|_| node.publish(publisher, "t", &[b'x'; 94], None));
    node.end(publisher);
    node.settle();
    let mut heard = 0;
    for quarter in 0..36 {
        heard += node.hear(subscriber).len();
        let allowed = 100 + quarter * 25;
        assert!(heard.abs_diff(allowed) <= 10, "{heard} messages instead of {allowed}");
        node.advance(SECOND / 4);
    }
    node.advance(SECOND);
    assert_eq!(heard + node.hear(subscriber).len(), 1_000);
    assert_eq!(node.peers[publisher].end, Some(End::Closed));
}

#[test]
fn answers_to_pings_go_between_the_packets_of_limited_output() {
    for bytes in [1, 130, 20_000] {
        let (mut node, publisher, subscriber) = pair(limited(bytes as u64 * 3 + 40), &[], 0);
        (1..=40).for_each(|id| node.publish(publisher, "t", &vec![b'x'; bytes], Some(id)));
        let mut messages = 0;
        for _ in 0..30 {
            node.advance(Duration::from_millis(770));
            node.send(subscriber, &Packet::PingReq);
            node.settle();
            let heard = node.hear(subscriber);
            assert_eq!(heard.last().map(String::as_str), Some("PINGRESP"), "{bytes} bytes");
            messages += heard.len() - 1;
        }
        assert_eq!(messages, 40);
    }
}

#[test]
fn the_last_output_of_a_limited_connection_leaves_whole() {
    let (mut node, publisher, subscriber) = pair(limited(1_000), &[], 0);
    publish(&mut node, publisher, 2, 50_000);
    node.client(0, "s");
    node.advance(SECOND);
    let heard = node.hear(subscriber);
    assert!(heard.len() == 3 && heard[2].starts_with("DISCONNECT 0x8"), "{heard:?}");
    assert_eq!(node.peers[subscriber].end, Some(End::Closed));
}

#[test]
fn a_client_is_not_idle_while_its_input_waits_for_the_shard() {
    for has_unread in [true, false] {
        let (mut node, _, client) = pair(TenantSettings::default(), &[], 10);
        node.now = node.now + 16 * SECOND;
        let broker = &mut node.brokers[0];
        broker.begin_turn(node.now);
        broker.hear_unread(|_| has_unread);
        broker.end_turn(0);
        node.settle();
        assert_eq!(node.is_open(client), has_unread);
        node.advance(16 * SECOND);
        assert!(!node.is_open(client));
    }
}
