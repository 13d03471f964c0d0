//! An *inquiry* finds the shared groups that have a QoS 2 publish already. Only one member of a group may get it
//! [MQTT5-4.8.2-5], and an earlier attempt may have chosen any member. So all ranges, nodes and shards are asked before
//! a retry or a repetition is offered to a group.
//!
//! A responder refuses earlier attempts from then on ([`bifro_core::origins`]), since they may still be in flight.
//!
//! A dead process cannot answer for its connections. So before such a member gets the message, the publisher's inbox
//! notes its process (`RangeServices::note_given`). If that process dies, its group counts as served.
//! If the sender has no range, it remembers by itself which nodes with such members it has asked.

use super::event::Awaited;
use super::exactly_once::Exchange;
use super::message::Peer;
use super::nodes::Open;
use super::pending::{Pending, Waiter};
use super::{Caller, Driver, Effect, NodeRequest, Router, ServiceRequest};
use crate::mutation::Mutation;
use bifro_core::delivered::content_of;
use bifro_core::ids::{RangeIdx, ReqId};
use bifro_core::inquiry::{Groups, Inquiry};
use bifro_core::message::MessageView;
use bifro_core::ports::{Given, InboxRequest};

impl Router {
    /// Whether it is known which groups have a message. If not, an inquiry begins and counts its `requests`. It begins
    /// and ends only when the publish `is_at_rest`, with no request open, because it fences off all earlier offers.
    pub(super) fn knows_groups(
        &mut self,
        id: ReqId,
        view: &MessageView<'_>,
        is_at_rest: bool,
        requests: &mut usize,
        driver: &mut impl Driver,
    ) -> bool {
        let Some(Pending { exchange: Some(exchange), .. }) = self.pending.get_mut(&id) else { return true };
        if matches!(exchange.groups, Groups::Known(_)) || Mutation::SkipInquiry.is_planted() {
            return true;
        }
        if !is_at_rest || exchange.groups.finish() {
            return is_at_rest;
        }
        self.metrics.publishes_inquired.add(1);
        exchange.origin.attempt = driver.next_id().0;
        exchange.groups =
            Groups::asking(self.nodes.values().map(|node| node.nonce).chain([self.settings.nonce]).collect());
        let given = exchange.given.clone();

        let inquiry = Inquiry { origin: exchange.origin, content: content_of(view.topic, view.payload) };
        self.add_given(id, &given, driver);
        let mut parts = 0;
        for range in (0..driver.cluster().inbox_ranges).map(RangeIdx) {
            self.ask(ServiceRequest::Inbox(range, InboxRequest::Inquire(inquiry.origin)), Awaited::Part(id), driver);
            parts += 1;
        }
        for node in self.live_nodes() {
            parts += u32::from(self.ask_node(node, NodeRequest::Inquire(&inquiry), Open::Inquiry(id), driver));
        }
        self.add_parts(id, parts);
        self.inquire_on_shards(id, &inquiry, driver);
        *requests += parts as usize;
        false
    }

    /// Another node asks. It gets its reply when all shards have answered.
    pub(super) fn inquire_for_node(&mut self, caller: Caller, inquiry: &Inquiry, driver: &mut impl Driver) {
        let mut exchange = Exchange::new(inquiry.origin, false);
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
        self.add_given(id, given, driver);
        self.found(id, groups, driver);
    }

    /// Counts the groups as served whose member is on a dead node. If that node returns, the member may have a gap.
    fn add_given(&mut self, id: ReqId, given: &[Given], driver: &mut impl Driver) {
        let Some(Pending { exchange: Some(exchange), kept, .. }) = self.pending.get_mut(&id) else { return };
        for &given in given {
            if exchange.groups.add_given(given)
                && let Some(node) = driver.node_with(given.nonce)
            {
                driver.apply(Effect::Miss(node, kept.as_ref().map(|(tenant, _)| (*tenant, given.group))));
            }
        }
    }

    /// A range, node or shard has answered.
    pub(super) fn found(&mut self, id: ReqId, groups: &[u64], driver: &mut impl Driver) {
        if let Some(exchange) = self.exchange(id) {
            exchange.groups.add_found(groups);
        }
        self.part_done(id, Ok(()), driver);
    }

    /// A node has not answered, so the inquiry must begin again.
    pub(super) fn inquiry_failed(&mut self, id: ReqId, driver: &mut impl Driver) {
        if let Some(exchange) = self.exchange(id) {
            exchange.groups.abandon();
        }
        self.part_done(id, Ok(()), driver);
    }
}
