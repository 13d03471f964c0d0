//! One node's Paxos state machine: acceptor, proposer and learner. See the crate documentation.
//!
//! Invariants:
//! - the decided value never changes, and once known it is the answer to every request;
//! - every message depends only on ledger state that an earlier effect has persisted;
//! - a node proposes only what it may accept itself: a promise to another proposer ends its own proposal.

use crate::ledger::{Ballot, ClusterGenesis, Ledger, Vote};
use crate::message::{Answer, Question, Reply};
use crate::seats::{Seat, Seats, Tally, Waiting};
use alloc::collections::VecDeque;
use bifro_core::ids::{ClusterId, NodeId};
use bifro_core::rng::Prng;
use bifro_core::time::Instant;
use core::time::Duration;

// These times affect how soon a value is decided, never safety.
/// The interval at which requests to seeds are resent.
const ASK_INTERVAL: Duration = Duration::from_millis(400);
/// A seed that has not replied for this long counts as unreachable.
const FRESHNESS: Duration = Duration::from_secs(3);
/// The maximum random delay before a proposal, so that nodes do not all propose at once.
const SPREAD: Duration = Duration::from_millis(200);
/// How long a proposer waits for promises beyond a majority. Every seed that promises becomes a founder.
const GATHER: Duration = Duration::from_secs(1);
/// The initial timeout of each proposal phase. The first few failures double it, because disks may be slow.
const PHASE_TIMEOUT: Duration = Duration::from_secs(2);
/// How long a node refrains from proposing after it has seen another node's higher ballot.
const YIELD_TIME: Duration = Duration::from_secs(2);
/// How long a node that knows its cluster waits for a seed to confirm it.
const CONFIRM: Duration = Duration::from_secs(1);
/// The maximum number of times that the phase timeout and the jitter are doubled.
const DOUBLINGS: u32 = 4;

/// The values that this node would propose. The host must generate the id and the seed unpredictably.
#[derive(Clone, Debug)]
pub struct Draft {
    /// The cluster id; not zero.
    pub cluster: ClusterId,
    /// See [`ClusterGenesis::seed`].
    pub seed: u64,
    /// The number of ranges; at least one.
    pub ranges: u16,
}

/// An action for the host. Effects must be executed in order.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Effect {
    /// Write the ledger to disk. Later effects must wait until it is durable.
    Persist(Ledger),
    /// Send a request to a seed. Requests and replies may be lost, delayed or duplicated.
    Ask {
        /// The index in the seed list.
        seat: usize,
        /// The request.
        question: Question,
    },
    /// Send a reply.
    Reply {
        /// The token that was passed in with the request.
        asker: u64,
        /// The reply.
        reply: Reply,
    },
    /// The cluster is known, and startup can continue. Emitted once.
    Established(ClusterGenesis),
    /// A seed belongs to a different cluster than this node.
    Conflict {
        /// Its index in the seed list.
        seat: usize,
        /// Its id.
        node: NodeId,
        /// Its cluster.
        theirs: ClusterGenesis,
    },
}

/// See the state diagram in the crate documentation.
#[derive(Clone, Debug)]
enum Phase {
    Confirming {
        until: Instant,
    },
    Established,
    Asking {
        /// No proposal before this.
        not_before: Instant,
        /// When to propose. Set while all seeds answer.
        propose_at: Option<Instant>,
    },
    Preparing {
        ballot: Ballot,
        begun: Instant,
        until: Instant,
        promises: Tally,
        /// The accepted value with the highest ballot so far. It may already be decided.
        highest: Option<Vote>,
    },
    Accepting {
        vote: Vote,
        until: Instant,
        accepted: Tally,
    },
}

/// The state machine that founds or discovers a cluster.
#[derive(Clone, Debug)]
pub struct Founding {
    me: NodeId,
    draft: Draft,
    ledger: Ledger,
    seats: Seats,
    phase: Phase,
    /// When to resend the current request.
    ask_at: Instant,
    /// The highest round seen.
    round: u64,
    /// Proposals in a row that failed.
    failures: u32,
    rng: Prng,
    effects: VecDeque<Effect>,
}

impl Founding {
    /// Creates the machine from the stored ledger, with `seeds` unresolved seeds. Call [`Self::set_seat`] for them,
    /// then [`Self::handle_timeout`]. The node proposes nothing during the time `listen`: see [`Self::adopt`].
    ///
    /// # Panics
    /// If the draft has cluster id zero or no ranges.
    pub fn new(
        listen: Duration,
        me: NodeId,
        ledger: Ledger,
        seeds: usize,
        draft: Draft,
        rng: Prng,
        now: Instant,
    ) -> Self {
        assert!(draft.cluster.0 != 0, "zero is no cluster");
        assert!(draft.ranges > 0, "a cluster has a range");
        let phase = match ledger.decided {
            Some(_) => Phase::Confirming { until: now + CONFIRM },
            None => Phase::Asking { not_before: now + listen, propose_at: None },
        };
        let round = ledger.promised.round;
        let (seats, effects) = (Seats::new(seeds), VecDeque::new());
        Self { me, draft, ledger, seats, phase, ask_at: now, round, failures: 0, rng, effects }
    }

    /// The next effect, if any.
    pub fn poll_effect(&mut self) -> Option<Effect> {
        self.effects.pop_front()
    }

    /// The decided value, if this node knows it.
    pub const fn decided(&self) -> Option<&ClusterGenesis> {
        self.ledger.decided.as_ref()
    }

    /// The seeds that this node is waiting for. Meaningless once a value is decided.
    pub fn waiting(&self, now: Instant) -> Waiting {
        self.seats.waiting(self.me, now, FRESHNESS)
    }

    /// When [`Self::handle_timeout`] is due. `None` once the cluster is established.
    pub fn next_timeout(&self) -> Option<Instant> {
        let due = match &self.phase {
            Phase::Established => return None,
            Phase::Confirming { until } | Phase::Accepting { until, .. } => *until,
            Phase::Asking { propose_at, not_before } => propose_at.map_or(self.ask_at, |at| at.max(*not_before)),
            Phase::Preparing { begun, until, promises, .. } => {
                let gathered = *begun + GATHER;
                if promises.is_majority() { gathered.min(*until) } else { *until }
            }
        };
        Some(due.min(self.ask_at))
    }

    /// Records what a seed's name currently resolves to.
    ///
    /// # Panics
    /// If `seat` is out of range.
    pub fn set_seat(&mut self, seat: usize, to: Seat, now: Instant) {
        self.seats.set(seat, to);
        // Contact the seed immediately.
        self.ask_at = now;
    }

    /// Resends requests and handles phase timeouts.
    pub fn handle_timeout(&mut self, now: Instant) {
        if self.ask_at <= now && !matches!(self.phase, Phase::Established) {
            self.send_requests(now);
        }
        match &self.phase {
            Phase::Preparing { until, .. } | Phase::Accepting { until, .. } if *until <= now => {
                self.back_off(now, Duration::ZERO);
            }
            Phase::Confirming { until } if *until <= now || Tally::new(&self.seats, self.me).is_complete() => {
                self.establish()
            }
            _ => {}
        }
        self.progress(now);
    }

    /// Handles another node's request. The reply carries `asker`.
    pub fn handle_question(&mut self, asker: u64, question: Question, now: Instant) {
        let answer = match (&self.ledger.decided, question) {
            (Some(value), _) => Answer::Decided(value.clone()),
            (None, Question::Ask) => Answer::Undecided,
            (None, Question::Prepare { ballot } | Question::Accept { vote: Vote { ballot, .. } })
                if ballot < self.ledger.promised =>
            {
                Answer::Refused { promised: self.ledger.promised }
            }
            (None, Question::Prepare { ballot }) => {
                self.promise(ballot, now);
                Answer::Promise { ballot, accepted: self.ledger.accepted.clone() }
            }
            (None, Question::Accept { vote }) => {
                let ballot = vote.ballot;
                self.promise(ballot, now);
                if self.ledger.accepted.as_ref() != Some(&vote) {
                    self.ledger.accepted = Some(vote);
                    self.persist();
                }
                Answer::Accepted { ballot }
            }
        };
        let reply = Reply { from: self.me, answer };
        self.effects.push_back(Effect::Reply { asker, reply });
        self.progress(now);
    }

    /// Handles a seed's reply to a request from this process.
    ///
    /// # Panics
    /// If `seat` is out of range.
    pub fn handle_reply(&mut self, seat: usize, reply: Reply, now: Instant) {
        let Reply { from, answer } = reply;
        if from == self.me {
            // The seed is this node, under an address that it did not recognise.
            if self.seats.at(seat) == Seat::Elsewhere {
                self.set_seat(seat, Seat::Mine, now);
            }
            return self.progress(now);
        }
        self.seats.record_reply(seat, from, answer != Answer::NoVote, now);
        let may_vote = self.seats.at(seat) == Seat::Elsewhere;
        match (answer, &mut self.phase) {
            (Answer::Decided(value), _) => self.learn(seat, from, value),
            (Answer::Promise { ballot: of, accepted }, Phase::Preparing { ballot, promises, highest, .. })
                if of == *ballot && may_vote && !promises.has(seat) =>
            {
                promises.add(seat, from);
                if let Some(vote) = accepted
                    && highest.as_ref().is_none_or(|highest| highest.ballot < vote.ballot)
                {
                    *highest = Some(vote);
                }
            }
            (Answer::Accepted { ballot }, Phase::Accepting { vote, accepted, .. })
                if ballot == vote.ballot && may_vote =>
            {
                accepted.add(seat, from);
            }
            (Answer::Refused { promised }, Phase::Preparing { ballot, .. }) if promised > *ballot => {
                self.yield_to(promised, now);
            }
            (Answer::Refused { promised }, Phase::Accepting { vote, .. }) if promised > vote.ballot => {
                self.yield_to(promised, now);
            }
            _ => {}
        }
        self.progress(now);
    }

    /// Takes the decided value of a node that is no seed, unless this node knows one. Seeds that have lost their
    /// ledgers thus join the cluster that lives on without them.
    pub fn adopt(&mut self, value: ClusterGenesis) {
        if self.ledger.decided.is_none() {
            self.decide(value);
        }
    }

    /// Checks the invariants that hold between any two calls.
    ///
    /// # Panics
    /// If an invariant does not hold.
    pub fn validate(&self) {
        let Ledger { promised, accepted, decided } = &self.ledger;
        assert!(accepted.as_ref().is_none_or(|vote| vote.ballot <= *promised), "a vote includes a promise");
        assert!(self.round >= promised.round, "the next ballot is higher than any promise");
        let is_over = matches!(self.phase, Phase::Confirming { .. } | Phase::Established);
        assert_eq!(decided.is_some(), is_over, "a node proposes only until it knows the value");
        match &self.phase {
            Phase::Preparing { ballot, .. } => assert_eq!(ballot, promised, "a higher promise ends a proposal"),
            Phase::Accepting { vote, .. } => {
                assert_eq!(vote.ballot, *promised, "a higher promise ends a proposal");
                assert_eq!(Some(vote), accepted.as_ref(), "a proposer accepts its own value");
            }
            Phase::Asking { .. } | Phase::Confirming { .. } | Phase::Established => {}
        }
    }

    fn persist(&mut self) {
        self.effects.push_back(Effect::Persist(self.ledger.clone()));
    }

    /// Promises to reject lower ballots. If the ballot is another node's, abandons the local proposal and backs off.
    fn promise(&mut self, ballot: Ballot, now: Instant) {
        if ballot == self.ledger.promised {
            return;
        }
        debug_assert!(ballot > self.ledger.promised, "a promise is for ever");
        self.round = self.round.max(ballot.round);
        self.ledger.promised = ballot;
        self.persist();
        if ballot.node != self.me.0 && !matches!(self.phase, Phase::Confirming { .. } | Phase::Established) {
            self.back_off(now, YIELD_TIME);
        }
    }

    fn yield_to(&mut self, promised: Ballot, now: Instant) {
        self.round = self.round.max(promised.round);
        self.back_off(now, YIELD_TIME);
    }

    /// Abandons the local proposal, if any, and delays the next one.
    fn back_off(&mut self, now: Instant, yield_time: Duration) {
        if !matches!(self.phase, Phase::Asking { .. }) {
            self.failures += 1;
            self.ask_at = now;
        }
        let spread = SPREAD * (1 << self.failures.min(DOUBLINGS));
        let not_before = now + yield_time + self.random(spread);
        self.phase = Phase::Asking { not_before, propose_at: None };
    }

    fn random(&mut self, below: Duration) -> Duration {
        Duration::from_micros(self.rng.below(u64::try_from(below.as_micros()).unwrap_or(u64::MAX)))
    }

    /// Sends the current phase's request to the seeds that have not answered it.
    fn send_requests(&mut self, now: Instant) {
        self.ask_at = now + ASK_INTERVAL;
        for seat in self.seats.others() {
            let question = match &self.phase {
                Phase::Preparing { promises, .. } if promises.has(seat) => continue,
                Phase::Accepting { accepted, .. } if accepted.has(seat) => continue,
                Phase::Preparing { ballot, .. } => Question::Prepare { ballot: *ballot },
                Phase::Accepting { vote, .. } => Question::Accept { vote: vote.clone() },
                Phase::Confirming { .. } | Phase::Asking { .. } => Question::Ask,
                Phase::Established => return,
            };
            self.effects.push_back(Effect::Ask { seat, question });
        }
    }

    /// Advances through the phases as far as possible.
    fn progress(&mut self, now: Instant) {
        self.maybe_prepare(now);
        if let Phase::Preparing { ballot, begun, promises, highest, .. } = &self.phase
            && promises.is_majority()
            && (promises.is_complete() || now >= *begun + GATHER)
        {
            let value = match highest {
                // This value may already be decided, so no other may be proposed (Paxos, P2c).
                Some(vote) => vote.value.clone(),
                None => ClusterGenesis {
                    cluster: self.draft.cluster,
                    seed: self.draft.seed,
                    ranges: self.draft.ranges,
                    founders: promises.nodes().into_iter().collect(),
                },
            };
            self.propose(Vote { ballot: *ballot, value }, now);
        }
        if let Phase::Accepting { vote, accepted, .. } = &self.phase
            && accepted.is_majority()
        {
            let value = vote.value.clone();
            self.decide(value);
        }
    }

    /// Starts a proposal when all seeds answer. A silent one may have a cluster that the others have forgotten.
    fn maybe_prepare(&mut self, now: Instant) {
        let Phase::Asking { not_before, propose_at } = self.phase else { return };
        let present = self.seats.present(self.me, now, FRESHNESS);
        let lacks_seed = !self.waiting(now).missing.is_empty();
        if !self.seats.contains_me() || !present.is_majority() || lacks_seed {
            self.phase = Phase::Asking { not_before, propose_at: None };
            return;
        }
        // Nobody else can propose if there is one seed.
        let spread = if present.is_complete() && present.nodes().len() == 1 { Duration::ZERO } else { SPREAD };
        let at = propose_at.unwrap_or_else(|| now + self.random(spread));
        self.phase = Phase::Asking { not_before, propose_at: Some(at) };
        if at.max(not_before) <= now {
            self.prepare(now);
        }
    }

    fn phase_timeout(&self) -> Duration {
        PHASE_TIMEOUT * (1 << self.failures.min(DOUBLINGS))
    }

    fn prepare(&mut self, now: Instant) {
        self.round = self.round.max(self.ledger.promised.round) + 1;
        let ballot = Ballot { round: self.round, node: self.me.0 };
        self.promise(ballot, now);
        self.phase = Phase::Preparing {
            ballot,
            begun: now,
            until: now + GATHER + self.phase_timeout(),
            promises: Tally::new(&self.seats, self.me),
            highest: self.ledger.accepted.clone(),
        };
        self.send_requests(now);
    }

    fn propose(&mut self, vote: Vote, now: Instant) {
        assert_eq!(self.ledger.promised, vote.ballot, "a promise to another ends the own proposal");
        self.ledger.accepted = Some(vote.clone());
        self.persist();
        let accepted = Tally::new(&self.seats, self.me);
        self.phase = Phase::Accepting { vote, until: now + self.phase_timeout(), accepted };
        self.send_requests(now);
    }

    /// Records a value that a majority has accepted.
    fn decide(&mut self, value: ClusterGenesis) {
        self.ledger.decided = Some(value);
        self.persist();
        self.establish();
    }

    /// Handles a decided value reported by another node.
    fn learn(&mut self, seat: usize, node: NodeId, value: ClusterGenesis) {
        match &self.ledger.decided {
            None => self.decide(value),
            Some(ours) if *ours == value => self.establish(),
            Some(_) => self.effects.push_back(Effect::Conflict { seat, node, theirs: value }),
        }
    }

    fn establish(&mut self) {
        if let (false, Some(value)) = (matches!(self.phase, Phase::Established), &self.ledger.decided) {
            self.effects.push_back(Effect::Established(value.clone()));
            self.phase = Phase::Established;
        }
    }
}
