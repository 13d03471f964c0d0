//! Merges the tables that a committer has written, so that a read has few to look at.
//!
//! Each table has messages of many sessions, so it spans all keys. fjall's strategy would then rewrite the whole
//! backlog for every ten tables. Here the new tables move to a level of their own, above the older data. Only when no
//! level is free, all are merged into the last one.

use super::base::{KvBase, SpaceId};
use super::error::KvError;
use super::fjall_base::{FjallBase, Place, classify, tables_merged};
use super::keyspaces::TABLE_BYTES;
use fjall::AbstractTree;
use lsm_tree::Table;
use lsm_tree::compaction::PullDown;
use std::collections::HashSet;
use std::sync::Arc;

/// A larger keyspace would keep its committer busy for too long. It gets fjall's strategy, which merges part by part.
const MERGED_WHOLE_BYTES_MAX: u64 = 256 << 20;

/// With this many runs in level 0, the committer waits until it can merge them. From 30 on, fjall would block the next
/// batch, and nobody would start the compaction that it waits for.
const RUNS_MAX: usize = 16;

impl FjallBase {
    pub(super) fn compact_tables(&self, space: SpaceId, place: &Place) -> Result<(), KvError> {
        let tree = &place.data.tree;
        loop {
            let before = tree.current_version();
            let unread_below = self.inner.database.supervisor.snapshot_tracker.get_seqno_safe_to_gc();
            match compact(place, unread_below).map_err(|error| classify(space, b"", error.into())) {
                // The checkpoint is durable all the same.
                Err(error) if error.is_damage() => {
                    self.report(&error);
                    return Ok(());
                }
                compacted => compacted?,
            }
            let kept: HashSet<_> = tree.current_version().iter_tables().map(Table::id).collect();
            let replaced = before.iter_tables().filter(|table| !kept.contains(&table.id()));
            self.inner.note_written(replaced.map(|table| table.metadata.file_size).sum::<u64>() as usize)?;
            if tree.l0_run_count() < RUNS_MAX {
                return Ok(());
            }
            self.inner.pause_for_worker()?;
        }
    }
}

/// fjall's worker may compact too. It cannot run beside these steps, because they take all of level 0.
fn compact(place: &Place, unread_below: u64) -> lsm_tree::Result<()> {
    let tree = &place.data.tree;
    if tree.disk_space() > MERGED_WHOLE_BYTES_MAX {
        loop {
            let before = tree.current_version().id();
            tree.compact(place.data.config.compaction_strategy.clone(), unread_below)?;
            if tree.current_version().id() == before {
                return Ok(());
            }
        }
    }
    if tree.level_table_count(0) < Some(tables_merged(place.generation).into()) {
        return Ok(());
    }
    match (1..u8::MAX).take_while(|level| tree.level_table_count((*level).into()) == Some(0)).last() {
        Some(free) => tree.compact(Arc::new(PullDown(0, free)), unread_below),
        None => tree.major_compact(TABLE_BYTES, unread_below),
    }
}
