//! Notes what a node misses while it is declared dead, so that only its affected clients are disconnected.
//!
//! Its routes stay for its grace. Each shard notes the filters among them that a QoS 1 or 2 message matches, and the
//! client ids that connect meanwhile. It *reports* them first thing on every new link, until the node confirms that.
//!
//! A shard that has routed such messages does not wait when the node returns. It *passes the node over*: it goes by the
//! old routes until the links are up. All this is exact only if the old routes were complete, which only their own node
//! can know ([`copies`]).

mod copies;

pub(crate) use copies::Copies;

use super::context::Context;
use super::dist::FromExporter;
use super::links::NodeList;
use super::wire::Remote;
use crate::small::extract;
use bifro_core::absence::{Missed, Names, client_name};
use bifro_core::client::ClientInfo;
use bifro_core::ids::NodeIdx;
use bifro_core::nodes::{Node, Nodes};
use bifro_core::ports::Via;
use bifro_core::time::Instant;
use bifro_core::timing::ROUTE_LEASE_OVER;
use bifro_core::wire;
use litemap::LiteMap;
use std::sync::Arc;
use std::time::Duration;

wire!(
    /// A [`Note`] on the wire. Times are microseconds by the sender's clock.
    #[derive(Clone, Debug, PartialEq, Eq)]
    pub(crate) struct Report {
        pub(crate) sent_at: u64,
        pub(crate) filters: Option<Vec<u64>>,
        pub(crate) missed_at: u64,
        pub(crate) clients: Option<Vec<u64>>,
        pub(crate) passed_until: Option<u64>,
    }
);

/// A report on its way to all shards of the node that was absent.
#[derive(Clone, Debug)]
pub struct Reported {
    pub(super) by: NodeIdx,
    pub(super) missed: Arc<Missed>,
    pub(super) passed_until: Option<Instant>,
}

impl Report {
    /// Its time on the way makes everything seem later, which is safe.
    pub(super) fn arrive(self, cx: &Context, now: Instant, by: NodeIdx) -> Reported {
        let here = |at| cx.lease_clock.convert(Instant::from_micros(at), Instant::from_micros(self.sent_at), now);
        let missed = Missed { filters: self.filters, until: here(self.missed_at).min(now), clients: self.clients };
        Reported {
            by,
            missed: Arc::new(missed),
            passed_until: self.passed_until.map(|at| here(at).min(now + ROUTE_LEASE_OVER)),
        }
    }
}

/// What this shard has done without a node.
#[derive(Debug, Default)]
struct Note {
    filters: Names,
    /// When the last filter was matched.
    missed_at: Instant,
    clients: Names,
    /// Until then, messages have gone or will go by the node's old routes.
    passed_until: Option<Instant>,
    /// Reports over the current link that have no answer.
    unconfirmed: u32,
}

/// The nodes that are absent, and the notes that are not confirmed yet.
#[derive(Debug, Default)]
pub(crate) struct Absences {
    /// Each node with the time at which its routes are dropped.
    absent: LiteMap<NodeIdx, (Node, Instant)>,
    notes: LiteMap<NodeIdx, Note>,
}

impl Absences {
    pub(crate) fn set_nodes(&mut self, now: Instant, before: &Nodes, nodes: &Nodes) {
        // Other shards may learn of a death later, and rely on the routes until their leases are over.
        let after = |grace: Duration| now + grace.max(ROUTE_LEASE_OVER);
        for node in &before.others {
            self.absent.insert(node.idx, (*node, after(nodes.grace)));
        }
        self.absent.retain(|node, _| nodes.get(*node).is_none());
        for (_, (_, until)) in self.absent.iter_mut().filter(|(_, (node, _))| nodes.has_ended(node.id)) {
            *until = after(Duration::ZERO).min(*until);
        }
    }

    /// The nodes in their grace.
    pub(crate) fn nodes(&self) -> impl Iterator<Item = &Node> {
        self.absent.values().map(|(node, _)| node)
    }

    /// A message has missed the subscribers of a filter on a node, or of unknown filters.
    pub(crate) fn note_filter(&mut self, cx: &mut Context, now: Instant, node: NodeIdx, name: Option<u64>) {
        if !self.absent.contains_key(&node) && cx.links.nodes().get(node).is_none() {
            return;
        }
        let note = self.notes.entry(node).or_default();
        note.missed_at = now;
        match name {
            Some(name) => cx.metrics.missed_overflows.add(note.filters.insert(name).into()),
            None => note.filters = Names::ALL,
        }
        if cx.links.is_up(node) {
            self.report(cx, now, node);
        }
    }

    /// A client has connected here. Other nodes may count an `unsynced` node as dead already.
    pub(crate) fn note_client(&mut self, cx: &Context, client: &ClientInfo, unsynced: &[NodeIdx]) {
        for &node in self.absent.keys().chain(unsynced) {
            let overflows =
                self.notes.entry(node).or_default().clients.insert(client_name(&client.tenant, &client.client_id));
            cx.metrics.missed_overflows.add(overflows.into());
        }
    }

    /// Returns false if the node's grace is over.
    pub(crate) fn pass_over(&mut self, now: Instant, node: NodeIdx) -> bool {
        let is_kept = self.absent.contains_key(&node);
        if is_kept {
            self.notes.entry(node).or_default().passed_until = Some(now + ROUTE_LEASE_OVER);
        }
        is_kept
    }

    pub(crate) fn link_up(&mut self, cx: &mut Context, now: Instant, node: NodeIdx) {
        self.notes.entry(node).and_modify(|note| note.unconfirmed = 0);
        self.report(cx, now, node);
    }

    fn report(&mut self, cx: &mut Context, now: Instant, node: NodeIdx) {
        let Some(note) = self.notes.get_mut(&node) else {
            return;
        };
        note.unconfirmed += 1;
        let report = Report {
            sent_at: now.as_micros(),
            filters: note.filters.list(),
            missed_at: note.missed_at.as_micros(),
            clients: note.clients.list(),
            passed_until: note.passed_until.map(Instant::as_micros),
        };
        cx.send_remote(Via::To(node), None, &Remote::FromExporter(FromExporter::Missed(report)));
    }

    pub(crate) fn confirm(&mut self, node: NodeIdx) {
        match self.notes.get_mut(&node) {
            Some(note) if note.unconfirmed > 1 => note.unconfirmed -= 1,
            _ => _ = self.notes.remove(&node),
        }
    }

    pub(crate) fn next_timeout(&self) -> Option<Instant> {
        self.absent.values().map(|(_, until)| *until).min()
    }

    /// Returns the nodes whose routes are to be dropped now.
    pub(crate) fn handle_timeout(&mut self, now: Instant, is_synced: impl Fn(NodeIdx) -> bool) -> NodeList {
        self.notes.retain(|&node, note| note.unconfirmed > 0 || !is_synced(node));
        let over = NodeList::from_iter(
            extract(&mut self.absent, |_, (_, until)| *until <= now).into_iter().map(|(node, _)| node),
        );
        for &node in &over {
            // Most such nodes never return, so their notes must be small.
            let note = self.notes.entry(node).or_default();
            note.clients = Names::ALL;
            if !note.filters.is_empty() {
                note.filters = Names::ALL;
            }
        }
        over
    }
}
