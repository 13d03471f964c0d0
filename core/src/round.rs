//! The search for a member of a shared group that can accept a message.
//!
//! A *round* offers the message to each member in turn, together with a threshold. A member accepts if its [`Standing`]
//! is at least as good as the threshold. Otherwise it declines and reports its standing. If all decline, the next round
//! starts at the best member, with that member's standing as the threshold. So a message is dropped only if the queues
//! of all members that were tried are full. Each round relaxes the threshold, so there are at most four. Most messages
//! need a single offer.

use crate::rng::Prng;

/// How ready a group member is for a message. Ordered from best to worst, so smaller is better.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum Standing {
    /// It is connected, and would send the message at once.
    Ready,
    /// It is connected, and has room in its queue.
    Busy,
    /// It is not connected, and has room in its queue.
    Away,
    /// Its queue is full: it would drop the message.
    Full,
    /// It has left the group.
    Gone,
}

impl Standing {
    const fn worse(self) -> Self {
        match self {
            Self::Ready => Self::Busy,
            Self::Busy => Self::Away,
            Self::Away => Self::Full,
            Self::Full | Self::Gone => Self::Gone,
        }
    }
}

/// After this many offers to other shards, a busy member is accepted too. Otherwise, in a large group where all are
/// busy, each message would cost one request per member.
const REMOTE_OFFERS_FOR_READY: u8 = 8;

/// After this many offers to other shards, the round ends early if an acceptable member has been seen.
const REMOTE_OFFERS_MAX: u8 = 64;

/// The state of the search for one message.
#[derive(Clone, Debug)]
pub struct Round {
    /// The index of the current member.
    at: u32,
    /// Members not yet tried in this round, including the current one.
    untried: u32,
    /// The threshold: the worst standing that is accepted in this round.
    worst: Standing,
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
    /// Starts the first round at index `at` of a non-empty group, with the threshold `worst`. No round accepts a
    /// standing worse than `limit`. `rng` breaks ties.
    ///
    /// # Panics
    /// If `at` or `members` is 2^32 or more.
    #[must_use]
    pub fn new(at: usize, members: usize, worst: Standing, limit: Standing, rng: Prng) -> Self {
        let count = |number| u32::try_from(number).expect("a group has fewer than 2^32 members");
        let (at, untried, best) = (count(at), count(members), (Standing::Gone, count(at)));
        Self { at, untried, worst: worst.min(limit), limit, remote_offers: 0, best, ties: 0, rng }
    }

    /// The index of the current member.
    #[must_use]
    pub const fn at(&self) -> usize {
        self.at as usize
    }

    /// The threshold for an offer to a member on this shard.
    #[must_use]
    pub const fn worst(&self) -> Standing {
        self.worst
    }

    /// Counts an offer to a member on another shard, and returns the threshold to send with it.
    pub fn question(&mut self) -> Standing {
        self.remote_offers = self.remote_offers.saturating_add(1);
        if self.remote_offers > REMOTE_OFFERS_FOR_READY { self.worst.max(Standing::Busy) } else { self.worst }
    }

    /// Records that the current member has declined, and advances to the next. Returns true if a new round begins.
    ///
    /// # Errors
    /// The best standing seen, if no member is within the limit.
    pub fn declined(&mut self, standing: Standing, members: usize) -> Result<bool, Standing> {
        // A decline always counts as worse than the threshold, so the search ends even if a peer misreports.
        let standing = standing.max(self.worst.worse());
        self.ties = if standing < self.best.0 { 1 } else { self.ties + u32::from(standing == self.best.0) };
        if standing <= self.best.0 && self.rng.below(self.ties.into()) == 0 {
            self.best = (standing, self.at);
        }
        self.untried -= 1;
        let ends_early = self.remote_offers >= REMOTE_OFFERS_MAX && self.best.0 <= self.limit;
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
    use Standing::{Away, Busy, Full, Gone, Ready};
    use alloc::vec::Vec;

    /// Returns the member that accepts, and the number of offers.
    fn offered(members: &[Standing], from: usize, limit: Standing) -> (Result<usize, Standing>, usize) {
        let (mut round, mut asked) = (Round::new(from, members.len(), Ready, limit, Prng::new(7)), 0);
        loop {
            asked += 1;
            let standing = members[round.at()];
            if standing <= round.worst() {
                return (Ok(round.at()), asked);
            }
            if let Err(best) = round.declined(standing, members.len()) {
                return (Err(best), asked);
            }
        }
    }

    #[test]
    fn whoever_stands_best_gets_a_message_wherever_it_begins() {
        let groups: [(&[Standing], Result<usize, Standing>); 7] = [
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
                let (taken, asked) = offered(members, from, Full);
                assert_eq!(taken, expected, "{members:?} from {from}");
                assert!(asked <= members.len() + 1, "{asked} questions to {members:?} from {from}");
            }
        }
    }

    #[test]
    fn one_is_drawn_of_those_who_stand_equally_well() {
        let mut taken = [0; 4];
        for seed in 0..400 {
            let members = [Busy, Away, Busy, Busy];
            let mut round = Round::new(0, 4, Ready, Full, Prng::new(seed));
            while members[round.at()] > round.worst() {
                round.declined(members[round.at()], 4).expect("somebody takes it");
            }
            taken[round.at()] += 1;
        }
        assert!(taken[1] == 0 && [0, 2, 3].iter().all(|&at| taken[at] > 80), "{taken:?}");
    }

    #[test]
    fn nobody_takes_a_message_who_stands_worse_than_the_limit() {
        assert_eq!(offered(&[Full, Away, Gone], 0, Busy), (Err(Away), 3));
        assert_eq!(offered(&[Full, Busy, Gone], 0, Busy).0, Ok(1));
        assert_eq!(offered(&[Gone], 0, Busy).0, Err(Gone));
    }

    #[test]
    fn it_ends_however_members_change_their_minds() {
        let mut round = Round::new(0, 2, Ready, Full, Prng::new(7));
        let mut rounds = Vec::new();
        // Each member reports an acceptable standing, but declines every offer.
        while let Ok(is_new) = round.declined(Ready, 2) {
            rounds.extend(is_new.then_some(round.worst()));
        }
        assert_eq!(rounds, [Busy, Away, Full]);
    }

    #[test]
    fn after_some_questions_room_is_enough() {
        let mut round = Round::new(0, 100, Ready, Full, Prng::new(7));
        for _ in 0..REMOTE_OFFERS_FOR_READY {
            assert_eq!(round.question(), Ready);
            assert_eq!(round.declined(Busy, 100), Ok(false));
        }
        assert_eq!((round.question(), round.worst()), (Busy, Ready));
    }

    #[test]
    fn a_large_group_whose_queues_are_full_is_not_asked_as_a_whole() {
        let (mut round, mut asked) = (Round::new(0, 10_000, Ready, Full, Prng::new(7)), 0);
        while round.question() < Full {
            asked += 1;
            round.declined(Full, 10_000).expect("a full queue will do in the end");
        }
        assert_eq!(asked, REMOTE_OFFERS_MAX);
    }
}
