//! QoS 2 for connections without an inbox. No range notes what they have received, so their shard does
//! ([`bifro_core::delivered`]) until the exchange is over.

use super::message::Peer;
use super::nodes::Open;
use super::pending::Waiter;
use super::{Caller, Driver, NodeRequest, Router};
use crate::mutation::Mutation;
use bifro_core::delivered::Over;
use bifro_core::ids::{NodeIdx, ReqId};
use bifro_core::message::MessageView;
use bifro_core::ports::{Attached, Origin};

impl Router {
    /// Notes that this shard's connections get a publish. Returns false if they have it already.
    #[inline]
    pub(super) fn note_delivery(&mut self, origin: Option<&Origin>, view: &MessageView<'_>) -> bool {
        let Some(origin) = origin else { return true };
        let is_new = self.delivered.take(origin, view.topic, view.payload);
        let dropped = self.delivered.take_dropped();
        self.metrics.delivered_dropped.add(dropped);
        is_new || Mutation::DeliverRepetitions.is_planted()
    }

    /// Deletes notes on all shards of this node. `publish` waits for that.
    pub(super) fn forget_on_shards(&mut self, over: &Over, publish: Option<ReqId>, driver: &mut impl Driver) {
        self.delivered.forget(driver.now(), over);
        self.ask_other_shards(publish, || Peer::Forget { over: Box::new(over.clone()), publish }, driver);
    }

    /// Deletes notes on another node. Returns false if the node is gone, and its notes with it.
    pub(super) fn forget_on_node(
        &mut self,
        node: NodeIdx,
        over: &Over,
        publish: Option<ReqId>,
        driver: &mut impl Driver,
    ) -> bool {
        self.ask_node(node, NodeRequest::Forget(over), Open::Forget(publish, Box::new(over.clone())), driver)
    }

    /// Another node wants notes deleted. It gets its reply when all shards have done so.
    pub(super) fn forget_for_node(&mut self, caller: Caller, over: &Over, driver: &mut impl Driver) {
        let id = self.enter(Waiter::Node(caller), None, driver);
        self.forget_on_shards(over, Some(id), driver);
        self.part_done(id, Ok(()), driver);
    }

    /// A session is resumed. Its previous node may have died before it had all notes deleted, so that is repeated.
    /// Nobody waits for it: the client's new publishes follow over the same links.
    pub(super) fn forget_received(&mut self, attached: &Attached, driver: &mut impl Driver) {
        if !attached.durable || !driver.cluster().is_replicated {
            return;
        }
        let Some(over) = Over::noted(attached) else { return };
        self.forget_on_shards(&over, None, driver);
        for node in self.live_nodes() {
            self.forget_on_node(node, &over, None, driver);
        }
    }
}
