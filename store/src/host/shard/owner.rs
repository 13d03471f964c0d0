//! What the owner of the state machines calls: to write, to read, and to ask about blobs and the disk.

use super::Host;
use crate::blobs::{BlobPort, Marks};
use crate::host::change::Change;
use crate::host::read::{Read, ReadDone};
use crate::host::replica::{BlobRequest, Gate, HostedRange, StandbyKeys, report};
use crate::wal::Space;
use bifro_core::blob::Blob;
use bifro_core::ids::RangeId;
use bifro_core::ranges::ReplicaReport;
use bifro_core::span::{LoadTerms, Span};
use bifro_core::time::Instant;
use std::sync::Arc;
use std::time::Duration;

/// Writing.
impl Host {
    /// Takes the changes since the last call, in order.
    ///
    /// Gates do not advance from the end of a leadership until the next [`Change::Leads`] is taken. Effects that
    /// [`Host::applied`] had already cleared may still be released, or dropped with the machine. A range accepts
    /// recorded changes from when its [`Change::Leads`] is taken until a [`Change::Follows`] is queued, even if that is
    /// not taken yet.
    pub fn take_changes(&mut self) -> Vec<Change> {
        self.loads.note_taken();
        self.replicas.take_changes()
    }

    /// Whether [`Host::take_changes`] has any.
    pub const fn has_changes(&self) -> bool {
        !self.replicas.changes.is_empty()
    }

    /// Queues the changes of a range's machine, to be proposed at the end of the turn. Changes that are not from the
    /// current leadership are dropped, and their gate never opens. [`Change::Follows`] reports that case.
    pub fn record(&mut self, range: RangeId, changes: Vec<u8>) {
        let Some(hosted) = self.replicas.ranges.get_mut(&range) else { return };
        let is_queued = hosted.record(changes);
        if is_queued {
            self.proposals.add(range, hosted);
        }
    }

    /// The gate of the last recorded batch, on which all later effects depend. The default if there is no replica here.
    #[inline]
    pub fn recorded(&self, range: RangeId) -> Gate {
        self.replicas.ranges.get(&range).map_or_default(HostedRange::recorded)
    }

    /// The gate of the last batch that is committed, durable and applied. The default if there is no replica here.
    #[inline]
    pub fn applied(&self, range: RangeId) -> Gate {
        self.replicas.ranges.get(&range).map_or_default(HostedRange::applied)
    }

    /// How long a write takes at the moment, until it is applied, with a margin under load.
    #[inline]
    pub fn write_time(&self, now: Instant) -> Duration {
        self.proposals.write_time(now)
    }

    /// Moves the ranges in which gates were reached since the last call into `reached`.
    #[inline]
    pub fn take_reached(&mut self, reached: &mut Vec<RangeId>) {
        reached.append(&mut self.replicas.reached);
    }

    /// Whether [`Host::take_reached`] has any.
    pub const fn has_reached(&self) -> bool {
        !self.replicas.reached.is_empty()
    }

    /// Nobody waits for the changes of local ranges, so the log may wait for those of other shards. That ends with
    /// the next sync, with [`Self::hurry`], or with a write of Raft.
    pub fn relax(&self) {
        self.log.relax();
    }

    /// Somebody waits for a change of a local range.
    #[inline]
    pub fn hurry(&self) {
        self.log.port.hurry();
    }

    /// Frees the disk space of a range whose records have all been written again.
    pub fn drop_replaced_records(&mut self, id: RangeId) {
        if let Some(range) = self.replicas.ranges.get_mut(&id) {
            self.checkpoints.request_now(id, range);
            range.space.compact();
        }
    }
}

/// Reading.
impl Host {
    /// What a load of a range must know, if this node leads it.
    pub fn load_terms(&self, range: RangeId) -> Option<LoadTerms> {
        let hosted = self.replicas.ranges.get(&range)?;
        Some(LoadTerms { changed_in: hosted.changed_in.0, leads_in: hosted.leadership()?.0 })
    }

    /// Starts to load `spans` of a range that this node leads. They must be in order and must not overlap.
    /// The pages arrive as [`Change::Loaded`]. The owner must not record changes for the range meanwhile.
    ///
    /// If the leadership ends, the load stops and only [`Change::Follows`] is reported. Does nothing on a follower.
    pub fn begin_load(&mut self, range: RangeId, spans: Vec<Span>) {
        if self.replicas.is_known_to_lead(range) {
            self.loads.begin(range, spans);
        }
    }

    /// From now on, every replica of `range` on this host keeps the records with these keys in memory. They are read in
    /// the background, and [`Host::begin_load`] takes them from there.
    pub fn keep_standby(&mut self, range: RangeId, keys: StandbyKeys) {
        self.standbys.keep(range, keys);
        if let Some(hosted) = self.replicas.ranges.get_mut(&range) {
            self.standbys.restart(range, hosted);
        }
    }

    /// Whether some standby is still being read, or some log replayed.
    pub fn is_warming(&self) -> bool {
        self.standbys.is_warming() || self.replicas.replays.due(&self.replicas.multi).is_some()
    }

    /// Requests applied records of a range that this node leads. [`Host::take_reads`] returns the result, unless the
    /// leadership ends first. A read error in the base ends the process.
    pub fn read(&mut self, range: RangeId, read: Read) {
        self.reads.begin(range, read, &mut self.replicas.ranges);
    }

    /// Takes the completed results of [`Host::read`].
    pub fn take_reads(&mut self) -> Vec<ReadDone> {
        std::mem::take(&mut self.reads.done)
    }

    /// Whether [`Host::take_reads`] has any.
    #[inline]
    pub fn has_reads(&self) -> bool {
        !self.reads.done.is_empty()
    }

    /// Ends the process because a range's records cannot be read.
    pub fn fail(&self, range: RangeId, error: &dyn std::error::Error) {
        (self.fatal)(&format!("{range} cannot be read: {error}"));
    }
}

/// Blobs.
impl Host {
    /// The way to the threads for blobs.
    pub const fn blob_port(&self) -> &BlobPort {
        &self.blobs.port
    }

    /// The batch that was recorded last is not proposed before these blobs are stored.
    #[inline]
    pub fn require(&mut self, range: RangeId, blobs: Vec<Arc<Blob>>) {
        if !blobs.is_empty() && self.replicas.is_known_to_lead(range) {
            self.blobs.require(range, self.recorded(range), blobs);
        }
    }

    /// The blobs that must be stored on this node since the last call.
    pub fn take_blob_requests(&mut self) -> Vec<BlobRequest> {
        self.blobs.take_requests()
    }

    /// The blob of a request is stored, or the replica can do without it. Call [`Host::end_turn`] later in the turn.
    pub fn blob_stored(&mut self, now: Instant, range: RangeId, token: u64) {
        self.blobs.handle_stored(range, token);
        while let Some((from, message)) = self.blobs.pop_admitted(range) {
            self.deliver(now, from, range, message);
            self.end_batch(now, from);
        }
    }

    /// No node has sent the blob of a request, and its leader is gone.
    pub fn blob_failed(&mut self, now: Instant, range: RangeId, token: u64) {
        let is_of_snapshot = self.blobs.handle_failed(range, token);
        if is_of_snapshot {
            self.fail_install(now, range, &"its node is gone");
        }
    }

    /// Begins to collect the blobs that this shard needs. [`Self::continue_marking`] goes on.
    pub fn begin_marking(&mut self) {
        self.marking.begin(&self.replicas, &mut self.blobs);
    }

    /// Continues the marking, and returns its result at the end. That is `None` if a range could not be read.
    #[inline]
    pub fn continue_marking(&mut self) -> Option<Option<Marks>> {
        self.marking.drive(&mut self.replicas.ranges, &mut self.blobs)
    }

    /// Counts bytes against `store.move_mib_per_s`. Returns when their sender may go on, if it must wait.
    pub fn charge_move(&self, now: Instant, bytes: usize) -> Option<Instant> {
        self.catch_ups.charge(now, bytes)
    }
}

/// The disk and the memory.
impl Host {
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
    #[inline]
    pub fn is_stalled(&self) -> bool {
        self.log.is_stalled()
    }

    /// Whether the disk is nearly full or stalled.
    pub fn is_impaired(&self) -> bool {
        self.log.is_stalled() || self.space() == Space::Short
    }

    /// Bytes that have been recorded and are not in the base yet, roughly.
    pub fn held_bytes(&mut self) -> u64 {
        let waiting = self.proposals.waiting().map(|id| self.replicas.ranges[&id].waiting_bytes());
        (waiting.sum::<usize>() + self.checkpoints.buffer_bytes(&self.replicas.ranges)) as u64
    }

    /// Sets the shard's memory budget.
    pub const fn set_memory_budget(&mut self, bytes: u64) {
        self.proposals.throttle.set_memory_budget(bytes);
        self.kv.set_memory_budget(bytes);
    }

    /// What the standbys and the engines count against the shard's memory budget.
    #[inline]
    pub fn resident_bytes(&self) -> u64 {
        self.kv.resident_bytes()
    }

    /// Reports on each local replica, in order. The owner fills in what the machines hold.
    pub fn report(&self, now: Instant) -> Vec<ReplicaReport> {
        report(now, &self.replicas)
    }
}
