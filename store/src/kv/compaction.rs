//! Merges the tables that a committer has written, so that a read has few to look at.
//!
//! Each table has messages of many sessions, so it spans all keys. fjall's strategy would then rewrite the whole
//! backlog for every ten tables. Here the new tables move to a level of their own, above the older data. Only when no
//! level is free, all are merged into the last one.
//!
//! A large keyspace gets fjall's strategy, which merges part by part. One part can take ten seconds, so a compactor
//! does that. On the committer it would hold up the checkpoints, and the write buffers would grow meanwhile.

use super::base::{KvBase, SpaceId};
use super::error::KvError;
use super::fjall_base::{FjallBase, Place, classify, tables_merged};
use super::keyspaces::TABLE_BYTES;
use fjall::AbstractTree;
use lsm_tree::Table;
use lsm_tree::compaction::PullDown;
use std::collections::HashSet;
use std::sync::Arc;

/// With this many runs in level 0, the committer waits until they are merged. From 30 on, fjall would block the next
/// batch, and nobody would start the compaction that it waits for.
pub(super) const RUNS_MAX: usize = 24;

/// Runs the most urgent compaction, if one is due. It may drop replaced records below the given sequence number.
type Strategy = fn(&Place, u64) -> lsm_tree::Result<()>;

impl FjallBase {
    /// Runs on the committer, after it has written a table.
    pub(super) fn compact_tables(&self, space: SpaceId, place: &Place) -> Result<(), KvError> {
        let is_crowded = || place.data.tree.l0_run_count() >= RUNS_MAX;
        if self.is_large(place) && !is_crowded() {
            return Ok(());
        }
        loop {
            let strategy = if self.is_large(place) { compact_part } else { compact_small };
            match self.compact_once(space, place, strategy) {
                // The checkpoint is durable all the same.
                Err(error) if error.is_damage() => {
                    self.report(&error);
                    return Ok(());
                }
                compacted => compacted?,
            };
            if !is_crowded() {
                return Ok(());
            }
            self.inner.pause_for_worker()?;
        }
    }

    /// Whether the keyspace is left to a compactor.
    fn is_large(&self, place: &Place) -> bool {
        place.data.tree.disk_space() > self.inner.config.merged_whole_bytes_max
    }

    /// The place of a space that is left to a compactor, if the disk has room for its work.
    pub(super) fn place_to_merge(&self, space: SpaceId) -> Option<Place> {
        self.inner.place(space).filter(|place| self.is_large(place) && self.inner.has_room_to_compact(place))
    }

    /// Returns whether the keyspace has changed.
    pub(super) fn compact_once(&self, space: SpaceId, place: &Place, strategy: Strategy) -> Result<bool, KvError> {
        let tree = &place.data.tree;
        let before = tree.current_version();
        let unread_below = self.inner.database.supervisor.snapshot_tracker.get_seqno_safe_to_gc();
        strategy(place, unread_below).map_err(|error| classify(space, b"", error.into()))?;
        let after = tree.current_version();
        let kept: HashSet<_> = after.iter_tables().map(Table::id).collect();
        let replaced = before.iter_tables().filter(|table| !kept.contains(&table.id()));
        self.inner.note_written(replaced.map(|table| table.metadata.file_size).sum::<u64>() as usize)?;
        Ok(after.id() != before.id())
    }
}

pub(super) fn compact_part(place: &Place, unread_below: u64) -> lsm_tree::Result<()> {
    place.data.tree.compact(place.data.config.compaction_strategy.clone(), unread_below)
}

/// fjall's worker may compact too. It cannot run beside these steps, because they take all of level 0.
fn compact_small(place: &Place, unread_below: u64) -> lsm_tree::Result<()> {
    let tree = &place.data.tree;
    if tree.level_table_count(0) < Some(tables_merged(place.generation).into()) {
        return Ok(());
    }
    match (1..u8::MAX).take_while(|level| tree.level_table_count((*level).into()) == Some(0)).last() {
        Some(free) => tree.compact(Arc::new(PullDown(0, free)), unread_below),
        None => tree.major_compact(TABLE_BYTES, unread_below),
    }
}
