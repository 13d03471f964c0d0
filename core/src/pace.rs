//! Publishers go at the pace of their receivers.
//!
//! A receiver is *behind* while more waits for it than its [`Window`] has room for. Whoever publishes to it then waits: each message that the receiver
//! takes lets one publish go on, the oldest first, and all go on once it has caught up or left. So its queue grows by no more than what its publishers
//! may have in flight, however much was in it before.
//!
//! What it takes within [`Window::patience`] decides whether publishers go on waiting, until it has caught up, down to half of its window:
//!
//! | it has taken | it is | publishers wait |
//! |---|---|---|
//! | a window's worth | keeping up | yes |
//! | a message for each publish that waits | *slow* | only while its queue is half full: a burst costs them nothing, and it loses nothing |
//! | less | *stalled* | no; it counts as slow when it has taken several times as much |
//!
//! So no publish waits for long, and nothing waits in a circle for ever, not even clients that acknowledge a message only when their answer to it has been
//! acknowledged.

use crate::ids::Slot;
use crate::limits::BEHIND_MESSAGES_MAX;
use crate::settings::TenantSettings;
use crate::time::Instant;
use alloc::collections::{BTreeSet, VecDeque};
use alloc::vec::Vec;
use core::time::Duration;
use hashbrown::HashMap;

/// Of so many receivers of a message the slowest one is not waited for: what it costs the others would be out of proportion.
const RECEIVERS_PER_STRAGGLER: usize = 20;

/// Messages that a stalled receiver has to take, for each publish that it has kept waiting, until it is waited for again. So one that is too slow for
/// good holds its publishers up for a small part of the time.
const PROBATION: u64 = 8;

/// What operators are told of a receiver.
const SLOW: &str = "it takes messages more slowly than they come: they are queued, and its publishers wait for it when half of \
                    inbox_messages_max or inbox_bytes_max is reached";
const STALLED: &str = "it has kept publishers waiting for stalled_subscriber_ms: they wait for it no more, and messages are \
                       dropped when its queue is full";

/// What may wait for a receiver before its publishers do.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Window {
    /// Messages.
    pub messages: usize,
    /// Their bytes.
    pub bytes: u64,
    /// Messages and bytes that may wait for a slow one.
    pub for_slow: (usize, u64),
    /// So long it may need for as much; zero: nobody ever waits for it.
    pub patience: Duration,
}

impl Window {
    /// A part of what a queue takes by these settings, so that there is room for what publishers have in flight.
    pub fn of(settings: &TenantSettings) -> Self {
        Self {
            messages: (settings.inbox_messages_max as usize / 2).min(BEHIND_MESSAGES_MAX),
            bytes: settings.inbox_bytes_max / 8,
            for_slow: (settings.inbox_messages_max as usize / 2, settings.inbox_bytes_max / 2),
            patience: Duration::from_millis(settings.stalled_subscriber_ms.into()),
        }
    }

    /// Whether a receiver is behind.
    pub fn is_exceeded_by(&self, backlog: &Backlog) -> bool {
        !self.patience.is_zero() && (backlog.messages > self.messages || backlog.bytes > self.bytes)
    }

    const fn is_half_full(&self, backlog: &Backlog) -> bool {
        backlog.messages >= self.for_slow.0 || backlog.bytes >= self.for_slow.1
    }

    /// Whether a receiver that was behind has caught up.
    fn is_regained_by(&self, backlog: &Backlog) -> bool {
        self.patience.is_zero() || (backlog.messages <= self.messages / 2 && backlog.bytes <= self.bytes / 2)
    }
}

/// What waits for a receiver.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Backlog {
    /// Messages.
    pub messages: usize,
    /// Their bytes.
    pub bytes: u64,
    /// Messages that have left the queue so far, from some number on.
    pub taken: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    /// Its time runs until then; as listed in [`Pace::due`].
    Timed(Instant),
    Slow,
    Stalled,
}

#[derive(Debug)]
struct Receiver<W> {
    window: Window,
    /// The oldest first.
    waiters: VecDeque<W>,
    /// As it was seen last.
    backlog: Backlog,
    /// What it had taken when it got its time, and how much more it is to take until that is over, or to be stalled no more.
    start: u64,
    goal: u64,
    state: State,
}

impl<W> Receiver<W> {
    /// Gives it time for a window's worth, or for what waits for it if that is less. Returns when that is over.
    fn begin(&mut self, now: Instant) -> Instant {
        self.start = self.backlog.taken;
        self.goal = self.window.messages.min(self.backlog.messages) as u64;
        let due_at = now + self.window.patience;
        self.state = State::Timed(due_at);
        due_at
    }
}

/// Who waits for whom; see the module's page.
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
    /// Nobody is behind, as far as anybody had to wait for it.
    pub fn is_idle(&self) -> bool {
        self.receivers.is_empty()
    }

    /// Whether a receiver that is behind is waited for.
    pub fn counts(&self, receiver: Slot, backlog: &Backlog) -> bool {
        self.receivers.get(&receiver).is_none_or(|of| match of.state {
            State::Timed(_) => true,
            State::Slow => of.window.is_half_full(backlog),
            State::Stalled => false,
        })
    }

    /// Has `waiter` wait for a receiver that counts and is behind.
    pub fn wait(&mut self, now: Instant, receiver: Slot, window: Window, backlog: Backlog, waiter: W) {
        let new = || Receiver { window, waiters: VecDeque::new(), backlog, start: 0, goal: 0, state: State::Slow };
        let of = self.receivers.entry(receiver).or_insert_with(new);
        of.window = window;
        of.waiters.push_back(waiter);
        // What it has taken is for `look` to count, unless it was within its window until now: then publishes that did not wait have used that room.
        let was_within = backlog.messages == window.messages + 1;
        of.backlog = if was_within { backlog } else { Backlog { taken: of.backlog.taken, ..backlog } };
        if !matches!(of.state, State::Timed(_)) {
            of.backlog = backlog;
            self.due.insert((of.begin(now), receiver));
        }
    }

    /// A receiver may have taken messages, or has left, if there is no `backlog`. Returns those who go on.
    pub fn look(&mut self, receiver: Slot, backlog: Option<Backlog>) -> VecDeque<W> {
        let Some(of) = self.receivers.get_mut(&receiver) else { return VecDeque::new() };
        if let Some(backlog) = backlog.filter(|backlog| !of.window.is_regained_by(backlog)) {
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
        self.receivers.remove(&receiver).map(|of| of.waiters).unwrap_or_default()
    }

    /// Everybody has left. Returns those who waited.
    pub fn end(&mut self) -> VecDeque<W> {
        self.due.clear();
        self.receivers.drain().flat_map(|(_, of)| of.waiters).collect()
    }

    /// When [`Self::expire`] wants to be called next.
    pub fn next_timeout(&self) -> Option<Instant> {
        self.due.first().map(|(at, _)| *at)
    }

    /// Receivers that are slow or have stalled, which of both in words, and those who need not wait for them any more.
    pub fn expire(&mut self, now: Instant) -> Vec<(Slot, &'static str, VecDeque<W>)> {
        let mut stalled = Vec::new();
        while let Some(&(at, receiver)) = self.due.first()
            && at <= now
        {
            self.due.pop_first();
            let Some(of) = self.receivers.get_mut(&receiver) else { continue };
            let taken = of.backlog.taken.wrapping_sub(of.start);
            let is_steady = taken >= of.waiters.len() as u64;
            if of.waiters.is_empty() {
                self.receivers.remove(&receiver);
            } else if taken >= of.goal || is_steady && of.window.is_half_full(&of.backlog) {
                self.due.insert((of.begin(now), receiver));
            } else {
                let (state, words) = if is_steady { (State::Slow, SLOW) } else { (State::Stalled, STALLED) };
                (of.state, of.start, of.goal) = (state, of.backlog.taken, PROBATION * of.waiters.len() as u64);
                stalled.push((receiver, words, core::mem::take(&mut of.waiters)));
            }
        }
        stalled
    }
}

/// Of the receivers of one message that are `behind`, by how many messages, the one that its publisher waits for: the one that has most before it, but for the slowest
/// twentieth of all `receivers`.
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
        Backlog { messages, bytes: 0, taken }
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
        let backlog = |messages, taken| Backlog { messages, bytes: 0, taken };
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
        assert!(!window.is_exceeded_by(&Backlog { messages: 50, bytes: 100, taken: 0 }));
        assert!(window.is_exceeded_by(&Backlog { messages: 51, bytes: 0, taken: 0 }));
        assert!(window.is_exceeded_by(&Backlog { messages: 1, bytes: 101, taken: 0 }));
        let settings = TenantSettings { stalled_subscriber_ms: 0, ..settings };
        assert!(!Window::of(&settings).is_exceeded_by(&Backlog { messages: 51, bytes: 0, taken: 0 }));
        assert_eq!(Window::of(&TenantSettings::default()).messages, BEHIND_MESSAGES_MAX);
    }
}
