//! A connection's packets take effect in order.

use super::nodes::Cluster;
use super::*;
use QoS::{AtLeastOnce, AtMostOnce};
use bifro_core::ports::{Completion, DictAnswer};
use bifro_core::timing::{ENDING_WAIT_MAX, FIFO_WAIT_MAX, TAKEN_OVER_WAIT_MAX};
use bifro_mqtt::packet::{Disconnect, Will};

/// Keep the session for an hour.
pub(super) const PERSISTENT: &[u8] = &[0x11, 0, 0, 0x0e, 0x10];

pub(super) fn four_shards() -> Node {
    Node::new(Setup { shards: 4, ..Setup::default() })
}

impl Node {
    pub(super) fn retain(&mut self, who: Who, topic: &str, payload: &str) {
        let (payload, properties) = (payload.as_bytes(), PublishProperties::default());
        let publish =
            Publish { dup: false, qos: AtMostOnce, retain: true, topic, packet_id: None, properties, payload };
        self.send(who, &Packet::Publish(publish));
    }

    fn disconnect(&mut self, who: Who) {
        self.send(who, &Packet::Disconnect(Disconnect { reason: Reason::SUCCESS, properties: Properties::default() }));
    }

    /// Sends a CONNECT whose will retains `state=gone`.
    fn connect_with_will(&mut self, shard: usize, properties: &[u8], will_properties: &[u8]) -> Who {
        let who = self.accept(shard, Version::V5);
        let Packet::Connect(mut packet) = connect(Version::V5, "device", properties, 0) else { unreachable!() };
        let properties = Properties::new(will_properties);
        packet.will = Some(Will { topic: "state", payload: b"gone", qos: AtMostOnce, retain: true, properties });
        self.send(who, &Packet::Connect(packet));
        who
    }

    fn watcher(&mut self, shard: usize) -> Who {
        let who = self.client(shard, "watcher");
        self.subscribed(who, "#", AtMostOnce);
        who
    }

    /// Runs `act` while one shard takes nothing from the others, then lets it catch up.
    pub(super) fn with_late_shard(&mut self, shard: usize, act: impl FnOnce(&mut Self)) {
        self.deaf = Some(shard);
        act(self);
        self.settle();
        self.deaf = None;
        self.settle();
    }

    /// The messages that the client has got, as `topic=payload`.
    pub(super) fn messages(&mut self, who: Who) -> Vec<String> {
        let publishes = self.hear(who).into_iter().filter(|line| line.starts_with("PUBLISH"));
        publishes.filter_map(|line| Some(line.rsplit_once(' ')?.1.into())).collect()
    }
}

#[test]
fn a_cached_topic_does_not_pass_one_that_is_looked_up() {
    for late in 0..4 {
        let mut node = four_shards();
        let (watcher, device) = (node.watcher(1), node.client(0, "device"));
        node.publish(device, "birth", b"0", None);
        node.settle();
        node.with_late_shard(late, |node| {
            for (topic, payload) in [("death", "1"), ("birth", "2"), ("other", "3"), ("death", "4")] {
                node.publish(device, topic, payload.as_bytes(), None);
            }
        });
        assert_eq!(node.messages(watcher), ["birth=0", "death=1", "birth=2", "other=3", "death=4"], "{late}");
    }
}

#[test]
fn a_publish_sees_the_subscriptions_before_it_and_none_after_it() {
    for (late, properties) in (0..4).flat_map(|late| [(late, &[][..]), (late, PERSISTENT)]) {
        let mut node = four_shards();
        let device = node.client_with(0, Version::V5, "device", properties, 0);
        node.with_late_shard(late, |node| {
            node.publish(device, "a/early", b"1", None);
            node.subscribe(device, "a/+", AtMostOnce);
            node.publish(device, "a/within", b"2", None);
            node.unsubscribe(device, "a/+");
            node.publish(device, "a/within", b"3", None);
        });
        assert_eq!(node.messages(device), ["a/within=2"], "{late} {properties:?}");
    }
}

#[test]
fn a_takeover_first_handles_what_the_old_connection_has_sent() {
    let mut node = four_shards();
    let (watcher, old) = (node.watcher(1), node.connect_with_will(0, &[], &[]));
    node.settle();
    node.peers[old].paused = true;
    node.publish(old, "last", b"1", None);
    node.disconnect(old);
    let new = node.connect_with_will(2, &[], &[]);
    node.publish(new, "first", b"2", None);
    node.settle();
    assert!(node.hear(new).is_empty(), "it waits for the unread bytes");
    node.peers[old].paused = false;
    node.settle();
    assert_eq!(node.messages(watcher), ["last=1", "first=2"]);
}

#[test]
fn a_takeover_waits_while_the_old_connection_makes_progress_but_only_so_long() {
    let step = ENDING_WAIT_MAX / 2;
    for (count, handled, timeouts) in [(6, 6, 0), (12, TAKEN_OVER_WAIT_MAX.div_duration_f32(step) as usize, 1)] {
        let mut node = four_shards();
        let (watcher, old) = (node.watcher(1), node.connect_with_will(0, &[], &[]));
        node.settle();
        node.peers[old].paused = true;
        (0..count).for_each(|_| node.publish(old, "burst", b"1", None));
        node.disconnect(old);
        node.connect_with_will(2, &[], &[]);
        node.settle();
        while let Some(packet) = node.peers[old].unread.pop_front() {
            node.brokers[0].receive(node.peers[old].slot, &packet);
            node.advance(step);
        }
        let mut expected = vec!["burst=1"; handled];
        expected.extend((handled < count).then_some("state=gone"));
        assert_eq!(node.messages(watcher), expected);
        assert_eq!(node.metrics(0).order_timeouts.read(), timeouts);
    }
}

#[test]
fn a_takeover_does_not_wait_for_the_inbound_limit() {
    let tenant = TenantSettings { inbound_bytes_per_s_max: 1_000, ..TenantSettings::default() };
    let mut node = Node::new(Setup { tenant, ..Setup::default() });
    let (watcher, old) = (node.watcher(0), node.connect_with_will(0, &[], &[]));
    node.settle();
    (0..100).for_each(|_| node.publish(old, "burst", &[b'x'; 400], None));
    node.disconnect(old);
    node.settle();
    let new = node.connect_with_will(0, &[], &[]);
    node.settle();
    assert_eq!((node.hear(new).len(), node.messages(watcher).len()), (1, 100));
}

#[test]
fn a_client_that_is_taken_over_cannot_stay_by_sending_on() {
    let mut node = four_shards();
    let (watcher, old) = (node.watcher(1), node.client(0, "device"));
    node.with_late_shard(1, |node| {
        node.publish(old, "t", b"before", Some(1));
        node.settle();
        let conn = node.brokers[0].hub.clients.conn_ref(node.peers[old].slot);
        node.brokers[0].handle_completion(Completion::Dict(DictAnswer::Kick { conn }));
        node.settle();
        node.publish(old, "t", b"after", Some(2));
    });
    assert_eq!((node.messages(watcher), node.is_open(old)), (vec!["t=before".into()], false));
}

#[test]
fn a_will_goes_before_the_messages_of_the_next_connection() {
    let delayed: &[u8] = &[0x18, 0, 0, 0, 60];
    for (late, (session, will)) in (0..4).flat_map(|late| [(late, (&[][..], &[][..])), (late, (PERSISTENT, delayed))]) {
        let mut node = four_shards();
        let watcher = node.watcher(1);
        node.connect_with_will(0, session, will);
        node.settle();
        node.with_late_shard(late, |node| {
            let new = node.connect_with_will(2, &[], &[]);
            node.publish(new, "state", b"back", None);
        });
        assert_eq!(node.messages(watcher), ["state=gone", "state=back"], "{late} {will:?}");
    }
}

#[test]
fn at_the_debt_limit_of_its_tenant_a_will_is_retained_and_a_publish_is_not() {
    let mut node = four_shards();
    let old = node.connect_with_will(0, &[], &[]);
    node.settle();
    let limits = QuotaLimits { total_retained_messages_per_second: 1, ..QuotaLimits::default() };
    node.registry.all().iter().for_each(|tenant| tenant.quota.set_limits(&limits));
    (1..=20).for_each(|n| node.retain(old, "count", &n.to_string()));
    // A connection that is taken over is not slowed down.
    let new = node.client(1, "device");
    for (topic, expected) in [("count", "count=10"), ("state", "state=gone")] {
        node.subscribe(new, topic, AtMostOnce);
        node.settle();
        assert_eq!(node.messages(new), [expected]);
    }
}

#[test]
fn an_end_waits_only_so_long_and_its_disconnect_still_counts() {
    let mut node = four_shards();
    let (watcher, device) = (node.watcher(1), node.connect_with_will(0, &[], &[]));
    node.settle();
    node.deaf = Some(1);
    node.publish(device, "last", b"1", Some(1));
    node.disconnect(device);
    node.end(device);
    node.advance(ENDING_WAIT_MAX / 2);
    assert!(node.is_open(device));
    node.advance(ENDING_WAIT_MAX / 2);
    assert!(!node.is_open(device));
    assert_eq!(node.metrics(0).order_timeouts.read(), 1);
    node.deaf = None;
    node.settle();
    assert_eq!(node.messages(watcher), ["last=1"]);
}

#[test]
fn a_subscribe_waits_until_qos_0_has_reached_other_nodes_but_only_so_long() {
    let mut cluster = Cluster::new(2);
    let (device, watcher) = (cluster.client(0, 0, "device"), cluster.client(1, 1, "watcher"));
    cluster.subscribed(1, watcher, "t");
    cluster.subscribed(0, device, "own");
    for is_reached in [true, false] {
        let node = &mut cluster.nodes[0];
        node.publish(device, "t", b"1", None);
        node.subscribe(device, "own", AtLeastOnce);
        node.settle();
        assert!(node.hear(device).is_empty());
        if is_reached {
            cluster.settle();
            assert_eq!(cluster.nodes[1].messages(watcher), ["t=1"]);
        } else {
            node.advance(FIFO_WAIT_MAX);
        }
        assert_eq!(cluster.nodes[0].hear(device), ["SUBACK 100 [1]"]);
        assert_eq!(cluster.nodes[0].metrics(0).order_timeouts.read(), u64::from(!is_reached));
    }
}

#[test]
fn a_retained_message_waits_for_its_copies_but_only_so_long() {
    let mut cluster = Cluster::new(2);
    let (device, watcher) = (cluster.client(0, 0, "device"), cluster.client(0, 0, "watcher"));
    cluster.subscribed(0, watcher, "lamp");
    let node = &mut cluster.nodes[0];
    node.retain(device, "lamp", "on");
    node.advance(FIFO_WAIT_MAX / 2);
    assert!(node.hear(watcher).is_empty());
    node.advance(FIFO_WAIT_MAX / 2);
    assert_eq!(node.messages(watcher), ["lamp=on"]);
    assert_eq!(node.metrics(0).order_timeouts.read(), 1);
}

#[test]
fn a_packet_identifier_that_is_still_open_may_carry_another_message() {
    let mut node = four_shards();
    let (watcher, device) = (node.watcher(1), node.client(0, "device"));
    node.publish(device, "t", b"1", Some(7));
    node.publish(device, "t", b"2", Some(7));
    node.settle();
    assert_eq!(node.hear(device), ["PUBACK 7 0x00 SUCCESS"; 2]);
    assert_eq!(node.messages(watcher), ["t=1", "t=2"]);
}
