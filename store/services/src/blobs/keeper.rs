//! The *keeper* of a blob is the one shard of a node that caches it, reads and writes its file, and fetches it. So any
//! number of requests cause one read, one write and one transfer.
//!
//! ```text
//! want ─► in memory? ── no ─► on the disk? ── no ─► fetch ── no live node has it ─► absent
//!             │ yes                │ yes               │
//!             ▼                    ▼                   ▼
//!          write it or read it, if the want needs that ─► answer
//! ```

use super::fetches::{Ended, Fetches, Turn};
use super::message::{BlobMessage, Need, Outcome, Waiter, Want};
use super::{COLLECTOR, Context};
use bifro_core::blob::{Blob, BlobBytes, BlobId};
use bifro_core::ids::{NodeId, ShardId};
use bifro_core::roles::Roles;
use bifro_core::time::Instant;
use bifro_store::blobs::{Found, Job};
use hashbrown::HashMap;
use std::collections::BTreeMap;
use std::io;
use std::time::Duration;

/// Blobs that no message uses may take the memory budget divided by this. The newest always stays.
const CACHE_BUDGET_PARTS: u64 = 16;
/// A smaller blob counts as this size, which keeps a pass over the cache short.
const CACHED_BYTES_MIN: u64 = 64 << 10;
/// How long an unused blob stays at most. A front end would have to fetch it again for the next device.
const CACHED_FOR: Duration = Duration::from_secs(600);
/// How often the cache is trimmed, and what has failed is tried again.
const TICK: Duration = Duration::from_secs(1);
/// Fetches pause while this many bytes wait for the disk.
const UNWRITTEN_BYTES_MAX: usize = 16 << 20;
/// A file is deleted after this many rounds without a mark or a request. [`super::collector`] explains the number.
const UNMARKED_ROUNDS: u8 = 3;
/// The least time between two warnings about the disk.
const WARNING_INTERVAL: Duration = Duration::from_secs(60);

#[derive(Debug)]
struct Waiting {
    from: ShardId,
    want: Want,
    /// It came during the fetch. A node that had denied the blob by then may have got it since.
    is_late: bool,
}

/// What is being done for a blob.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Step {
    #[default]
    Idle,
    /// A job runs, which writes this many bytes.
    Job(usize),
    Fetching,
    /// Something has failed, and is tried again at the next tick.
    Delayed,
}

#[derive(Debug, Default)]
struct Entry {
    bytes: Option<BlobBytes>,
    /// `None` until the disk has been asked.
    has_file: Option<bool>,
    step: Step,
    waiting: Vec<Waiting>,
    /// It is in the future while a peer is in the middle of reading the blob.
    used_at: Instant,
}

impl Entry {
    fn is_in_use(&self) -> bool {
        self.step != Step::Idle || self.bytes.as_ref().is_some_and(BlobBytes::is_shared)
    }
}

/// The outcome of a want, if the blob is where it is needed.
fn satisfy(need: Need, bytes: Option<&BlobBytes>, has_file: Option<bool>) -> Option<Outcome> {
    match need {
        Need::Memory => bytes.cloned().map(Outcome::Loaded),
        Need::Disk => (has_file == Some(true)).then_some(Outcome::Stored),
    }
}

/// Answers the wants for which `outcome` has an answer.
fn answer(cx: &mut Context, id: BlobId, all: &mut Vec<Waiting>, outcome: impl Fn(&Waiting) -> Option<Outcome>) {
    for waiting in all.extract_if(.., |waiting| outcome(waiting).is_some()) {
        let outcome = outcome(&waiting).expect("it was chosen for that");
        cx.out.send(waiting.from, BlobMessage::Answer(id, Box::new(waiting.want.waiter), outcome));
    }
}

impl Want {
    /// `None` if it is for this node alone to answer.
    const fn turn(&self) -> Option<Turn> {
        match self.waiter {
            Waiter::Piece { .. } => None,
            Waiter::Driver { publisher, .. } | Waiter::Offer { publisher, .. } => Some(Turn::Publisher(publisher)),
            Waiter::Replica { .. } if self.source.is_some() => Some(Turn::CatchUp),
            Waiter::Retained | Waiter::Repair => Some(Turn::CatchUp),
            _ => Some(Turn::Other),
        }
    }

    /// The answer if these nodes lack the blob, and no other is alive. `None` if the want waits for a node to return.
    fn without(&self, denied: &[NodeId], is_lost: bool) -> Option<Outcome> {
        match self.waiter {
            Waiter::Driver { is_stored: true, .. } | Waiter::Chunk { .. } if !is_lost => None,
            _ if self.source.is_some_and(|source| !denied.contains(&source)) => Some(Outcome::Failed),
            _ => Some(Outcome::Absent { is_lost }),
        }
    }
}

#[derive(Debug, Default)]
pub(super) struct Keeper {
    entries: BTreeMap<BlobId, Entry>,
    pub(super) fetches: Fetches,
    /// For how many rounds in a row each of these files had neither a mark nor a request.
    unmarked: HashMap<BlobId, u8>,
    cache_bytes_max: u64,
    /// Since the cache was last trimmed.
    added_bytes: u64,
    unwritten_bytes: usize,
    tick_at: Option<Instant>,
    warn_at: Instant,
}

impl Keeper {
    pub(super) const fn set_memory_budget(&mut self, bytes: u64) {
        self.cache_bytes_max = bytes / CACHE_BUDGET_PARTS;
    }

    pub(super) fn want(&mut self, cx: &mut Context, now: Instant, from: ShardId, blob: &Blob, want: Want) {
        let id = blob.id();
        self.unmarked.remove(&id);
        self.tick_at.get_or_insert(now + TICK);
        let entry = self.entries.entry(id).or_default();
        entry.used_at = match want.waiter {
            Waiter::Piece { offset, bytes, .. } if offset + bytes < id.bytes => now + TICK,
            _ => now,
        };
        if matches!(want.waiter, Waiter::Repair) && entry.step == Step::Idle {
            entry.has_file = None;
        }
        let is_late = entry.step == Step::Fetching;
        if let Some(turn) = want.turn().filter(|_| is_late) {
            self.fetches.want(cx, id, turn, want.source);
        }
        entry.waiting.push(Waiting { from, want, is_late });
        self.advance(cx, now, id, blob.bytes().cloned());
    }

    /// Takes the bytes of a blob if they have come, answers whom it can, and begins the next step for the others.
    fn advance(&mut self, cx: &mut Context, now: Instant, id: BlobId, arrived: Option<BlobBytes>) {
        let Some(Entry { bytes, has_file, step, waiting, used_at }) = self.entries.get_mut(&id) else { return };
        if bytes.is_none() && arrived.is_some() {
            (*bytes, *used_at) = (arrived, now.max(*used_at));
            self.added_bytes += u64::from(id.bytes);
            if *step == Step::Fetching {
                self.fetches.cancel(id);
                *step = Step::Idle;
            }
        }
        let has_disk = cx.host.is_some();
        let is_absent = bytes.is_none() && (*has_file == Some(false) || !has_disk);
        answer(cx, id, waiting, |Waiting { want, .. }| match want.need {
            Need::Disk if !has_disk => Some(Outcome::Failed),
            _ if is_absent && want.turn().is_none() => Some(Outcome::Absent { is_lost: false }),
            need => satisfy(need, bytes.as_ref(), *has_file),
        });
        if *step != Step::Idle {
            return;
        }
        if waiting.is_empty() {
            if bytes.is_none() {
                self.entries.remove(&id);
            }
        } else if is_absent {
            *step = Step::Fetching;
            for Waiting { want, is_late, .. } in waiting {
                *is_late = false;
                self.fetches.want(cx, id, want.turn().expect("the others are answered"), want.source);
            }
        } else if let Some(host) = &cx.host {
            let is_read = waiting.iter().any(|waiting| waiting.want.need == Need::Memory);
            let written = bytes.as_ref().map_or(0, |bytes| bytes.len());
            (*step, self.unwritten_bytes) = (Step::Job(written), self.unwritten_bytes + written);
            host.blob_port().submit(id, if is_read { Job::Read } else { Job::Store(bytes.clone()) });
        }
    }

    pub(super) fn job_done(&mut self, cx: &mut Context, now: Instant, id: BlobId, result: io::Result<Found>) {
        let entry = self.entries.get_mut(&id).expect("a blob with a job has an entry");
        let Step::Job(written) = std::mem::take(&mut entry.step) else { unreachable!("only its end replaces a job") };
        self.unwritten_bytes -= written;
        entry.has_file = result.as_ref().ok().map(|found| *found != Found::Absent);
        match result {
            Ok(Found::Read(bytes)) => return self.advance(cx, now, id, Some(bytes)),
            Ok(Found::Absent | Found::Present) => {}
            Ok(Found::Written) => {
                cx.metrics.blob_written_bytes.add(id.bytes.into());
                cx.out.send(COLLECTOR, BlobMessage::Written);
            }
            Err(error) => {
                if self.warn_at <= now {
                    self.warn_at = now + WARNING_INTERVAL;
                    tracing::error!(%error, "the file blobs/{id} cannot be used; check the disk and its free space");
                }
                // A replica waits for room, as it does for the log.
                answer(cx, id, &mut entry.waiting, |Waiting { want, .. }| {
                    (want.need == Need::Disk && !matches!(want.waiter, Waiter::Replica { .. }))
                        .then_some(Outcome::Failed)
                });
                entry.step = Step::Delayed;
                self.fetches.pause_catch_up(now + 2 * TICK);
            }
        }
        self.advance(cx, now, id, None);
    }

    /// Takes the results of fetches, and lets the others go on. Call it after any other call.
    pub(super) fn drive(&mut self, cx: &mut Context, now: Instant) {
        while let Some((id, ended)) = self.fetches.pop_ended() {
            match ended {
                Ended::Fetched(bytes) => self.advance(cx, now, id, Some(bytes)),
                Ended::Denied(nodes) => self.denied(cx, now, id, &nodes),
            }
        }
        self.fetches.send(cx, now, self.unwritten_bytes >= UNWRITTEN_BYTES_MAX);
        if self.added_bytes > self.cache_bytes_max / 4 {
            self.trim(cx, now);
        }
    }

    fn denied(&mut self, cx: &mut Context, now: Instant, id: BlobId, denied: &[NodeId]) {
        let Some(entry) = self.entries.get_mut(&id).filter(|entry| entry.step == Step::Fetching) else { return };
        let nodes = cx.links.nodes();
        let mut with_disks = nodes.members.iter().filter(|member| !member.duties.roles.has(Roles::VOLATILE));
        let is_lost = with_disks.all(|member| member.id == nodes.me || denied.contains(&member.id));
        answer(cx, id, &mut entry.waiting, |it| it.want.without(denied, is_lost).filter(|_| !it.is_late));
        let is_in_vain = !entry.waiting.is_empty() && entry.waiting.iter().all(|waiting| !waiting.is_late);
        entry.step = if is_in_vain { Step::Delayed } else { Step::Idle };
        self.advance(cx, now, id, None);
    }

    /// Takes the result of a round of the collector.
    pub(super) fn collect(&mut self, cx: &Context, now: Instant, unmarked: Vec<BlobId>) {
        let before = std::mem::take(&mut self.unmarked);
        for id in unmarked {
            let rounds = before.get(&id).map_or(1, |rounds| rounds + 1);
            if self.entries.get(&id).is_some_and(Entry::is_in_use) {
                continue;
            }
            if rounds < UNMARKED_ROUNDS {
                self.unmarked.insert(id, rounds);
            } else if let Some(host) = &cx.host {
                self.entries.insert(id, Entry { step: Step::Job(0), ..Entry::default() });
                self.tick_at.get_or_insert(now + TICK);
                host.blob_port().submit(id, Job::Remove);
            }
        }
    }

    /// Drops the unused blobs that are too old, or do not fit into the cache.
    fn trim(&mut self, cx: &Context, now: Instant) {
        let unused = self.entries.iter().filter(|(_, entry)| !entry.is_in_use());
        let mut unused = Vec::from_iter(unused.map(|(id, entry)| (entry.used_at, *id)));
        bifro_core::sort::ascending(&mut unused);
        let mut kept = 0;
        for (used_at, id) in unused.into_iter().rev() {
            let with_this = kept + u64::from(id.bytes).max(CACHED_BYTES_MIN);
            if used_at > now || now.since(used_at) < CACHED_FOR && (kept == 0 || with_this <= self.cache_bytes_max) {
                kept = with_this;
            } else {
                self.entries.remove(&id);
            }
        }
        self.added_bytes = 0;
        cx.metrics.blob_cache_bytes.set(kept);
    }

    pub(super) const fn next_timeout(&self) -> Option<Instant> {
        self.tick_at
    }

    pub(super) fn handle_timeout(&mut self, cx: &mut Context, now: Instant) {
        if self.tick_at.is_none_or(|at| at > now) {
            return;
        }
        let delayed = self.entries.iter_mut().filter(|(_, entry)| entry.step == Step::Delayed);
        let due = Vec::from_iter(delayed.map(|(id, entry)| {
            entry.step = Step::Idle;
            *id
        }));
        due.into_iter().for_each(|id| self.advance(cx, now, id, None));
        self.fetches.review(cx, now);
        self.trim(cx, now);
        self.tick_at = (!self.entries.is_empty()).then_some(now + TICK);
    }

    pub(super) fn validate(&self) {
        for (id, entry) in &self.entries {
            assert!(entry.step != Step::Idle || entry.waiting.is_empty(), "something is done for each want");
            assert_eq!(entry.step == Step::Fetching, self.fetches.has(*id));
        }
    }
}
