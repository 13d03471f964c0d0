//! The suspicion timeout, which shrinks as independent witnesses confirm the suspicion (Lifeguard, 4.2).

use alloc::vec::Vec;
use bifro_core::ids::NodeId;
use bifro_core::time::Instant;
use core::time::Duration;

/// The timeout's position between minimum and maximum, in thousandths. Indexed by the expected and the actual number of
/// further witnesses: 1 − log(witnesses + 1) / log(expected + 1).
const LEFT: [[u32; 3]; 3] = [[0, 0, 0], [1_000, 0, 0], [1_000, 369, 0]];

/// The maximum timeout in a small cluster, as a multiple of the minimum. It is short, because the only possible witness
/// may be dead too. But a node that hears nothing must be declared dead before it declares a healthy node dead.
/// Otherwise it would still have a majority, and would end the sessions of that node's clients.
const FEW_WITNESSES_FACTOR: u32 = 2;

/// One suspicion.
#[derive(Debug)]
pub(crate) struct Suspicion {
    /// The node that raised the suspicion, then those that confirmed it.
    witnesses: Vec<NodeId>,
    /// The number of confirmations that reduces the timeout to its minimum.
    expected: usize,
    since: Instant,
    shortest: Duration,
    longest: Duration,
    /// When the timeout was last shortened. An earlier deadline would look like a pause of this process.
    shortened_at: Instant,
    /// When the suspect is next asked directly. Gossip may miss this node with the refutation.
    pub(crate) ask_at: Instant,
}

impl Suspicion {
    /// `others` is the number of members that could confirm the suspicion.
    pub(crate) fn new(from: NodeId, others: usize, (shortest, longest): (Duration, Duration), now: Instant) -> Self {
        let wanted = LEFT.len() - 1;
        let expected = wanted.min(others);
        let longest = if others < wanted { longest.min(shortest * FEW_WITNESSES_FACTOR) } else { longest };
        let (witnesses, ask_at) = (alloc::vec![from], now + shortest / 2);
        Self { witnesses, expected, since: now, shortest, longest, shortened_at: now, ask_at }
    }

    /// Records a confirmation. Returns true if it shortens the timeout, and so should be gossiped.
    pub(crate) fn add_witness(&mut self, from: NodeId, now: Instant) -> bool {
        let is_new = self.witnesses.len() <= self.expected && !self.witnesses.contains(&from);
        if is_new {
            self.witnesses.push(from);
            self.shortened_at = now;
        }
        is_new
    }

    /// Shortens the timeout to its minimum.
    pub(crate) fn confirm(&mut self, now: Instant) {
        if self.witnesses.len() <= self.expected {
            (self.expected, self.shortened_at) = (0, now);
        }
    }

    /// When the suspect is declared dead.
    pub(crate) fn deadline(&self) -> Instant {
        let left = LEFT[self.expected][(self.witnesses.len() - 1).min(self.expected)];
        let timeout = self.shortest + self.longest.saturating_sub(self.shortest) * left / 1_000;
        self.shortened_at.max(self.since + timeout)
    }

    /// Extends the timeout by the time that this process was paused, and could not receive a refutation.
    pub(crate) fn extend(&mut self, by: Duration) {
        self.since = self.since + by;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(millis: u64) -> Instant {
        Instant::from_micros(millis * 1_000)
    }

    #[test]
    fn witnesses_shorten_it_and_each_counts_once() {
        let span = (Duration::from_secs(1), Duration::from_secs(6));
        let mut suspicion = Suspicion::new(NodeId(1), 10, span, at(0));
        assert_eq!(suspicion.deadline(), at(6_000));
        assert!(!suspicion.add_witness(NodeId(1), at(0)));
        assert!(suspicion.add_witness(NodeId(2), at(0)));
        assert_eq!(suspicion.deadline(), at(2_845));
        assert!(!suspicion.add_witness(NodeId(2), at(0)) && suspicion.add_witness(NodeId(3), at(0)));
        assert_eq!(suspicion.deadline(), at(1_000));
        assert!(!suspicion.add_witness(NodeId(4), at(0)), "nobody needs to hear of a fourth");
        suspicion.extend(Duration::from_secs(5));
        assert_eq!(suspicion.deadline(), at(6_000));
    }

    #[test]
    fn a_verdict_shortens_it_but_never_into_the_past() {
        let span = (Duration::from_secs(1), Duration::from_secs(6));
        for (heard, deadline) in [(500, 1_000), (3_000, 3_000)] {
            let mut suspicion = Suspicion::new(NodeId(1), 10, span, at(0));
            suspicion.confirm(at(heard));
            assert_eq!(suspicion.deadline(), at(deadline));
        }
    }

    #[test]
    fn where_nobody_else_could_be_a_witness_it_is_short() {
        let span = (Duration::from_secs(1), Duration::from_secs(6));
        assert_eq!(Suspicion::new(NodeId(1), 0, span, at(0)).deadline(), at(1_000));
    }

    #[test]
    fn the_only_possible_witness_halves_it() {
        let mut suspicion = Suspicion::new(NodeId(1), 1, (Duration::from_secs(1), Duration::from_secs(6)), at(0));
        assert_eq!(suspicion.deadline(), at(2_000));
        assert!(suspicion.add_witness(NodeId(2), at(0)));
        assert_eq!(suspicion.deadline(), at(1_000));
    }
}
