//! Retained and live messages form one sequence.

use super::order::{PERSISTENT, four_shards};
use super::*;
use QoS::{AtLeastOnce, AtMostOnce};
use bifro_core::limits::{HELD_BEHIND_RETAINED_BYTES_MAX, HELD_FROM_INBOX_MAX, INBOX_PUSH_WINDOW};
use bifro_core::timing::BACKLOG_SILENCE_MAX;

#[test]
fn a_subscriber_ends_with_the_newest_value_whichever_shard_is_late() {
    for (late, replaces_first) in (0..4).flat_map(|late| [(late, true), (late, false)]) {
        let mut node = four_shards();
        let (device, panel) = (node.client(0, "device"), node.client(1, "panel"));
        node.retain(device, "lamp", "off");
        node.settle();
        node.with_late_shard(late, |node| {
            for replaces in [replaces_first, !replaces_first] {
                if replaces {
                    node.retain(device, "lamp", "on")
                } else {
                    node.subscribe(panel, "lamp", AtMostOnce)
                }
                node.settle();
            }
        });
        assert_eq!(node.messages(panel).last().map(String::as_str), Some("lamp=on"), "{late} {replaces_first}");
    }
}

/// A node with more retained messages than a page holds.
fn with_many_retained() -> (Node, usize) {
    let (mut node, count) = (four_shards(), 9_000);
    let device = node.client(0, "device");
    (0..count).for_each(|n| node.retain(device, &format!("many/{n}"), "x"));
    node.settle();
    (node, count)
}

#[test]
fn what_a_client_does_after_suback_comes_after_all_its_retained_messages() {
    let (mut node, count) = with_many_retained();
    let panel = node.client(1, "panel");
    node.subscribed(panel, "marker", AtMostOnce);
    node.subscribe(panel, "many/#", AtMostOnce);
    node.publish(panel, "marker", b"end", None);
    node.unsubscribe(panel, "many/#");
    node.settle();
    let heard = node.hear(panel);
    assert_eq!(heard[1 + count..], ["PUBLISH q0 marker=end", "UNSUBACK 101 [0]"]);
}

#[test]
fn a_second_subscription_does_not_pull_a_live_message_ahead_of_the_retained_ones_of_the_first() {
    for is_persistent in [false, true] {
        let (mut node, count) = with_many_retained();
        let panel = if is_persistent { node.persistent(1, "panel") } else { node.client(1, "panel") };
        node.retain(panel, "marker", "kept");
        node.subscribe(panel, "marker", AtLeastOnce);
        node.settle();
        node.consume(panel);
        node.subscribe(panel, "many/#", AtMostOnce);
        node.publish(panel, "marker", b"live", Some(1));
        node.subscribe(panel, "+", AtMostOnce);
        node.settle();
        assert_eq!(node.consume(panel)[count..], ["marker=live", "marker=kept"], "{is_persistent}");
    }
}

#[test]
fn each_subscribe_of_a_filter_brings_the_retained_message_with_its_own_qos() {
    let mut node = four_shards();
    let (device, panel) = (node.client(0, "device"), node.client_with(1, Version::V311, "panel", &[], 0));
    node.retain_acknowledged(device, "lamp", "on");
    node.subscribe(panel, "lamp", AtMostOnce);
    node.subscribe(panel, "lamp", AtLeastOnce);
    node.settle();
    let heard = node.hear(panel);
    let copies: Vec<_> = heard.iter().filter_map(|it| it.strip_prefix("PUBLISH ")?.split(' ').next()).collect();
    assert_eq!(copies, ["q0", "q1"], "{heard:?}");
}

#[test]
fn a_persistent_session_that_breaks_off_gets_the_rest_of_its_retained_messages() {
    let (mut node, count) = with_many_retained();
    let first = node.persistent(1, "panel");
    node.subscribe(first, "many/#", AtMostOnce);
    let mut messages = Vec::new();
    while messages.is_empty() {
        (0..4).for_each(|shard| _ = node.turn(shard));
        messages = node.messages(first);
    }
    node.end(first);
    node.settle();
    messages.extend(node.messages(first));
    assert!(messages.len() < count);
    let second = node.accept(2, Version::V5);
    node.send(second, &connect(Version::V5, "panel", PERSISTENT, 0));
    node.settle();
    messages.extend(node.messages(second));
    assert_eq!(messages.len(), count);
    assert_eq!(messages.iter().collect::<std::collections::BTreeSet<_>>().len(), count);
}

/// Subscribes to more than a page of retained messages, and lets the device act while the client reads nothing.
fn heard_around(is_persistent: bool, act: impl FnOnce(&mut Node, Who)) -> Vec<String> {
    let mut node = Node::new(Setup { high_water_bytes: 1 << 10, ..Setup::default() });
    let device = node.client(0, "device");
    (0..9_000).for_each(|n| node.retain(device, &format!("many/{n}"), "x"));
    node.retain(device, "many/z", "0");
    let panel = if is_persistent { node.persistent(0, "panel") } else { node.client(0, "panel") };
    node.peers[panel].stalled = true;
    node.subscribe(panel, "many/#", AtMostOnce);
    node.settle();
    act(&mut node, device);
    node.settle();
    node.peers[panel].stalled = false;
    node.settle();
    node.messages(panel)
}

fn on_z(messages: &[String]) -> Vec<&str> {
    messages.iter().filter_map(|message| message.strip_prefix("many/z=")).collect()
}

#[test]
fn thousands_of_live_messages_wait_behind_the_retained_ones() {
    let live = |node: &mut Node, device| (0..3_000).for_each(|_| node.publish(device, "many/live", b"1", None));
    assert_eq!(heard_around(false, live)[9_001..], ["many/live=1"; 3_000]);
}

#[test]
fn a_value_does_not_step_back_behind_a_later_page() {
    for (values, expected) in [(["1", "2"], &["1", "1", "2"][..]), (["", "2"], &["", "2"])] {
        let heard = heard_around(false, |node, device| values.iter().for_each(|it| node.retain(device, "many/z", it)));
        assert_eq!(on_z(&heard), expected);
    }
}

#[test]
fn too_many_live_messages_go_ahead_and_hide_no_retained_message() {
    let large = [b'x'; 64 << 10];
    let count = HELD_BEHIND_RETAINED_BYTES_MAX / large.len();
    for is_persistent in [false, true] {
        let heard = heard_around(is_persistent, |node, device| {
            node.publish(device, "many/z", b"new", None);
            (0..count).for_each(|_| node.publish(device, "many/live", &large, None));
        });
        assert_eq!((on_z(&heard), heard.len()), (vec!["new", "0"], 9_002 + count), "{is_persistent}");
    }
}

#[test]
fn the_retained_message_still_comes_if_the_live_one_that_went_ahead_expires() {
    let heard = heard_around(true, |node, device| {
        node.publish_for_a_second(device, "many/z", b"new", None);
        node.publish(device, "many/live", &vec![b'x'; HELD_BEHIND_RETAINED_BYTES_MAX], None);
        node.advance(Duration::from_secs(2));
    });
    assert_eq!(on_z(&heard), ["0"]);
}

impl Node {
    /// Publishes a message that expires after a second.
    fn publish_for_a_second(&mut self, who: Who, topic: &str, payload: &[u8], packet_id: Option<u16>) {
        let properties =
            PublishProperties { all: Properties::new(&[0x02, 0, 0, 0, 1]), ..PublishProperties::default() };
        let (qos, packet_id) = (if packet_id.is_some() { AtLeastOnce } else { AtMostOnce }, packet_id.map(id));
        let publish = Publish { dup: false, qos, retain: false, topic, packet_id, properties, payload };
        self.send(who, &Packet::Publish(publish));
    }

    /// Acknowledges messages until none comes any more, and returns them.
    fn consume(&mut self, who: Who) -> Vec<String> {
        let mut messages = Vec::new();
        loop {
            self.settle();
            let heard = self.hear(who);
            if heard.is_empty() {
                return messages;
            }
            for line in heard.iter().filter(|line| line.starts_with("PUBLISH")) {
                let (head, message) = line.rsplit_once(' ').expect("several words");
                if let Some((_, packet_id)) = head.split_once('#') {
                    self.puback(who, packet_id.parse().expect("a number"));
                }
                messages.push(message.to_owned());
            }
        }
    }

    fn retain_acknowledged(&mut self, who: Who, topic: &str, payload: &str) {
        let (payload, properties, packet_id) = (payload.as_bytes(), PublishProperties::default(), Some(id(1)));
        let publish = Publish { dup: false, qos: AtLeastOnce, retain: true, topic, packet_id, properties, payload };
        self.send(who, &Packet::Publish(publish));
        self.settle();
    }
}

#[test]
fn retained_messages_follow_the_older_backlog_of_a_persistent_session() {
    for breaks_off in [false, true] {
        let mut node = four_shards();
        let (device, mut panel) = (node.client(0, "device"), node.persistent(1, "panel"));
        node.subscribed(panel, "lamp", AtLeastOnce);
        (0..3 * INBOX_PUSH_WINDOW).for_each(|_| node.retain_acknowledged(device, "lamp", "old"));
        node.unsubscribe(panel, "lamp");
        node.settle();
        node.retain_acknowledged(device, "lamp", "new");
        node.subscribe(panel, "lamp", AtLeastOnce);
        node.settle();
        node.publish(device, "lamp", b"live", Some(2));
        if breaks_off {
            node.end(panel);
            node.settle();
            panel = node.accept(2, Version::V5);
            node.send(panel, &connect(Version::V5, "panel", PERSISTENT, 0));
        }
        assert_eq!(node.consume(panel)[3 * INBOX_PUSH_WINDOW..], ["lamp=new", "lamp=live"], "{breaks_off}");
    }
}

#[test]
fn a_live_message_that_an_inbox_pushes_before_its_answer_follows_the_retained_one() {
    let mut both = 0;
    for late in 1..4 {
        let mut node = four_shards();
        let (device, panel) = (node.client(0, "device"), node.persistent(0, "panel"));
        node.retain_acknowledged(device, "lamp", "old");
        // A wildcard is confirmed by every shard, so its answer waits for the late one.
        node.with_late_shard(late, |node| {
            node.subscribe(panel, "#", AtLeastOnce);
            node.settle();
            node.publish(device, "lamp", b"live", Some(2));
        });
        let heard = node.consume(panel);
        assert!(heard == ["lamp=old"] || heard == ["lamp=old", "lamp=live"], "{late}: {heard:?}");
        both += heard.len() - 1;
    }
    assert!(both > 0);
}

#[test]
fn a_second_subscription_gets_its_retained_message_after_the_older_live_ones_of_the_first() {
    // Receive Maximum 1 keeps the first subscription busy.
    let one_at_a_time = [0x21, 0, 1];
    for properties in [one_at_a_time.to_vec(), [PERSISTENT, &one_at_a_time].concat()] {
        let mut node = four_shards();
        let (device, panel) = (node.client(0, "device"), node.client_with(1, Version::V5, "panel", &properties, 0));
        ["door", "lamp"].iter().for_each(|topic| node.retain_acknowledged(device, topic, "0"));
        node.subscribe(panel, "#", AtLeastOnce);
        node.settle();
        node.retain_acknowledged(device, "lamp", "1");
        node.unsubscribe(panel, "#");
        node.settle();
        node.retain_acknowledged(device, "lamp", "2");
        node.subscribe(panel, "lamp", AtLeastOnce);
        assert_eq!(node.consume(panel)[2..], ["lamp=1", "lamp=2"], "{properties:?}");
    }
}

/// A persistent session that is behind on `old`, with these last messages, and has just subscribed to `lamp=0`.
fn behind_a_backlog(end: impl FnOnce(&mut Node, Who, Who)) -> (Node, Who, Who) {
    let mut node = four_shards();
    let (device, panel) = (node.client(0, "device"), node.persistent(1, "panel"));
    node.retain_acknowledged(device, "lamp", "0");
    node.subscribed(panel, "old", AtLeastOnce);
    (0..2 * INBOX_PUSH_WINDOW).for_each(|_| node.retain_acknowledged(device, "old", "x"));
    end(&mut node, device, panel);
    node.settle();
    node.subscribe(panel, "lamp", AtLeastOnce);
    node.settle();
    (node, device, panel)
}

#[test]
fn retained_messages_wait_for_a_slow_client_but_not_for_a_backlog_that_has_expired() {
    let (mut node, _, panel) =
        behind_a_backlog(|node, device, _| node.publish_for_a_second(device, "old", b"", Some(2)));
    node.advance(3 * BACKLOG_SILENCE_MAX);
    assert_eq!(node.consume(panel), ["old=x"; 2 * INBOX_PUSH_WINDOW]);
    node.advance(BACKLOG_SILENCE_MAX + Duration::from_secs(1));
    assert_eq!(node.consume(panel), ["lamp=0"]);
}

#[test]
fn a_backlog_takes_no_newer_message_of_qos_0_past_the_retained_one() {
    let (mut node, device, panel) = behind_a_backlog(|_, _, _| {});
    node.publish(device, "lamp", b"live", None);
    assert_eq!(node.consume(panel)[2 * INBOX_PUSH_WINDOW..], ["lamp=0", "lamp=live"]);
}

#[test]
fn a_subscription_behind_a_backlog_gets_the_value_of_its_time() {
    let (mut node, _, panel) = behind_a_backlog(|_, _, _| {});
    node.retain(panel, "lamp", "");
    assert_eq!(node.consume(panel)[2 * INBOX_PUSH_WINDOW..], ["lamp=0", "lamp="]);
}

#[test]
fn stored_messages_go_ahead_before_their_inbox_stops_pushing() {
    for (count, come_last) in [(HELD_FROM_INBOX_MAX - 1, true), (HELD_FROM_INBOX_MAX, false)] {
        let mut node = Node::new(Setup { high_water_bytes: 1 << 10, ..Setup::default() });
        let (device, panel) = (node.client(0, "device"), node.persistent(0, "panel"));
        (0..9_000).for_each(|n| node.retain(device, &format!("many/{n}"), "x"));
        node.retain(device, "many/z", "0");
        node.settle();
        node.peers[panel].stalled = true;
        node.subscribe(panel, "many/#", AtLeastOnce);
        node.settle();
        (1..=count).for_each(|n| node.publish(device, "many/live", b"x", Some(n as u16)));
        node.settle();
        node.peers[panel].stalled = false;
        let heard = node.consume(panel);
        assert_eq!((heard.len(), heard[9_001..].iter().all(|it| it == "many/live=x")), (9_001 + count, come_last));
    }
}

#[test]
fn a_retained_message_that_a_break_leaves_unsent_comes_later_unless_a_newer_value_replaces_it() {
    let both = &["lamp=live", "lamp=kept"][..];
    for (is_older, is_retained, expected) in [(true, false, both), (false, false, both), (false, true, &both[..1])] {
        let mut node = four_shards();
        let properties = [PERSISTENT, &[0x21, 0, 1]].concat();
        let (device, panel) = (node.client(0, "device"), node.client_with(1, Version::V5, "panel", &properties, 0));
        node.subscribed(panel, "door", AtLeastOnce);
        node.publish(device, "door", b"open", Some(2));
        node.retain_acknowledged(device, "lamp", "kept");
        for subscribes in [!is_older, is_older] {
            if subscribes {
                node.subscribe(panel, "lamp", AtLeastOnce);
            } else {
                let filter = SubscribeFilter {
                    filter: "+",
                    qos: AtLeastOnce,
                    no_local: false,
                    retain_as_published: false,
                    retain_handling: 2,
                };
                let mut scratch = Vec::new();
                let filters = SubscribeFilters::encode([filter], &mut scratch);
                node.send(
                    panel,
                    &Packet::Subscribe(Subscribe { packet_id: id(99), properties: Properties::default(), filters }),
                );
                node.settle();
                match is_retained {
                    true => node.retain_acknowledged(device, "lamp", "live"),
                    false => node.publish(device, "lamp", b"live", Some(2)),
                }
            }
            node.settle();
        }
        node.end(panel);
        node.settle();
        let panel = node.accept(2, Version::V5);
        node.send(panel, &connect(Version::V5, "panel", PERSISTENT, 0));
        assert_eq!(node.consume(panel)[1..], *expected);
    }
}
