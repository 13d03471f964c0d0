//! The receiving side of a [comparison](super::anti_entropy).
//!
//! The shard where the link arrives passes digests and offers on to their ranges. It answers a step when every shard
//! has confirmed it: messages between two shards keep their order, so all answers to the step have been sent by then.

use super::{Offer, Progress, ReplicaAnswer, RetainMessage};
use crate::context::Context;
use crate::links::Peer;
use crate::wire::Remote;
use bifro_core::ids::{RangeIdx, ShardId, TenantIdx};
use bifro_core::roles::Roles;
use bifro_range::retain::Digests;
use litemap::LiteMap;

#[derive(Debug)]
struct OpenStep {
    /// Tells it from a step of the peer's previous link.
    id: u64,
    /// Shards that have not confirmed it.
    awaited: u16,
}

/// The steps that this shard has not answered, at most one for each peer.
#[derive(Debug, Default)]
pub(super) struct Steps {
    open: LiteMap<Peer, OpenStep>,
    last: u64,
}

impl Steps {
    pub(super) fn begin(&mut self, cx: &mut Context, peer: Peer) {
        self.last += 1;
        self.open.insert(peer, OpenStep { id: self.last, awaited: cx.layout.shards });
        report(cx, peer, Progress::Step(self.last));
    }

    pub(super) fn confirm(&mut self, cx: &mut Context, peer: Peer, id: u64) {
        let Some(step) = self.open.get_mut(&peer).filter(|step| step.id == id) else { return };
        step.awaited -= 1;
        if step.awaited == 0 {
            self.open.remove(&peer);
            cx.send_remote(peer.via(), None, &Remote::ReplicaAnswer(ReplicaAnswer::StepAnswered));
        }
    }

    pub(super) fn remove_peer(&mut self, peer: Peer) {
        self.open.remove(&peer);
    }

    #[cfg(test)]
    pub(super) fn is_empty(&self) -> bool {
        self.open.is_empty()
    }
}

/// Tells all shards how far a peer has come. Each learns it after the peer's messages for its ranges.
pub(super) fn report(cx: &mut Context, peer: Peer, progress: Progress) {
    for shard in (0..cx.layout.shards).map(ShardId) {
        cx.out.send(shard, RetainMessage::Progress { peer, progress });
    }
}

/// Passes a peer's digests to the range of the same number. Returns false if they are invalid.
pub(super) fn compare_digests(cx: &mut Context, peer: Peer, theirs: u16, digests: Vec<u64>) -> bool {
    let Ok(digests) = digests.try_into().map(Digests) else { return false };
    let range = RangeIdx(theirs % cx.layout.ranges);
    let generation = cx.links.generation(peer);
    cx.out.send_to_range(range, RetainMessage::Compare { peer, generation, range, theirs, digests });
    true
}

/// Passes a peer's offers to the ranges of their topics.
pub(super) fn compare_offers(cx: &mut Context, peer: Peer, tenant: TenantIdx, offers: Vec<Offer>) {
    let Some(tenant) = cx.tenants.get(tenant).filter(|_| cx.links.has_role(Roles::RETAIN)) else { return };
    let mut by_range: LiteMap<_, Vec<_>> = LiteMap::new();
    for offer in offers {
        by_range.entry(cx.layout.range_of(tenant, &offer.0)).or_default().push(offer);
    }
    for (range, offers) in by_range {
        cx.out.send_to_range(range, RetainMessage::Offered { peer, range, tenant: tenant.idx, offers });
    }
}
