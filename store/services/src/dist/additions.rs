//! Adds and removes routes. An addition completes when its owner and all other nodes have confirmed it.

use super::{DistMessage, DistService, FromExporter, key_of, owner_of, remove_here};
use crate::context::Context;
use crate::links::{NodeList, Peer};
use crate::mutation::Mutation;
use crate::token_of;
use crate::wire::Remote;
use bifro_core::ids::{NodeIdx, RangeIdx, ReqId, Slot};
use bifro_core::ports::{PortError, Receiver, Via};
use bifro_range::dist::Route;
use slab::Slab;

/// The party that waits for a route to be added.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Requester {
    /// The driver of this shard.
    Driver(ReqId),
    /// An inbox of this shard.
    Inbox { range: RangeIdx, inbox: Slot, subscription: u32 },
    /// A step of the copy of a range's routes.
    Copy { range: RangeIdx, step: u32 },
    /// A shard of another node, over its link of this generation.
    Peer { peer: Peer, generation: u32, token: Option<u32> },
}

/// A completed addition, which the caller must pass on to the requester.
#[derive(Debug)]
pub(crate) struct Added {
    pub(crate) requester: Requester,
    pub(crate) result: Result<(), PortError>,
}

/// A route that is being added.
#[derive(Debug)]
pub(super) struct Addition {
    requester: Requester,
    route: Route,
    awaited_nodes: NodeList,
    /// The answer of the owner.
    result: Option<Result<(), PortError>>,
}

impl Addition {
    fn is_complete(&self) -> bool {
        self.result.is_some() && self.awaited_nodes.is_empty()
    }
}

/// The routes that a shard is adding, by token.
#[derive(Debug, Default)]
pub(super) struct Additions(Slab<Addition>);

impl Additions {
    /// Sends a route to its owner.
    pub(super) fn begin(&mut self, cx: &mut Context, requester: Requester, route: Route) -> &mut Addition {
        let token = self.next_token();
        let is_admitted = matches!(requester, Requester::Copy { .. });
        cx.out.send(owner_of(&cx.layout, &route), DistMessage::AddRoute { token, route: route.clone(), is_admitted });
        let addition = Addition { requester, route, awaited_nodes: NodeList::new(), result: None };
        self.0.vacant_entry().insert(addition)
    }

    fn next_token(&self) -> u32 {
        token_of(self.0.vacant_key())
    }

    pub(super) fn describe(&self) -> String {
        format!("additions {}, first {:?}", self.0.len(), self.0.iter().take(4).collect::<Vec<_>>())
    }
}

impl DistService {
    /// Adds a route of this node, here and on the other nodes.
    pub(crate) fn add_route(&mut self, cx: &mut Context, requester: Requester, route: Route) {
        self.change_range(cx, &route, true);
        let mut awaited_nodes = NodeList::new();
        if cx.links.is_clustered() && (self.ranges.is_none() || !matches!(route.receiver, Receiver::Inbox { .. })) {
            self.exports.add(cx, self.additions.next_token(), &route);
            if !cx.is_planted(Mutation::SubscribeAlone) {
                awaited_nodes = self.lease_holders(cx);
            }
        }
        self.additions.begin(cx, requester, route).awaited_nodes = awaited_nodes;
    }

    fn change_range(&mut self, cx: &mut Context, route: &Route, is_added: bool) {
        if let Receiver::Inbox { range, .. } = route.receiver
            && let Some(mut ranges) = self.ranges(cx)
        {
            ranges.change(range, route, is_added);
        }
    }

    /// Adds a route of a peer to its section.
    pub(crate) fn import_route(&mut self, cx: &mut Context, peer: Peer, token: Option<u32>, route: Route) {
        self.additions.begin(cx, Requester::Peer { peer, generation: cx.links.generation(peer), token }, route);
    }

    /// Removes a route of this node, here and on the other nodes.
    pub(crate) fn remove_route(&mut self, cx: &mut Context, route: &Route) {
        remove_here(cx, route.clone());
        self.change_range(cx, route, false);
        self.exports.remove(cx, route);
    }

    pub(crate) fn is_adding(&self) -> bool {
        !self.additions.0.is_empty()
    }

    /// Nodes that may assume that they have all routes of this shard.
    fn lease_holders(&self, cx: &Context) -> NodeList {
        cx.links.not_lapsed().into_iter().chain(self.grants.dead_holders()).collect()
    }

    /// The tokens of the additions that wait for one of these nodes.
    pub(crate) fn waiting_for(&self, nodes: &[NodeIdx]) -> Vec<u32> {
        let waits = |addition: &Addition| addition.awaited_nodes.iter().any(|node| nodes.contains(node));
        self.additions.0.iter().filter(|(_, addition)| waits(addition)).map(|(key, _)| token_of(key)).collect()
    }

    /// Resends the additions that a node has not confirmed, over its new link. Returns the tokens of routes that were
    /// removed meanwhile, which need no confirmation.
    pub(crate) fn resend_additions(&self, cx: &mut Context, node: NodeIdx) -> Vec<u32> {
        let mut removed = Vec::new();
        for token in self.waiting_for(&[node]) {
            let route = &self.additions.0[token as usize].route;
            if self.exports.contains(cx, &key_of(route)) {
                let message =
                    Remote::FromExporter(FromExporter::Add { token: Some(token), route: route.filter.clone(), nth: 0 });
                cx.send_remote(Via::To(node), Some(route.tenant), &message);
            } else {
                removed.push(token);
            }
        }
        removed
    }

    /// Stops waiting for `nodes` to confirm an addition. Returns the addition if it is now complete.
    #[must_use]
    pub(crate) fn stop_waiting(&mut self, cx: &mut Context, token: u32, nodes: &[NodeIdx]) -> Option<Added> {
        self.additions.0.get_mut(token as usize)?.awaited_nodes.retain(|node| !nodes.contains(node));
        self.try_complete(cx, token)
    }

    pub(super) fn owner_answered(
        &mut self,
        cx: &mut Context,
        token: u32,
        result: Result<(), PortError>,
    ) -> Option<Added> {
        self.additions.0.get_mut(token as usize)?.result = Some(result);
        self.try_complete(cx, token)
    }

    fn try_complete(&mut self, cx: &mut Context, token: u32) -> Option<Added> {
        let result = self.additions.0.get(token as usize).filter(|addition| addition.is_complete())?.result?;
        let Addition { requester, route, .. } = self.additions.0.remove(token as usize);
        if result.is_err() {
            // Other nodes may have accepted the route. The removal follows the addition on the same links.
            self.remove_route(cx, &route);
        }
        Some(Added { requester, result })
    }

    pub(super) fn validate_additions(&self, cx: &Context) {
        for (_, addition) in &self.additions.0 {
            assert!(!addition.is_complete(), "{addition:?} waits for nothing");
            let holders = self.lease_holders(cx);
            let may_answer = |node| holders.contains(node);
            assert!(addition.awaited_nodes.iter().all(may_answer), "{addition:?} waits for a node without a lease");
        }
    }
}
