//! The host of a shard, which runs the shard's Raft groups on the log and the key-value engine.

use super::change::Change;
use super::checkpoints::Round;
use super::error::HostError;
use super::frame::FrameWriter;
use super::load::LOAD_PAGE;
use super::moves::Moves;
use super::offers::Reading;
use super::range::{Gate, HostedRange, LEADERSHIPS_MAX};
use super::reads::Reads;
use super::removal::{Absent, Removal};
use super::restore::{Found, Replica, restore};
use super::standby::StandbyKeys;
use super::{Genesis, Node, Replication};
use crate::fatal::{Fatal, Wake};
use crate::kv::{KvDone, KvShard, Scan, SpaceId};
use crate::wal::{GroupId, Space, Token, WalBatch, WalEvent, WalPort};
use bifro_core::ids::{NodeId, RangeId};
use bifro_core::time::{Instant, earlier};
use bifro_core::timing::LOG_STALLED_AFTER;
use bifro_raft::{Config, Effect, FetchId, Membership, Multi, ProposeError, Role, WriteId};
use bifro_range::record::RecordError;
use std::collections::{BTreeMap, BTreeSet, HashMap, VecDeque};

/// The maximum size of one entry's changes. A turn of a shard changes far less.
const PROPOSAL_BYTES_MAX: usize = 256 << 20;
/// Queued batches are joined into entries of about this size.
const JOINED_BYTES: usize = 1 << 20;

/// A batch that was submitted to the log.
pub(super) struct Submitted {
    pub(super) token: Token,
    pub(super) at: Instant,
    pub(super) writes: Vec<Written>,
}

/// The party to notify when a write is durable.
#[derive(Clone, Copy, Debug)]
pub(super) enum Written {
    /// A group.
    Group(RangeId, WriteId),
    /// A replica removal.
    Removal(RangeId),
}

/// The replicas of one shard, owned by that shard. Only [`Host::recover`] and [`Host::for_each`] block, and they are
/// called before the shard runs.
pub struct Host {
    pub(super) genesis: Genesis,
    pub(super) replication: Replication,
    pub(super) multi: Multi,
    pub(super) wal: WalPort,
    pub(super) kv: KvShard,
    pub(super) ranges: BTreeMap<RangeId, HostedRange>,
    /// Ranges without a local replica, and the state that a new one starts from.
    pub(super) absent: BTreeMap<RangeId, Absent>,
    /// Replicas that are being deleted.
    pub(super) removals: BTreeMap<RangeId, Removal>,
    /// Replicas that have applied their own removal, and when each next asks the members to confirm it.
    pub(super) leaving: BTreeMap<RangeId, Instant>,
    /// Replicas created on demand that have not learned yet that they are members.
    pub(super) unproven: BTreeSet<RangeId>,
    /// Ranges with batches to propose.
    pub(super) unproposed: BTreeSet<RangeId>,
    /// The log writes of this turn.
    pub(super) batch: WalBatch,
    pub(super) batch_writes: Vec<Written>,
    /// Submitted batches that are not durable yet.
    pub(super) submitted: VecDeque<Submitted>,
    /// The oldest submitted batch is overdue.
    is_stalled: bool,
    /// The total size of all overlays. `None` if it must be recomputed because the engine has completed a job.
    pub(super) overlay_bytes: Option<usize>,
    pub(super) fatal: Fatal,
    pub(super) effects: Vec<(RangeId, Effect)>,
    wal_events: Vec<WalEvent>,
    kv_done: Vec<KvDone>,
    /// Ranges whose appends were refused.
    pub(super) refused: BTreeSet<RangeId>,
    /// The times of the last warning about refusals and of the last refusal.
    pub(super) refusal: Option<(Instant, Instant)>,
    /// Ranges that may be due for a checkpoint.
    pub(super) checkpoint_candidates: BTreeSet<RangeId>,
    /// The periodic checkpoint round.
    pub(super) round: Round,
    /// The disk space state last reported by the log. Timers use this copy, so that they change only during a call.
    pub(super) log_space: Space,
    /// Ranges that are being loaded.
    pub(super) loading: BTreeSet<RangeId>,
    /// The ranges whose replicas keep a standby.
    pub(super) standby_keys: BTreeMap<RangeId, StandbyKeys>,
    /// Ranges whose standby may have pages to read.
    pub(super) warming: BTreeSet<RangeId>,
    /// Ranges with snapshots for peers.
    pub(super) offering: BTreeSet<RangeId>,
    pub(super) moves: Moves,
    /// Ranges that are receiving a snapshot.
    pub(super) receiving: BTreeSet<RangeId>,
    /// The last request id for the log and the engine. Ids are never reused, so a late answer cannot reach a newer
    /// replica.
    pub(super) last_request: u64,
    pub(super) fetches: HashMap<u64, (RangeId, FetchId)>,
    pub(super) reading: HashMap<u64, Reading>,
    pub(super) reads: Reads,
    /// Frames to send, by peer and by whether they are urgent.
    pub(super) outgoing: BTreeMap<(NodeId, bool), FrameWriter>,
    /// Changes to report to the owner.
    pub(super) changes: Vec<Change>,
    /// Ranges whose gates have advanced, to report to the owner.
    pub(super) reached: Vec<RangeId>,
}

impl Host {
    /// Restores the replicas of `ranges`.
    ///
    /// Each range comes with its founders, which must be the same on every node and at every start. A founder with
    /// nothing on disk starts with an empty replica. Any other node creates one when a leader or candidate contacts it.
    /// Messages for other ranges are ignored. Other threads call `wake` whenever [`Host::poll`] has work.
    ///
    /// # Errors
    /// [`HostError`] names the cause and the remedy.
    pub fn open(
        node: &Node,
        ranges: impl IntoIterator<Item = (RangeId, Membership)>,
        wake: Wake,
        fatal: Fatal,
        now: Instant,
    ) -> Result<Self, HostError> {
        let (port, kv) = (node.wal.port(wake.clone()), node.kv.shard(wake, node.space.clone()));
        let mut host = Self::empty(node, port, kv, fatal, now);
        node.cells.add(host.kv.metrics());
        for (range, founders) in ranges {
            let space = host.kv.open(SpaceId(range.0))?;
            match restore(node, host.replication.raft.clone(), range, founders, space, now)? {
                Found::Replica(found) => {
                    let Replica { group, hosted, obsolete_before } = *found;
                    if let Some(first_kept) = obsolete_before {
                        host.batch.compact_to(GroupId(range.0), first_kept);
                    }
                    if !group.membership().is_empty() && !group.membership().contains(host.genesis.node) {
                        host.leaving.insert(range, now);
                    }
                    host.multi.insert(group);
                    host.ranges.insert(range, hosted);
                }
                Found::Nothing(hard_state, space) => {
                    let absent = Absent { hard_state, leaderships_left: LEADERSHIPS_MAX };
                    match space {
                        Some(space) => host.resume_removal(range, absent, *space),
                        None => drop(host.absent.insert(range, absent)),
                    }
                }
            }
        }
        Ok(host)
    }

    fn empty(node: &Node, wal: WalPort, kv: KvShard, fatal: Fatal, now: Instant) -> Self {
        let mut replication = node.replication.clone();
        replication.raft = Config { proposal_bytes_max: PROPOSAL_BYTES_MAX, ..replication.raft };
        Self {
            genesis: node.genesis().clone(),
            replication,
            multi: Multi::default(),
            log_space: wal.space(),
            wal,
            kv,
            ranges: BTreeMap::new(),
            absent: BTreeMap::new(),
            removals: BTreeMap::new(),
            leaving: BTreeMap::new(),
            unproven: BTreeSet::new(),
            unproposed: BTreeSet::new(),
            batch: WalBatch::default(),
            batch_writes: Vec::new(),
            submitted: VecDeque::new(),
            is_stalled: false,
            overlay_bytes: None,
            fatal,
            effects: Vec::new(),
            wal_events: Vec::new(),
            kv_done: Vec::new(),
            refused: BTreeSet::new(),
            refusal: None,
            checkpoint_candidates: BTreeSet::new(),
            round: Round::new(now),
            loading: BTreeSet::new(),
            standby_keys: BTreeMap::new(),
            warming: BTreeSet::new(),
            offering: BTreeSet::new(),
            moves: Moves::new(node.cells()),
            receiving: BTreeSet::new(),
            last_request: 0,
            fetches: HashMap::new(),
            reading: HashMap::new(),
            reads: Reads::default(),
            outgoing: BTreeMap::new(),
            changes: Vec::new(),
            reached: Vec::new(),
        }
    }

    /// Blocks until every range whose only voter is this node has applied its whole log. Other ranges depend on their
    /// leaders. The wake callback given to [`Host::open`] must unpark this thread.
    pub fn recover(&mut self, storage: &Node, started_at: Instant) {
        let (clock, node) = (std::time::Instant::now(), self.genesis.node);
        loop {
            let now = started_at + storage.waited(clock);
            self.poll(now);
            self.end_turn(now);
            let mut alone = self.multi.groups().filter(|group| group.membership().is_sole_voter(node));
            if alone.all(|group| group.applied() == group.last().index && group.leader().is_some()) {
                return;
            }
            if self.is_quiet() {
                storage.wait();
            }
        }
    }

    /// Visits every record of a range in key order. Like [`Host::recover`], it blocks, so call it before the shard
    /// runs.
    ///
    /// # Errors
    /// If the base fails, or `take` rejects a record.
    ///
    /// # Panics
    /// If the range is not hosted here.
    pub fn for_each(
        &self,
        range: RangeId,
        mut take: impl FnMut(&[u8], &[u8]) -> Result<(), RecordError>,
    ) -> Result<(), HostError> {
        let mut from = Some(Vec::new());
        while let Some(first) = from {
            let (limit, bytes_max) = LOAD_PAGE;
            let page =
                self.kv.scan_now(&self.ranges[&range].space, &Scan { from: first, to: None, limit, bytes_max })?;
            for (key, value) in &page.pairs {
                take(key, value).map_err(|source| HostError::Record { range, key: key.to_vec(), source })?;
            }
            from = page.next;
        }
        Ok(())
    }

    /// Queues the changes of a range's machine, to be proposed at the end of the turn. Changes that are not from the
    /// current leadership are dropped, and their gate never opens. [`Change::Follows`] reports that case.
    pub fn record(&mut self, range: RangeId, changes: Vec<u8>) {
        if self.ranges.get_mut(&range).is_some_and(|hosted| hosted.record(changes)) {
            self.unproposed.insert(range);
        }
    }

    /// The gate of the last recorded batch, on which all later effects depend. The default if there is no replica here.
    pub fn recorded(&self, range: RangeId) -> Gate {
        self.ranges.get(&range).map(HostedRange::recorded).unwrap_or_default()
    }

    /// The gate of the last batch that is committed, durable and applied. The default if there is no replica here.
    pub fn applied(&self, range: RangeId) -> Gate {
        self.ranges.get(&range).map(HostedRange::applied).unwrap_or_default()
    }

    /// Moves the ranges in which gates were reached since the last call into `reached`.
    pub fn take_reached(&mut self, reached: &mut Vec<RangeId>) {
        reached.append(&mut self.reached);
    }

    /// Whether there is disk space for new proposals. Proposals that free space are always allowed.
    pub fn space(&self) -> Space {
        self.wal.space()
    }

    /// Whether the disk is stalled: a submitted batch has not become durable for several seconds.
    pub fn is_stalled(&self) -> bool {
        self.is_stalled
    }

    /// Whether this node should give up its leaderships, because its disk is nearly full or stalled.
    pub fn is_impaired(&self) -> bool {
        self.is_stalled || self.space() == Space::Short
    }

    /// When the disk counts as stalled, unless the oldest batch becomes durable first.
    fn stalls_at(&self) -> Option<Instant> {
        self.submitted.front().map(|first| first.at + LOG_STALLED_AFTER)
    }

    /// Bytes that have been recorded and are not in the base yet, roughly.
    pub fn held_bytes(&mut self) -> u64 {
        let waiting = self.unproposed.iter().filter_map(|id| self.ranges.get(id)).map(HostedRange::waiting_bytes);
        (waiting.sum::<usize>() + self.overlay_bytes()) as u64
    }

    pub(super) fn overlay_bytes(&mut self) -> usize {
        *self.overlay_bytes.get_or_insert_with(|| self.ranges.values().map(|range| range.space.overlay_bytes()).sum())
    }

    /// When [`Host::poll`] must be called next, even without a wake-up.
    pub fn next_timeout(&self) -> Option<Instant> {
        let refused = self.refused.iter().filter_map(|id| self.ranges.get(id)?.refused);
        let wanting = self
            .checkpoint_candidates
            .iter()
            .filter_map(|id| self.ranges.get(id))
            .filter(|range| range.wants_checkpoint());
        let checkpoint_candidates = wanting.map(|range| range.checkpoint_at);
        let retry = refused.map(|refused| refused.retry_at).chain(checkpoint_candidates).min();
        let load = self.has_load_due().then(Instant::default);
        let load = earlier(load, self.stalls_at().filter(|_| !self.is_stalled));
        let load = earlier(load, (!self.ranges.is_empty()).then(|| self.next_round()));
        let transfers = earlier(self.next_incoming(), self.next_offer());
        let transfers = earlier(transfers, self.leaving.values().copied().min());
        let transfers = earlier(transfers, self.next_unproven());
        earlier(earlier(self.multi.next_timeout(), load), earlier(retry, transfers))
    }

    /// Whether [`Host::poll`] has no work. Check it after announcing a park and before parking.
    pub fn is_quiet(&self) -> bool {
        self.wal.is_quiet() && self.kv.is_quiet() && !self.has_load_due()
    }

    /// Handles completions of the log and the engine, and expired timers. Returns true if there was any work.
    pub fn poll(&mut self, now: Instant) -> bool {
        let mut worked = !self.is_quiet();
        if worked {
            self.wal.poll(&mut self.wal_events);
            for event in std::mem::take(&mut self.wal_events) {
                self.handle_wal_event(now, event);
            }
            self.kv.poll(&mut self.kv_done);
            for done in std::mem::take(&mut self.kv_done) {
                self.overlay_bytes = None;
                let id = RangeId(done.space.0);
                if let Some(read) = self.complete(now, id, done) {
                    self.handle_read(id, read);
                }
            }
        }
        if self.next_timeout().is_some_and(|at| at <= now) {
            self.multi.handle_timeout(now);
            self.retry_refused(now);
            worked = true;
        }
        self.is_stalled = self.stalls_at().is_some_and(|at| at <= now);
        if worked {
            self.drive(now);
        }
        worked
    }

    /// Applies the entries that peers have acknowledged since [`Host::poll`].
    pub fn catch_up(&mut self, now: Instant) {
        self.carry_out(now);
    }

    /// Ends the turn: proposes what was recorded, and hands the turn's writes to the log as one batch.
    pub fn end_turn(&mut self, now: Instant) {
        for range in std::mem::take(&mut self.unproposed) {
            self.propose(now, range);
        }
        self.drive(now);
    }

    /// Executes the groups' effects, advances background work, and submits the writes to the log.
    fn drive(&mut self, now: Instant) {
        self.carry_out(now);
        self.checkpoint(now);
        self.drive_offers(now);
        self.drive_incoming(now);
        self.drive_loads();
        // A snapshot may have failed, or a removal may have become known.
        self.carry_out(now);
        self.remove_leaving(now);
        self.remove_unproven(now);
        self.submit(now);
    }

    fn propose(&mut self, now: Instant, id: RangeId) {
        let (Some(range), Some(group)) = (self.ranges.get_mut(&id), self.multi.input(id)) else { return };
        // Leadership may have been lost, and even regained, in this turn. The recorded changes then belong to the
        // previous leadership, whose end is reported with the group's effects.
        if group.role() != Role::Leader || range.leadership() != Some(group.term()) {
            return;
        }
        while let Some(proposal) = range.next_proposal(JOINED_BYTES) {
            match group.propose(now, proposal.clone()) {
                Ok(at) => range.proposed(at.index),
                // Retry in the next turn. A leadership transfer that fails ends by its own timeout.
                Err(ProposeError::Busy | ProposeError::Transferring { .. }) => {
                    range.put_back(proposal);
                    self.unproposed.insert(id);
                    return;
                }
                Err(ProposeError::NotLeader { .. }) => return range.put_back(proposal),
                Err(ProposeError::TooLarge { bytes_max }) => {
                    return (self.fatal)(&format!(
                        "{id}: one turn changed more than an entry holds ({bytes_max} bytes)"
                    ));
                }
            }
        }
    }
}
