//! The search for room in a large group whose queues are nearly all full.
//!
//! A message that has asked many members in vain must not be dropped while another has room. But if each message asked
//! all of them, a full group would overload its node. So the messages of a shard share one search, in which a full
//! member is asked only once.

use bifro_core::time::Instant;
use std::collections::BTreeSet;
use std::time::Duration;

/// A message is dropped on the word of a sweep that began at most this long before the message came.
const TRUSTED_FOR: Duration = Duration::from_secs(1);

/// One pass over the members of a group.
#[derive(Debug)]
pub(super) struct Sweep {
    began_at: Instant,
    /// The positions of the members that were not found full.
    left: BTreeSet<u32>,
    last_asked: u32,
}

impl Sweep {
    pub(super) fn begin(now: Instant, members: usize) -> Self {
        Self { began_at: now, left: (0..).take(members).collect(), last_asked: 0 }
    }

    /// Records that a member is full.
    pub(super) fn strike(&mut self, at: usize) {
        self.left.remove(&(at as u32));
    }

    /// Whether it has found all members full, but too long before a message that came at `since`.
    pub(super) fn is_outdated(&self, since: Instant) -> bool {
        self.left.is_empty() && self.began_at + TRUSTED_FOR < since
    }

    /// The member to ask next. Those that may have room take turns.
    pub(super) fn next_member(&mut self) -> Option<u32> {
        self.last_asked = *self.left.range(self.last_asked + 1..).next().or(self.left.first())?;
        Some(self.last_asked)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_full_member_is_asked_once_and_the_result_holds_for_a_second() {
        let now = Instant::from_micros(1_000_000);
        let mut sweep = Sweep::begin(now, 5);
        let mut ask = || {
            sweep.next_member().inspect(|&at| {
                if at % 2 == 0 {
                    sweep.strike(at as usize)
                }
            })
        };
        assert_eq!([(); 9].map(|()| ask()), [1, 2, 3, 4, 0, 1, 3, 1, 3].map(Some));
        assert!(!sweep.is_outdated(now + 2 * TRUSTED_FOR), "two members may have room");
        [1, 3].into_iter().for_each(|at| sweep.strike(at));
        assert_eq!(sweep.next_member(), None);
        assert_eq!([1, 2].map(|times| sweep.is_outdated(now + times * TRUSTED_FOR)), [false, true]);
    }
}
