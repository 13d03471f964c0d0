//! Finds the voters that are too far away to lead a range.
//!
//! Each change of a range waits for the round trip from its leader to a majority of the voters. A node cannot tell
//! whether it is far away itself, or whether all are. So each node that has a distant peer reports its round trips.

use super::Notice;
use crate::context::Context;
use bifro_core::ids::NodeId;
use bifro_core::time::Instant;
use litemap::LiteMap;
use std::collections::VecDeque;
use std::time::Duration;

/// A round trip is measured once a second. The shortest of so many is the distance, and the rest is load.
const SAMPLES_MIN: usize = 10;
const SAMPLES_MAX: usize = 60;
/// A smaller difference is not worth uneven numbers of leaders.
const NEGLIGIBLE_MS: u32 = 25;
const REPORT_INTERVAL: Duration = Duration::from_secs(5);
const REPORT_LASTS: Duration = Duration::from_secs(30);

/// The round trips from one node to others, in milliseconds.
type Report = Vec<(u64, u16)>;

/// How a voter compares with the one that is nearest to a majority.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Proximity {
    /// Also if nothing is known.
    Near,
    /// It keeps a leadership, but gets none. So a distance that varies a little moves no leaders.
    Between,
    Far,
}

/// What a shard knows of the distances between nodes.
#[derive(Debug, Default)]
pub(crate) struct Distances {
    /// Newest first. Only one shard of a node measures.
    samples: LiteMap<NodeId, VecDeque<u16>>,
    report_at: Instant,
    /// With the time at which each lapses.
    reports: LiteMap<NodeId, (Report, Instant)>,
}

impl Distances {
    pub(crate) fn add_sample(&mut self, node: NodeId, round_trip: Duration) {
        let samples = self.samples.entry(node).or_default();
        samples.truncate(SAMPLES_MAX - 1);
        samples.push_front(u16::try_from(round_trip.as_millis()).unwrap_or(u16::MAX));
    }

    pub(super) fn handle_report(&mut self, now: Instant, node: NodeId, report: Report) {
        self.reports.insert(node, (report, now + REPORT_LASTS));
    }

    /// Forgets what is out of date, and tells all shards of the cluster of distant peers.
    pub(super) fn handle_timeout(&mut self, cx: &mut Context, now: Instant) {
        if now < self.report_at {
            return;
        }
        self.report_at = now + REPORT_INTERVAL;
        self.reports.retain(|_, (_, until)| now < *until);
        self.samples.retain(|&node, _| cx.links.nodes().lives(node));
        let known = self.samples.iter().filter(|(_, samples)| samples.len() >= SAMPLES_MIN);
        let round_trips_ms = Vec::from_iter(known.filter_map(|(node, samples)| Some((node.0, *samples.iter().min()?))));
        if round_trips_ms.iter().any(|&(_, ms)| u32::from(ms) > NEGLIGIBLE_MS) {
            Notice::Distances { round_trips_ms }.send_to_all(cx);
        }
    }

    pub(super) fn proximity(&self, node: NodeId, voters: &[NodeId]) -> Proximity {
        let Some(own) = self.majority_ms(node, voters) else { return Proximity::Near };
        let best = voters.iter().filter_map(|&voter| self.majority_ms(voter, voters)).fold(own, u32::min);
        let margin = best / 2 + NEGLIGIBLE_MS;
        match own - best {
            excess if excess <= margin => Proximity::Near,
            excess if excess <= 2 * margin => Proximity::Between,
            _ => Proximity::Far,
        }
    }

    /// How long `node` waits for a majority of `voters`.
    fn majority_ms(&self, node: NodeId, voters: &[NodeId]) -> Option<u32> {
        let to_voters = self.reports.get(&node)?.0.iter().filter(|(other, _)| voters.contains(&NodeId(*other)));
        let mut times = Vec::from_iter(to_voters.map(|&(_, ms)| u32::from(ms)).chain([0]));
        bifro_core::sort::ascending(&mut times);
        times.get(voters.len() / 2).copied()
    }
}

#[cfg(test)]
mod tests {
    use super::Proximity::{Far, Near};
    use super::*;

    #[test]
    fn with_two_regions_a_range_is_led_where_its_majority_is() {
        let mut distances = Distances::default();
        for node in 0..5 {
            let to = |other| (other, if (other < 3) == (node < 3) { 1 } else { 150 });
            distances.handle_report(
                Instant::default(),
                NodeId(node),
                (0..5).filter(|it| *it != node).map(to).collect(),
            );
        }
        let of = |voters: &[NodeId]| Vec::from_iter(voters.iter().map(|&node| distances.proximity(node, voters)));
        assert_eq!(of(&[0, 1, 3].map(NodeId)), [Near, Near, Far]);
        assert_eq!(of(&[0, 3, 4].map(NodeId)), [Far, Near, Near]);
        assert_eq!(of(&[0, 1, 2, 3, 4].map(NodeId)), [Near, Near, Near, Far, Far]);
        assert_eq!(of(&[0, 3, 9].map(NodeId)), [Near; 3], "the third voter is down");
    }
}
