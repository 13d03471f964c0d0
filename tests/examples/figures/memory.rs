//! Memory of absent sessions and of retained messages: what each adds once there are many.

use crate::{Row, choose};
use bifro_core::client::Version;
use bifro_core::message::QoS;
use bifro_tests::{Broker, Client, ConnectOptions};
use std::ops::Range;
use std::time::Duration;

pub(crate) fn measure() -> Vec<Row> {
    let count = choose(50_000, 10_000);
    let sessions = bytes_each(&volatile(), count, leave_sessions);
    let broker = volatile();
    // The match cache takes its memory for these topics now.
    publish(&broker, 0..3 * count, false);
    let retained = bytes_each(&broker, count, |broker, numbers| publish(broker, numbers, true));
    vec![
        Row::new("an absent session with one subscription", format!("{sessions} B"), "≤ 600 B"),
        Row::new("a retained message of 100 B", format!("{retained} B"), "≤ 300 B"),
    ]
}

/// Without storage, whose caches have a fixed size.
fn volatile() -> Broker {
    Broker::start(1, "[store]\ndurability = \"volatile\"\n")
}

/// Adds `count` things, then twice as many. Returns what each of the latter has cost.
fn bytes_each(broker: &Broker, count: u32, add: impl Fn(&Broker, Range<u32>)) -> u64 {
    let [before, after] = [0..count, count..3 * count].map(|numbers| {
        add(broker, numbers);
        // The allocator returns free memory after a moment.
        std::thread::sleep(Duration::from_secs(2));
        broker.resident_bytes()
    });
    after.saturating_sub(before) / u64::from(2 * count)
}

fn leave_sessions(broker: &Broker, numbers: Range<u32>) {
    for n in numbers {
        let mut options = ConnectOptions::new(Version::V311, &format!("device-{n:07}"));
        options.clean = false;
        let (mut client, _) = Client::connect_with(broker.tcp(), &options);
        client.subscribe(&format!("devices/{n:07}/in"), QoS::AtLeastOnce);
        client.disconnect();
    }
}

fn publish(broker: &Broker, numbers: Range<u32>, retain: bool) {
    let mut client = Client::connect(broker.tcp(), Version::V311, "publisher");
    for n in numbers {
        client.publish(&format!("devices/{n:07}/state"), &[b'x'; 100], QoS::AtLeastOnce, retain);
        client.recv();
    }
}
