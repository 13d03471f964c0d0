//! A fleet that connects at once, while the node cannot keep up.

use super::*;

const ACCEPTED: [&str; 1] = ["CONNACK 0x00 SUCCESS"];

/// Two shards, of which the second takes no messages. About half of the client ids belong to it.
fn stalled_with_devices(count: usize) -> (Node, Vec<Who>) {
    let mut node = Node::new(Setup { shards: 2, ..Setup::default() });
    node.deaf = Some(1);
    let arrive = |n| {
        let device = node.accept(0, Version::V5);
        node.send(device, &connect(Version::V5, &format!("d{n}"), &[], 0));
        device
    };
    let devices = (0..count).map(arrive).collect();
    node.settle();
    (node, devices)
}

#[test]
fn a_fleet_waits_for_its_turn_beyond_the_connect_deadline_and_nobody_is_refused() {
    let (mut node, devices) = stalled_with_devices(3_000);
    let waiting = node.metrics(0).connects_waiting.read() as usize;
    assert!((2_000..3_000).contains(&waiting), "{waiting}");
    let last = &devices[3_000 - waiting..];
    assert!(last.iter().all(|&device| node.hear(device).is_empty()), "the last ones wait");
    node.advance(Duration::from_secs(12));
    assert!(last.iter().all(|&device| node.is_open(device)), "the connect deadline is 10 s");
    node.deaf = None;
    node.settle();
    assert!(last.iter().all(|&device| node.hear(device) == ACCEPTED));
    assert_eq!(node.metrics(0).connects_waiting.read(), 0);
}

#[test]
fn a_device_that_has_given_up_waiting_does_not_take_over_its_next_connection() {
    let (mut node, devices) = stalled_with_devices(1_000);
    node.end(devices[999]);
    let again = node.accept(1, Version::V5);
    node.send(again, &connect(Version::V5, "d999", &[], 0));
    node.settle();
    node.deaf = None;
    node.settle();
    assert_eq!((node.hear(again), node.is_open(again)), (ACCEPTED.map(String::from).to_vec(), true));
    assert_eq!((node.hear(devices[999]), node.is_open(devices[999])), (vec![], false));
}

/// Otherwise its messages could follow those of its next connection, and close that one.
#[test]
fn a_device_that_has_published_and_left_is_served_at_once() {
    let (mut node, devices) = stalled_with_devices(1_000);
    let of_first_shard = (0..1_000).find(|&n| node.hear(devices[n]) == ACCEPTED).expect("some are answered");
    let device = node.accept(0, Version::V5);
    node.send(device, &connect(Version::V5, &format!("d{of_first_shard}"), &[], 0));
    node.publish(device, "t", b"old", None);
    node.settle();
    assert!(node.hear(device).is_empty());
    node.end(device);
    node.settle();
    assert_eq!(node.hear(device), ACCEPTED);
    assert!(node.metrics(0).connects_waiting.read() > 0);
}
