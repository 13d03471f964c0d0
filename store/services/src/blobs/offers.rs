//! Offers blobs to other nodes, and keeps them in memory until these nodes have them. That has three uses.
//!
//! A *staging* puts a blob on the disks of the nodes that are about to store its message. Only the publisher waits for
//! that, and the ranges then find the blob in place. Safety does not depend on it, because each replica
//! [checks](bifro_store::host::BlobRequest) for itself. So a staging does not wait for a node that is slow or has no
//! link. While it waits for a thin link, it repeats its offers to the other nodes. They would collect their files
//! otherwise.
//!
//! A *loan* follows a frame that names a blob to which perhaps no record refers.
//!
//! A *handover* lets a node that is being drained learn when the others have the blobs of its retained messages.

use super::message::{BlobRequest, Need, Waiter};
use super::{Context, want};
use crate::counts::{count_down, count_up};
use crate::wire::Remote;
use bifro_core::blob::{Blob, BlobId};
use bifro_core::ids::{NodeId, NodeIdx, PublisherKey, ReqId};
use bifro_core::ports::{Completion, Via};
use bifro_core::time::Instant;
use hashbrown::{HashMap, HashSet};
use litemap::LiteMap;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// The [`collector`](super::collector) keeps a file without a mark for two pauses. This leaves one of them for routing.
const REMINDER_INTERVAL: Duration = super::collector::PAUSE;
/// No offer has this token, so the answer to a reminder is ignored.
const REMINDER: u64 = 0;

#[derive(Debug)]
struct Offer {
    via: Via,
    blob: Arc<Blob>,
    purpose: Purpose,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Purpose {
    Staging(ReqId),
    Loan,
    Handover,
}

#[derive(Debug)]
struct Staging {
    id: BlobId,
    publisher: PublisherKey,
    /// The number of answers that it waits for.
    awaited: usize,
    /// The nodes that have answered.
    holders: Vec<Via>,
}

#[derive(Debug, Default)]
pub(crate) struct Offers {
    open: BTreeMap<u64, Offer>,
    last_token: u64,
    /// The number of open offers of each blob, and the size of these blobs.
    counts: HashMap<BlobId, usize>,
    bytes: u64,
    /// In the order of their messages. Those that are over stay until the next reminders.
    stagings: BTreeMap<ReqId, Staging>,
    remind_at: Instant,
    /// The answers that the handover over each link waits for. It is repeated over the next link.
    handovers: LiteMap<Via, usize>,
}

impl Offers {
    /// Bytes of the blobs that wait for other nodes.
    pub(crate) const fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Makes a blob known to its keeper here, and has it stored on `disks`. [`Completion::BlobStaged`] follows.
    pub(crate) fn stage(
        &mut self,
        cx: &mut Context,
        now: Instant,
        req: ReqId,
        blob: &Arc<Blob>,
        publisher: PublisherKey,
        disks: &[NodeId],
    ) {
        let nodes = cx.links.nodes().clone();
        let need = if disks.contains(&nodes.me) && !cx.is_short_of_space() { Need::Disk } else { Need::Memory };
        want(cx, blob.clone(), need, None, Waiter::Staging(req));
        let mut awaited = 1;
        for node in nodes.others.iter().filter(|node| node.is_well && disks.contains(&node.id)) {
            if cx.links.is_up(node.idx) {
                let offer = Offer { via: Via::To(node.idx), blob: blob.clone(), purpose: Purpose::Staging(req) };
                self.offer(cx, offer, publisher);
                awaited += 1;
            }
        }
        if self.stagings.is_empty() {
            self.remind_at = now + REMINDER_INTERVAL;
        }
        self.stagings.insert(req, Staging { id: blob.id(), publisher, awaited, holders: Vec::new() });
    }

    pub(super) fn next_timeout(&self) -> Option<Instant> {
        (!self.stagings.is_empty()).then_some(self.remind_at)
    }

    pub(super) fn handle_timeout(&mut self, cx: &mut Context, now: Instant) {
        if self.next_timeout().is_none_or(|at| at > now) {
            return;
        }
        self.remind_at = now + REMINDER_INTERVAL;
        // A staged message still waits behind the earlier ones of its publisher.
        let mut waiting = HashSet::new();
        self.stagings.retain(|_, staging| {
            waiting.extend((staging.awaited > 0).then_some(staging.publisher));
            waiting.contains(&staging.publisher)
        });
        for Staging { id, publisher, holders, .. } in self.stagings.values() {
            let offer = BlobRequest::Offer { token: REMINDER, id: *id, need: Need::Disk, publisher: *publisher };
            holders.iter().for_each(|via| cx.send_remote(*via, None, &Remote::BlobRequest(offer)));
        }
    }

    pub(super) fn lend(&mut self, cx: &mut Context, via: Via, blob: Arc<Blob>, publisher: PublisherKey) {
        self.offer(cx, Offer { via, blob, purpose: Purpose::Loan }, publisher);
    }

    /// Does nothing if the node has had its handover.
    pub(crate) fn hand_over<'a>(
        &mut self,
        cx: &mut Context,
        node: NodeIdx,
        blobs: impl Iterator<Item = &'a Arc<Blob>>,
    ) {
        let via = Via::To(node);
        if !self.handovers.contains_key(&via) {
            let first = self.last_token;
            blobs.for_each(|blob| {
                self.offer(cx, Offer { via, blob: blob.clone(), purpose: Purpose::Handover }, PublisherKey(0))
            });
            self.handovers.insert(via, (self.last_token - first) as usize);
        }
    }

    pub(crate) fn unconfirmed_handovers(&self) -> usize {
        self.handovers.values().filter(|awaited| **awaited > 0).count()
    }

    fn offer(&mut self, cx: &mut Context, offer: Offer, publisher: PublisherKey) {
        self.last_token += 1;
        let (token, id) = (self.last_token, offer.blob.id());
        let need = if offer.purpose == Purpose::Loan { Need::Memory } else { Need::Disk };
        cx.send_remote(offer.via, None, &Remote::BlobRequest(BlobRequest::Offer { token, id, need, publisher }));
        if offer.purpose != Purpose::Handover && count_up(&mut self.counts, id) == 1 {
            self.bytes += u64::from(id.bytes);
        }
        self.open.insert(token, offer);
    }

    pub(super) fn handle_taken(&mut self, cx: &mut Context, token: u64) {
        if let Some(Offer { via, purpose: Purpose::Staging(req), .. }) = self.open.get(&token)
            && let Some(staging) = self.stagings.get_mut(req)
        {
            staging.holders.push(*via);
        }
        self.end(cx, token);
    }

    /// An offer has its answer, or will get none.
    fn end(&mut self, cx: &mut Context, token: u64) {
        let Some(Offer { via, blob, purpose }) = self.open.remove(&token) else { return };
        if purpose == Purpose::Handover {
            self.handovers.entry(via).and_modify(|awaited| *awaited -= 1);
        } else if count_down(&mut self.counts, blob.id()) == 0 {
            self.bytes -= u64::from(blob.id().bytes);
        }
        if let Purpose::Staging(req) = purpose {
            self.count_answer(cx, req);
        }
    }

    pub(super) fn count_answer(&mut self, cx: &mut Context, req: ReqId) {
        let Some(staging) = self.stagings.get_mut(&req) else { return };
        staging.awaited -= 1;
        if staging.awaited == 0 {
            cx.out.complete(Completion::BlobStaged { req });
        }
    }

    /// Ends the offers over a link that has begun or ended, to dead nodes, and for the disks of slow nodes.
    pub(super) fn review(&mut self, cx: &mut Context, changed: Option<Via>) {
        let is_over = |offer: &Offer| {
            let is_staging = matches!(offer.purpose, Purpose::Staging(_));
            changed == Some(offer.via)
                || cx.links.nodes().get(offer.via.node()).is_none_or(|node| !node.is_well && is_staging)
        };
        let over = Vec::from_iter(self.open.iter().filter(|(_, offer)| is_over(offer)).map(|(token, _)| *token));
        over.into_iter().for_each(|token| self.end(cx, token));
        let is_draining = cx.links.nodes().my_duties().is_draining;
        self.handovers.retain(|via, awaited| changed != Some(*via) && (is_draining || *awaited > 0));
    }
}
