//! What a shard knows of the other nodes, and what it does when it loses contact with them.
//!
//! | file | job |
//! |---|---|
//! | [`receiving`] | passes each frame from another node to the router, the services or a part below |
//! | [`clocks`] | agrees with the other nodes on the date |
//! | [`gaps`] | disconnects the subscribers who have missed messages while this node was taken for dead |
//! | [`stale`] | distrusts old input after a pause |

mod clocks;
mod gaps;
pub(crate) mod receiving;
pub(crate) mod stale;

use crate::hub::Hub;
use crate::publish::Event;
use bifro_core::ids::NodeId;
use bifro_core::nodes::{Node, Nodes};
use bifro_core::pause::Pause;
use bifro_core::ports::Via;
use bifro_mqtt::reason::Reason;
use bifro_transport::links::LinkVersion;
use std::sync::Arc;

/// One shard's view of the cluster.
pub(crate) struct Cluster {
    /// The nodes, and which tenants each one serves.
    pub(crate) nodes: Arc<Nodes>,
    pub(crate) clocks: clocks::Clocks,
    pub(crate) gaps: gaps::Gaps,
    pub(crate) stale: stale::Stale,
}

impl Cluster {
    pub(crate) fn alone() -> Self {
        let (clocks, gaps, stale) = Default::default();
        Self { nodes: Arc::new(Nodes::alone(NodeId(0))), clocks, gaps, stale }
    }

    /// Nodes have come or gone, or their duties have changed.
    pub(crate) fn set_nodes(&mut self, hub: &mut Hub, nodes: &Arc<Nodes>) {
        let now = hub.clients.now;
        let is_noted = |node: &Node| hub.services.ask().pass_over(now, node.idx);
        self.gaps.set_nodes(now, &self.nodes, nodes, hub.router.routed(), is_noted);
        self.nodes = nodes.clone();
        for via in hub.remotes.set_nodes(nodes) {
            hub.route(Event::LinkDown(via));
        }
        hub.services.ask().set_nodes(now, nodes);
        hub.update_delays();
        hub.route(Event::Nodes(nodes));
        // The services know by now that this node is alone, so wills are left to the leaders of their ranges.
        if !nodes.state.works() {
            hub.clients.close_all(0..hub.clients.conns.bound(), Reason::SERVER_BUSY);
        }
    }

    pub(crate) fn link_up(&mut self, hub: &mut Hub, via: Via, version: LinkVersion) {
        let is_alive = hub.remotes.link_up(via, version);
        if !is_alive {
            return;
        }
        match via {
            Via::To(node) => {
                self.gaps.report(hub.clients.now, &mut hub.remotes, node);
                self.clocks.compare_now();
            }
            // It replaces any earlier link from that shard.
            Via::From(..) => hub.route(Event::LinkDown(via)),
        }
        hub.clients.metrics.links.add(1);
        hub.services.ask().link_up(hub.clients.now, via, version);
    }

    /// The shard has stood still.
    pub(crate) fn handle_pause(&mut self, hub: &mut Hub, pause: Pause) {
        hub.services.ask().handle_pause(pause);
        self.gaps.handle_pause(pause, &self.nodes);
        if pause.is_long() {
            hub.router.handle_pause(pause.ended_at);
        }
        if pause.may_be_long() && !self.nodes.others.is_empty() {
            self.stale.handle_pause(pause, &mut hub.clients);
        }
    }
}

pub(crate) fn link_down(hub: &mut Hub, via: Via) {
    hub.remotes.link_down(via);
    hub.clients.metrics.links.sub(1);
    hub.services.ask().link_down(hub.clients.now, via);
    hub.route(Event::LinkDown(via));
}
