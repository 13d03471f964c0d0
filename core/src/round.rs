//! The search for a member of a shared group that can accept a message.
//!
//! A *round* offers the message to each member in turn, together with a threshold. A member accepts if its [`Standing`]
//! is at least as good as the threshold. Otherwise it declines and reports its standing. If all decline, the next round
//! starts at the best member, with that member's standing as the threshold. So a message is refused only if the queues
//! of all members are full. In a large group, the caller must see to that: see [`Round::is_giving_up`]. Each round
//! relaxes the threshold, so there are at most five. Most messages need a single offer.

use crate::pace::{Backlog, Window};
use crate::rng::Prng;
use crate::settings::TenantSettings;
use crate::time::Instant;

/// How ready a group member is for a message. Ordered from best to worst, so smaller is better.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum Standing {
    /// It is connected, and would send the message at once.
    Ready,
    /// It is connected, and has room in its queue.
    Busy,
    /// It is busy, and has acknowledged nothing for `stalled_subscriber_ms`.
    Silent,
    /// It is not connected, and has room in its queue.
    Away,
    /// It has no use for the message: its queue is full, or it may not read the topic.
    Full,
    /// It has left the group.
    Gone,
}

impl Standing {
    /// The standing of a connected member that would have to queue the message.
    #[must_use]
    pub fn of_busy(now: Instant, settings: &TenantSettings, backlog: &Backlog) -> Self {
        if Window::of(settings).is_silent(now, backlog) { Self::Silent } else { Self::Busy }
    }

    const fn worse(self) -> Self {
        match self {
            Self::Ready => Self::Busy,
            Self::Busy => Self::Silent,
            Self::Silent => Self::Away,
            Self::Away => Self::Full,
            Self::Full | Self::Gone => Self::Gone,
        }
    }
}

/// After this many offers to other shards, a busy member is accepted too. Otherwise, in a large group where all are
/// busy, each message would cost one request per member.
const REMOTE_OFFERS_FOR_READY: u8 = 8;

/// After this many offers of any kind, a round ends early if a busy member has been seen.
const OFFERS_FOR_READY: usize = 64;

/// After this many offers to other shards, the round ends early if an acceptable member has been seen.
const REMOTE_OFFERS_MAX: u8 = 64;

/// The state of the search for one message.
#[derive(Clone, Debug)]
pub struct Round {
    /// The index of the current member.
    at: u32,
    /// Members not yet tried in this round, including the current one.
    untried: u32,
    /// The worst standing that is accepted in this round.
    threshold: Standing,
    /// The worst standing that any round accepts.
    limit: Standing,
    /// Offers to other shards so far, over all rounds.
    remote_offers: u8,
    /// The standing and index of the best member that has declined in this round.
    best: (Standing, u32),
    /// The number of members tied for `best`. One of them is chosen by reservoir sampling.
    ties: u32,
    rng: Prng,
}

impl Round {
    /// Starts the first round at index `at` of a non-empty group, with this `threshold`. No round accepts a
    /// standing worse than `limit`. `rng` breaks ties.
    ///
    /// # Panics
    /// If `at` or `members` is 2^32 or more.
    #[must_use]
    pub fn new(at: usize, members: usize, threshold: Standing, limit: Standing, rng: Prng) -> Self {
        let count = |number| u32::try_from(number).expect("a group has fewer than 2^32 members");
        let (at, untried, best) = (count(at), count(members), (Standing::Gone, count(at)));
        Self { at, untried, threshold: threshold.min(limit), limit, remote_offers: 0, best, ties: 0, rng }
    }

    /// The index of the current member.
    #[must_use]
    pub const fn at(&self) -> usize {
        self.at as usize
    }

    /// The threshold for an offer to a member on this shard.
    #[must_use]
    pub const fn threshold(&self) -> Standing {
        self.threshold
    }

    /// Counts an offer to a member on another shard, and returns the threshold to send with it.
    pub fn offer_remotely(&mut self) -> Standing {
        self.remote_offers = self.remote_offers.saturating_add(1);
        if self.remote_offers > REMOTE_OFFERS_FOR_READY { self.threshold.max(Standing::Busy) } else { self.threshold }
    }

    /// Ends the search for a member that is ready.
    pub fn accept_busy(&mut self) {
        self.threshold = self.threshold.max(Standing::Busy).min(self.limit);
    }

    /// Whether the message would be dropped after this answer, although some members were not asked. The caller may
    /// [ask one of them](Self::go_to) instead of recording the answer.
    #[must_use]
    pub fn is_giving_up(&self, standing: Standing) -> bool {
        let is_cut_short = self.remote_offers >= REMOTE_OFFERS_MAX && self.untried > 1;
        is_cut_short && self.best.0.min(standing) == Standing::Full && self.limit == Standing::Full
    }

    /// Makes another member the current one.
    pub const fn go_to(&mut self, at: u32) {
        self.at = at;
    }

    /// Records that the current member has declined, and advances to the next. Returns true if a new round begins.
    ///
    /// # Errors
    /// The best standing seen, if no member is within the limit.
    pub fn declined(&mut self, standing: Standing, members: usize) -> Result<bool, Standing> {
        // A decline always counts as worse than the threshold, so the search ends even if a peer misreports.
        let standing = standing.max(self.threshold.worse());
        self.ties = if standing < self.best.0 { 1 } else { self.ties + u32::from(standing == self.best.0) };
        if standing <= self.best.0 && self.rng.below(self.ties.into()) == 0 {
            self.best = (standing, self.at);
        }
        self.untried -= 1;
        let has_sought = self.best.0 == Standing::Busy && members - self.untried as usize >= OFFERS_FOR_READY;
        let ends_early = (has_sought || self.remote_offers >= REMOTE_OFFERS_MAX) && self.best.0 <= self.limit;
        if self.untried > 0 && !ends_early {
            self.at = if self.at() + 1 == members { 0 } else { self.at + 1 };
            return Ok(false);
        }
        let (standing, at) = self.best;
        if standing > self.limit || standing == Standing::Gone {
            return Err(standing);
        }
        let next = Self::new(at as usize, members, standing, self.limit, self.rng.clone());
        *self = Self { remote_offers: self.remote_offers, ..next };
        Ok(true)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use Standing::{Away, Busy, Full, Gone, Ready, Silent};
    use alloc::vec::Vec;

    /// Returns the member that accepts, and the number of offers.
    fn offered(members: &[Standing], from: usize, limit: Standing) -> (Result<usize, Standing>, usize) {
        let (mut round, mut offers) = (Round::new(from, members.len(), Ready, limit, Prng::new(7)), 0);
        loop {
            offers += 1;
            let standing = members[round.at()];
            if standing <= round.threshold() {
                return (Ok(round.at()), offers);
            }
            if let Err(best) = round.declined(standing, members.len()) {
                return (Err(best), offers);
            }
        }
    }

    #[test]
    fn the_best_member_is_chosen_from_any_start() {
        let groups: [(&[Standing], Result<usize, Standing>); 9] = [
            (&[Silent, Away, Busy, Silent], Ok(2)),
            (&[Away, Silent, Full], Ok(1)),
            (&[Full, Away, Busy, Ready], Ok(3)),
            (&[Full, Away, Busy, Gone], Ok(2)),
            (&[Full, Away, Gone, Full], Ok(1)),
            (&[Gone, Gone, Full], Ok(2)),
            (&[Gone, Gone], Err(Gone)),
            (&[Busy], Ok(0)),
            (&[Full], Ok(0)),
        ];
        for (members, expected) in groups {
            for from in 0..members.len() {
                let (taken, offers) = offered(members, from, Full);
                assert_eq!(taken, expected, "{members:?} from {from}");
                assert!(offers <= members.len() + 1, "{offers} offers to {members:?} from {from}");
            }
        }
    }

    #[test]
    fn ties_are_broken_at_random() {
        let mut taken = [0; 4];
        for seed in 0..400 {
            let members = [Busy, Away, Busy, Busy];
            let mut round = Round::new(0, 4, Ready, Full, Prng::new(seed));
            while members[round.at()] > round.threshold() {
                round.declined(members[round.at()], 4).expect("somebody takes it");
            }
            taken[round.at()] += 1;
        }
        assert!(taken[1] == 0 && [0, 2, 3].iter().all(|&at| taken[at] > 80), "{taken:?}");
    }

    #[test]
    fn no_member_beyond_the_limit_is_chosen() {
        assert_eq!(offered(&[Full, Away, Gone], 0, Busy), (Err(Away), 3));
        assert_eq!(offered(&[Full, Busy, Gone], 0, Busy).0, Ok(1));
        assert_eq!(offered(&[Gone], 0, Busy).0, Err(Gone));
    }

    #[test]
    fn the_search_ends_if_members_misreport() {
        let mut round = Round::new(0, 2, Ready, Full, Prng::new(7));
        let mut rounds = Vec::new();
        // Each member reports an acceptable standing, but declines every offer.
        while let Ok(is_new) = round.declined(Ready, 2) {
            rounds.extend(is_new.then_some(round.threshold()));
        }
        assert_eq!(rounds, [Busy, Silent, Away, Full]);
    }

    #[test]
    fn busy_members_are_accepted_after_some_remote_offers() {
        let mut round = Round::new(0, 100, Ready, Full, Prng::new(7));
        for _ in 0..REMOTE_OFFERS_FOR_READY {
            assert_eq!(round.offer_remotely(), Ready);
            assert_eq!(round.declined(Busy, 100), Ok(false));
        }
        assert_eq!((round.offer_remotely(), round.threshold()), (Busy, Ready));
    }

    #[test]
    fn a_large_busy_group_is_not_searched_to_its_end() {
        let mut members = [Busy; 8_000];
        assert_eq!(offered(&members, 0, Full).1, OFFERS_FOR_READY + 1);
        members[..7_000].fill(Silent);
        assert_eq!(offered(&members, 0, Full).0, Ok(7_000), "a member that acknowledges is worth the search");
    }

    #[test]
    fn offers_to_a_large_full_group_are_bounded() {
        let (mut round, mut offers) = (Round::new(0, 10_000, Ready, Full, Prng::new(7)), 0);
        while round.offer_remotely() < Full {
            offers += 1;
            assert_eq!((round.is_giving_up(Full), round.is_giving_up(Away)), (offers == REMOTE_OFFERS_MAX, false));
            round.declined(Full, 10_000).expect("a full queue will do in the end");
        }
        assert_eq!(offers, REMOTE_OFFERS_MAX);
    }
}
