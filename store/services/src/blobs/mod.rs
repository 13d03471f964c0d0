//! Moves and stores [blobs](bifro_core::blob), so that a large payload goes to each node once.
//!
//! ```text
//! publisher's node ── 1. stages the blob ──────► disks of the replicas
//!                  ── 2. forwards its id ──────► leaders ── entries with the id ──► followers
//! subscriber's node ◄── 3. pushes with the id ──────┘
//!                   4. loads the blob: from memory, from its disk, or from another node
//! ```
//!
//! | file | job |
//! |---|---|
//! | [`keeper`] | serves all requests of this node for a blob |
//! | [`fetches`] | gets a blob from another node |
//! | [`offers`] | has another node fetch a blob |
//! | [`collector`] | deletes unused files, and replaces missing ones |
//!
//! Ranges know only the ids. So a new leader reads no blob, and a session that waits for one holds up nobody else.

mod collector;
mod fetches;
mod keeper;
mod message;
mod offers;

pub(crate) use message::{BlobAnswer, BlobMessage, BlobRequest, Need, Outcome, Waiter};

use super::context::Context;
use super::wire::Remote;
use bifro_core::blob::{BLOB_COPIES_BYTES_MIN, Blob, BlobId};
use bifro_core::ids::{NodeId, NodeIdx, ShardId, keyed_hash};
use bifro_core::message::Message;
use bifro_core::ports::{Completion, Via};
use bifro_core::time::{Instant, earlier};
use bifro_store::blobs::Done;
use bifro_store::host;
use message::Want;
use std::sync::Arc;

/// The shard that runs the [`collector`].
const COLLECTOR: ShardId = ShardId(0);

fn keeper_of(cx: &Context, id: BlobId) -> ShardId {
    cx.layout.owner_of(keyed_hash(id.key[0], &[&id.key[1].to_le_bytes()]))
}

/// Asks the keeper of a blob.
pub(crate) fn want(cx: &mut Context, blob: Arc<Blob>, need: Need, source: Option<NodeId>, waiter: Waiter) {
    cx.out.send(keeper_of(cx, blob.id()), BlobMessage::Want(blob, Box::new(Want { need, source, waiter })));
}

/// Call it for a message that was sent over a link. If its blob is loaded, it stays so until the other node has it.
#[inline]
pub(crate) fn lend(cx: &mut Context, via: Via, message: &Message) {
    if let Some(blob) = message.blob().filter(|blob| blob.bytes().is_some()) {
        cx.out.send(cx.layout.shard, BlobMessage::Lend(via, blob.clone(), message.publisher()));
    }
}

/// One shard's part of the blob service.
#[derive(Debug, Default)]
pub(crate) struct BlobService {
    keeper: keeper::Keeper,
    pub(crate) offers: offers::Offers,
    collector: collector::Collector,
    /// The number of blobs that this shard has made.
    pub(crate) made: u64,
    /// See [`BLOB_COPIES_BYTES_MIN`].
    pub(crate) copies_bytes_min: usize,
}

impl BlobService {
    pub(crate) fn new() -> Self {
        Self { copies_bytes_min: BLOB_COPIES_BYTES_MIN, ..Self::default() }
    }

    /// The storage is open. An earlier process may have left files.
    pub(crate) fn start(&mut self, cx: &Context, now: Instant) {
        if cx.layout.shard == COLLECTOR {
            self.collector.wake(now);
        }
    }

    pub(crate) const fn set_memory_budget(&mut self, bytes: u64) {
        self.keeper.set_memory_budget(bytes);
    }

    /// Takes any message but the answer for a [`Waiter::Chunk`].
    pub(crate) fn handle(&mut self, cx: &mut Context, now: Instant, from: ShardId, message: BlobMessage) {
        match message {
            BlobMessage::Want(blob, want) => self.keeper.want(cx, now, from, &blob, *want),
            BlobMessage::Answer(id, waiter, outcome) => self.answer(cx, now, id, *waiter, outcome),
            BlobMessage::Lend(via, blob, publisher) => self.offers.lend(cx, via, blob, publisher),
            BlobMessage::Written => self.collector.wake(now),
            BlobMessage::Mark => cx.host.iter_mut().for_each(|host| host.begin_marking()),
            BlobMessage::Marked(marks) => self.collector.marked(cx, now, marks.map(|marks| *marks)),
            BlobMessage::Unmarked(ids) => self.keeper.collect(cx, now, ids),
        }
        self.keeper.drive(cx, now);
    }

    fn answer(&mut self, cx: &mut Context, now: Instant, id: BlobId, waiter: Waiter, outcome: Outcome) {
        match (waiter, &mut cx.host) {
            (Waiter::Driver { req, .. }, _) => {
                cx.out.complete(Completion::BlobLoaded { req, bytes: outcome.into_bytes() })
            }
            (Waiter::Staging(req), _) => self.offers.count_answer(cx, req),
            (Waiter::Offer { via, token, .. }, _) => {
                cx.send_remote(via, None, &Remote::BlobAnswer(BlobAnswer::Taken { token }))
            }
            (Waiter::Piece { via, token, offset, bytes }, _) => {
                let answer = outcome.into_bytes().map_or(BlobAnswer::Absent { token }, |blob| BlobAnswer::Piece {
                    token,
                    bytes: blob[offset as usize..][..bytes as usize].to_vec(),
                });
                cx.send_remote(via, None, &Remote::BlobAnswer(answer));
            }
            (Waiter::Replica { range, token }, Some(host)) if outcome == Outcome::Failed => {
                host.blob_failed(now, range, token)
            }
            (Waiter::Replica { range, token }, Some(host)) => host.blob_stored(now, range, token),
            (Waiter::Repair, _) => self.collector.repaired(id, &outcome),
            // If it has failed, the collector finds that the file is missing.
            (Waiter::Retained, _) => cx.out.send(COLLECTOR, BlobMessage::Written),
            (Waiter::Operator(reply), _) => reply.send(outcome),
            (Waiter::Replica { .. } | Waiter::Chunk { .. }, _) => {}
        }
    }

    /// Returns false if the request is invalid.
    pub(crate) fn receive_request(&mut self, cx: &mut Context, now: Instant, via: Via, request: BlobRequest) -> bool {
        match request {
            BlobRequest::Offer { id, .. } | BlobRequest::Read { id, .. } if !id.is_valid() => return false,
            BlobRequest::Offer { token, need: Need::Disk, .. } if cx.is_short_of_space() => {
                cx.send_remote(via, None, &Remote::BlobAnswer(BlobAnswer::Taken { token }));
            }
            BlobRequest::Offer { token, id, need, publisher } => {
                let source = cx.links.nodes().get(via.node()).map(|node| node.id);
                want(cx, Blob::pending(id), need, source, Waiter::Offer { via, token, publisher });
            }
            BlobRequest::Read { token, id, offset, bytes } => {
                if offset.saturating_add(bytes) > id.bytes || bytes as usize > fetches::PIECE_BYTES_MAX {
                    return false;
                }
                want(cx, Blob::pending(id), Need::Memory, None, Waiter::Piece { via, token, offset, bytes });
            }
        }
        self.keeper.drive(cx, now);
        true
    }

    /// Returns false if the answer is invalid.
    pub(crate) fn receive_answer(&mut self, cx: &mut Context, now: Instant, node: NodeIdx, answer: BlobAnswer) -> bool {
        let is_valid = match answer {
            BlobAnswer::Taken { token } => {
                self.offers.handle_taken(cx, token);
                true
            }
            BlobAnswer::Piece { token, bytes } => self.keeper.fetches.receive(cx, now, node, token, Some(&bytes)),
            BlobAnswer::Absent { token } => self.keeper.fetches.receive(cx, now, node, token, None),
        };
        self.keeper.drive(cx, now);
        is_valid
    }

    /// The nodes have changed, or a link has begun or ended.
    pub(crate) fn review(&mut self, cx: &mut Context, now: Instant, link: Option<Via>) {
        self.offers.review(cx, link);
        self.keeper.fetches.review(cx, now);
        self.keeper.drive(cx, now);
    }

    /// Takes the finished jobs of the disk.
    pub(crate) fn poll(&mut self, cx: &mut Context, now: Instant) {
        while let Some(done) = cx.host.as_ref().and_then(|host| host.blob_port().poll()) {
            match done {
                Done::Job(id, result) => self.keeper.job_done(cx, now, id, result),
                Done::Inventory(inventory) => self.collector.compared(cx, now, inventory),
            }
            self.keeper.drive(cx, now);
        }
    }

    /// Passes on the host's requests and marks. Returns whether there were any.
    #[inline]
    pub(crate) fn follow_host(cx: &mut Context) -> bool {
        let Some(host) = &mut cx.host else { return false };
        let (requests, marks) = (host.take_blob_requests(), host.continue_marking());
        let has_any = !requests.is_empty() || marks.is_some();
        for host::BlobRequest { range, token, blob, leader } in requests {
            want(cx, blob, Need::Disk, leader, Waiter::Replica { range, token });
        }
        marks.into_iter().for_each(|marks| cx.out.send(COLLECTOR, BlobMessage::Marked(marks.map(Box::new))));
        has_any
    }

    pub(crate) fn next_timeout(&self) -> Option<Instant> {
        let keeper = earlier(self.keeper.next_timeout(), self.keeper.fetches.next_timeout());
        earlier(keeper, earlier(self.collector.next_timeout(), self.offers.next_timeout()))
    }

    pub(crate) fn handle_timeout(&mut self, cx: &mut Context, now: Instant) {
        if self.next_timeout().is_some_and(|at| at <= now) {
            self.collector.handle_timeout(cx, now);
            self.offers.handle_timeout(cx, now);
            self.keeper.handle_timeout(cx, now);
            self.keeper.drive(cx, now);
        }
    }

    pub(crate) fn validate(&self) {
        self.keeper.validate();
    }
}
