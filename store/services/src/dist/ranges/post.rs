//! Carries notes between the home shards of a range on two nodes. The notes of one turn share a message.
//!
//! ```text
//! home shard ── its link ──► shard where that link arrives ──► home shard
//! ```

use super::coalition::Replicas;
use super::notes::{Note, Reply, Report, Request};
use super::renewal::Renewal;
use crate::context::Context;
use crate::links::Peer;
use crate::wire::Remote;
use bifro_core::ids::{NodeIdx, RangeIdx, ShardId};
use bifro_core::ports::Via;
use bifro_core::time::Instant;
use litemap::LiteMap;

/// Where a request has come from.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Sender {
    pub(super) peer: Peer,
    /// The shard here where its link arrives.
    pub(super) arrival: ShardId,
}

/// A message about the routes of ranges between the shards of a node.
#[derive(Clone, Debug)]
pub enum RangeMessage {
    /// Requests for ranges of the receiver.
    Requests { sender: Sender, notes: Vec<Note<Request>> },
    /// Replies for a peer whose link arrives at the receiver.
    Replies { peer: Peer, notes: Vec<Note<Reply>> },
    /// A renewal that names ranges of the receiver. It came over the link `via`, which ends at the shard `arrival`.
    Renew { via: Via, arrival: ShardId, asked: Renewal },
    /// The answer, for a link that ends at the receiver.
    Renewed { via: Via, answer: Renewal },
    /// To all shards: the replicas of a range have changed.
    Replicas { range: RangeIdx, replicas: Replicas },
    /// To all shards: a range has a lease again.
    Leased,
}

/// The notes of this turn, by their receiver and whether they are urgent.
#[derive(Debug, Default)]
pub(super) struct Post {
    requests: LiteMap<(NodeIdx, bool), Vec<Note<Request>>>,
    replies: LiteMap<(Sender, bool), Vec<Note<Reply>>>,
    /// Each of these reports includes the earlier ones of its range, so only the last is sent.
    installed: LiteMap<RangeIdx, (NodeIdx, Request)>,
    renewals: LiteMap<NodeIdx, Renewal>,
}

impl Post {
    pub(super) fn request(&mut self, node: NodeIdx, range: RangeIdx, body: Request) {
        match body {
            Request::Watcher { report: Report::Installed { .. }, .. } => _ = self.installed.insert(range, (node, body)),
            _ => self.requests.entry((node, body.is_urgent())).or_default().push((range, body)),
        }
    }

    pub(super) fn reply(&mut self, to: Sender, range: RangeIdx, body: Reply) {
        self.replies.entry((to, body.is_urgent())).or_default().push((range, body));
    }

    pub(super) fn renewal(&mut self, node: NodeIdx) -> &mut Renewal {
        self.renewals.entry(node).or_default()
    }

    #[inline]
    pub(super) fn flush(&mut self, cx: &mut Context, now: Instant) {
        if self.renewals.len() + self.installed.len() + self.requests.len() + self.replies.len() > 0 {
            self.send_all(cx, now);
        }
    }

    fn send_all(&mut self, cx: &mut Context, now: Instant) {
        for (node, renewal) in std::mem::take(&mut self.renewals) {
            renewal.send(cx, now, node);
        }
        for (range, (node, body)) in std::mem::take(&mut self.installed) {
            self.requests.entry((node, false)).or_default().push((range, body));
        }
        for ((node, _), notes) in std::mem::take(&mut self.requests) {
            if cx.links.is_up(node) {
                cx.send_remote(Via::To(node), None, &Remote::RangeRequests(notes));
            }
        }
        for ((Sender { peer, arrival }, _), notes) in std::mem::take(&mut self.replies) {
            cx.out.send(arrival, RangeMessage::Replies { peer, notes });
        }
    }
}

/// Splits a peer's requests among the shards of their ranges. Returns false if one names no range.
pub(crate) fn route_requests(cx: &mut Context, peer: Peer, notes: Vec<Note<Request>>) -> bool {
    let mut by_shard = LiteMap::<ShardId, Vec<_>>::new();
    for (range, request) in notes {
        if range.0 >= cx.layout.ranges {
            return false;
        }
        by_shard.entry(cx.layout.home(range)).or_default().push((range, request));
    }
    let sender = Sender { peer, arrival: cx.layout.shard };
    by_shard.into_iter().for_each(|(shard, notes)| cx.out.send(shard, RangeMessage::Requests { sender, notes }));
    true
}
