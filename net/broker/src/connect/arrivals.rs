//! Admits a reconnecting fleet in the order of arrival, and only as fast as the cluster serves it.
//!
//! Without this, all its devices would be under way at once. Each message between shards would then wait behind
//! thousands of others, until leases run out and the publishes of connected clients time out.
//!
//! So a shard works on a *window* of CONNECTs, from the request for their session to their CONNACK. The others wait,
//! and tenants take turns. The window grows while CONNECTs are answered promptly, and shrinks when they are not. What a
//! device does after CONNACK is not counted, but it delays the next CONNECTs, and so slows the admission down too.
//!
//! A client takes its client id before it waits, which is cheap. So if it gives up and connects again, on any shard or
//! node, the new connection closes the waiting one. For a CONNECT that has waited through a freeze, see
//! `cluster/stale.rs`.

use bifro_core::ids::{Slot, TenantIdx};
use bifro_core::lanes::Lanes;
use bifro_core::time::Instant;
use bifro_core::timing::OUTAGE_AFTER;
use hashbrown::HashSet;
use std::collections::VecDeque;
use std::time::Duration;

/// The smallest windows of all shards of a node together. A slow disk still stores this many sessions with each sync.
const NODE_WINDOW_MIN: usize = 256;
/// The bounds of one shard's window.
const WINDOW_MIN: usize = 16;
const WINDOW_MAX: usize = 1_024;
/// A CONNECT that is answered within this time is prompt. A healthy cluster needs a few milliseconds.
const PROMPT: Duration = Duration::from_millis(100);
/// After this time, a CONNECT probably waits for a failover. It leaves the window.
const COUNTED_FOR: Duration = Duration::from_secs(2);

/// The clients of a shard that own their client id and have no CONNACK yet.
#[derive(Debug)]
pub(crate) struct Arrivals {
    window: usize,
    window_min: usize,
    /// The CONNECTs in the window, and when each has entered it. Oldest first.
    open: VecDeque<(Instant, Slot)>,
    waiting: HashSet<Slot>,
    /// The order of `waiting`. May also hold connections that wait no longer.
    turns: Lanes<TenantIdx, Slot>,
    /// Since when some range has had no leader.
    unled_since: Option<Instant>,
}

impl Arrivals {
    pub(crate) fn new(shards: u16) -> Self {
        let window = (NODE_WINDOW_MIN / usize::from(shards)).max(WINDOW_MIN);
        let (open, waiting, turns) = Default::default();
        Self { window, window_min: window, open, waiting, turns, unled_since: None }
    }

    pub(crate) fn waiting_count(&self) -> u64 {
        self.waiting.len() as u64
    }

    /// Whether [`Self::pop_due`] has anything to look at.
    pub(crate) fn has_turns(&self) -> bool {
        !self.turns.is_empty()
    }

    /// Returns false if the client has to wait for [`Self::pop_due`].
    pub(crate) fn arrive(&mut self, now: Instant, tenant: TenantIdx, slot: Slot) -> bool {
        let may_enter = self.turns.is_empty() && self.has_room(now);
        if may_enter {
            self.open.push_back((now, slot));
        } else {
            self.waiting.insert(slot);
            self.turns.push(tenant, slot);
        }
        may_enter
    }

    /// Lets the next client into the window, if it has room.
    pub(crate) fn pop_due(&mut self, now: Instant) -> Option<Slot> {
        while self.has_room(now) {
            let Some(slot) = self.turns.pop() else {
                self.waiting.shrink_to_fit();
                break;
            };
            if self.waiting.remove(&slot) {
                self.open.push_back((now, slot));
                return Some(slot);
            }
        }
        None
    }

    /// A client has its CONNACK.
    pub(crate) fn note_connected(&mut self, now: Instant, slot: Slot) {
        match self.remove(slot).map(|since| now.since(since) <= PROMPT) {
            // A window that is not used up says nothing about a larger one.
            Some(true) if !self.waiting.is_empty() => self.window = (self.window + 1).min(WINDOW_MAX),
            Some(false) => self.shrink(),
            _ => {}
        }
    }

    /// Forgets a connection. Returns when it had entered the window.
    pub(crate) fn remove(&mut self, slot: Slot) -> Option<Instant> {
        self.waiting.remove(&slot);
        let at = self.open.iter().position(|&(_, open)| open == slot)?;
        self.open.remove(at).map(|(since, _)| since)
    }

    /// Call it in each turn.
    #[inline]
    pub(crate) fn note_leaders(&mut self, now: Instant, are_ranges_led: bool) {
        self.unled_since = if are_ranges_led { None } else { self.unled_since.or(Some(now)) };
    }

    /// When a waiting client gets room at the latest.
    pub(crate) fn next_timeout(&self) -> Option<Instant> {
        let is_full = self.open.len() >= self.window;
        let room_at = || if is_full { self.open[0].0 + COUNTED_FOR } else { Instant::default() };
        self.has_turns().then(room_at)
    }

    fn has_room(&mut self, now: Instant) -> bool {
        while self.open.pop_front_if(|(since, _)| *since + COUNTED_FOR <= now).is_some() {
            self.shrink();
        }
        // In an outage, any CONNECT may wait for a will that cannot be published. That says nothing about the load.
        self.open.len() < self.window || self.unled_since.is_some_and(|since| since + OUTAGE_AFTER <= now)
    }

    fn shrink(&mut self) {
        self.window = (self.window - 1).max(self.window_min);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const START: Instant = Instant::from_micros(1_000_000);

    const fn slot(index: u32) -> Slot {
        Slot { index, generation: 0 }
    }

    fn arrive(arrivals: &mut Arrivals, tenant: u32, n: u32) -> bool {
        arrivals.arrive(START, TenantIdx(tenant), slot(n))
    }

    /// A shard of a large node, at which this many clients of one tenant have arrived.
    fn crowded(clients: u32) -> Arrivals {
        let mut arrivals = Arrivals::new(64);
        let entered = (0..clients).filter(|&n| arrive(&mut arrivals, 1, n)).count();
        assert_eq!(entered, WINDOW_MIN);
        arrivals
    }

    fn due(arrivals: &mut Arrivals, now: Instant) -> Vec<u32> {
        std::iter::from_fn(|| arrivals.pop_due(now)).map(|slot| slot.index).collect()
    }

    /// Answers all CONNECTs in the window at `now`. Returns how many enter then.
    fn answer_all(arrivals: &mut Arrivals, now: Instant) -> usize {
        for (_, slot) in arrivals.open.clone() {
            arrivals.note_connected(now, slot);
        }
        due(arrivals, now).len()
    }

    #[test]
    fn the_window_doubles_with_prompt_answers_and_collapses_with_late_ones() {
        let (mut arrivals, mut now) = (crowded(10_000), START);
        let mut round = |took| {
            now = now + took;
            answer_all(&mut arrivals, now)
        };
        assert_eq!([PROMPT; 7].map(&mut round), [32, 64, 128, 256, 512, WINDOW_MAX, WINDOW_MAX]);
        assert_eq!([PROMPT * 2; 2].map(&mut round), [WINDOW_MIN; 2]);
    }

    #[test]
    fn the_window_does_not_grow_while_nobody_waits() {
        let mut arrivals = Arrivals::new(1);
        for n in 0..1_000 {
            assert!(arrive(&mut arrivals, 1, n));
            arrivals.note_connected(START, slot(n));
        }
        assert_eq!((arrivals.window, arrivals.next_timeout()), (NODE_WINDOW_MIN, None));
    }

    #[test]
    fn tenants_take_turns_and_each_keeps_its_order() {
        let mut arrivals = crowded(100);
        assert!(!arrive(&mut arrivals, 2, 500));
        (0..4).for_each(|n| _ = arrivals.remove(slot(n)));
        assert!(!arrive(&mut arrivals, 1, 100), "nobody passes those who wait");
        assert_eq!(arrivals.next_timeout(), Some(Instant::default()));
        assert_eq!(due(&mut arrivals, START), [16, 500, 17, 18]);
    }

    #[test]
    fn clients_that_have_given_up_take_no_room() {
        let mut arrivals = crowded(100);
        (15..90).for_each(|n| _ = arrivals.remove(slot(n)));
        assert_eq!((due(&mut arrivals, START), arrivals.waiting_count()), (vec![90], 9));
    }

    #[test]
    fn connects_that_are_stuck_leave_the_window() {
        let mut arrivals = crowded(100);
        let over = START + COUNTED_FOR;
        assert_eq!((due(&mut arrivals, over - PROMPT), arrivals.next_timeout()), (vec![], Some(over)));
        assert_eq!(due(&mut arrivals, over), Vec::from_iter(16..32));
    }

    #[test]
    fn the_window_holds_through_a_failover_but_not_through_an_outage() {
        let mut arrivals = crowded(100);
        for (after, entering) in [(Duration::ZERO, 0), (COUNTED_FOR, 16), (OUTAGE_AFTER, 68)] {
            arrivals.note_leaders(START + after, false);
            assert_eq!(due(&mut arrivals, START + after).len(), entering);
        }
    }
}
