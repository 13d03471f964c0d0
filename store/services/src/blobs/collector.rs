//! Deletes the files that no replica needs, and fetches the missing ones. It runs on one shard, in rounds:
//!
//! 1. Each shard *marks* the blobs that its replicas refer to or have pinned.
//! 2. A thread compares the marks with the files.
//! 3. Each keeper learns which of its files have no mark.
//!
//! No count is stored, so no crash, snapshot or repair can leave a wrong count or an orphan.
//!
//! A replica may begin to need a blob after its shard has sent its marks. But it asks the keeper first, which then
//! counts that blob's rounds from zero. The keeper may have sent its own marks for one more round, and so the round
//! after that may have begun. The third round begins after the request, and its marks include the replica's pin.

use super::message::{BlobMessage, Need, Outcome, Waiter};
use super::{Context, keeper_of, want};
use bifro_core::blob::{Blob, BlobId};
use bifro_core::ids::ShardId;
use bifro_core::time::Instant;
use bifro_store::blobs::{Inventory, Marks};
use hashbrown::HashMap;
use std::io;
use std::time::Duration;

/// The pause between two rounds while files come and go. A staged blob has two such pauses to get its reference.
pub(super) const PAUSE: Duration = Duration::from_secs(5);
/// The pause while nothing changes. Without any blob there are no rounds.
const IDLE_PAUSE: Duration = Duration::from_secs(15);
/// The pause while the disk is nearly full.
const SHORT_PAUSE: Duration = Duration::from_secs(1);
/// A pause is at least this many times as long as its round, up to the maximum.
const PAUSE_FACTOR: u32 = 10;
const PAUSE_MAX: Duration = Duration::from_secs(60);
/// Missing blobs that are being fetched. The others wait for a later round.
const REPAIRS_MAX: usize = 4_096;
/// A blob is reported after this many failed repairs. A replica that lags refers to deleted blobs for a moment.
const FAILURES_REPORTED: u32 = 3;

#[derive(Debug, Default)]
struct Repair {
    is_running: bool,
    failures: u32,
}

#[derive(Debug, Default)]
pub(super) struct Collector {
    /// When the next round begins, unless one runs.
    due_at: Option<Instant>,
    /// When the round has begun, and the answers of the shards.
    round: Option<(Instant, Vec<Option<Marks>>)>,
    repairs: HashMap<BlobId, Repair>,
}

impl Collector {
    /// Plans a round, because there may be new files.
    pub(super) fn wake(&mut self, now: Instant) {
        self.due_at.get_or_insert(now + SHORT_PAUSE);
    }

    pub(super) fn next_timeout(&self) -> Option<Instant> {
        self.due_at.filter(|_| self.round.is_none())
    }

    pub(super) fn handle_timeout(&mut self, cx: &mut Context, now: Instant) {
        if self.next_timeout().is_some_and(|at| at <= now) {
            (self.due_at, self.round) = (None, Some((now, Vec::new())));
            (0..cx.layout.shards).for_each(|shard| cx.out.send(ShardId(shard), BlobMessage::Mark));
        }
    }

    pub(super) fn marked(&mut self, cx: &Context, now: Instant, marks: Option<Marks>) {
        let (Some((_, all)), Some(host)) = (&mut self.round, &cx.host) else { return };
        all.push(marks);
        if all.len() == usize::from(cx.layout.shards) {
            match all.drain(..).collect() {
                Some(all) => host.blob_port().take_inventory(all),
                None => self.end_round(now, Some(IDLE_PAUSE)),
            }
        }
    }

    pub(super) fn compared(&mut self, cx: &mut Context, now: Instant, inventory: io::Result<Inventory>) {
        let Inventory { files, bytes, unmarked, missing, lacks_pinned } = match inventory {
            Ok(inventory) => inventory,
            Err(error) => {
                tracing::error!(%error, "the folder blobs of the data directory cannot be read; check its permissions");
                return self.end_round(now, Some(PAUSE_MAX));
            }
        };
        cx.metrics.blob_files.set(files);
        cx.metrics.blob_file_bytes.set(bytes);
        cx.metrics.blobs_missing.set(missing.len() as u64);
        let pause = if files > 0 && cx.is_short_of_space() {
            Some(SHORT_PAUSE)
        } else if !unmarked.is_empty() || !missing.is_empty() || lacks_pinned || self.due_at.is_some() {
            Some(PAUSE)
        } else {
            (files > 0).then_some(IDLE_PAUSE)
        };
        self.end_round(now, pause);
        let mut by_keeper = vec![Vec::new(); cx.layout.shards.into()];
        unmarked.into_iter().for_each(|id| by_keeper[usize::from(keeper_of(cx, id).0)].push(id));
        (0..).zip(by_keeper).for_each(|(shard, ids)| cx.out.send(ShardId(shard), BlobMessage::Unmarked(ids)));
        self.repairs.retain(|id, _| missing.contains(id));
        for id in missing.into_iter().take(if cx.is_short_of_space() { 0 } else { REPAIRS_MAX }) {
            if !std::mem::replace(&mut self.repairs.entry(id).or_default().is_running, true) {
                want(cx, Blob::pending(id), Need::Disk, None, Waiter::Repair);
            }
        }
    }

    fn end_round(&mut self, now: Instant, pause: Option<Duration>) {
        let took = self.round.take().map_or(Duration::ZERO, |(begun, _)| now.since(begun));
        self.due_at = pause.map(|pause| now + (took * PAUSE_FACTOR).clamp(pause, PAUSE_MAX));
    }

    pub(super) fn repaired(&mut self, id: BlobId, outcome: &Outcome) {
        let Some(repair) = self.repairs.get_mut(&id) else { return };
        repair.is_running = false;
        if *outcome == (Outcome::Absent { is_lost: true }) {
            repair.failures += 1;
            if repair.failures == FAILURES_REPORTED {
                tracing::error!(
                    "the file blobs/{id} is missing, and no other node has it. Messages with this payload are dropped; \
                     restore a backup, or publish them again"
                );
            }
        }
    }
}
