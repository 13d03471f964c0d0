//! Backpressure from receivers to publishers.
//!
//! A receiver is *behind* while its backlog exceeds its [`Window`]. Publishes to it then wait. Each message that the
//! receiver consumes releases the oldest waiting publish, and all are released when it catches up or leaves. So its
//! queue grows by at most what its publishers can have in flight, whatever its size was before.
//!
//! A receiver is classified by its progress within [`Window::patience`]. The class holds until its backlog is down to
//! half the window:
//!
//! | consumed | class | publishers wait |
//! |---|---|---|
//! | a window's worth | keeping up | yes |
//! | one message per waiting publish | *slow* | only while its queue is half full, so bursts pass without loss |
//! | less | *stalled* | no; it becomes slow after consuming several times as much |
//!
//! A receiver that acknowledges nothing is *silent*, and its time runs from the start of that silence, whether or not a
//! publish waits for it. So receivers that fall silent together become stalled together, on whichever shard or node
//! they are, and a publisher waits for all of them once.
//!
//! So waits are short and cannot deadlock, even if a client acknowledges a message only after its own reply has been
//! acknowledged.

use crate::ids::Slot;
use crate::limits::{BEHIND_MESSAGES_MAX, INBOX_PUSH_WINDOW};
use crate::overflow::Bounds;
use crate::settings::TenantSettings;
use crate::time::Instant;
use alloc::collections::{BTreeSet, VecDeque};
use alloc::vec::Vec;
use core::time::Duration;
use hashbrown::HashMap;

/// For every this many receivers of a message, one slow receiver is ignored, so that it does not delay all others.
const RECEIVERS_PER_STRAGGLER: usize = 20;

/// Messages that a stalled receiver must consume, per publish it blocked, before publishers wait for it again. So a
/// permanently slow receiver blocks them only for a small fraction of the time.
const PROBATION: u64 = 8;

/// Log messages for slow and stalled receivers.
const SLOW: &str =
    "it reads messages more slowly than they arrive: they are queued, and its publishers wait when the queue is long";
const STALLED: &str =
    "it has kept publishers waiting for stalled_subscriber_ms: they no longer wait, and its queue grows";
/// Log message for [`Verdict::Silent`].
pub const SILENT: &str =
    "it has acknowledged nothing for stalled_subscriber_ms: publishers do not wait for it, and its queue grows";

/// The backlog that a receiver may have before its publishers wait.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Window {
    /// Messages.
    pub messages: usize,
    /// Their bytes.
    pub bytes: u64,
    /// The limits in messages and bytes for a slow receiver.
    pub for_slow: (usize, u64),
    /// The time a receiver has to consume one window. Zero disables backpressure.
    pub patience: Duration,
}

impl Window {
    /// A fraction of the tenant's queue limits, which leaves room for publishes in flight.
    pub fn of(settings: &TenantSettings) -> Self {
        // A receiver may acknowledge only when its window is full.
        let behind_max = BEHIND_MESSAGES_MAX + settings.push_window() - INBOX_PUSH_WINDOW;
        let Bounds { messages, bytes, .. } = Bounds::in_memory(settings);
        Self {
            messages: (messages as usize / 2).min(behind_max),
            bytes: bytes / 8,
            for_slow: (messages as usize / 2, bytes / 2),
            patience: Duration::from_millis(settings.stalled_subscriber_ms.into()),
        }
    }

    /// Whether a receiver is behind.
    pub fn is_exceeded_by(&self, backlog: &Backlog) -> bool {
        !self.patience.is_zero() && (backlog.messages > self.messages || backlog.bytes > self.bytes)
    }

    /// Whether a receiver has acknowledged nothing for the whole [`Self::patience`].
    pub fn is_silent(&self, now: Instant, backlog: &Backlog) -> bool {
        !self.patience.is_zero() && backlog.silent_since.is_some_and(|since| since + self.patience <= now)
    }

    const fn is_half_full(&self, backlog: &Backlog) -> bool {
        backlog.messages >= self.for_slow.0 || backlog.bytes >= self.for_slow.1
    }

    /// Whether a receiver that was behind has caught up.
    fn has_caught_up(&self, backlog: &Backlog) -> bool {
        self.patience.is_zero() || (backlog.messages <= self.messages / 2 && backlog.bytes <= self.bytes / 2)
    }
}

/// The messages queued for a receiver.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Backlog {
    /// Messages.
    pub messages: usize,
    /// Their bytes.
    pub bytes: u64,
    /// Counts the messages that have left the queue. Only differences are meaningful.
    pub taken: u64,
    /// Since when the receiver has had messages to acknowledge, and has acknowledged none. `None` if that is not known.
    pub silent_since: Option<Instant>,
}

/// Whether publishers wait for a receiver that is behind.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// They wait, if [`pacemaker`] chooses it.
    Wait,
    /// They do not wait.
    Pass,
    /// They do not wait, because it has just been found silent. The caller logs [`SILENT`].
    Silent,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    /// Progress is measured until this deadline, which is also in [`Pace::due`].
    Timed(Instant),
    Slow,
    Stalled,
}

#[derive(Debug)]
struct Receiver<W> {
    window: Window,
    /// The oldest first.
    waiters: VecDeque<W>,
    /// The last observed backlog.
    backlog: Backlog,
    /// `start` is the consumed count when the state began. `goal` is how many more messages the receiver must consume
    /// to meet the deadline, or to leave the stalled state.
    start: u64,
    goal: u64,
    /// The end of the period in which to reach `goal`. A silent receiver's deadline is earlier.
    period_ends_at: Instant,
    state: State,
}

impl<W> Receiver<W> {
    fn new(window: Window, backlog: Backlog) -> Self {
        let (waiters, period_ends_at) = (VecDeque::new(), Instant::default());
        Self { window, waiters, backlog, start: 0, goal: 0, period_ends_at, state: State::Slow }
    }

    /// Enters a state in which publishers do not wait, after it has blocked so many `publishes`.
    const fn demote(&mut self, state: State, publishes: usize) {
        (self.state, self.start, self.goal) = (state, self.backlog.taken, PROBATION * publishes as u64);
    }

    /// Starts a period in which to consume one window, or the whole backlog if that is less. Returns the deadline.
    fn begin(&mut self, now: Instant) -> Instant {
        self.start = self.backlog.taken;
        self.goal = self.window.messages.min(self.backlog.messages) as u64;
        self.period_ends_at = now + self.window.patience;
        let due_at = self.backlog.silent_since.map_or(now, |since| since.min(now)) + self.window.patience;
        self.state = State::Timed(due_at);
        due_at
    }
}

/// The receivers that are behind, and the publishes that wait for each.
#[derive(Debug)]
pub struct Pace<W> {
    receivers: HashMap<Slot, Receiver<W>>,
    due: BTreeSet<(Instant, Slot)>,
}

impl<W> Default for Pace<W> {
    fn default() -> Self {
        Self { receivers: HashMap::new(), due: BTreeSet::new() }
    }
}

impl<W> Pace<W> {
    /// Whether no receiver is being tracked.
    pub fn is_idle(&self) -> bool {
        self.receivers.is_empty()
    }

    /// Decides whether publishers should wait for this receiver, which is behind.
    pub fn judge(&mut self, now: Instant, receiver: Slot, window: &Window, backlog: &Backlog) -> Verdict {
        if !self.counts(receiver, backlog) {
            return Verdict::Pass;
        }
        if !window.is_silent(now, backlog) {
            return Verdict::Wait;
        }
        let of = self.receivers.entry(receiver).or_insert_with(|| Receiver::new(*window, *backlog));
        // Publishes may wait for it already, and `expire` releases them.
        if matches!(of.state, State::Timed(_)) {
            return Verdict::Wait;
        }
        of.backlog = *backlog;
        of.demote(State::Stalled, 1);
        Verdict::Silent
    }

    /// Whether the class of a receiver makes publishers wait.
    fn counts(&self, receiver: Slot, backlog: &Backlog) -> bool {
        self.receivers.get(&receiver).is_none_or(|of| match of.state {
            State::Timed(_) => true,
            State::Slow => of.window.is_half_full(backlog),
            State::Stalled => false,
        })
    }

    /// Makes `waiter` wait for a receiver that is behind, and has the [`Verdict::Wait`].
    pub fn wait(&mut self, now: Instant, receiver: Slot, window: Window, backlog: Backlog, waiter: W) {
        let of = self.receivers.entry(receiver).or_insert_with(|| Receiver::new(window, backlog));
        of.window = window;
        of.waiters.push_back(waiter);
        // Leave consumed messages for `look` to count, unless the receiver was within its window until now. In that
        // case, publishes that did not wait have already used the room.
        let was_within = backlog.messages == window.messages + 1;
        of.backlog = if was_within { backlog } else { Backlog { taken: of.backlog.taken, ..backlog } };
        if !matches!(of.state, State::Timed(_)) {
            of.backlog = backlog;
            self.due.insert((of.begin(now), receiver));
        }
    }

    /// Updates a receiver's backlog; `None` means that it has left. Returns the released waiters.
    pub fn look(&mut self, receiver: Slot, backlog: Option<Backlog>) -> VecDeque<W> {
        let Some(of) = self.receivers.get_mut(&receiver) else { return VecDeque::new() };
        if let Some(backlog) = backlog.filter(|backlog| !of.window.has_caught_up(backlog)) {
            let taken = usize::try_from(backlog.taken.wrapping_sub(of.backlog.taken)).unwrap_or(usize::MAX);
            of.backlog = backlog;
            if of.state == State::Stalled && backlog.taken.wrapping_sub(of.start) >= of.goal {
                of.state = State::Slow;
            }
            let all = of.waiters.len();
            let count = if of.window.is_exceeded_by(&backlog) { taken.min(all) } else { all };
            return of.waiters.drain(..count).collect();
        }
        if let State::Timed(due_at) = of.state {
            self.due.remove(&(due_at, receiver));
        }
        self.receivers.remove(&receiver).map_or_default(|of| of.waiters)
    }

    /// Removes all receivers. Returns all waiters.
    pub fn end(&mut self) -> VecDeque<W> {
        self.due.clear();
        self.receivers.drain().flat_map(|(_, of)| of.waiters).collect()
    }

    /// When [`Self::expire`] should be called next.
    pub fn next_timeout(&self) -> Option<Instant> {
        self.due.first().map(|(at, _)| *at)
    }

    /// Handles expired deadlines. Returns each newly slow or stalled receiver, with a log message and the released
    /// waiters.
    pub fn expire(&mut self, now: Instant) -> Vec<(Slot, &'static str, VecDeque<W>)> {
        let mut stalled = Vec::new();
        while let Some(&(at, receiver)) = self.due.first()
            && at <= now
        {
            self.due.pop_first();
            let Some(of) = self.receivers.get_mut(&receiver) else { continue };
            let taken = of.backlog.taken.wrapping_sub(of.start);
            let is_steady = taken >= of.waiters.len() as u64;
            if now < of.period_ends_at && !of.window.is_silent(now, &of.backlog) {
                // It has broken its silence, so it gets the whole period.
                of.state = State::Timed(of.period_ends_at);
                self.due.insert((of.period_ends_at, receiver));
            } else if of.waiters.is_empty() {
                self.receivers.remove(&receiver);
            } else if taken >= of.goal || is_steady && of.window.is_half_full(&of.backlog) {
                self.due.insert((of.begin(now), receiver));
            } else {
                let (state, detail) = if is_steady { (State::Slow, SLOW) } else { (State::Stalled, STALLED) };
                of.demote(state, of.waiters.len());
                stalled.push((receiver, detail, core::mem::take(&mut of.waiters)));
            }
        }
        stalled
    }
}

/// Chooses the receiver that a publisher waits for. `behind` lists the receivers that are behind, with their backlogs.
/// The largest backlog wins, after skipping the slowest twentieth of all `receivers`.
pub fn pacemaker(behind: &mut [(usize, Slot)], receivers: usize) -> Option<Slot> {
    let stragglers = receivers / RECEIVERS_PER_STRAGGLER;
    if behind.len() <= stragglers {
        return None;
    }
    let (_, (_, receiver), _) = behind.select_nth_unstable_by(stragglers, |one, other| other.cmp(one));
    Some(*receiver)
}

#[cfg(test)]
mod tests {
    use super::*;

    const WINDOW: Window =
        Window { messages: 10, bytes: 1_000, for_slow: (500, 4_000), patience: Duration::from_secs(3) };
    const START: Instant = Instant::from_micros(1_000_000);

    const fn slot(index: u32) -> Slot {
        Slot { index, generation: 0 }
    }

    const fn backlog(messages: usize, taken: u64) -> Backlog {
        Backlog { messages, bytes: 0, taken, silent_since: None }
    }

    const fn silent(since: Instant, messages: usize, taken: u64) -> Backlog {
        Backlog { silent_since: Some(since), ..backlog(messages, taken) }
    }

    fn waiting(count: u32) -> Pace<u32> {
        let mut pace = Pace::default();
        (0..count).for_each(|waiter| pace.wait(START, slot(1), WINDOW, backlog(11, 5), waiter));
        pace
    }

    #[test]
    fn room_that_others_have_used_meanwhile_lets_nobody_go_on() {
        let window = Window::of(&TenantSettings { inbox_messages_max: 50, ..TenantSettings::default() });
        let (mut pace, receiver) = (Pace::default(), Slot { index: 0, generation: 0 });
        pace.wait(Instant::default(), receiver, window, backlog(26, 0), 26);
        // In one turn it takes ten, nine publishes fit into its window, and more come.
        (26..36).for_each(|nth| pace.wait(Instant::default(), receiver, window, backlog(nth, 10), nth));
        assert_eq!(pace.look(receiver, Some(backlog(35, 10))).len(), 0);
        assert_eq!(pace.look(receiver, Some(backlog(32, 13))).len(), 3);
    }

    #[test]
    fn who_is_behind_lets_a_publish_go_on_for_each_message_that_it_takes() {
        let mut pace = waiting(5);
        assert!(pace.look(slot(1), Some(backlog(900, 5))).is_empty());
        assert_eq!(pace.look(slot(1), Some(backlog(900, 7))), [0, 1]);
        assert_eq!(pace.look(slot(1), Some(backlog(10, 8))), [2, 3, 4], "there is room again");
        assert!(!pace.is_idle());
        assert!(pace.look(slot(1), Some(backlog(5, 13))).is_empty(), "it has caught up");
        assert!(pace.is_idle() && pace.next_timeout().is_none());
    }

    #[test]
    fn who_leaves_is_waited_for_by_nobody() {
        let mut pace = waiting(2);
        assert!(pace.look(slot(2), None).is_empty());
        assert_eq!(pace.look(slot(1), None), [0, 1]);
        assert!(pace.is_idle() && pace.next_timeout().is_none());
    }

    #[test]
    fn who_keeps_publishes_waiting_for_too_long_does_not_count_until_it_reads_again() {
        let mut pace = waiting(15);
        let (first, second) = (START + WINDOW.patience, START + 2 * WINDOW.patience);
        assert_eq!(pace.look(slot(1), Some(backlog(900, 15))).len(), 10);
        assert!(pace.expire(first).is_empty(), "it has taken ten");
        assert_eq!(pace.look(slot(1), Some(backlog(900, 17))).len(), 2);
        assert_eq!(pace.next_timeout(), Some(second));
        assert_eq!(pace.expire(second), [(slot(1), STALLED, [12, 13, 14].into())]);
        assert!(
            !pace.counts(slot(1), &backlog(900, 0))
                && pace.counts(slot(2), &backlog(900, 0))
                && pace.next_timeout().is_none()
        );
        assert!(pace.look(slot(1), Some(backlog(900, 40))).is_empty());
        assert!(!pace.counts(slot(1), &backlog(900, 40)), "it gets on, but has taken little");
        assert!(pace.look(slot(1), Some(backlog(900, 41))).is_empty());
        assert!(pace.counts(slot(1), &backlog(900, 41)) && !pace.counts(slot(1), &backlog(499, 41)), "it is slow");
        assert!(pace.look(slot(1), Some(backlog(5, 951))).is_empty());
        assert!(pace.counts(slot(1), &backlog(900, 0)) && pace.is_idle());
    }

    /// It is never behind by more than the one message that its only publisher waits for.
    #[test]
    fn one_publisher_at_a_time_does_not_wait_for_ever_for_a_slow_receiver() {
        let mut pace = waiting(1);
        for second in 1..3 {
            let now = START + Duration::from_secs(second);
            assert_eq!(pace.look(slot(1), Some(backlog(10, 5 + second))), [second as u32 - 1]);
            pace.wait(now, slot(1), WINDOW, backlog(11, 5 + second), second as u32);
        }
        assert_eq!(pace.expire(START + WINDOW.patience), [(slot(1), SLOW, [2].into())]);
    }

    #[test]
    fn a_slow_receiver_sets_the_pace_once_its_queue_is_half_full() {
        let mut pace = waiting(3);
        assert_eq!(pace.look(slot(1), Some(backlog(11, 7))), [0, 1]);
        let mut now = START + WINDOW.patience;
        assert_eq!(pace.expire(now), [(slot(1), SLOW, [2].into())]);
        assert!(!pace.counts(slot(1), &backlog(499, 7)) && pace.counts(slot(1), &backlog(500, 7)));
        pace.wait(now, slot(1), WINDOW, backlog(501, 7), 7);
        for taken in 8..12 {
            assert_eq!(pace.look(slot(1), Some(backlog(499, taken.into()))), [taken - 1]);
            pace.wait(now, slot(1), WINDOW, backlog(501, taken.into()), taken);
            now = now + WINDOW.patience;
            assert!(pace.expire(now).is_empty());
        }
        assert_eq!(pace.expire(now + WINDOW.patience), [(slot(1), STALLED, [11].into())]);
    }

    #[test]
    fn a_receiver_for_whom_nobody_waits_any_more_is_forgotten() {
        let mut pace = waiting(1);
        assert_eq!(pace.look(slot(1), Some(backlog(11, 6))), [0]);
        assert!(pace.expire(START + WINDOW.patience).is_empty());
        assert!(pace.is_idle() && pace.next_timeout().is_none());
    }

    #[test]
    fn the_times_of_silent_receivers_run_together() {
        let (mut pace, second) = (Pace::default(), Duration::from_secs(1));
        assert_eq!(pace.judge(START + second, slot(1), &WINDOW, &silent(START, 11, 0)), Verdict::Wait);
        pace.wait(START + second, slot(1), WINDOW, silent(START, 11, 0), 1);
        let now = START + WINDOW.patience;
        assert_eq!(pace.next_timeout(), Some(now));
        assert_eq!(pace.expire(now), [(slot(1), STALLED, [1].into())]);
        let verdicts = [1, 2, 2].map(|index| pace.judge(now, slot(index), &WINDOW, &silent(START, 12, 0)));
        assert_eq!(verdicts, [Verdict::Pass, Verdict::Silent, Verdict::Pass]);
        pace.wait(now, slot(3), WINDOW, silent(START + second, 11, 0), 2);
        assert_eq!(pace.next_timeout(), Some(now + second), "who fell silent later has only the rest of its time");
    }

    #[test]
    fn a_receiver_that_breaks_its_silence_gets_the_whole_period() {
        let (mut pace, began) = (Pace::default(), START + Duration::from_secs(2));
        (0..3).for_each(|waiter| pace.wait(began, slot(1), WINDOW, silent(START, 20, 0), waiter));
        assert_eq!(pace.look(slot(1), Some(silent(began, 19, 1))), [0]);
        assert!(pace.expire(START + WINDOW.patience).is_empty());
        assert_eq!(pace.next_timeout(), Some(began + WINDOW.patience));
    }

    #[test]
    fn a_receiver_that_was_found_silent_is_waited_for_when_it_reads_again() {
        let (mut pace, now) = (Pace::<u32>::default(), START + WINDOW.patience);
        assert_eq!(pace.judge(now, slot(1), &WINDOW, &silent(START, 600, 0)), Verdict::Silent);
        for (taken, verdict) in [(PROBATION - 1, Verdict::Pass), (PROBATION, Verdict::Wait)] {
            pace.look(slot(1), Some(silent(now, 600, taken)));
            assert_eq!(pace.judge(now, slot(1), &WINDOW, &silent(now, 600, taken)), verdict);
        }
    }

    #[test]
    fn the_slowest_twentieth_of_many_receivers_sets_no_pace() {
        assert_eq!(pacemaker(&mut [], 1), None);
        assert_eq!(pacemaker(&mut [(30, slot(1)), (40, slot(2))], 2), Some(slot(2)));
        assert_eq!(pacemaker(&mut [(40, slot(2))], 20), None, "one of twenty");
        let mut all: Vec<_> = (0..1_000).map(|index| (index as usize, slot(index))).collect();
        assert_eq!(pacemaker(&mut all, 1_000), Some(slot(949)));
    }

    #[test]
    fn a_window_is_a_part_of_the_queue_and_none_without_patience() {
        let settings = TenantSettings { inbox_messages_max: 100, inbox_bytes_max: 800, ..TenantSettings::default() };
        let window = Window::of(&settings);
        assert_eq!((window.messages, window.bytes), (50, 100));
        assert!(!window.is_exceeded_by(&Backlog { bytes: 100, ..backlog(50, 0) }));
        assert!(window.is_exceeded_by(&Backlog { bytes: 0, ..backlog(51, 0) }));
        assert!(window.is_exceeded_by(&Backlog { bytes: 101, ..backlog(1, 0) }));
        let settings = TenantSettings { stalled_subscriber_ms: 0, ..settings };
        assert!(!Window::of(&settings).is_exceeded_by(&Backlog { bytes: 0, ..backlog(51, 0) }));
        assert_eq!(Window::of(&TenantSettings::default()).messages, BEHIND_MESSAGES_MAX);
    }
}
