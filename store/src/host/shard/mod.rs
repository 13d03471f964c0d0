//! The host of a shard, and its turn. The host only connects its parts; each file takes one kind of input.
//!
//! | file | input |
//! |---|---|
//! | `start.rs` | what the disk holds |
//! | `owner.rs` | the owner's changes, reads and questions |
//! | `peers.rs` | frames, and commands that change a group |
//! | `effects.rs` | the effects of the Raft groups |
//! | `completions.rs` | what the log and the engine have completed |

mod completions;
mod effects;
mod owner;
mod peers;
mod start;

use crate::fatal::Fatal;
use crate::host::cells::StorageCells;
use crate::host::peers::{CatchUps, Installs, Offers, Outbox, Removals};
use crate::host::read::{Loads, Marking, Reads, Standbys};
use crate::host::replica::{ReplicaBlobs, Replicas};
use crate::host::write::{Bundles, Checkpoints, Log, Proposals};
use crate::kv::KvShard;
use crate::wal::WalEvent;
use bifro_core::ids::{NodeId, RangeId};
use bifro_core::time::{Instant, earlier};
use bifro_raft::{Effect, Group, LogId, Message};
use std::sync::Arc;

/// The replicas of one shard, owned by that shard. Only [`Host::recover`] and [`Host::for_each`] block, and they are
/// called before the shard runs.
pub struct Host {
    /// Whether it runs in the simulator.
    pub is_simulated: bool,
    /// What other threads can read of the storage.
    pub cells: Arc<StorageCells>,
    pub(super) kv: KvShard,
    fatal: Fatal,
    scratch: Scratch,

    pub(super) replicas: Replicas,
    blobs: ReplicaBlobs,

    pub(super) proposals: Proposals,
    pub(super) log: Log,
    pub(super) bundles: Bundles,
    checkpoints: Checkpoints,

    loads: Loads,
    pub(super) standbys: Standbys,
    pub(super) reads: Reads,
    marking: Marking,

    outbox: Outbox,
    catch_ups: CatchUps,
    pub(super) offers: Offers,
    pub(super) installs: Installs,
    pub(super) removals: Removals,
}

/// Buffers that are empty between calls.
#[derive(Default)]
struct Scratch {
    effects: Vec<(RangeId, Effect)>,
    messages: Vec<(NodeId, RangeId, Message)>,
    due: Vec<RangeId>,
    events: Vec<WalEvent>,
}

impl Host {
    /// When [`Host::poll`] must be called next, even without a wake-up.
    pub fn next_timeout(&self) -> Option<Instant> {
        let Replicas { multi, ranges, .. } = &self.replicas;
        let storage = earlier(self.log.next_timeout(), self.checkpoints.next_timeout(ranges, &self.log));
        let storage = earlier(earlier(storage, self.bundles.retry_at), self.proposals.next_timeout());
        let steady = earlier(multi.next_timeout(), storage);
        if self.is_steady() {
            return steady;
        }
        let peers = earlier(self.installs.next_timeout(), self.offers.next_timeout(ranges, &self.checkpoints));
        let peers = earlier(earlier(peers, self.catch_ups.next_timeout()), self.removals.next_timeout(&self.replicas));
        earlier(earlier(steady, self.has_load_due().then(Instant::default)), peers)
    }

    /// Whether no replica is loaded, replayed, copied or removed, here or on a peer. That is so in nearly all turns.
    #[inline]
    fn is_steady(&self) -> bool {
        let is_read = self.loads.is_empty() && !self.standbys.is_warming() && self.replicas.replays.is_empty();
        let is_copied = self.installs.is_empty() && self.offers.is_empty() && self.catch_ups.is_empty();
        is_read && is_copied && self.removals.is_settled()
    }

    /// Whether [`Host::poll`] has no work. Check it after announcing a park and before parking.
    #[inline]
    pub fn is_quiet(&self) -> bool {
        self.log.port.is_quiet()
            && self.kv.is_quiet()
            && self.blobs.port.is_quiet()
            && (self.is_steady() || !self.has_load_due())
    }

    /// Whether a page can be fetched now, for a load or a standby, or a log can be replayed.
    fn has_load_due(&self) -> bool {
        let Replicas { multi, ranges, replays, .. } = &self.replicas;
        let has_page = if self.loads.is_empty() { self.standbys.due(ranges).is_some() } else { self.loads.is_due() };
        has_page || replays.due(multi).is_some()
    }

    /// Handles completions of the log and the engine, and expired timers. Returns true if there was any work.
    pub fn poll(&mut self, now: Instant) -> bool {
        let mut worked = !self.is_quiet();
        if worked {
            self.poll_log(now);
            self.poll_engine(now);
        }
        if self.next_timeout().is_some_and(|at| at <= now) {
            self.replicas.multi.handle_timeout(now);
            self.bundles.retry(now, &mut self.log);
            self.log.retry_refused(now, &mut self.replicas.multi);
            worked = true;
        }
        self.log.detect_stall(now);
        if worked {
            self.drive(now);
        }
        worked
    }

    /// Applies the entries that peers have acknowledged since [`Host::poll`].
    #[inline]
    pub fn catch_up(&mut self, now: Instant) {
        self.carry_out(now);
    }

    /// Ends the turn: proposes what was recorded, and hands the turn's writes to the log as one batch.
    pub fn end_turn(&mut self, now: Instant) {
        let Replicas { multi, ranges, .. } = &mut self.replicas;
        self.proposals.take_due(now, ranges, &mut self.checkpoints, &mut self.scratch.due);
        for &id in &self.scratch.due {
            let range = ranges.get_mut(&id).expect("a removed replica has no proposals");
            if self.proposals.is_gathering() && multi.group(id).is_some_and(|group| group.membership().len() > 1) {
                self.proposals.gather(id, range);
                continue;
            }
            let Some(group) = multi.input(id) else {
                self.proposals.bundle(now, id, range, &mut self.blobs, &mut self.bundles, &mut self.log);
                continue;
            };
            if let Err(bytes_max) = self.proposals.propose(now, group, range, &mut self.blobs) {
                (self.fatal)(&format!("{id}: one turn changed more than an entry holds ({bytes_max} bytes)"));
            }
        }
        self.scratch.due.clear();
        self.bundles.close(&mut self.log);
        self.kv.measure_engines(now, || multi.groups().map(Group::tail_bytes).sum());
        self.drive(now);
    }

    /// Executes the groups' effects, advances background work, and submits the writes to the log.
    fn drive(&mut self, now: Instant) {
        self.carry_out(now);
        self.checkpoints.start(now, &mut self.replicas.ranges, &self.log, &self.bundles);
        if !self.is_steady() {
            self.drive_replicas(now);
        }
        self.log.submit(now);
    }

    /// Advances what [`Self::is_steady`] asks about.
    #[inline(never)]
    fn drive_replicas(&mut self, now: Instant) {
        self.offers.drive(now, &mut self.replicas, &self.checkpoints);
        for id in self.installs.request_chunks(now, &mut self.outbox) {
            self.fail_install(now, id, &"nothing came any more");
        }
        let Replicas { multi, ranges, replays, changes, .. } = &mut self.replicas;
        self.installs.finish(self.log.port.durable(), ranges, &self.kv, &self.blobs);
        replays.drive(multi);
        // Clients wait for a load, but not for a standby.
        if self.loads.is_empty() {
            self.standbys.drive(ranges);
        } else {
            self.loads.drive(ranges, changes);
        }
        // A snapshot may have failed, or a removal may have become known.
        self.carry_out(now);
        self.send_pieces(now);
        for id in self.removals.take_left(now, &self.replicas, &mut self.outbox) {
            self.remove_replica(id, LogId::ZERO);
        }
        for id in self.removals.take_stale(now, &self.replicas) {
            self.remove_replica(id, LogId::ZERO);
        }
    }

    /// Feeds the replicas that are behind, as far as their windows have room.
    fn send_pieces(&mut self, now: Instant) {
        for node in self.catch_ups.nodes() {
            self.catch_ups.review(now, node, &self.replicas.multi, &self.offers);
            for lane in CatchUps::LANES {
                while let Some(id) = self.catch_ups.next_turn(node, lane, &self.replicas.multi, &self.offers) {
                    let multi = &mut self.replicas.multi;
                    self.catch_ups.begin_piece(now, id, (node, lane), multi, &mut self.offers, &self.kv);
                    self.carry_out(now);
                }
            }
        }
    }
}
