//! Which [ordering keys](crate::OrderingKey) are held, where the driver reads next, and when a record is given up. No
//! I/O and no clock.
//!
//! ```text
//!  head = hold of key a       hold of key b             front
//!    ▼                          ▼                         ▼
//!    a  ·  ·  a  ·  ·  ·  a  ·  b  ·  a  ·  b  ·  ·  a  · c  a  d  b …       · is settled
//! ```
//! Each open message before the front belongs to a held key, and does not lie before the place of that hold. Such
//! messages stay on disk. A key that passes again reads from its place on, until it has reached the front.
//!
//! **Blame.** A failure is a *strike* only if another key has passed since the key's previous failure. So a target
//! that is down causes no strikes, and no dead letters.

use crate::{Backoff, Fault};
use bifro_core::queue::Position;
use std::collections::HashMap;
use std::time::Duration;
use tokio::time::Instant;

/// Held keys from which on no further key is tried.
pub(super) const HOLDS_MAX: usize = 16_384;

/// Strikes that a record needs to be given up.
const STRIKES: u32 = 3;

/// Records that a key gives up one by one, each with a new strike. For further ones it is enough that a later message
/// has passed. Otherwise a key that is busier than all others would never catch up.
const LETTERS_OF_PROOF: u32 = 3;

/// How often a sink is asked about a pending record.
const PENDING_PAUSE: Duration = Duration::from_millis(250);

/// Keys that become due within this time go in the order of their places, so that one read serves many.
const SHARED_TURN: Duration = Duration::from_secs(1);

struct Hold {
    place: Position,
    /// `None` while the key catches up, or waits for its first answer.
    fault: Option<Fault>,
    retry_at: Instant,
    backoff: Backoff,
    /// Whether its records are offered in this round.
    is_admitted: bool,
    /// [`Holds::passes`] at its last attempt.
    passes_seen: u64,
    strikes: u32,
    first_strike_at: Option<Instant>,
    letters: u32,
    /// Whether those letters had a standing fault. Then they prove something even if other records of the key pass.
    is_denied: bool,
}

impl Hold {
    fn new(now: Instant, place: Position, passes_seen: u64) -> Self {
        Self {
            place,
            fault: None,
            retry_at: now,
            backoff: Backoff::default(),
            is_admitted: true,
            passes_seen,
            strikes: 0,
            first_strike_at: None,
            letters: 0,
            is_denied: false,
        }
    }
}

#[derive(Default)]
pub(super) struct Holds {
    /// How long a record is retried after its first strike.
    patience: Duration,
    by_key: HashMap<u64, Hold>,
    front: Position,
    /// Where the current round has begun.
    start: Position,
    /// Records that the target has taken.
    passes: u64,
    /// The latest message among them.
    latest_pass: Position,
    /// A further key has failed since the last pass, so the whole target may be down.
    is_in_doubt: bool,
}

impl Holds {
    pub(super) fn new(patience: Duration) -> Self {
        Self { patience, ..Self::default() }
    }

    /// All messages before this place are settled.
    pub(super) fn head(&self) -> Position {
        self.by_key.values().map(|hold| hold.place).fold(self.front, Position::min)
    }

    pub(super) const fn front(&self) -> Position {
        self.front
    }

    pub(super) fn is_full(&self) -> bool {
        self.by_key.len() >= HOLDS_MAX
    }

    /// When a held key is tried next, and where the round for it begins. Those that have waited longest are first.
    pub(super) fn next_retry(&self, now: Instant) -> Option<(Instant, Position)> {
        let first = self.by_key.values().map(|hold| hold.retry_at).min()?;
        let due = self.by_key.values().filter(|hold| hold.retry_at <= now.clamp(first, first + SHARED_TURN));
        Some((first, due.map(|hold| hold.place).fold(self.front, Position::min)))
    }

    /// The fault of the oldest message that fails.
    pub(super) fn fault(&self) -> Option<Fault> {
        self.by_key.values().filter(|hold| hold.fault.is_some()).min_by_key(|hold| hold.place)?.fault.clone()
    }

    /// The messages before `head` have left the queue in another way.
    pub(super) fn drop_before(&mut self, now: Instant, head: Position) {
        self.front = self.front.max(head);
        for hold in self.by_key.values_mut().filter(|hold| hold.place < head) {
            *hold = Hold::new(now, head, self.passes);
        }
    }

    /// Begins a round with the messages from `start` on.
    pub(super) fn begin(&mut self, now: Instant, start: Position) {
        assert!(start <= self.front, "no message is passed over");
        self.start = start;
        for hold in self.by_key.values_mut() {
            hold.is_admitted = hold.retry_at <= now && hold.place >= start;
            if hold.is_admitted && hold.place == start {
                hold.retry_at = now;
            }
        }
    }

    /// The round has ended before all records of this key were tried. Such keys share their next turn.
    pub(super) fn pass_turn(&mut self, now: Instant, key: u64) {
        if let Some(hold) = self.by_key.get_mut(&key).filter(|hold| hold.fault.is_none()) {
            hold.retry_at = now;
        }
    }

    pub(super) fn admits(&self, key: u64) -> bool {
        self.by_key.get(&key).map_or(!self.is_full(), |hold| hold.is_admitted)
    }

    /// Whether the key's first record has a strike.
    pub(super) fn is_suspect(&self, key: u64) -> bool {
        self.by_key.get(&key).is_some_and(|hold| hold.fault.is_some() && hold.strikes > 0)
    }

    /// The target has taken a record of the message at `place`.
    pub(super) fn pass(&mut self, key: u64, place: Position) {
        (self.passes, self.latest_pass, self.is_in_doubt) = (self.passes + 1, self.latest_pass.max(place), false);
        self.release(key);
    }

    /// The key's first record has got a final answer.
    pub(super) fn release(&mut self, key: u64) {
        let Some(hold) = self.by_key.get_mut(&key) else { return };
        (hold.fault, hold.strikes, hold.passes_seen) = (None, 0, self.passes);
        hold.backoff.reset();
        // Once a key has waited in vain, its other records have waited long enough too.
        hold.first_strike_at.take_if(|_| hold.letters == 0);
        if !hold.is_denied {
            hold.letters = hold.letters.min(1);
        }
    }

    /// Holds a key without blame.
    pub(super) fn wait(&mut self, now: Instant, key: u64) {
        let hold = self.by_key.entry(key).or_insert_with(|| Hold::new(now, self.start, self.passes));
        (hold.retry_at, hold.is_admitted) = (now + PENDING_PAUSE, false);
    }

    /// A record of the message at `place` has failed. Returns whether it is given up. If not, its key is held.
    pub(super) fn fail(&mut self, now: Instant, key: u64, place: Position, fault: &Fault) -> bool {
        let hold = self.by_key.entry(key).or_insert_with(|| Hold::new(now, self.start, self.passes));
        self.is_in_doubt |= hold.fault.is_none() && hold.letters == 0;
        if std::mem::replace(&mut hold.passes_seen, self.passes) < self.passes {
            hold.strikes += 1;
            hold.first_strike_at.get_or_insert(now);
        }
        let is_denied = matches!(fault, Fault::Standing(_));
        let is_proven = hold.letters >= LETTERS_OF_PROOF && hold.is_denied == is_denied && place < self.latest_pass;
        let is_overdue = hold.first_strike_at.is_some_and(|at| at + self.patience <= now);
        let is_given_up = is_overdue && !self.is_in_doubt && (hold.strikes >= STRIKES || is_proven);
        if is_given_up {
            (hold.fault, hold.strikes, hold.is_denied) = (None, STRIKES - 1, is_denied);
            hold.letters = hold.letters.saturating_add(1);
            hold.backoff.reset();
        } else {
            hold.retry_at = now + hold.backoff.pause().max(fault.asked_pause());
            (hold.fault, hold.is_admitted) = (Some(fault.clone()), false);
        }
        is_given_up
    }

    /// Moves the front and the holds. `open` has the keys and places of the round's open messages, up to `end`.
    pub(super) fn advance(&mut self, open: impl Iterator<Item = (u64, Position)>, end: Position) {
        for hold in self.by_key.values_mut().filter(|hold| hold.place >= self.start) {
            hold.place = hold.place.max(end);
        }
        let mut front = self.front.max(end);
        for (key, place) in open {
            let first = self.by_key.get_mut(&key).map_or(&mut front, |hold| &mut hold.place);
            *first = place.min(*first);
        }
        self.front = front;
        self.by_key.retain(|_, hold| hold.fault.is_some() || !hold.is_admitted || hold.place < front);
    }
}
