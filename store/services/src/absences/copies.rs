//! Whether the other nodes had all routes of this shard while they went on without it.
//!
//! A copy lacks a route if the node has never finished it, or if a SUBACK did not wait for the node. Its reports then
//! say too little, and every subscriber of this shard may have missed a message. A report and the news of a lack come
//! over different links, in any order. So both are kept until the copy is complete and all reports are in.

use crate::context::Context;
use bifro_core::absence::Missed;
use bifro_core::ids::NodeIdx;
use bifro_core::ports::Completion;
use bifro_core::time::{Instant, earlier};
use bifro_core::timing::ROUTE_LEASE_OVER;
use litemap::LiteMap;
use std::sync::Arc;

#[derive(Debug)]
struct Copy {
    lacks_since: Option<Instant>,
    /// The node has relied on the copy without a lease until then.
    used_until: Option<Instant>,
    /// When the current link has completed the copy.
    completed_at: Option<Instant>,
}

impl Default for Copy {
    fn default() -> Self {
        Self { lacks_since: Some(Instant::default()), used_until: None, completed_at: None }
    }
}

impl Copy {
    fn check(&mut self, cx: &mut Context, now: Instant) {
        if let Some(until) = self.used_until.filter(|until| self.lacks_since.is_some_and(|since| since <= *until)) {
            cx.out.complete(Completion::Missed(Arc::new(Missed { filters: None, until, clients: Some(Vec::new()) })));
            self.used_until.take_if(|until| *until < now);
        }
    }
}

/// The copy that each other node has of this shard's routes.
#[derive(Debug, Default)]
pub(crate) struct Copies(LiteMap<NodeIdx, Copy>);

impl Copies {
    /// A subscription does not wait for these nodes.
    pub(crate) fn skip(&mut self, cx: &mut Context, now: Instant, is_skipped: impl Fn(NodeIdx) -> bool) {
        for (_, copy) in self.0.iter_mut().filter(|(node, _)| is_skipped(**node)) {
            (copy.lacks_since, copy.completed_at) = (earlier(copy.lacks_since, Some(now)), None);
            copy.check(cx, now);
        }
    }

    /// The node has dropped its copy, or has never finished it.
    pub(crate) fn begin_anew(&mut self, cx: &mut Context, now: Instant, node: NodeIdx) {
        let copy = self.0.entry(node).or_default();
        if copy.lacks_since.replace(Instant::default()) != Some(Instant::default()) {
            copy.check(cx, now);
        }
    }

    pub(crate) fn note_use(&mut self, cx: &mut Context, now: Instant, node: NodeIdx, until: Instant) {
        let copy = self.0.entry(node).or_default();
        copy.used_until = copy.used_until.max(Some(until));
        copy.check(cx, now);
    }

    /// None when a link begins.
    pub(crate) fn set_completed(&mut self, node: NodeIdx, at: Option<Instant>) {
        self.0.entry(node).or_default().completed_at = at;
    }

    pub(crate) fn remove_node(&mut self, node: NodeIdx) {
        self.0.remove(&node);
    }

    /// Forgets the past of complete copies. A node that is synced by younger leases has sent all its reports.
    pub(crate) fn settle(&mut self, now: Instant, is_synced: impl Fn(NodeIdx) -> bool) {
        for (&node, copy) in &mut self.0 {
            if copy.completed_at.is_some_and(|at| at + ROUTE_LEASE_OVER <= now) && is_synced(node) {
                copy.lacks_since = None;
                copy.used_until.take_if(|until| *until < now);
            }
        }
    }
}
