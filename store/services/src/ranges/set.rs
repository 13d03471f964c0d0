//! All ranges of one kind on a shard. There are hundreds, and a turn uses few. So timers and sums are updated only from
//! the ranges that were borrowed mutably.

use super::{Machine, Range};
use bifro_core::changes::Changes;
use bifro_core::ids::RangeIdx;
use bifro_core::metrics::ShardMetrics;
use bifro_core::time::Instant;
use bifro_store::host::Host;
use std::collections::BTreeSet;
use std::ops::{Index, IndexMut};

/// Ranges whose timers are served in one turn; the others are due in the next.
const DUE_PER_TURN: usize = if cfg!(test) { 2 } else { 8 };

/// The state of a range when it was last counted.
#[derive(Clone, Copy, Debug)]
struct Counted<const N: usize> {
    timeout: Option<Instant>,
    figures: [u64; N],
    is_touched: bool,
}

/// Ranges by their position on the shard, with the sums of `N` statistics.
pub(crate) struct RangeSet<M: Machine, const N: usize> {
    ranges: Vec<Range<M>>,
    figures_of: fn(&M) -> [u64; N],
    counted: Vec<Counted<N>>,
    /// Ranges that may differ from what was counted, or have changes for the host.
    touched: Vec<usize>,
    timeouts: BTreeSet<(Instant, usize)>,
    /// The first of `timeouts`.
    first_timeout: Option<Instant>,
    /// When timers were last served. A range that is due again at once gets this time, so that it comes after those
    /// that were left out.
    served_at: Instant,
    sums: [u64; N],
}

impl<M: Machine, const N: usize> RangeSet<M, N> {
    pub(crate) fn new(machines: impl Iterator<Item = (RangeIdx, M)>, figures_of: fn(&M) -> [u64; N]) -> Self {
        let ranges: Vec<_> = machines.map(|(idx, machine)| Range::new(idx, machine)).collect();
        let counted = vec![Counted { timeout: None, figures: [0; N], is_touched: true }; ranges.len()];
        let touched = (0..ranges.len()).collect();
        Self {
            ranges,
            figures_of,
            counted,
            touched,
            timeouts: BTreeSet::new(),
            first_timeout: None,
            served_at: Instant::default(),
            sums: [0; N],
        }
    }

    pub(crate) fn all(&self) -> &[Range<M>] {
        &self.ranges
    }

    pub(crate) fn change_all(&mut self, mut change: impl FnMut(&mut M)) {
        (0..self.ranges.len()).for_each(|at| change(&mut self[at].machine));
    }

    /// Makes all postponed changes due.
    pub(crate) fn hasten(&mut self) {
        self.change_all(|machine| machine.changes().into_iter().for_each(Changes::hasten));
    }

    /// Hands the turn's changes to the host.
    pub(crate) fn record(&mut self, host: &mut Host, metrics: &ShardMetrics) {
        self.touched.iter().for_each(|&at| self.ranges[at].record(host, metrics));
    }

    /// The sums over all machines.
    #[inline]
    pub(crate) fn sums(&mut self) -> [u64; N] {
        if !self.touched.is_empty() {
            self.recount();
        }
        self.sums
    }

    /// The earliest timeout of any machine.
    pub(crate) fn next_timeout(&self) -> Option<Instant> {
        if self.touched.is_empty() {
            return self.first_timeout;
        }
        let untouched = self.timeouts.iter().find(|(_, at)| !self.counted[*at].is_touched);
        let candidates = self.touched.iter().chain(untouched.map(|(_, at)| at));
        candidates.filter_map(|&at| self.ranges[at].machine.next_timeout()).min()
    }

    /// The ranges that are due, the most overdue first.
    pub(crate) fn due(&mut self, now: Instant) -> Vec<RangeIdx> {
        self.recount();
        self.served_at = now;
        self.timeouts.range(..=(now, usize::MAX)).take(DUE_PER_TURN).map(|&(_, at)| self.ranges[at].idx).collect()
    }

    /// Checks each machine, and that sums and timers agree with the machines.
    pub(crate) fn validate(&self, validate_machine: impl Fn(&M)) {
        for (at, (range, counted)) in self.ranges.iter().zip(&self.counted).enumerate() {
            validate_machine(&range.machine);
            assert!(range.held.iter().is_sorted_by_key(|(gate, _)| *gate), "effects are held in the order of the log");
            assert_eq!(counted.is_touched, self.touched.contains(&at));
            assert!(counted.timeout.is_none_or(|timeout| self.timeouts.contains(&(timeout, at))));
            if !counted.is_touched {
                assert_eq!(counted.figures, (self.figures_of)(&range.machine), "only touched ranges change");
                assert_eq!(counted.timeout.is_some(), range.machine.next_timeout().is_some());
            }
        }
        assert_eq!(self.timeouts.len(), self.counted.iter().filter(|counted| counted.timeout.is_some()).count());
        assert_eq!(self.sums, std::array::from_fn(|n| self.counted.iter().map(|of| of.figures[n]).sum::<u64>()));
    }

    fn recount(&mut self) {
        self.touched.retain(|&at| {
            let machine = &mut self.ranges[at].machine;
            let is_touched = machine.has_changes();
            let timeout = machine.next_timeout().map(|timeout| timeout.max(self.served_at));
            let now = Counted { timeout, figures: (self.figures_of)(machine), is_touched };
            let before = std::mem::replace(&mut self.counted[at], now);
            self.sums = std::array::from_fn(|n| self.sums[n] - before.figures[n] + now.figures[n]);
            if before.timeout != now.timeout {
                if let Some(timeout) = before.timeout {
                    self.timeouts.remove(&(timeout, at));
                }
                if let Some(timeout) = now.timeout {
                    self.timeouts.insert((timeout, at));
                }
                self.first_timeout = self.timeouts.first().map(|(timeout, _)| *timeout);
            }
            is_touched
        });
    }
}

impl<M: Machine, const N: usize> Index<usize> for RangeSet<M, N> {
    type Output = Range<M>;

    fn index(&self, at: usize) -> &Range<M> {
        &self.ranges[at]
    }
}

impl<M: Machine, const N: usize> IndexMut<usize> for RangeSet<M, N> {
    fn index_mut(&mut self, at: usize) -> &mut Range<M> {
        if !std::mem::replace(&mut self.counted[at].is_touched, true) {
            self.touched.push(at);
        }
        &mut self.ranges[at]
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use bifro_core::changes::Changes;
    use bifro_core::ids::RangeKind;
    use std::cell::Cell;

    /// A machine whose timeout is its value. Counts how often the timeout is read.
    #[derive(Default)]
    struct Probe {
        value: u64,
        asked: Cell<u32>,
    }

    impl Machine for Probe {
        type Effect = ();

        const KIND: RangeKind = RangeKind::Inbox;

        fn changes(&mut self) -> Option<&mut Changes> {
            None
        }

        fn next_timeout(&self) -> Option<Instant> {
            self.asked.set(self.asked.get() + 1);
            (self.value > 0).then(|| Instant::from_micros(self.value))
        }
    }

    #[test]
    fn timers_and_sums_follow_changes_without_a_look_at_idle_ranges() {
        let at = Instant::from_micros;
        let mut set = RangeSet::new((0..4).map(|n| (RangeIdx(n), Probe::default())), |probe| [probe.value]);
        assert_eq!((set.sums(), set.next_timeout()), ([0], None));
        (set[1].machine.value, set[2].machine.value) = (30, 20);
        assert_eq!((set.next_timeout(), set.sums()), (Some(at(20)), [50]));
        assert_eq!(set.due(at(20)), [RangeIdx(2)]);
        set[2].machine.value = 40;
        assert_eq!(set.next_timeout(), Some(at(30)), "before it is counted again");
        assert_eq!((set.due(at(29)), set.sums()), (vec![], [70]));
        assert_eq!([0, 3].map(|idle| set[idle].machine.asked.get()), [1, 1]);
    }

    #[test]
    fn ranges_that_are_always_due_take_turns() {
        let mut set = RangeSet::new((0..4).map(|n| (RangeIdx(n), Probe { value: 1, ..Probe::default() })), |_| []);
        for (now, expected) in [(10, [0, 1]), (11, [2, 3]), (12, [0, 1])] {
            assert_eq!(set.due(Instant::from_micros(now)), expected.map(RangeIdx));
            expected.into_iter().for_each(|served| set[served.into()].machine.value = 1);
        }
    }
}
