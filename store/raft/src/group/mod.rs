//! One replica of one group: its state, construction and input dispatch. Each submodule is an `impl Group` for one part
//! of the protocol.
//!
//! ```text
//!              timeout              pre-vote won                election won, own vote durable
//!   Follower ───────────► PreCandidate ───────────► Candidate ───────────────────────────────► Leader
//!      ▲   ▲                 │                          │                                        │
//!      │   └─────────────────┘  leader found, or lost   │              higher term, quorum lost, │
//!      └────────────────────────────────────────────────┴────────────── no longer a voter ───────┘
//! ```

mod append;
mod candidate;
mod catch_up;
mod change;
mod durable;
mod fetch;
mod force;
mod lead;
mod leader;
mod lease;
mod members;
mod output;
mod progress;
mod quiet;
mod replicate;
mod snapshot;
mod sparing;
#[cfg(test)]
mod tests;
mod timers;
mod transfer;
mod validate;
mod vote;

pub use catch_up::Backlog;

use crate::config::Config;
use crate::effect::{Effect, FetchId, Role};
use crate::error::{RestoreError, Violation};
use crate::limits::SPARE_TAIL_BYTES;
use crate::log::Log;
use crate::membership::Membership;
use crate::message::{Body, Message, Round};
use crate::types::{Entry, EntryKind, HardState, Index, LogId, SnapshotMeta, Term, WriteId};
use alloc::boxed::Box;
use alloc::collections::VecDeque;
use alloc::vec::Vec;
use bifro_core::ids::{NodeId, RangeId};
use bifro_core::rng::Prng;
use bifro_core::time::Instant;
use durable::PendingWrite;
use fetch::FetchFor;
use leader::Leader;
use litemap::LiteMap;
use members::MemberHistory;
use output::Outgoing;
use progress::Progress;
use timers::{Timer, Timers};

/// Identifies a replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Identity {
    /// The group.
    pub range: RangeId,
    /// The replica: a node has at most one of each group.
    pub node: NodeId,
}

/// The stored state that a replica starts from.
///
/// To bootstrap a group, give every founding member the same `checkpoint` with the initial membership. Its `last` is
/// [`LogId::ZERO`] if the state machine is empty. Otherwise it is `1.1`, so that later members get a snapshot first. A
/// replica that joins later starts from the default.
#[derive(Clone, Debug, PartialEq, Eq, Default)]
pub struct Restored {
    /// Term and vote from the log, or from a tombstone of this replica.
    pub hard_state: HardState,
    /// The state machine's last checkpoint.
    pub checkpoint: SnapshotMeta,
    /// The entry that precedes the log.
    pub log_start: LogId,
}

/// One replica of one group. See the crate documentation for how to drive it.
#[derive(Debug)]
pub struct Group {
    identity: Identity,
    config: Config,
    rng: Prng,
    /// The latest time passed to any call.
    now: Instant,
    hard_state: HardState,
    hard_state_changed: bool,
    log: Log,
    members: MemberHistory,
    state: State,
    leader: Option<NodeId>,
    /// When the leader was last in contact. The replica votes for no other candidate for an election timeout after
    /// that. Startup counts as contact, because earlier promises are unknown.
    last_contact: Option<Instant>,
    /// This replica should be the group's first leader.
    is_first_choice: bool,
    /// The group is quiesced: the leader is assumed to be alive as long as its node is.
    quiet: bool,
    /// On a follower, the round of the heartbeat that quiesced it.
    quiet_round: Round,
    timers: Timers,
    /// Writes that are not durable.
    writes: VecDeque<PendingWrite>,
    last_write: WriteId,
    /// The last write that contained a term and vote.
    hard_state_write: WriteId,
    durable_write: WriteId,
    outgoing: Vec<Outgoing>,
    events: Vec<Effect>,
    announced: (Role, Term, Option<NodeId>),
    installing: Option<SnapshotMeta>,
    is_applying_paused: bool,
    fetches: Vec<(FetchId, FetchFor)>,
    last_fetch: FetchId,
    #[cfg(feature = "mutations")]
    pub(crate) mutation: Option<crate::mutation::Mutation>,
}

/// The role and its specific state.
#[derive(Debug)]
enum State {
    Follower,
    PreCandidate { votes: LiteMap<NodeId, bool> },
    Candidate { votes: LiteMap<NodeId, bool> },
    Leader(Box<Leader>),
}

impl Group {
    /// Restores a replica. `entries` are all log entries after `restored.log_start`. A sole voter campaigns in its
    /// first turn.
    ///
    /// # Errors
    /// If the log starts after the checkpoint, has gaps, or has a later term than the hard state. The replica must not
    /// start then.
    ///
    /// # Panics
    /// If the configuration is inconsistent.
    pub fn new(
        config: Config,
        identity: Identity,
        restored: Restored,
        entries: impl IntoIterator<Item = Entry>,
        rng: Prng,
        now: Instant,
    ) -> Result<Self, RestoreError> {
        config.validate();
        let (log, members) = restore(&config, identity.node, &restored, entries)?;
        if log.last().term > restored.hard_state.term {
            return Err(RestoreError::TermForgotten { last: log.last() });
        }
        let term = restored.hard_state.term;
        let mut group = Self {
            identity,
            config,
            rng,
            now,
            hard_state: restored.hard_state,
            hard_state_changed: false,
            log,
            members,
            state: State::Follower,
            leader: None,
            last_contact: Some(now),
            is_first_choice: false,
            quiet: false,
            quiet_round: Round(0),
            timers: Timers::default(),
            writes: VecDeque::new(),
            last_write: WriteId::NONE,
            hard_state_write: WriteId::NONE,
            durable_write: WriteId::NONE,
            outgoing: Vec::new(),
            events: Vec::new(),
            announced: (Role::Learner, term, None),
            installing: None,
            is_applying_paused: false,
            fetches: Vec::new(),
            last_fetch: FetchId(0),
            #[cfg(feature = "mutations")]
            mutation: None,
        };
        if group.members.current().is_sole_voter(identity.node) && group.may_campaign() {
            group.campaign(false);
        } else {
            group.arm_election();
        }
        Ok(group)
    }

    /// Which replica this is.
    pub const fn identity(&self) -> Identity {
        self.identity
    }

    /// The current role.
    #[inline]
    pub const fn role(&self) -> Role {
        match self.state {
            State::Follower if !self.members.is_voter() => Role::Learner,
            State::Follower => Role::Follower,
            State::PreCandidate { .. } => Role::PreCandidate,
            State::Candidate { .. } => Role::Candidate,
            State::Leader(_) => Role::Leader,
        }
    }

    /// The leader, if known.
    pub const fn leader(&self) -> Option<NodeId> {
        self.leader
    }

    /// The newest term seen.
    pub const fn term(&self) -> Term {
        self.hard_state.term
    }

    /// The effective membership: the latest one in the log, committed or not.
    #[inline]
    pub fn membership(&self) -> &Membership {
        self.members.current()
    }

    /// The index of the entry, checkpoint or snapshot that [`Group::membership`] comes from.
    pub fn members_since(&self) -> Index {
        self.members.since()
    }

    /// A peer's durable match index. `None` unless this replica is the leader and the peer is a member.
    pub fn matched(&self, peer: NodeId) -> Option<Index> {
        self.progress(peer).map(|peer| peer.matched)
    }

    fn progress(&self, peer: NodeId) -> Option<&Progress> {
        match &self.state {
            State::Leader(leader) => leader.peers.get(&peer),
            _ => None,
        }
    }

    /// Whether a peer has confirmed an entry of this leader's term, and needs no snapshot. A peer that
    /// [is refilling](Self::is_refilling) has not.
    pub fn is_followed_by(&self, peer: NodeId) -> bool {
        self.matched(peer).and_then(|matched| self.log.term_at(matched)) == Some(self.term())
    }

    /// The last entry.
    pub const fn last(&self) -> LogId {
        self.log.last()
    }

    /// The last compacted entry, which precedes the log.
    pub const fn log_start(&self) -> LogId {
        self.log.start()
    }

    /// The last entry known to be durable here.
    pub const fn durable(&self) -> Index {
        self.log.durable()
    }

    /// The last entry known to be committed.
    pub const fn committed(&self) -> Index {
        self.log.committed()
    }

    /// The last entry applied.
    pub const fn applied(&self) -> Index {
        self.log.applied()
    }

    /// Bytes of entries in memory.
    #[inline]
    pub fn tail_bytes(&self) -> usize {
        self.log.tail_bytes()
    }

    /// Whether the group is quiet: nothing is sent until there is something to do.
    pub const fn is_quiet(&self) -> bool {
        self.quiet
    }

    /// Whether the replica's own log shows that it can be deleted: the log ends with its removal, which is committed.
    /// If later entries exist, it may have been added again and counted in a quorum before receiving the entry that
    /// adds it.
    pub fn is_removed(&self) -> bool {
        let current = self.members.current();
        let gone = !current.is_empty() && !current.is_joint() && !current.contains(self.identity.node);
        gone && self.members.since() == self.log.last().index && self.log.committed() == self.log.last().index
    }

    /// Whether the replica has lost data, and no leader has refilled it yet: see [`HardState::after_loss`].
    pub fn is_refilling(&self) -> bool {
        self.hard_state.is_refilling(self.log.last())
    }

    /// When the last message from a leader arrived, or else when the replica started.
    pub const fn last_contact(&self) -> Option<Instant> {
        self.last_contact
    }

    /// The state to keep when the replica is deleted, from which a new one starts if the node rejoins: see
    /// [`HardState`]. It uses the last committed entry as the removal point. A host that has learned a later one should
    /// substitute it.
    pub fn tombstone(&self) -> HardState {
        let index = self.log.committed();
        let term = self.log.term_at(index).expect("what is committed is not before the start");
        let removed = self.hard_state.removed.max(LogId { term, index });
        HardState { removed, ..self.hard_state }
    }

    /// Handles a message from a peer.
    ///
    /// # Errors
    /// If the message violates the protocol. Its content is ignored, but its term and leader may have been recorded.
    pub fn handle_message(&mut self, now: Instant, from: NodeId, message: Message) -> Result<(), Violation> {
        self.advance(now);
        if from == self.identity.node {
            return Err(Violation::FromSelf);
        }
        message.check()?;
        let Message { term, body } = message;
        match body {
            Body::PreVote { last } => self.handle_pre_vote(from, term, last),
            Body::PreVoteReply { asked_in, granted } => self.handle_pre_vote_reply(from, term, asked_in, granted),
            Body::Vote { last, transfer } => self.handle_vote(from, term, last, transfer),
            body if term < self.term() => {
                if body.is_from_leader() {
                    self.send(from, Body::TermIsOver);
                }
            }
            body => {
                if body.is_from_leader() {
                    self.check_leader(from, term)?;
                }
                if term > self.term() {
                    self.enter_term(term);
                }
                return self.handle_current(from, body);
            }
        }
        Ok(())
    }

    /// Handles a message of the current term.
    fn handle_current(&mut self, from: NodeId, body: Body) -> Result<(), Violation> {
        match body {
            Body::PreVote { .. } | Body::PreVoteReply { .. } | Body::Vote { .. } | Body::TermIsOver => {}
            Body::VoteReply { granted } => self.handle_vote_reply(from, granted),
            Body::Append { prev, entries, commit, round } => {
                self.follow(from);
                return self.handle_append(from, prev, entries, commit, round);
            }
            Body::Heartbeat { commit, round, quiesce } => {
                self.follow(from);
                self.handle_heartbeat(from, commit, round, quiesce);
            }
            Body::SnapshotOffer { meta, round } => {
                self.follow(from);
                self.handle_snapshot_offer(from, meta, round);
            }
            Body::TimeoutNow => {
                self.follow(from);
                self.handle_timeout_now();
            }
            Body::Accepted { matched, round } => return self.handle_accepted(from, matched, round),
            Body::Rejected { at, hint, round } => self.handle_rejected(from, at, hint, round),
            Body::HeartbeatReply { round } => self.handle_heartbeat_reply(from, round),
            Body::SnapshotPending { round } => self.note_contact(from, round),
            Body::SnapshotFailed { last } => self.handle_snapshot_refused(from, last),
        }
        Ok(())
    }

    /// Runs the timers that are due: see [`Group::next_timeout`]. Calling it early or late is harmless.
    pub fn handle_timeout(&mut self, now: Instant) {
        self.advance(now);
        for timer in Timer::ALL {
            if self.timers.take_due(timer, self.now) {
                match timer {
                    Timer::Election => self.handle_election_timeout(),
                    Timer::Heartbeat => self.handle_heartbeat_timeout(),
                    Timer::CheckQuorum => self.check_quorum(),
                    Timer::Transfer => self.abort_transfer(),
                    Timer::FetchRetry => {}
                }
            }
        }
    }

    /// When [`Group::handle_timeout`] is due.
    pub fn next_timeout(&self) -> Option<Instant> {
        self.timers.next()
    }

    /// The host has applied everything up to `index`.
    ///
    /// # Panics
    /// If that was not handed out.
    pub fn handle_applied(&mut self, now: Instant, index: Index) {
        self.advance(now);
        self.log.mark_applied(index);
        self.evict();
    }

    /// Whether committed entries wait to be handed out.
    pub(crate) fn has_appliable(&self) -> bool {
        self.log.handed_out() < self.log.appliable()
    }

    /// Discards the entries up to `to`, which must be in the state machine's durable checkpoint. The host's log may
    /// then drop them. Peers that still need them get a snapshot, but what a peer is spared stays.
    ///
    /// # Panics
    /// If they are not applied.
    pub fn compact(&mut self, to: Index) {
        self.log.compact(self.sent_to_spared().map_or(to, |sent| sent.min(to)));
    }

    /// Advances the group's time, which never goes back.
    fn advance(&mut self, now: Instant) {
        self.now = self.now.max(now);
    }

    /// Whether the replica may become a candidate. A rejoining replica replays the log and may find itself an earlier
    /// voter, even the only one. So memberships are ignored until its log reaches its removal.
    fn may_campaign(&self) -> bool {
        self.log.last() >= self.hard_state.removed && self.members.may_campaign()
    }

    /// Whether the replica runs an election timer, as voters and learners do.
    fn watches_leader(&self) -> bool {
        self.may_campaign() || self.members.current().contains(self.identity.node)
    }

    fn leader_state(&mut self) -> Option<&mut Leader> {
        match &mut self.state {
            State::Leader(leader) => Some(leader),
            _ => None,
        }
    }

    /// Adds an entry of this leader.
    fn append_own(&mut self, kind: EntryKind) -> LogId {
        let id = LogId { term: self.term(), index: self.log.last().index.next() };
        if let EntryKind::Membership(membership) = &kind {
            self.members.push(id.index, Membership::clone(membership));
        }
        self.log.append(Entry { id, kind });
        id
    }

    /// Checks that no other node is known as the leader of `term`.
    fn check_leader(&self, from: NodeId, term: Term) -> Result<(), Violation> {
        match self.leader {
            Some(known) if term == self.term() && known != from => Err(Violation::TwoLeaders { known }),
            _ => Ok(()),
        }
    }
}

/// Rebuilds the log and the membership history from the stored state.
fn restore(
    config: &Config,
    node: NodeId,
    restored: &Restored,
    entries: impl IntoIterator<Item = Entry>,
) -> Result<(Log, MemberHistory), RestoreError> {
    let checkpoint = &restored.checkpoint;
    if restored.log_start.index > checkpoint.last.index {
        return Err(RestoreError::BeginsAfterCheckpoint { log_start: restored.log_start });
    }
    let mut log = Log::new(restored.log_start);
    let mut members = MemberHistory::new(node, checkpoint);
    for entry in entries {
        if entry.id.index != log.last().index.next() || entry.id.term < log.last().term {
            return Err(RestoreError::Gap { before: entry.id });
        }
        let index = entry.id.index;
        if let EntryKind::Membership(membership) = &entry.kind
            && index > checkpoint.last.index
        {
            members.push(index, Membership::clone(membership));
        }
        log.restore(entry);
        log.mark_restored_applied(index.min(checkpoint.last.index));
        log.evict(config, index, SPARE_TAIL_BYTES);
    }
    if log.term_at(checkpoint.last.index) != Some(checkpoint.last.term) {
        // The crash came between the installation of a snapshot and the log's restart.
        log.restart(checkpoint.last);
        members = MemberHistory::new(node, checkpoint);
    }
    Ok((log, members))
}
