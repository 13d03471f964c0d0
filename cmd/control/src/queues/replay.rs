//! Sends the kept messages of a queue again: through the queue itself, or as copies through another.
//!
//! A replay walks through one partition after the other. The partitions recognise it by its token, so any node can
//! begin it again after a failure, and no message is queued twice.

use super::Queues;
use super::partitions::{PartitionKey, change, operate, try_change};
use super::status::Status;
use crate::Answer;
use crate::calls::Peers;
use crate::calls::walk::{RETRY_PAUSE, no_leader};
use bifro_api_types::queues::{QueueState, ReplayProgress};
use bifro_api_types::{Problem, Timestamp};
use bifro_config::queues::Shape;
use bifro_core::ids::keyed_hash;
use bifro_core::queue::{
    Batch, Entries, EntryId, Note, PartitionEntry, PartitionId, PartitionOp, PartitionOutcome, Position,
};
use bifro_mqtt::topic::filter_matches;
use std::collections::{HashMap, VecDeque};
use std::ops::Range;
use std::time::{Duration, Instant};

/// A request begins no further step after this time.
const REQUEST_WORK: Duration = Duration::from_secs(3);

const TOO_MANY: &str = "too many replays are unfinished: wait for them, or begin at a time before them";

/// The token, the times, and each partition with its revision.
pub(super) type WalkKey = (u64, Range<u64>, Vec<(PartitionKey, u64)>);

/// A request, with the partitions as it has found them.
pub(super) struct Replay {
    pub(super) id: String,
    /// When its messages were received, in microseconds since 1970.
    pub(super) received_us: Range<u64>,
    pub(super) sources: Vec<Status>,
    pub(super) target: Option<(Shape, Vec<Status>)>,
}

/// How far a replay has come.
#[derive(Debug, Default)]
pub(super) struct Walk {
    /// What is left to read of each partition.
    left: HashMap<PartitionId, Range<Position>>,
    /// Entries that have been read, and wait for their partition of the target.
    copies: VecDeque<(PartitionId, Entries)>,
    count: u64,
    oldest_at: Option<Timestamp>,
}

impl Walk {
    fn see(&mut self, entry: &PartitionEntry<'_>) {
        let at = Timestamp(entry.received_at_us / 1_000);
        self.oldest_at = Some(self.oldest_at.map_or(at, |oldest| oldest.min(at)));
    }
}

fn deleted() -> Problem {
    Problem::conflict(super::OVERTAKEN)
}

impl Replay {
    fn token(&self) -> u64 {
        keyed_hash(0, &[self.id.as_bytes()])
    }

    /// Works for some seconds.
    pub(super) async fn advance(&self, queues: &Queues) -> Answer<ReplayProgress> {
        // The places in a walk are valid only until a queue is declared anew.
        let all = self.sources.iter().chain(self.target.iter().flat_map(|(_, partitions)| partitions));
        let key = (self.token(), self.received_us.clone(), all.map(|it| (it.key.clone(), it.revision)).collect());
        let (began, mut walk) = (Instant::now(), queues.replays.open(key).await);
        for Status { key, tails: [tail, _], .. } in &self.sources {
            walk.left.entry(key.id.clone()).or_insert(Position::default()..*tail);
        }
        let done = loop {
            let unread = self.sources.iter().find(|source| {
                let left = &walk.left[&source.key.id];
                left.start.messages < left.end.messages
            });
            match (&self.target, unread) {
                _ if began.elapsed() >= REQUEST_WORK => break false,
                (Some((_, partitions)), _) if !walk.copies.is_empty() => {
                    send_copies(&queues.peers, &mut walk, partitions).await?
                }
                (_, Some(source)) => self.read(&queues.peers, &mut walk, source).await?,
                (_, None) => break true,
            }
        };
        Ok(ReplayProgress { id: self.id.clone(), count: walk.count, oldest_at: walk.oldest_at, done })
    }

    async fn read(&self, peers: &Peers, walk: &mut Walk, source: &Status) -> Answer<()> {
        let Range { start, end } = walk.left[&source.key.id];
        let op = PartitionOp::ReadKept(start, self.received_us.start);
        let PartitionOutcome::Batch(batch) = operate(peers, &source.key, op).await? else { return Err(deleted()) };
        let mut next = batch.iter().last().map_or(batch.from, |(_, behind)| behind);
        match &self.target {
            Some(_) if start != Position::default() && batch.from != start => {
                walk.left.insert(source.key.id.clone(), batch.from..end);
                return Err(Problem::conflict(format!(
                    "{} messages have ended before they were copied: raise keep_s or max_mib, and go on without them",
                    batch.from.messages.saturating_sub(start.messages)
                )));
            }
            Some((shape, _)) => {
                let answer = operate(peers, &source.key, PartitionOp::PeekRepeats).await?;
                let PartitionOutcome::Resumed(_, repeats) = answer else { return Err(deleted()) };
                self.make_copies(walk, &source.key.id, (&batch, end), &repeats, shape);
            }
            None if self.rewind(peers, walk, source, &batch).await? => next = end,
            None => {}
        }
        walk.left.insert(source.key.id.clone(), next..end);
        Ok(())
    }

    /// Returns whether the batch has the first message of the replay.
    async fn rewind(&self, peers: &Peers, walk: &mut Walk, source: &Status, batch: &Batch) -> Answer<bool> {
        let mut to = batch.from;
        for (entry, behind) in batch.iter() {
            if self.received_us.contains(&entry.received_at_us) {
                let op = PartitionOp::Rewind { to, oldest_at_us: entry.received_at_us, token: self.token() };
                walk.count += match try_change(peers, source, op).await? {
                    PartitionOutcome::Done(count) => count,
                    PartitionOutcome::Full => return Err(Problem::conflict(TOO_MANY)),
                    _ => return Err(deleted()),
                };
                walk.see(&entry);
                return Ok(true);
            }
            to = behind;
        }
        Ok(false)
    }

    /// Each pair of partitions has its own incarnation, so that the numbers rise for each reader of the target.
    fn make_copies(
        &self,
        walk: &mut Walk,
        source: &PartitionId,
        (batch, end): (&Batch, Position),
        repeats: &Note,
        shape: &Shape,
    ) {
        let incarnation = |target: &PartitionId| keyed_hash(self.token(), &[format!("{source}/{target}").as_bytes()]);
        let mut parts = Vec::from_iter(shape.partitions().map(|id| (incarnation(&id), id, Vec::new())));
        for (entry, behind) in batch.iter().take_while(|(_, behind)| behind.messages <= end.messages) {
            if self.received_us.contains(&entry.received_at_us)
                && !repeats.is_settled(behind.messages - 1)
                && shape.terms.filters.iter().any(|filter| filter_matches(filter, entry.topic))
            {
                let (incarnation, _, entries) = &mut parts[usize::from(shape.first.index_of(entry.topic))];
                let id = EntryId { incarnation: *incarnation, number: behind.messages };
                entries.push(PartitionEntry { id, ..entry });
                walk.see(&entry);
            }
        }
        let filled = parts.into_iter().filter(|(.., entries)| !entries.is_empty());
        walk.copies.extend(filled.map(|(_, id, entries)| (id, Entries::from_iter(entries))));
    }
}

/// Waits for room only while the target is being read.
async fn send_copies(peers: &Peers, walk: &mut Walk, partitions: &[Status]) -> Answer<()> {
    let (id, entries) = walk.copies.front_mut().expect("the caller has seen a copy");
    let target = partitions.iter().find(|status| status.key.id == *id).ok_or_else(no_leader)?;
    let PartitionOutcome::Done(taken) = change(peers, target, PartitionOp::Copy(entries.clone())).await? else {
        return Err(deleted());
    };
    *entries = entries.iter().skip(taken as usize).collect();
    walk.count += taken;
    if entries.as_bytes().is_empty() {
        walk.copies.pop_front();
    } else if partitions.iter().any(|it| matches!(it.shown.state, QueueState::Running | QueueState::Retrying)) {
        tokio::time::sleep(RETRY_PAUSE).await;
    } else {
        return Err(Problem::conflict(format!(
            "the queue {:?} has no room after {} messages: let it deliver, or raise its max_mib or the tenant's quota",
            id.queue, walk.count
        )));
    }
    Ok(())
}
