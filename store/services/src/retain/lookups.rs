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
use bifro_core::ports::{Completion, PortError, RetainWrite, RetainedMessage, Via};
use bifro_core::roles::Roles;
use bifro_core::time::Instant;
use bifro_core::traffic::Service;
use bifro_core::version::LinkVersion;
use bifro_range::retain::{Replica, Version};
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

/// How long a lookup waits for a reachable retain node. Publishers give up at about the same time.
const RETAIN_NODE_TIMEOUT: Duration = Duration::from_secs(5);

/// An operation requested by a client of this shard.
#[derive(Debug)]
pub(super) enum Operation {
    /// Set or clear a message.
    Set(RetainWrite),
    /// Find the messages that match a filter.
    Find(Arc<str>),
}

#[derive(Debug)]
struct Lookup {
    tenant: TenantIdx,
    operation: Operation,
    found: Vec<RetainedMessage>,
}

/// The open lookups of this shard.
#[derive(Debug, Default)]
pub(super) struct Lookups {
    /// With the node that was asked.
    sent: BTreeMap<ReqId, (NodeIdx, Lookup)>,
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
        operation: Operation,
    ) {
        self.waiting.push_back((now + RETAIN_NODE_TIMEOUT, req, Lookup { tenant, operation, found: Vec::new() }));
        self.send_waiting(cx, now);
    }

    /// Sends the lookups that have no retain node yet, if one is reachable.
    pub(super) fn send_waiting(&mut self, cx: &mut Context, now: Instant) {
        while let Some(node) = self.waiting.front().and_then(|(_, _, lookup)| choose_retain_node(cx, lookup.tenant))
            && let Some((_, ReqId(req), lookup)) = self.waiting.pop_front()
        {
            let message = match &lookup.operation {
                Operation::Set(RetainWrite { retained, lost_at, .. }) => {
                    let retained = RetainedMessage { message: retained.message.unloaded(), ..retained.clone() };
                    let replica = Replica { retained, version: Version::OLDEST }.encode(now);
                    match lost_at.filter(|_| cx.links.version(node) >= LinkVersion::V0_6) {
                        Some(at) => Remote::SetLateWill { req, replica, lost_for_us: now.since(at).as_micros() as u64 },
                        None => Remote::SetRetained { req, replica },
                    }
                }
                Operation::Find(filter) => Remote::FindRetained { req, filter: filter.to_string() },
            };
            cx.send_remote(Via::To(node), Some(lookup.tenant), &message);
            self.sent.insert(ReqId(req), (node, lookup));
        }
    }

    /// The link to a node has ended. Its lookups go to another retain node.
    pub(super) fn fail_over(&mut self, cx: &mut Context, now: Instant, node: NodeIdx) {
        for (req, (_, lookup)) in self.sent.extract_if(.., |_, (asked, _)| *asked == node) {
            self.waiting.push_back((now + RETAIN_NODE_TIMEOUT, req, Lookup { found: Vec::new(), ..lookup }));
        }
        self.send_waiting(cx, now);
    }

    pub(super) fn next_timeout(&self) -> Option<Instant> {
        self.waiting.front().map(|(deadline, ..)| *deadline)
    }

    pub(super) fn handle_timeout(&mut self, cx: &mut Context, now: Instant) {
        while let Some((_, req, lookup)) = self.waiting.pop_front_if(|(deadline, ..)| *deadline <= now) {
            match lookup.operation {
                Operation::Set(_) => {
                    cx.out.complete(Completion::RetainSet { req, result: Err(PortError::Unavailable) });
                }
                Operation::Find(filter) => {
                    let detail =
                        "retained messages were not delivered: no node that stores them (roles.retain) can be reached";
                    let event = Event::of(EventKind::MatchRetainError, None, detail).on(&filter);
                    cx.out.complete(Completion::Event(event));
                    cx.out.complete(if cx.links.any_has_role(Roles::RETAIN) {
                        Completion::RetainedUnavailable { req }
                    } else {
                        Completion::Retained { req, messages: Vec::new(), rest: None }
                    });
                }
            }
        }
    }

    /// Returns false if the answer is invalid.
    pub(super) fn receive_answer(&mut self, cx: &mut Context, now: Instant, node: NodeIdx, answer: Remote) -> bool {
        match answer {
            Remote::RetainedSet { req, is_refused } => {
                let result = if is_refused { Err(PortError::QuotaExceeded) } else { Ok(()) };
                self.finish_set(cx, node, ReqId(req), result);
            }
            Remote::WillOutdated { req } => self.finish_set(cx, node, ReqId(req), Err(PortError::NotOwner)),
            Remote::FoundRetained { req, more, replicas } => {
                let Some(lookup) = self.sent_to(node, ReqId(req)) else { return true };
                for replica in &replicas {
                    let Ok(replica) = Replica::decode(replica, now) else { return false };
                    lookup.found.push(replica.retained);
                }
                if let Some(key) = more {
                    cx.send_remote(Via::To(node), None, &Remote::FindOn { key });
                } else if let Some((_, lookup)) = self.sent.remove(&ReqId(req)) {
                    cx.out.complete(Completion::Retained { req: ReqId(req), messages: lookup.found, rest: None });
                }
            }
            _ => return false,
        }
        true
    }

    fn finish_set(&mut self, cx: &mut Context, node: NodeIdx, req: ReqId, result: Result<(), PortError>) {
        if self.sent_to(node, req).is_some() {
            self.sent.remove(&req);
            cx.out.complete(Completion::RetainSet { req, result });
        }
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
