//! How a node without retained messages sets and finds them: it asks a retain node.
//!
//! Each shard asks over its own link. A node stays with one retain node while that retain node is alive, and different
//! nodes choose different ones. If the link ends before the answer, the next retain node is asked. A search then starts
//! over, and a message is set again, as a publisher without an answer would do. Results come in chunks, one at a time.

use crate::context::Context;
use crate::wire::Remote;
use bifro_core::event::{Event, EventKind};
use bifro_core::ids::{NodeIdx, ReqId, TenantIdx, keyed_hash};
use bifro_core::nodes::Node;
use bifro_core::ports::{Completion, Flush, PortError, RetainAnswer, RetainRequest, RetainedMessage, Via};
use bifro_core::roles::Roles;
use bifro_core::time::Instant;
use bifro_core::traffic::Service;
use hashbrown::HashMap;
use std::collections::VecDeque;
use std::time::Duration;

/// How long a lookup waits for a reachable retain node. Publishers give up at about the same time.
const RETAIN_NODE_TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Debug)]
struct Lookup {
    tenant: TenantIdx,
    request: RetainRequest,
    found: Vec<RetainedMessage>,
}

/// The open lookups of this shard.
#[derive(Debug, Default)]
pub(super) struct Lookups {
    /// With the node that was asked.
    sent: HashMap<ReqId, (NodeIdx, Lookup)>,
    /// While no retain node is reachable. Each with the time at which it fails, the earliest first.
    waiting: VecDeque<(Instant, ReqId, Lookup)>,
}

impl Lookups {
    /// Asks a retain node, now or as soon as one is reachable.
    pub(super) fn start(
        &mut self,
        cx: &mut Context,
        now: Instant,
        req: ReqId,
        tenant: TenantIdx,
        mut request: RetainRequest,
    ) {
        match &mut request {
            RetainRequest::Set(write) => {
                write.retained.message = write.retained.message.unloaded();
                write.flush = Flush::Awaited;
            }
            // The session has come from a retain node. A remote lookup cannot begin in the middle.
            RetainRequest::Find { rest, .. } => *rest = None,
        }
        self.waiting.push_back((now + RETAIN_NODE_TIMEOUT, req, Lookup { tenant, request, found: Vec::new() }));
        self.send_waiting(cx, now);
    }

    /// Sends the lookups that have no retain node yet, if one is reachable.
    pub(super) fn send_waiting(&mut self, cx: &mut Context, now: Instant) {
        while let Some(node) = self.waiting.front().and_then(|(_, _, lookup)| choose_retain_node(cx, lookup.tenant))
            && let Some((_, req, lookup)) = self.waiting.pop_front()
        {
            let message = Remote::RetainRequest { req, request: lookup.request.clone() };
            cx.send_remote_at(now, Via::To(node), Some(lookup.tenant), &message);
            self.sent.insert(req, (node, lookup));
        }
    }

    /// The link to a node has ended. Its lookups go to another retain node.
    pub(super) fn fail_over(&mut self, cx: &mut Context, now: Instant, node: NodeIdx) {
        let mut failed = Vec::from_iter(self.sent.extract_if(|_, (asked, _)| *asked == node));
        bifro_core::sort::by_key(&mut failed, |(req, _)| *req);
        for (req, (_, lookup)) in failed {
            self.waiting.push_back((now + RETAIN_NODE_TIMEOUT, req, Lookup { found: Vec::new(), ..lookup }));
        }
        self.send_waiting(cx, now);
    }

    pub(super) fn next_timeout(&self) -> Option<Instant> {
        self.waiting.front().map(|(deadline, ..)| *deadline)
    }

    pub(super) fn handle_timeout(&mut self, cx: &mut Context, now: Instant) {
        while let Some((_, req, lookup)) = self.waiting.pop_front_if(|(deadline, ..)| *deadline <= now) {
            let answer = match lookup.request {
                RetainRequest::Set(_) => RetainAnswer::Set(Err(PortError::Unavailable)),
                RetainRequest::Find { filter, .. } => {
                    let detail =
                        "retained messages were not delivered: no node that stores them (roles.retain) can be reached";
                    let event = Event::of(EventKind::MatchRetainError, None, detail).on(&filter);
                    cx.out.complete(Completion::Event(event));
                    if cx.links.any_has_role(Roles::RETAIN) {
                        RetainAnswer::Unavailable
                    } else {
                        RetainAnswer::Found { messages: Vec::new(), rest: None }
                    }
                }
            };
            cx.out.complete(Completion::Retain(req, answer));
        }
    }

    /// Keeps the first messages of a result, and asks for the next ones.
    pub(super) fn receive_chunk(
        &mut self,
        cx: &mut Context,
        node: NodeIdx,
        req: ReqId,
        key: u64,
        messages: Vec<RetainedMessage>,
    ) {
        if let Some(lookup) = self.sent_to(node, req) {
            lookup.found.extend(messages);
            cx.send_remote(Via::To(node), None, &Remote::FindOn { key });
        }
    }

    pub(super) fn receive_answer(&mut self, cx: &mut Context, node: NodeIdx, req: ReqId, mut answer: RetainAnswer) {
        let Some(lookup) = self.sent_to(node, req) else { return };
        if let RetainAnswer::Found { messages, .. } = &mut answer {
            messages.splice(..0, lookup.found.drain(..));
        }
        self.sent.remove(&req);
        cx.out.complete(Completion::Retain(req, answer));
    }

    fn sent_to(&mut self, node: NodeIdx, req: ReqId) -> Option<&mut Lookup> {
        self.sent.get_mut(&req).filter(|(asked, _)| *asked == node).map(|(_, lookup)| lookup)
    }

    pub(super) fn validate(&self, links: &crate::links::Links) {
        assert!(self.sent.values().all(|(node, _)| links.is_up(*node)), "a lookup fails over when its link ends");
    }

    #[cfg(test)]
    pub(super) fn is_empty(&self) -> bool {
        self.sent.is_empty() && self.waiting.is_empty()
    }
}

/// The best reachable retain node. Health counts most, because an impaired node refuses to set messages. Next comes the
/// group that a traffic rule names, then not being drained.
fn choose_retain_node(cx: &Context, tenant: TenantIdx) -> Option<NodeIdx> {
    let nodes = cx.links.nodes();
    let group = nodes.group_for(Service::Retain, &cx.tenants.get(tenant)?.name, nodes.me.0);
    let rank = |node: &&Node| {
        let is_in_group = group.is_some_and(|group| nodes.traffic.is_of(node.id, group));
        let weight = keyed_hash(nodes.me.0, &[&node.id.0.to_le_bytes()]);
        (node.is_well, is_in_group, node.duties.takes_on(Roles::RETAIN), weight, node.idx)
    };
    let is_reachable = |node: &&Node| node.duties.roles.has(Roles::RETAIN) && cx.links.is_up(node.idx);
    nodes.others.iter().filter(is_reachable).max_by_key(rank).map(|node| node.idx)
}
