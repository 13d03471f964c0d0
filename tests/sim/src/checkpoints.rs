//! Checkpoints, log compaction, snapshots and removal of a node's replicas.

use crate::disk::{Checkpoint, What, Write};
use crate::node::Node;
use crate::options::within;
use crate::world::{Input, World};
use bifro_core::ids::{NodeId, RangeId};
use bifro_raft::{Index, LogId, SnapshotMeta};
use std::time::Duration;

impl Node {
    /// Starts a checkpoint at the operator's request.
    pub(crate) fn begin_checkpoint(&mut self, world: &mut World, range: RangeId) {
        let Some((_, replica)) = self.replica(range) else { return };
        if replica.installing.is_none() {
            let (life, checkpoint) = (replica.life, Box::new(replica.checkpoint()));
            let delay = within(&mut world.rng, Duration::from_millis(200));
            self.later(world, delay, Input::Checkpointed { range, life, checkpoint });
        }
    }

    /// Makes a checkpoint durable and compacts the log, often keeping a few entries that the checkpoint covers.
    pub(crate) fn finish_checkpoint(&mut self, world: &mut World, range: RangeId, checkpoint: Checkpoint) {
        let last = checkpoint.meta.last.index;
        if self.disk.stored(range).is_some_and(|stored| stored.checkpoint.meta.last.index >= last) {
            return;
        }
        world.report.checkpoints += 1;
        self.disk.keep_checkpoint(range, checkpoint);
        let spared = if world.rng.below(2) == 0 { 0 } else { world.rng.below(20) };
        let shard = self.running();
        let group = shard.multi.input(range).expect("it lives");
        group.compact(Index(last.0.saturating_sub(spared)));
        let (to, replica) = (group.log_start().index, shard.replicas.get_mut(&range).expect("it lives"));
        replica.log.compact(to);
        let write = Write { range, life: replica.life, what: What::Compact { to } };
        self.disk.write(write);
    }

    /// Offers a snapshot to a peer, or randomly reports it as unavailable.
    pub(crate) fn offer_snapshot(&mut self, world: &mut World, range: RangeId, to: NodeId, at_least: Index) {
        let now = self.clock.read(world.queue.now());
        let unavailable = world.weather.fails && world.rng.below(8) == 0;
        let shard = self.running();
        let group = shard.multi.input(range).expect("it lives");
        let replica = shard.replicas.get_mut(&range).expect("it lives");
        if unavailable {
            return group.handle_snapshot_unavailable(now, to);
        }
        let checkpoint = replica.checkpoint();
        assert!(checkpoint.meta.last.index >= at_least, "what is compacted was applied");
        group.offer_snapshot(now, to, checkpoint.meta.clone());
        replica.offered.insert(to, checkpoint);
    }

    /// Installs a fetched snapshot, or reports that the fetch failed.
    pub(crate) fn finish_install(
        &mut self,
        world: &mut World,
        range: RangeId,
        meta: &SnapshotMeta,
        fetched: Option<Checkpoint>,
    ) {
        let now = self.clock.read(world.queue.now());
        let shard = self.running();
        let group = shard.multi.input(range).expect("it lives");
        let replica = shard.replicas.get_mut(&range).expect("it lives");
        if replica.installing.as_ref() != Some(meta) {
            return;
        }
        match fetched {
            None => {
                replica.installing = None;
                group.handle_snapshot_failed(now);
            }
            Some(checkpoint) => {
                world.report.snapshots += 1;
                replica.install(&checkpoint);
                self.disk.keep_checkpoint(range, checkpoint);
                self.running().multi.input(range).expect("it lives").handle_snapshot_installed(now, meta);
            }
        }
    }

    /// Removes a replica that has applied its own removal.
    pub(crate) fn drop_removed(&mut self, world: &mut World, range: RangeId) {
        let (group, _) = self.replica(range).expect("it lives");
        if group.is_removed() {
            self.remove_replica(world, range, LogId::ZERO);
        }
    }

    /// Removes a replica and leaves a tombstone. If another node reported the removal, `removed` is as in
    /// [`bifro_raft::HardState`].
    pub(crate) fn remove_replica(&mut self, world: &mut World, range: RangeId, removed: LogId) {
        let shard = self.running();
        let group = shard.multi.group(range).expect("it lives");
        world.report.removals += 1;
        let mut tombstone = group.tombstone();
        tombstone.removed = tombstone.removed.max(removed);
        shard.multi.remove(range);
        let replica = shard.replicas.remove(&range).expect("it lives");
        shard.is_removing.insert(range);
        self.disk.write(Write { range, life: replica.life, what: What::Remove(tombstone) });
    }
}
