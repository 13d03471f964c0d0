//! Tracks which seeds are reachable, and counts their votes. A *seat* is one entry of the seed list.

use alloc::collections::BTreeSet;
use alloc::vec;
use alloc::vec::Vec;
use bifro_core::ids::NodeId;
use bifro_core::time::Instant;
use core::time::Duration;

/// What an entry of the seed list resolves to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Seat {
    /// Its name has not been looked up.
    Unknown,
    /// It is this node's own address.
    Mine,
    /// It is another address.
    Elsewhere,
    /// It resolves to several addresses. It can be queried, but has no vote.
    Shared,
}

/// The progress of a node that does not know its cluster yet.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Waiting {
    /// The number of reachable voting seeds, including this node if it is one.
    pub reachable: usize,
    /// The number of seeds.
    pub seeds: usize,
    /// Whether this node is a seed. Otherwise it only queries, and never proposes.
    pub is_seed: bool,
    /// Indexes of unreachable seeds.
    pub missing: Vec<usize>,
    /// Indexes of reachable seeds without a vote: they have no storage, or resolve to several addresses.
    pub without_vote: Vec<usize>,
}

/// The last reply from a seed.
#[derive(Clone, Copy, Debug)]
struct LastReply {
    node: NodeId,
    at: Instant,
    has_vote: bool,
}

/// The votes of one phase, by seat, so that two nodes that use one address in succession count only once.
#[derive(Clone, Debug, Default)]
pub(crate) struct Tally(Vec<Option<NodeId>>);

impl Tally {
    /// A tally in which `me` has voted in its own seats.
    pub(crate) fn new(seats: &Seats, me: NodeId) -> Self {
        Self(seats.0.iter().map(|(seat, _)| (*seat == Seat::Mine).then_some(me)).collect())
    }

    pub(crate) fn add(&mut self, seat: usize, node: NodeId) {
        if let Some(place) = self.0.get_mut(seat) {
            place.get_or_insert(node);
        }
    }

    pub(crate) fn has(&self, seat: usize) -> bool {
        self.0.get(seat).is_some_and(Option::is_some)
    }

    /// The distinct voters.
    pub(crate) fn nodes(&self) -> BTreeSet<NodeId> {
        self.0.iter().flatten().copied().collect()
    }

    /// A node in several seats has one vote, but all its seats count towards the total.
    pub(crate) fn is_majority(&self) -> bool {
        self.nodes().len() > self.0.len() / 2
    }

    pub(crate) fn is_complete(&self) -> bool {
        self.0.iter().all(Option::is_some)
    }
}

/// The seats, in the order of the seed list.
#[derive(Clone, Debug)]
pub(crate) struct Seats(Vec<(Seat, Option<LastReply>)>);

impl Seats {
    pub(crate) fn new(count: usize) -> Self {
        Self(vec![(Seat::Unknown, None); count])
    }

    pub(crate) fn set(&mut self, seat: usize, to: Seat) {
        self.0[seat].0 = to;
    }

    pub(crate) fn at(&self, seat: usize) -> Seat {
        self.0[seat].0
    }

    pub(crate) fn contains_me(&self) -> bool {
        self.0.iter().any(|(seat, _)| *seat == Seat::Mine)
    }

    /// The seats to send requests to.
    pub(crate) fn others(&self) -> Vec<usize> {
        let places = self.0.iter().enumerate();
        places.filter(|(_, (seat, _))| matches!(seat, Seat::Elsewhere | Seat::Shared)).map(|(at, _)| at).collect()
    }

    pub(crate) fn record_reply(&mut self, seat: usize, node: NodeId, has_vote: bool, now: Instant) {
        self.0[seat].1 = Some(LastReply { node, at: now, has_vote });
    }

    /// The reachable voting seeds.
    pub(crate) fn present(&self, me: NodeId, now: Instant, freshness: Duration) -> Tally {
        let mut tally = Tally::new(self, me);
        for (at, (seat, reply)) in self.0.iter().enumerate() {
            if let (Seat::Elsewhere, Some(reply)) = (seat, reply)
                && reply.has_vote
                && now.since(reply.at) < freshness
            {
                tally.add(at, reply.node);
            }
        }
        tally
    }

    pub(crate) fn waiting(&self, me: NodeId, now: Instant, freshness: Duration) -> Waiting {
        let present = self.present(me, now, freshness);
        let has_replied = |&at: &usize| self.0[at].1.is_some_and(|reply| now.since(reply.at) < freshness);
        let (without_vote, missing) = (0..self.0.len()).filter(|&at| !present.has(at)).partition(has_replied);
        let reachable = present.nodes().len();
        Waiting { reachable, seeds: self.0.len(), is_seed: self.contains_me(), missing, without_vote }
    }
}
