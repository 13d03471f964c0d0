//! A fleet that connects at once, while the node cannot keep up.

use super::*;

const ACCEPTED: [&str; 1] = ["CONNACK 0x00 SUCCESS"];

/// Two shards. The second grants its half of the client ids, and then takes no more messages. Returns the devices
/// that have no CONNACK, with their client ids.
fn stalled_with_devices(count: usize) -> (Node, Vec<(String, Who)>) {
    let mut node = Node::new(Setup { shards: 2, ..Setup::default() });
    let arrive = |n| {
        let device = node.accept(0, Version::V5);
        node.send(device, &connect(Version::V5, &format!("d{n}"), &[], 0));
        device
    };
    let devices: Vec<Who> = (0..count).map(arrive).collect();
    while node.turn(0) {}
    while node.turn(1) {}
    node.deaf = Some(1);
    node.settle();
    let unanswered = devices.into_iter().enumerate().filter(|&(_, device)| node.hear(device).is_empty());
    let unanswered = unanswered.map(|(n, device)| (format!("d{n}"), device)).collect();
    (node, unanswered)
}

#[test]
fn a_fleet_waits_for_its_turn_beyond_the_connect_deadline_and_nobody_is_refused() {
    let (mut node, devices) = stalled_with_devices(3_000);
    let waiting = node.metrics(0).connects_waiting.read() as usize;
    assert!((1_000..devices.len()).contains(&waiting), "{waiting}");
    let last = &devices[devices.len() - waiting..];
    node.advance(Duration::from_secs(12));
    assert!(last.iter().all(|&(_, device)| node.is_open(device)), "the connect deadline is 10 s");
    node.deaf = None;
    node.settle();
    assert!(last.iter().all(|&(_, device)| node.hear(device) == ACCEPTED));
    assert_eq!(node.metrics(0).connects_waiting.read(), 0);
}

/// The shard does not see the first connection close if its last packet is lost, or lies behind unread input.
#[test]
fn a_connect_that_waits_does_not_take_over_the_next_connection_of_its_device() {
    for (is_close_seen, publishes) in [(true, 0), (false, 0), (true, 1), (true, 10_000)] {
        let (mut node, mut devices) = stalled_with_devices(1_000);
        let (client_id, first) = devices.pop().expect("some wait");
        (0..publishes).for_each(|_| node.publish(first, "t", b"old", None));
        if is_close_seen {
            node.end(first);
        }
        node.settle();
        let second = node.accept(1, Version::V5);
        node.send(second, &connect(Version::V5, &client_id, &[], 0));
        node.settle();
        node.deaf = None;
        node.settle();
        assert_eq!((node.hear(second), node.is_open(second)), (ACCEPTED.map(String::from).to_vec(), true));
        assert!(node.hear(first) != ACCEPTED && !node.is_open(first));
        assert_eq!(node.metrics(0).publishes_received.read(), 0);
    }
}

#[test]
fn a_device_that_has_published_and_left_is_served_in_its_turn() {
    let (mut node, mut devices) = stalled_with_devices(1_000);
    let (_, device) = devices.pop().expect("some wait");
    node.publish(device, "t", b"reading", None);
    node.end(device);
    node.advance(Duration::from_secs(3));
    assert_eq!(node.metrics(0).publishes_received.read(), 0);
    node.deaf = None;
    node.settle();
    assert_eq!(node.metrics(0).publishes_received.read(), 1);
}

#[test]
fn a_burst_waits_in_its_sockets_and_a_quiet_client_goes_on() {
    let mut node = Node::new(Setup { shards: 2, ..Setup::default() });
    let subscriber = node.client(1, "subscriber");
    node.subscribed(subscriber, "t", QoS::AtMostOnce);
    let (loud, quiet) = (Vec::from_iter((0..20).map(|n| node.client(0, &format!("p{n}")))), node.client(0, "quiet"));
    node.deaf = Some(1);
    loud.iter().for_each(|&who| (1..=50).for_each(|id| node.publish(who, "t", b"m", Some(id))));
    node.settle();
    // Ten have sent all, and one has filled the window of 512. The other nine have one under way each.
    assert_eq!(node.metrics(0).publishes_received.read(), 512 + 9);
    node.publish(quiet, "elsewhere", b"m", Some(1));
    node.settle();
    assert_eq!(node.hear(quiet).len(), 1);
    node.advance(Duration::from_secs(4));
    node.deaf = None;
    node.settle();
    assert!(loud.iter().all(|&who| node.hear(who).len() == 50));
    assert_eq!((node.hear(subscriber).len(), node.metrics(0).publish_timeouts.read()), (1_000, 0));
}
