//! Tracks which nodes still read their standbys or fetch routes. They would need longer to take a range over.

use super::Notice;
use crate::context::Context;
use crate::dist::DistService;
use crate::wire::Remote;
use bifro_core::ids::NodeId;
use bifro_core::ports::Via;
use bifro_core::time::Instant;
use bifro_core::timing::PLACEMENT_INTERVAL;
use bifro_store::host::Host;
use litemap::LiteMap;
use std::time::Duration;

/// A node counts as cold for this long after its report. Each run of its balancer reports, and one report may be late.
const COLD_REPORT_LASTS: Duration = PLACEMENT_INTERVAL.saturating_mul(3);

/// The nodes that have reported that they are cold, and when their reports lapse.
#[derive(Debug, Default)]
pub(super) struct ColdNodes(LiteMap<NodeId, Instant>);

impl ColdNodes {
    pub(super) fn handle_report(&mut self, now: Instant, node: NodeId) {
        self.0.retain(|_, until| now < *until);
        self.0.insert(node, now + COLD_REPORT_LASTS);
    }

    pub(super) fn contains(&self, now: Instant, node: NodeId) -> bool {
        self.0.get(&node).is_some_and(|until| now < *until)
    }
}

/// Tells the other nodes if this shard reads standbys or fetches routes. One that stops wants no range either.
pub(super) fn report(cx: &mut Context, dist: &mut DistService, is_stopping: bool) {
    let is_fetching = dist.ranges(cx).is_some_and(|ranges| ranges.is_fetching());
    if is_stopping || is_fetching || cx.host.as_ref().is_some_and(Host::is_warming) {
        for node in cx.links.up() {
            cx.send_remote(Via::To(node), None, &Remote::Notice(Notice::Cold));
            if is_stopping {
                cx.send_remote(Via::To(node), None, &Remote::Notice(Notice::Stops));
            }
        }
    }
}
