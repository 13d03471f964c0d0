//! The purger thread: purges old log files every few seconds, and reports the groups that pin them.

use super::batch::GroupId;
use super::port::WalEvent;
use super::shared::{Log, Shared};
use crate::fatal::panic_message;
use raft_engine::internals::LogQueue;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};

/// The longest backoff after failed rounds, in purge intervals.
const PAUSE_MAX: u32 = 16;
/// Full rewritten files are cleared after so many rounds. The engine does that only when most of their entries are
/// garbage, so many small records would keep a few large entries on the disk forever.
pub(super) const SWEEP_ROUNDS: u32 = 40;

/// The thread.
pub(super) fn run(shared: &Shared, log: &Log) {
    let (mut pause, mut full_rounds) = (1, 0);
    while !shared.is_stopping() && !shared.is_dead() {
        shared.purger.sleep(shared.config.purge_interval * pause, || shared.is_stopping());
        if shared.is_stopping() {
            return;
        }
        let (first, last) = log.file_span(LogQueue::Rewrite);
        full_rounds = if first < last { full_rounds % SWEEP_ROUNDS + 1 } else { 0 };
        pause = if purge(shared, log, full_rounds, pause == 1) { 1 } else { (pause * 2).min(PAUSE_MAX) };
    }
}

/// Purges old files, and returns the groups that pin some. Rewritten files have been full for `full_rounds`.
///
/// raft-engine 0.4.2 moves a group's entries in several writes, and fails an assertion if a new leader's entries have
/// replaced them in between. It has changed nothing for that write and deleted no file by then, as after an entry that
/// cannot be read: the next round begins again. In a sweep, it panics at such an entry too.
pub(super) fn purge_files(log: &Log, full_rounds: u32) -> raft_engine::Result<Vec<u64>> {
    let purge = || {
        if full_rounds == SWEEP_ROUNDS {
            log.purge_manager().must_rewrite_rewrite_queue();
        }
        let pinning = log.purge_expired_files()?;
        // After these checkpoints, the sweep has almost nothing to copy.
        Ok(if full_rounds == SWEEP_ROUNDS / 2 { log.raft_groups() } else { pinning })
    };
    catch_unwind(AssertUnwindSafe(purge)).unwrap_or_else(|panic| match panic_message(&*panic) {
        said if said.contains("self.entry_indexes[pos - 1]") => {
            tracing::info!("entries were replaced while the log moved them; nothing is lost, and it is tried again");
            Ok(Vec::new())
        }
        said if said.contains("value: Corruption(") || said.contains("value: Io(") => {
            Err(raft_engine::Error::Other(said.into()))
        }
        _ => resume_unwind(panic),
    })
}

/// Returns false on failure, which is logged only if the previous round succeeded.
fn purge(shared: &Shared, log: &Log, full_rounds: u32, logs_failure: bool) -> bool {
    let purged = shared.guarded(log, "syncing a rewritten file", |log| purge_files(log, full_rounds));
    let Some(result) = purged else { return false };
    shared.metrics.wal_purges.add(1);
    let report_pinned = |groups: Vec<u64>| {
        groups.into_iter().for_each(|group| shared.notify_all(&WalEvent::Pinned { group: GroupId(group) }));
    };
    match result {
        Ok(pinning) => {
            shared.metrics.wal_purge_pinned.add(pinning.len() as u64);
            report_pinned(pinning);
            true
        }
        Err(_) if shared.is_stopping() || shared.is_dead() => false,
        // A live entry is unreadable. The engine stops there and does not name the group, so all must compact.
        Err(error) => {
            shared.metrics.wal_purge_failures.add(1);
            if logs_failure {
                tracing::error!(%error, "an old log entry is damaged, so old log files cannot be cleared. Every range now writes a \
                     checkpoint, which makes the entry unnecessary. Check the disk");
            }
            report_pinned(log.raft_groups());
            false
        }
    }
}
