//! An *inquiry* finds the shared groups that have a QoS 2 publish already. Only one member of a group may get it
//! [MQTT5-4.8.2-5], and an earlier attempt may have chosen any member. So all ranges, nodes and shards are asked before
//! a retry or a repetition is offered to a group.
//!
//! A responder refuses earlier attempts from then on ([`bifro_core::origins`]), since they may still be in flight.
//!
//! A dead process cannot answer for its connections. So before such a member gets the message, the publisher's inbox
//! notes its process ([`bifro_core::ports::Inbox::note_given`]). If that process dies, its group counts as served.

use super::event::Awaited;
use super::exactly_once::Exchange;
use super::message::Peer;
use super::nodes::Open;
use super::pending::{Pending, Waiter};
use super::routing::LocalConns;
use super::{Caller, Driver, NodeRequest, Router, ServiceRequest};
use crate::broker::Mutation;
use bifro_core::delivered::content_of;
use bifro_core::ids::{RangeIdx, ReqId};
use bifro_core::inquiry::{Groups, Inquiry};
use bifro_core::message::MessageView;
use bifro_core::ports::Given;

impl Router {
    /// Counts a new attempt of an exchange. Returns true if that needs an inquiry first, which then begins.
    pub(super) fn begin_inquiry(
        &mut self,
        id: ReqId,
        view: &MessageView<'_>,
        local: LocalConns,
        driver: &mut impl Driver,
    ) -> bool {
        let Some(Pending { exchange: Some(exchange), retry: Some(retry), .. }) = self.pending.get_mut(&id) else {
            return false;
        };
        exchange.origin.attempt = driver.next_id().0;
        if matches!(exchange.groups, Groups::Known(_)) || Mutation::SkipInquiry.is_planted() {
            return false;
        }
        self.metrics.publishes_inquired.add(1);
        exchange.groups =
            Groups::asking(self.nodes.values().map(|node| node.nonce).chain([self.settings.nonce]).collect());
        // The publish is routed afterwards, to the same receivers. Later ones wait for it.
        retry.local = local;
        self.retries.reserve(driver.now(), id, retry);

        let inquiry = Inquiry { origin: exchange.origin, content: content_of(view.topic, view.payload) };
        let mut parts = 0;
        for range in (0..driver.cluster().inbox_ranges).map(RangeIdx) {
            self.ask(ServiceRequest::Inquire { range, origin: inquiry.origin }, Awaited::Part(id), driver);
            parts += 1;
        }
        for node in self.live_nodes() {
            parts += u32::from(self.ask_node(node, NodeRequest::Inquire(&inquiry), Open::Inquiry(id), driver));
        }
        self.add_parts(id, parts);
        self.inquire_on_shards(id, &inquiry, driver);
        true
    }

    /// Another node asks. It gets its reply when all shards have answered.
    pub(super) fn inquire_for_node(&mut self, caller: Caller, inquiry: &Inquiry, driver: &mut impl Driver) {
        let mut exchange = Exchange::forwarded(inquiry.origin);
        exchange.groups = Groups::asking(Vec::new());
        let id = self.enter(Waiter::Node(caller), Some(exchange), driver);
        self.inquire_on_shards(id, inquiry, driver);
        self.part_done(id, Ok(()), driver);
    }

    fn inquire_on_shards(&mut self, id: ReqId, inquiry: &Inquiry, driver: &mut impl Driver) {
        self.ask_other_shards(Some(id), || Peer::Inquire { inquiry: *inquiry, publish: id }, driver);
        let groups = self.delivered.inquire(driver.now(), inquiry);
        if let Some(exchange) = self.exchange(id) {
            exchange.groups.add_found(&groups);
        }
    }

    /// A range has answered.
    pub(super) fn range_found(&mut self, req: ReqId, groups: &[u64], given: &[Given], driver: &mut impl Driver) {
        let Some(Awaited::Part(id)) = self.requests.remove(&req) else { return };
        if let Some(exchange) = self.exchange(id) {
            exchange.groups.add_given(given);
        }
        self.found(id, groups, driver);
    }

    /// A range, node or shard has answered.
    pub(super) fn found(&mut self, id: ReqId, groups: &[u64], driver: &mut impl Driver) {
        if let Some(exchange) = self.exchange(id) {
            exchange.groups.add_found(groups);
        }
        self.part_done(id, Ok(()), driver);
    }

    /// All parts of an exchange are done. Returns true if they were its inquiry; then it is queued to be routed.
    pub(super) fn finish_inquiry(&mut self, id: ReqId, driver: &impl Driver) -> bool {
        let Some(pending) = self.pending.get_mut(&id) else { return false };
        // The inquiry of another node has no retry, and nothing to route.
        let Pending { exchange: Some(exchange), retry: Some(_), failed: None, .. } = pending else { return false };
        let was_inquiry = exchange.groups.finish();
        if was_inquiry {
            self.retries.requeue(driver.now(), id, pending);
        }
        was_inquiry
    }
}
