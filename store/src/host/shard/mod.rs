//! The host of a shard, which runs the shard's Raft groups on the log and the key-value engine.

use super::blobs::ReplicaBlobs;
use super::bundles::Bundles;
use super::catch_up::CatchUps;
use super::change::Change;
use super::checkpoints::Checkpoints;
use super::effects::Scratch;
use super::error::HostError;
use super::frame::FrameWriter;
use super::load::Unread;
use super::log::Log;
use super::marking::Marking;
use super::offers::Offering;
use super::range::{Gate, HostedRange, LEADERSHIPS_MAX};
use super::reads::Reads;
use super::refills::Refills;
use super::removal::{Absent, Removals};
use super::restore::{Found, Replica, restore};
use super::rounds::Round;
use super::standby::Standbys;
use super::throttle::Throttle;
use super::write_time::WriteTime;
use super::{Genesis, Node, Replication, StorageCells};
use crate::blobs::BlobPort;
use crate::fatal::{Fatal, Wake};
use crate::kv::{KvDone, KvShard, SpaceId};
use crate::wal::{GroupId, Space, WalPort};
use bifro_core::changes::RecordError;
use bifro_core::ids::{NodeId, RangeId};
use bifro_core::ports::Lane;
use bifro_core::range_map::RangeMap;
use bifro_core::span::Span;
use bifro_core::time::{Instant, earlier};
use bifro_raft::{Config, Group, LogId, Membership, Multi, ProposeError, Role};
use litemap::LiteMap;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

/// The maximum size of one entry's changes. A turn of a shard changes far less.
const PROPOSAL_BYTES_MAX: usize = 256 << 20;
/// Queued batches are joined into entries of about this size.
pub(super) const JOINED_BYTES: usize = 1 << 20;
/// How often the memory of the engines is added up. It takes a visit to each range.
const MEASURE_INTERVAL: Duration = Duration::from_millis(500);
/// The engines count as at most the memory budget divided by this. They are set up to need less, but a start may replay
/// the journals of a larger budget. Only further writes free that memory, so it must not make the node refuse them.
const ENGINE_BUDGET_PARTS: u64 = 4;

/// The replicas of one shard, owned by that shard. Only [`Host::recover`] and [`Host::for_each`] block, and they are
/// called before the shard runs.
pub struct Host {
    pub(super) genesis: Genesis,
    pub(super) replication: Replication,
    /// Whether it runs in the simulator.
    pub is_simulated: bool,
    /// What other threads can read of the storage.
    pub cells: Arc<StorageCells>,
    pub(super) multi: Multi,
    pub(super) log: Log,
    pub(super) bundles: Bundles,
    pub(super) kv: KvShard,
    pub(super) ranges: RangeMap<HostedRange>,
    pub(super) checkpoints: Checkpoints,
    pub(super) throttle: Throttle,
    /// When [`KvMetrics::engine_bytes`](crate::kv::KvMetrics::engine_bytes) is measured again.
    measure_at: Instant,
    engine_bytes_max: u64,
    pub(super) removals: Removals,
    pub(super) refills: Refills,
    pub(super) standbys: Standbys,
    pub(super) offering: Offering,
    pub(super) catch_ups: CatchUps,
    pub(super) reads: Reads,
    blob_port: BlobPort,
    pub(super) blobs: ReplicaBlobs,
    pub(super) marking: Option<Marking>,
    /// Ranges with batches to propose.
    pub(super) unproposed: BTreeSet<RangeId>,
    round: Option<Round>,
    pub(super) write_time: WriteTime,
    /// Ranges that have applied nothing since the start.
    pub(super) unreplayed: BTreeSet<RangeId>,
    /// Ranges that are being loaded.
    pub(super) loading: BTreeSet<RangeId>,
    /// Ranges that are receiving a snapshot.
    pub(super) receiving: BTreeSet<RangeId>,
    /// The last request id for the log and the engine. Ids are never reused, so a late answer cannot reach a newer
    /// replica.
    pub(super) last_request: u64,
    pub(super) fatal: Fatal,
    pub(super) scratch: Scratch,
    kv_done: Vec<KvDone>,
    /// Frames to send, by peer and lane.
    pub(super) outgoing: LiteMap<(NodeId, Lane), FrameWriter>,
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
        let (port, kv) = (node.wal.port(wake.clone()), node.kv.shard(wake.clone(), node.space.clone()));
        let mut host = Self::empty(node, port, kv, node.blobs.port(wake), fatal, now);
        node.cells.add(host.kv.metrics());
        let (local, replicated) = ranges.into_iter().partition(|(range, _)| range.is_local());
        host.restore_local(node, local, now)?;
        for (range, founders) in replicated {
            let space = host.kv.open(SpaceId(range.0))?;
            match restore(node, host.replication.raft.clone(), range, founders.clone(), space, now)? {
                Found::Replica(found) => {
                    let Replica { mut group, hosted, obsolete_before, pins } = *found;
                    host.blobs.pin(range, pins);
                    if let Some(first_kept) = obsolete_before {
                        host.log.drop_before(GroupId(range.0), first_kept);
                    }
                    if !group.membership().is_empty() && !group.membership().contains(host.genesis.node) {
                        host.removals.leave(range, now);
                    }
                    host.queue_replay(range, &mut group);
                    host.multi.insert(group);
                    host.ranges.insert(range, hosted);
                    host.follow_refill(range);
                }
                Found::Nothing(hard_state, space) => {
                    if hard_state.is_refilling(LogId::ZERO) && founders.contains(host.genesis.node) {
                        host.refills.founders.insert(range, founders);
                    }
                    let absent = Absent { hard_state, leaderships_left: LEADERSHIPS_MAX };
                    host.removals.restore(&mut host.kv, range, absent, space.map(|space| *space));
                }
            }
        }
        Ok(host)
    }

    fn empty(node: &Node, wal: WalPort, kv: KvShard, blob_port: BlobPort, fatal: Fatal, now: Instant) -> Self {
        let mut replication = node.replication.clone();
        replication.raft = Config { proposal_bytes_max: PROPOSAL_BYTES_MAX, ..replication.raft };
        Self {
            is_simulated: node.is_simulated(),
            genesis: node.genesis().clone(),
            replication,
            cells: node.cells(),
            multi: Multi::default(),
            log: Log::new(wal),
            bundles: Bundles::new(node.inherited().new_group()),
            kv,
            ranges: RangeMap::default(),
            checkpoints: Checkpoints::new(now),
            throttle: Throttle::new(),
            measure_at: now,
            engine_bytes_max: u64::MAX,
            removals: Removals::default(),
            refills: Refills::default(),
            standbys: Standbys::default(),
            offering: Offering::default(),
            catch_ups: CatchUps::default(),
            reads: Reads::default(),
            blob_port,
            blobs: ReplicaBlobs::default(),
            marking: None,
            unproposed: BTreeSet::new(),
            round: None,
            write_time: WriteTime::default(),
            unreplayed: BTreeSet::new(),
            loading: BTreeSet::new(),
            receiving: BTreeSet::new(),
            last_request: 0,
            fatal,
            scratch: Scratch::default(),
            kv_done: Vec::new(),
            outgoing: LiteMap::new(),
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
            let mut alone =
                self.multi.groups().filter(|group| group.membership().is_sole_voter(node) && !group.is_refilling());
            if alone.all(|group| group.applied() == group.last().index && group.leader().is_some()) {
                return;
            }
            if self.is_quiet() {
                storage.wait();
            }
        }
    }

    /// Visits the records of a range in `spans`, as [`Host::begin_load`] does. Like [`Host::recover`], it blocks, so
    /// call it before the shard runs.
    ///
    /// # Errors
    /// If the base fails, or `take` rejects a record.
    ///
    /// # Panics
    /// If the range is not hosted here.
    pub fn for_each(
        &self,
        range: RangeId,
        spans: Vec<Span>,
        mut take: impl FnMut(&[u8], &[u8]) -> Result<(), RecordError>,
    ) -> Result<(), HostError> {
        let mut unread = Unread::new(spans);
        while !unread.is_empty() {
            let page = self.kv.scan_now(&self.ranges[&range].space, &unread.next_scans(None))?;
            for (key, value) in &page.pairs {
                take(key, value).map_err(|source| HostError::Record { range, key: key.to_vec(), source })?;
            }
            unread.advance(page.next);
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
    #[inline]
    pub fn recorded(&self, range: RangeId) -> Gate {
        self.ranges.get(&range).map_or_default(HostedRange::recorded)
    }

    /// The gate of the last batch that is committed, durable and applied. The default if there is no replica here.
    #[inline]
    pub fn applied(&self, range: RangeId) -> Gate {
        self.ranges.get(&range).map_or_default(HostedRange::applied)
    }

    /// How long a write takes at the moment, until it is applied, with a margin under load.
    #[inline]
    pub fn write_time(&self, now: Instant) -> Duration {
        self.write_time.with_margin(now)
    }

    /// Moves the ranges in which gates were reached since the last call into `reached`.
    #[inline]
    pub fn take_reached(&mut self, reached: &mut Vec<RangeId>) {
        reached.append(&mut self.reached);
    }

    /// The way to the threads for blobs.
    pub const fn blob_port(&self) -> &BlobPort {
        &self.blob_port
    }

    /// The format of the data directory.
    pub fn format(&self) -> u32 {
        self.cells.format().number()
    }

    /// Reports how many ranges of this shard may have records of an earlier format.
    pub fn set_unconverted(&self, ranges: usize) {
        self.kv.metrics().ranges_unconverted.set(ranges as u64);
    }

    /// Whether there is disk space for new proposals. Proposals that free space are always allowed.
    pub fn space(&self) -> Space {
        self.log.port.space()
    }

    /// See [`WalPort::spare_bytes`](crate::wal::WalPort::spare_bytes).
    #[inline]
    pub fn spare_bytes(&self) -> Option<u64> {
        self.log.port.spare_bytes()
    }

    /// Whether the disk is stalled: a submitted batch has not become durable for several seconds.
    pub fn is_stalled(&self) -> bool {
        self.log.is_stalled()
    }

    /// Whether the disk is nearly full or stalled.
    pub fn is_impaired(&self) -> bool {
        self.log.is_stalled() || self.space() == Space::Short
    }

    /// Bytes that have been recorded and are not in the base yet, roughly.
    pub fn held_bytes(&mut self) -> u64 {
        let waiting = self.unproposed.iter().filter_map(|id| self.ranges.get(id)).map(HostedRange::waiting_bytes);
        (waiting.sum::<usize>() + self.checkpoints.buffer_bytes(&self.ranges)) as u64
    }

    /// Sets the shard's memory budget.
    pub const fn set_memory_budget(&mut self, bytes: u64) {
        self.throttle.set_memory_budget(bytes);
        self.engine_bytes_max = bytes / ENGINE_BUDGET_PARTS;
    }

    /// What the standbys and the engines count against the shard's memory budget.
    #[inline]
    pub fn resident_bytes(&self) -> u64 {
        self.kv.resident_bytes(self.engine_bytes_max)
    }

    /// When [`Host::poll`] must be called next, even without a wake-up.
    pub fn next_timeout(&self) -> Option<Instant> {
        let storage =
            earlier(self.log.next_timeout(&self.ranges), self.checkpoints.next_timeout(&self.ranges, &self.log));
        let storage = earlier(earlier(storage, self.bundles.retry_at), self.has_load_due().then(Instant::default));
        let storage = earlier(storage, self.round.filter(|_| !self.unproposed.is_empty()).map(|round| round.until()));
        let transfers = earlier(earlier(self.next_incoming(), self.next_offer()), self.catch_ups.next_timeout());
        earlier(earlier(self.multi.next_timeout(), storage), earlier(transfers, self.next_removal()))
    }

    /// Whether [`Host::poll`] has no work. Check it after announcing a park and before parking.
    #[inline]
    pub fn is_quiet(&self) -> bool {
        self.log.port.is_quiet() && self.kv.is_quiet() && self.blob_port.is_quiet() && !self.has_load_due()
    }

    /// Handles completions of the log and the engine, and expired timers. Returns true if there was any work.
    pub fn poll(&mut self, now: Instant) -> bool {
        let mut worked = !self.is_quiet();
        if worked {
            self.poll_log(now);
            self.kv.poll(&mut self.kv_done);
            for done in std::mem::take(&mut self.kv_done) {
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
        self.log.detect_stall(now);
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
        self.round.take_if(|round| round.is_over(now, &self.ranges));
        self.write_time.follow(now, &self.ranges);
        let is_gathering = self.round.is_some();
        for range in self.take_proposing() {
            self.propose(now, range, is_gathering);
        }
        self.bundles.close(&mut self.log);
        if self.measure_at <= now {
            self.measure_at = now + MEASURE_INTERVAL;
            self.kv.measure_engines(self.multi.groups().map(Group::tail_bytes).sum());
        }
        self.drive(now);
    }

    /// Executes the groups' effects, advances background work, and submits the writes to the log.
    fn drive(&mut self, now: Instant) {
        self.carry_out(now);
        self.checkpoints.start(now, &mut self.ranges, &self.log, &self.kv);
        self.drive_offers(now);
        self.drive_incoming(now);
        self.drive_replays();
        self.drive_loads();
        // A snapshot may have failed, or a removal may have become known.
        self.carry_out(now);
        self.drive_catch_ups(now);
        self.remove_leaving(now);
        self.remove_unproven(now);
        self.log.submit(now);
    }

    fn propose(&mut self, now: Instant, id: RangeId, is_gathering: bool) {
        let Some(group) = self.multi.input(id) else { return self.bundle(now, id) };
        let Some(range) = self.ranges.get_mut(&id) else { return };
        // Leadership may have been lost, and even regained, in this turn. The recorded changes then belong to the
        // previous leadership, whose end is reported with the group's effects.
        if group.role() != Role::Leader || range.leadership() != Some(group.term()) {
            return;
        }
        let has_peers = group.membership().len() > 1;
        if has_peers && is_gathering {
            self.unproposed.insert(id);
            return;
        }
        let blocked = self.blobs.first_blocked(id);
        self.unproposed.extend(blocked.map(|_| id));
        while let Some(proposal) = range.next_proposal(JOINED_BYTES, blocked) {
            match group.propose(now, proposal.clone()) {
                Ok(at) => {
                    let gate = range.proposed(at.index);
                    self.blobs.note_proposed(id, gate, at.index);
                    self.write_time.note_proposed(now, id, gate);
                    self.round = has_peers.then(|| Round::begin(now, id, gate)).or(self.round);
                }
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
