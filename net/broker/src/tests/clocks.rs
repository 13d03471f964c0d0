//! Clocks that are set while the broker runs, and clocks of nodes that differ.

use super::nodes::Cluster;
use super::*;
use bifro_core::time::Calendar;
use bifro_transport::links::LinkVersion;

/// When the test's nodes start.
const START_S: u64 = 1_700_000_000;

const fn ahead(secs: i64) -> Calendar {
    Calendar::ahead_by(secs * 1_000_000)
}

impl Node {
    /// What the machine's clock shows from now on.
    fn set_clock(&mut self, calendar: Calendar) {
        for broker in &mut self.brokers {
            broker.begin_turn(self.now);
            broker.set_clock(calendar);
        }
        self.settle();
    }
}

#[test]
fn credentials_end_at_their_date_whatever_the_clock_showed_when_they_were_checked() {
    for (first, then) in [(0, 0), (0, 3600), (-3600, 0), (-3600, 3600)] {
        let mut node = Node::new(Setup::default());
        node.set_clock(ahead(first));
        // It has ten seconds by the clock that counts in the end.
        let date = START_S.checked_add_signed(then).expect("after 1970") + 10;
        let who = node.client(0, &format!("until-{date}"));
        node.set_clock(ahead(then));
        node.advance(Duration::from_secs(9));
        assert!(node.hear(who).is_empty(), "{first} {then}: too early");
        node.advance(Duration::from_secs(2));
        assert_eq!(node.hear(who), ["DISCONNECT 0x87 NOT_AUTHORIZED"], "{first} {then}");
    }
}

#[test]
fn a_clock_that_was_set_is_counted_once_and_one_that_drifts_is_not() {
    let mut node = Node::new(Setup { shards: 2, ..Setup::default() });
    for (calendar, steps) in [(Calendar::ahead_by(999_999), 0), (ahead(7200), 1), (ahead(7200), 1), (ahead(-5), 2)] {
        node.set_clock(calendar);
        assert_eq!(node.metrics(0).clock_steps.read(), steps, "{calendar:?}");
        assert_eq!(node.metrics(1).clock_steps.read(), 0, "one shard is enough to tell of it");
    }
}

#[test]
fn dates_follow_a_pause_of_less_than_a_second() {
    let mut node = Node::new(Setup::default());
    for (ahead_us, followed_us) in [(200_000, 0), (700_000, 700_000)] {
        node.set_clock(Calendar::ahead_by(ahead_us));
        assert_eq!(node.brokers[0].hub.services.calendar().ahead_us(), followed_us);
    }
}

/// By how many seconds dates at rest are ahead on each shard, once all nodes have asked each other; their clocks are
/// ahead by `clocks`.
fn agreed(cluster: &mut Cluster, clocks: &[i64]) -> Vec<Vec<i64>> {
    for (node, &secs) in cluster.nodes.iter_mut().zip(clocks) {
        node.set_clock(ahead(secs));
    }
    cluster.settle();
    let of =
        |node: &Node| node.brokers.iter().map(|broker| broker.hub.services.calendar().ahead_us() / 1_000_000).collect();
    cluster.nodes.iter().map(of).collect()
}

#[test]
fn dates_at_rest_go_by_the_clock_that_most_nodes_have_and_of_two_by_the_later() {
    let cases: [(&[i64], i64); 5] =
        [(&[0, 0, -300], 0), (&[300, 0, 0], 0), (&[7200, 7200, 0], 7200), (&[0, -1_000_000], 0), (&[0, 300], 300)];
    for (clocks, expected) in cases {
        let mut cluster = Cluster::new(clocks.len());
        let found = agreed(&mut cluster, clocks);
        assert!(found.iter().flatten().all(|&secs| secs == expected), "{clocks:?}: {found:?}");
        for (node, &here) in cluster.nodes.iter().zip(clocks) {
            let worst = clocks.iter().map(|there| there.abs_diff(here)).max().unwrap_or(0);
            assert_eq!(node.metrics(0).clock_difference_ms.read(), worst * 1_000, "{clocks:?}");
        }
    }
}

#[test]
fn only_shard_0_goes_on_asking_and_all_shards_learn_of_a_step() {
    let mut cluster = Cluster::new(3);
    agreed(&mut cluster, &[0, 0, 0]);
    let asks = |broker: &mut Broker| {
        broker.set_clock(ahead(0));
        broker.hub.remotes.has_requests()
    };
    assert_eq!(Vec::from_iter(cluster.nodes[2].brokers.iter_mut().map(asks)), [true, false, false]);
    cluster.settle();
    assert_eq!(agreed(&mut cluster, &[300, 300, 0])[2], [300; 3]);
}

#[test]
fn of_two_clocks_the_earlier_decides_what_has_expired() {
    let mut cluster = Cluster::new(2);
    agreed(&mut cluster, &[0, 7200]);
    for broker in cluster.nodes.iter().flat_map(|node| &node.brokers) {
        assert_eq!(broker.hub.services.calendar(), Calendar::between(0, 7_200_000_000));
    }
}

#[test]
fn links_to_the_previous_release_carry_dates_and_are_counted() {
    let mut cluster = Cluster::speaking(LinkVersion::V0_5, 3);
    assert_eq!(agreed(&mut cluster, &[0, 0, -300]), [vec![0], vec![0; 2], vec![0; 3]]);
    assert!(cluster.nodes.iter().all(|node| node.metrics(0).links_older.read() == node.metrics(0).links.read()));
}
