//! The leader's side of replication: sends appends and heartbeats at the end of a turn, and handles the replies.

use super::fetch::{FetchFor, next_fetch};
use super::leader::Leader;
use super::output::{Needs, Outgoing};
use super::progress::{CatchUp, Mode, Phase, Progress};
use super::{Group, State};
use crate::config::Config;
use crate::effect::{Effect, FetchId};
use crate::error::Violation;
use crate::log::Log;
use crate::message::{Body, Message, Round};
use crate::mutation::Mutation;
use crate::types::{Entries, Entry, Index, LogId, Term};
use alloc::vec::Vec;
use bifro_core::ids::NodeId;
use bifro_core::time::Instant;

/// The parts of a group needed to send to peers, borrowed separately from their progress.
pub(super) struct Sender<'a> {
    term: Term,
    now: Instant,
    round: Round,
    config: &'a Config,
    log: &'a Log,
    learners: &'a [NodeId],
    /// The entry of the current membership.
    members_since: Index,
    outgoing: &'a mut Vec<Outgoing>,
    events: &'a mut Vec<Effect>,
    fetches: &'a mut Vec<(FetchId, FetchFor)>,
    last_fetch: &'a mut FetchId,
    commit_unconfirmed: bool,
}

impl Group {
    /// Sends each peer its missing entries, unless it is spared, and as far as flow control allows.
    pub(super) fn replicate(&mut self) {
        let State::Leader(leader) = &self.state else { return };
        let (last, members_since) = (self.log.last().index, self.members.since());
        let has_plans = leader.beat || leader.needs_probe_round || leader.transfer.is_some();
        if self.quiet || !has_plans && leader.peers.values().all(|peer| peer.needs_nothing(last, members_since)) {
            return;
        }
        self.transfer_if_ready();
        let quiesces = self.may_quiesce();
        let (mut sender, leader) = self.sender().expect("this is the leader");
        let sends_heartbeats = core::mem::take(&mut leader.beat);
        if sends_heartbeats || leader.needs_probe_round {
            leader.begin_round(sender.now);
            sender.round = leader.round;
        }
        for (to, peer) in &mut leader.peers {
            if !quiesces && !peer.needs_nothing(last, members_since) {
                sender.replicate_to(*to, peer);
            }
            if sends_heartbeats {
                sender.heartbeat(*to, peer, quiesces);
            }
        }
        self.review_awaited();
        self.confirm_rounds();
        if quiesces {
            self.quiesce();
        }
    }

    pub(super) fn sender(&mut self) -> Option<(Sender<'_>, &mut Leader)> {
        let commit_unconfirmed = self.is_planted(Mutation::CommitUnconfirmed);
        let State::Leader(leader) = &mut self.state else { return None };
        let sender = Sender {
            term: self.hard_state.term,
            now: self.now,
            round: leader.round,
            config: &self.config,
            log: &self.log,
            learners: &self.members.current().learners,
            members_since: self.members.since(),
            outgoing: &mut self.outgoing,
            events: &mut self.events,
            fetches: &mut self.fetches,
            last_fetch: &mut self.last_fetch,
            commit_unconfirmed,
        };
        Some((sender, leader))
    }

    /// Sends entries that were fetched for a peer.
    pub(super) fn send_entries(&mut self, to: NodeId, entries: Entries) {
        let Some((mut sender, leader)) = self.sender() else { return };
        let Some(peer) = leader.peers.get_mut(&to).filter(|peer| peer.mode == Mode::Stream) else { return };
        sender.append(to, peer, entries);
    }

    /// Records a peer's reply to `round`, which shows that it is alive and follows this leader.
    pub(super) fn note_contact(&mut self, from: NodeId, round: Round) {
        let now = self.now;
        let Some(leader) = self.leader_state() else { return };
        let wakes = leader.quiet_round.is_some_and(|quiet| round >= quiet);
        let current = leader.round;
        let Some(peer) = leader.peers.get_mut(&from) else { return };
        peer.last_contact = now;
        peer.is_down = false;
        peer.acked = peer.acked.max(round.min(current));
        if wakes {
            self.wake();
        }
        self.confirm_rounds();
    }

    pub(super) fn handle_accepted(&mut self, from: NodeId, matched: Index, round: Round) -> Result<(), Violation> {
        if matches!(self.state, State::Leader(_)) && matched > self.log.last().index {
            return Err(Violation::ConfirmsBeyondLog { matched });
        }
        self.note_contact(from, round);
        let Some((mut sender, leader)) = self.sender() else { return Ok(()) };
        if leader.peers.get_mut(&from).is_some_and(|peer| sender.note_accepted(from, peer, matched)) {
            self.advance_commit();
        }
        Ok(())
    }

    pub(super) fn handle_rejected(&mut self, from: NodeId, at: Index, hint: LogId, round: Round) {
        self.note_contact(from, round);
        let agrees = self.log.last_not_above(hint.index.min(at), hint.term);
        let Some(leader) = self.leader_state() else { return };
        let Some(peer) = leader.peers.get_mut(&from).filter(|peer| round >= peer.probe_round) else { return };
        match peer.mode {
            Mode::Stream if at >= peer.matched => peer.probe(),
            Mode::Probe { .. } if at == peer.next.previous() => peer.retreat_to(at.min(agrees.index.next())),
            // A stale rejection of an earlier append.
            Mode::Stream | Mode::Probe { .. } | Mode::Snapshot(_) => return,
        }
        // One lost or reordered append causes all later ones to be rejected. Probe in a new round, so that those
        // rejections can be recognised as stale and do not restart the search.
        peer.probe_round = Round(leader.round.0 + 1);
        leader.needs_probe_round = true;
    }

    pub(super) fn handle_heartbeat_reply(&mut self, from: NodeId, round: Round) {
        self.note_contact(from, round);
        let (now, patience) = (self.now, self.config.election_timeout);
        let Some(peer) = self.leader_state().and_then(|leader| leader.peers.get_mut(&from)) else { return };
        match &mut peer.mode {
            Mode::Probe { asked } => *asked = false,
            Mode::Stream => peer.doubt(now, patience),
            Mode::Snapshot(_) => {}
        }
    }
}

impl Sender<'_> {
    /// Returns whether the match index has advanced.
    fn note_accepted(&mut self, from: NodeId, peer: &mut Progress, matched: Index) -> bool {
        let missed = match peer.mode {
            Mode::Stream => None,
            Mode::Probe { .. } => Some(self.log.committed()),
            Mode::Snapshot(_) => Some(matched),
        };
        let has_advanced = peer.note_accepted(self.now, matched, self.log.start().index);
        if let Some(missed) = missed.filter(|_| peer.mode == Mode::Stream && !self.is_near(peer)) {
            self.begin_catch_up(from, peer, missed);
        }
        has_advanced
    }

    /// Whether the peer may get the rest of the log at once.
    fn is_near(&self, peer: &Progress) -> bool {
        self.log.is_recent(peer.next, self.config.missed_bytes_max)
    }

    fn begin_catch_up(&mut self, node: NodeId, peer: &mut Progress, missed: Index) {
        peer.catch_up = Some(CatchUp { missed, is_ending: false });
        self.events.push(Effect::Behind { peer: node });
    }

    /// Sends a peer what its mode allows.
    fn replicate_to(&mut self, to: NodeId, peer: &mut Progress) {
        if peer.mode == Mode::Stream {
            self.stream(to, peer);
        }
        // Streaming may have found that the needed entries are compacted.
        match &mut peer.mode {
            Mode::Stream | Mode::Probe { asked: true } | Mode::Snapshot(Phase::Preparing | Phase::Offered(_)) => {}
            Mode::Probe { asked: false } => self.probe(to, peer),
            Mode::Snapshot(phase) => {
                let Phase::Wanted { not_before } = phase else { return };
                if not_before.is_none_or(|at| at <= self.now) {
                    *phase = Phase::Preparing;
                    self.events.push(Effect::PrepareSnapshot { to, at_least: self.log.start().index });
                }
            }
        }
    }

    /// Probes whether the logs match before `next`. Includes entries if the peer is near, but only once: heartbeats
    /// overtake appends, so a slow link would get another copy for each of them.
    fn probe(&mut self, to: NodeId, peer: &mut Progress) {
        let last = self.log.last().index;
        let is_new = peer.next.previous() == Index::ZERO && self.learners.contains(&to);
        let Some(prev) = self.prev(peer).filter(|_| !is_new || last.0 <= self.config.replayed_entries_max) else {
            peer.need_snapshot(None);
            return self.replicate_to(to, peer);
        };
        let is_repeated = core::mem::replace(&mut peer.is_probe_repeated, true);
        let is_empty = is_repeated || !self.is_near(peer);
        let entries = if is_empty { None } else { self.log.slice(peer.next, last, self.config.message_bytes_max) };
        peer.mode = Mode::Probe { asked: true };
        peer.commit_sent = self.log.committed();
        self.send_append(to, prev, entries.unwrap_or_default());
    }

    /// Sends everything the window has room for.
    fn stream(&mut self, to: NodeId, peer: &mut Progress) {
        let last = self.log.last().index;
        // Check this even if the window is full: the appends in flight may be lost, and compacted entries cannot be
        // probed.
        let Some(prev) = self.prev(peer) else { return peer.need_snapshot(None) };
        if !peer.has_inflight() {
            if peer.catch_up.take_if(|catch_up| catch_up.is_ending || peer.next > last).is_some() {
                peer.fetching = None;
            }
            if peer.catch_up.is_none() && !self.log.is_in_memory(peer.next) {
                self.begin_catch_up(to, peer, peer.matched);
            }
        }
        let mut sent_nothing = true;
        while peer.next <= last
            && peer.catch_up.is_none()
            && !peer.is_spared()
            && !peer.is_full(self.config.inflight_messages_max, self.config.inflight_bytes_max)
            && let Some(entries) = self.log.slice(peer.next, last, self.config.message_bytes_max)
        {
            self.append(to, peer, entries);
            sent_nothing = false;
        }
        // A follower answers nobody, so the next append or heartbeat is early enough to tell it of other commits.
        let known_committed = self.log.committed().min(peer.next.previous());
        let has_new_members = peer.commit_sent < self.members_since && self.members_since <= known_committed;
        if sent_nothing && (has_new_members || peer.in_doubt) {
            peer.in_doubt = false;
            peer.commit_sent = self.log.committed();
            self.send_append(to, prev, Entries::new());
        }
    }

    /// The entry before the peer's next one. `None` if it is compacted.
    fn prev(&self, peer: &Progress) -> Option<LogId> {
        let index = peer.next.previous();
        self.log.term_at(index).map(|term| LogId { term, index })
    }

    fn append(&mut self, to: NodeId, peer: &mut Progress, entries: Entries) {
        let (Some(prev), Some(last)) = (self.prev(peer), entries.last().map(|entry| entry.id.index)) else { return };
        peer.note_sent(self.now, last, entries.iter().map(Entry::cost).sum());
        peer.catch_up = peer.catch_up.map(|catch_up| CatchUp { is_ending: self.is_near(peer), ..catch_up });
        peer.commit_sent = self.log.committed();
        self.send_append(to, prev, entries);
    }

    fn send_append(&mut self, to: NodeId, prev: LogId, entries: Entries) {
        let commit = self.log.committed();
        self.send(to, Body::Append { prev, entries, commit, round: self.round });
    }

    /// Sends the next entries, or begins to fetch them.
    pub(super) fn piece(&mut self, to: NodeId, peer: &mut Progress, bytes_max: usize) {
        let (last, bytes_max) = (self.log.last().index, bytes_max.min(self.config.message_bytes_max));
        if let Some(entries) = self.log.slice(peer.next, last, bytes_max) {
            return self.append(to, peer, entries);
        }
        let fetch = next_fetch(self.last_fetch);
        peer.fetching = Some(fetch);
        peer.fetch_after = None;
        self.fetches.retain(|(_, purpose)| *purpose != FetchFor::Peer(to));
        self.fetches.push((fetch, FetchFor::Peer(to)));
        self.events.push(Effect::Fetch { fetch, first: peer.next, last, bytes_max });
    }

    fn heartbeat(&mut self, to: NodeId, peer: &mut Progress, quiesce: bool) {
        if let Mode::Snapshot(Phase::Offered(meta)) = &peer.mode {
            self.send(to, Body::SnapshotOffer { meta: meta.clone(), round: self.round });
        }
        let confirmed = if self.commit_unconfirmed { self.log.last().index } else { peer.matched };
        let commit = self.log.committed().min(confirmed);
        if peer.heartbeat_commit.0 != commit {
            peer.heartbeat_commit = (commit, self.round);
        }
        self.send(to, Body::Heartbeat { commit, round: self.round, quiesce });
    }

    fn send(&mut self, to: NodeId, body: Body) {
        let message = Message { term: self.term, body };
        self.outgoing.push(Outgoing { to, message, needs: Needs::HardState });
    }
}
