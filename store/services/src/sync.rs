//! The full sync over a link that has just come up: the client ids for which the other node is responsible.
//!
//! The other node knows nothing of this shard, or what it knows may be wrong. The sync goes in small steps, so that
//! turns stay short. It lists what existed when the link came up. Later changes are sent as they happen.

use super::context::Context;
use super::dict::DictService;
use bifro_core::ids::{NodeIdx, Slot};
use bifro_core::time::Instant;
use std::collections::VecDeque;
use std::vec::IntoIter;

/// Client ids in one step. Few in tests, so that other events come between the steps.
const STEP: usize = if cfg!(test) { 2 } else { 1_000 };

/// The state that has not been sent to one node yet.
#[derive(Debug)]
struct Backlog {
    node: NodeIdx,
    /// Connections whose client ids the node is responsible for.
    conns: IntoIter<Slot>,
}

/// The syncs in progress, at most one for each node. They take turns.
#[derive(Debug, Default)]
pub(crate) struct Syncs(VecDeque<Backlog>);

impl Syncs {
    pub(crate) fn start(&mut self, cx: &mut Context, node: NodeIdx, dict: &DictService) {
        self.cancel(node);
        self.0.push_back(Backlog { node, conns: dict.registered_at(node).into_iter() });
        self.step(cx, dict);
    }

    pub(crate) fn cancel(&mut self, node: NodeIdx) {
        self.0.retain(|backlog| backlog.node != node);
    }

    /// Due immediately while a sync is in progress.
    pub(crate) fn next_timeout(&self) -> Option<Instant> {
        (!self.0.is_empty()).then(Instant::default)
    }

    pub(crate) fn step(&mut self, cx: &mut Context, dict: &DictService) {
        let Some(mut backlog) = self.0.pop_front() else { return };
        backlog.conns.by_ref().take(STEP).for_each(|conn| dict.resend(cx, backlog.node, conn));
        if backlog.conns.len() == 0 {
            dict.finish_sync(cx, backlog.node);
        } else {
            self.0.push_back(backlog);
        }
    }

    pub(crate) fn validate(&self, cx: &Context) {
        assert!(self.0.iter().all(|backlog| cx.links.is_up(backlog.node)), "a sync ends with its link");
    }
}
