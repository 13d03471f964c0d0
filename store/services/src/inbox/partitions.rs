//! Operations on the partitions of queues that this shard serves.
//!
//! Like an [operator's commands](super::admin), they come from another thread of this node. If the leadership ends
//! first, they are answered with [`PartitionOutcome::Elsewhere`], and may still take effect.

use super::{Caller, InboxService};
use crate::blobs::{self, Need, Waiter};
use crate::context::Context;
use crate::dist::DistService;
use crate::ranges::inbox_id;
use bifro_core::admin::{Reply, ServedPartitions};
use bifro_core::blob::{Blob, BlobBytes};
use bifro_core::ids::{NodeIdx, RangeIdx, ReqId};
use bifro_core::ports::InboxAnswer;
use bifro_core::queue::{PartitionId, PartitionOp, PartitionOutcome, QueueSelector};
use bifro_core::span::Span;
use bifro_core::tenant::TenantCtx;
use bifro_core::time::Instant;
use bifro_range::ReplyTo;
use bifro_range::inbox::{BlobChunk, Mutation, Pending, within_batch};
use bifro_range::limits::{BATCH_BYTES_MAX, BATCH_CHUNKS_MAX};
use bifro_store::host::Read;
use bifro_store::kv::Pair;
use hashbrown::HashMap;

/// Marks these operations in a [`Caller`], and their reads in the upper half of a token.
pub(super) const PARTITION: u32 = u32::MAX - 1;

/// The operations that have no answer yet.
#[derive(Debug, Default)]
pub(super) struct Operations {
    open: HashMap<u32, (RangeIdx, Pending, Reply<PartitionOutcome>)>,
    /// The chunks of reads that wait for blobs, and the number of these blobs.
    loading: HashMap<u32, (Vec<Pair>, usize)>,
    last: u32,
}

impl Operations {
    /// Takes an answer of a table.
    pub(super) fn answered(&mut self, req: ReqId, answer: &InboxAnswer) {
        let (id, is_refused) = match *answer {
            InboxAnswer::Subscribed(result) => (req.0 as u32, result.is_err()),
            InboxAnswer::Done(_) => (req.0 as u32, false),
            _ => return,
        };
        let Some((_, Pending::Answers(left, _), _)) = self.open.get_mut(&id) else { return };
        *left -= 1;
        if (*left == 0 || is_refused)
            && let Some((_, Pending::Answers(_, outcome), reply)) = self.open.remove(&id)
        {
            reply.send(if is_refused { PartitionOutcome::Full } else { outcome });
        }
    }

    /// Ends the operations on a range whose leadership has ended.
    pub(super) fn abandon(&mut self, range: RangeIdx) {
        let mut ended = Vec::from_iter(self.open.extract_if(|_, (of, ..)| *of == range));
        bifro_core::sort::by_key(&mut ended, |(id, _)| *id);
        for (_, (.., reply)) in ended {
            reply.send(PartitionOutcome::Elsewhere);
        }
    }
}

/// Reads chunks for the operation of `to`.
pub(super) fn read_chunks(cx: &mut Context, range: RangeIdx, to: ReplyTo, span: Span) {
    let token = u64::from(PARTITION) << 32 | to.req.0;
    if let Some(host) = &mut cx.host {
        host.read(inbox_id(range), Read::new(token, vec![span], (BATCH_CHUNKS_MAX, BATCH_BYTES_MAX)));
    }
}

impl InboxService {
    pub(crate) fn served_partitions(&self, cx: &Context, which: &QueueSelector) -> ServedPartitions {
        let served: Vec<_> = cx.layout.local_ranges().filter(|&range| self.serves(cx, range)).collect();
        let partitions = served.iter().flat_map(|&range| self.table(cx, range).partitions(which)).collect();
        let is_space_low = cx.host.as_ref().is_some_and(|host| host.spare_bytes().is_some());
        ServedPartitions { placement: cx.layout.placement(), served, partitions, is_space_low }
    }

    pub(crate) fn operate(
        &mut self,
        cx: &mut Context,
        now: Instant,
        dist: &mut DistService,
        (tenant, id): (&TenantCtx, &PartitionId),
        op: PartitionOp,
        reply: Reply<PartitionOutcome>,
    ) {
        let range = cx.layout.range_of(tenant, &id.to_string());
        if !self.serves_here(cx, range) {
            return reply.send(PartitionOutcome::Elsewhere);
        }
        if matches!(op, PartitionOp::Restore(..) | PartitionOp::Copy(_)) && cx.is_short_of_space() {
            return reply.send(PartitionOutcome::Full);
        }
        self.operations.last = self.operations.last.wrapping_add(1);
        let caller = Caller { node: NodeIdx::HERE, shard: cx.layout.shard, announcement: PARTITION };
        let (to, mut effects) = (caller.reply_to(ReqId(self.operations.last.into())), Vec::new());
        let is_hasty =
            Mutation::CommitAtOnce.is_planted() && matches!(op, PartitionOp::Commit(..) | PartitionOp::Settle(_));
        let pending = self.ranges[cx.layout.local(range)].machine.operate(now, to, tenant, id, op, &mut effects);
        match pending {
            Pending::Answers(_, outcome) if is_hasty => reply.send(outcome),
            pending => _ = self.operations.open.insert(self.operations.last, (range, pending, reply)),
        }
        self.call(cx, dist, range, |_, _, gated| gated.append(&mut effects));
    }

    /// Takes the chunks that were read for an operation, and loads their blobs.
    pub(super) fn chunks_read(&mut self, cx: &mut Context, now: Instant, operation: u32, chunks: Vec<Pair>) {
        let (chunks, mut loading) = (Vec::from_iter(within_batch(chunks.into_iter())), 0);
        for (at, (_, chunk)) in chunks.iter().enumerate() {
            if let Some(BlobChunk { blob, .. }) = BlobChunk::read(chunk) {
                blobs::want(cx, Blob::pending(blob), Need::Memory, None, Waiter::Chunk { operation, at });
                loading += 1;
            }
        }
        if loading == 0 {
            self.answer_read(cx, now, operation, chunks);
        } else {
            self.operations.loading.insert(operation, (chunks, loading));
        }
    }

    /// Makes a chunk whole. `None` if its blob is lost.
    pub(crate) fn chunk_loaded(
        &mut self,
        cx: &Context,
        now: Instant,
        operation: u32,
        at: usize,
        blob: Option<BlobBytes>,
    ) {
        let Some((chunks, loading)) = self.operations.loading.get_mut(&operation) else { return };
        if let Some((chunk, blob)) = BlobChunk::read(&chunks[at].1).zip(blob) {
            chunks[at].1 = chunk.whole(&blob).into();
        }
        *loading -= 1;
        if *loading == 0
            && let Some((chunks, _)) = self.operations.loading.remove(&operation)
        {
            self.answer_read(cx, now, operation, chunks);
        }
    }

    fn answer_read(&mut self, cx: &Context, now: Instant, operation: u32, chunks: Vec<Pair>) {
        let Some((range, Pending::Chunks(reading), reply)) = self.operations.open.remove(&operation) else { return };
        let (table, is_whole) = (self.table_mut(cx, range), |(_, chunk): &Pair| BlobChunk::read(chunk).is_none());
        let outcome = match chunks.first() {
            Some(first) if !is_whole(first) => table.chunk_lost(now, reading, first),
            _ => table.chunks_read(
                reading,
                chunks.into_iter().take_while(is_whole).map(|(key, chunk)| (key, chunk.into_vec())),
            ),
        };
        match outcome {
            Ok(outcome) => reply.send(outcome),
            Err(error) => cx.host.iter().for_each(|host| host.fail(inbox_id(range), &error)),
        }
    }
}
