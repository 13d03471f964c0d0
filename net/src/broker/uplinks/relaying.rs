//! The relay of release 0.3, for two live nodes that cannot reach each other. It is used only if one of the three nodes
//! is older than [`LinkVersion::RELAYS`]. Otherwise the third node forwards the datagrams of a full link.
//!
//! A shard that lacks a link asks its connected nodes in turn to act as a relay. A relay forwards envelopes while it
//! has both links, and sends `Close` otherwise. The broker treats a relayed path like any other: it begins with a full
//! sync, and ends when either link ends. A direct link replaces it as soon as one is up. Its version is
//! [`LinkVersion::ENVELOPES`], as in 0.3.

use super::envelope::{Envelope, Hop, Kind};
use super::{Carrier, Uplinks, node_of};
use crate::broker::Broker;
use crate::links::{Blocks, Lane, LinkId, LinkVersion, Transport, next_message};
use bifro_core::ids::{NodeId, NodeIdx, ShardId};
use bifro_core::ports::Via;
use bifro_core::time::{Instant, earlier};
use bytes::{Buf, Bytes};
use std::time::Duration;

/// How long a path is down before a relay is requested, and the interval between requests. A failed node is declared
/// dead in about the same time.
pub(super) const REQUEST_INTERVAL: Duration = Duration::from_secs(1);

/// A path between two other nodes that this shard relays. When one link ends, the node on the other link must be
/// notified. Otherwise it would rely on stale state for longer than the links' idle timeout.
#[derive(Debug)]
pub(super) struct RelayedPath {
    /// The path to the requesting shard, and its node's id and nonce.
    requester: (Via, (NodeId, u64)),
    shard: ShardId,
    /// The destination node: its index, id and nonce.
    peer: (NodeIdx, (NodeId, u64)),
    session: u32,
}

impl RelayedPath {
    /// Whether an envelope that `sender` has sent over `via` belongs to this path.
    fn carries(&self, via: Via, sender: (NodeId, u64), envelope: Envelope) -> bool {
        let ends = match via {
            Via::From(..) => (sender, envelope.peer),
            Via::To(_) => (envelope.peer, sender),
        };
        (self.requester.1, self.peer.1) == ends && (self.shard, self.session) == (envelope.shard, envelope.session)
    }
}

impl<T: Transport> Uplinks<T> {
    /// When the next relay request is due.
    pub(super) fn next_relay(&self) -> Option<Instant> {
        let missed = self.dials.iter().filter(|(node, _)| !self.carriers.contains_key(&Via::To(**node)));
        missed.map(|(_, dial)| dial.relay_at).min()
    }

    /// Requests relays to the nodes that have been unreachable for long enough.
    pub(super) fn request_relays(&mut self, now: Instant) {
        let missed = self
            .dials
            .iter()
            .filter(|(node, dial)| dial.relay_at <= now && !self.carriers.contains_key(&Via::To(**node)));
        for node in missed.map(|(&node, _)| node).collect::<Vec<_>>() {
            let carriers = self.carriers.iter().filter_map(|(via, carrier)| match (via, carrier) {
                (Via::To(other), &Carrier::Link(link)) if *other != node => Some((*other, link)),
                _ => None,
            });
            let mut links: Vec<_> = carriers.collect();
            links.sort_unstable();
            self.last_session = self.last_session.wrapping_add(1);
            let session = self.last_session;
            let asked = links.get(session as usize % links.len().max(1)).map(|&(_, link)| (link, session));
            if let Some(dial) = self.dials.get_mut(&node) {
                (dial.relay, dial.relay_at) = (asked, now + REQUEST_INTERVAL);
            }
            if let Some((link, _)) = asked {
                self.send_envelope(link, Via::To(node), Kind::Open, session, &[]);
            }
        }
    }

    /// Sends a batch. Returns false if the caller must keep it and try again later. A relayed path has one lane.
    pub(super) fn send(&mut self, via: Via, lane: Lane, batch: &Bytes) -> bool {
        match self.carriers.get(&via) {
            None => false,
            Some(&Carrier::Link(link)) => self.links.send_run(link, lane, batch).is_ok(),
            Some(&Carrier::Relay { over, session }) => self.send_envelope(over, via, Kind::Data, session, batch),
        }
    }

    /// Sends `Close` to the peer of a relayed path.
    pub(super) fn send_close(&mut self, via: Via) {
        if let Some(&Carrier::Relay { over, session }) = self.carriers.get(&via) {
            self.send_envelope(over, via, Kind::Close, session, &[]);
        }
    }

    /// Sends an envelope for the peer of `via` to the relay on link `over`.
    fn send_envelope(&mut self, over: LinkId, via: Via, kind: Kind, session: u32, batch: &[u8]) -> bool {
        let shard = match via {
            Via::To(_) => self.me.shard,
            Via::From(_, shard) => shard,
        };
        let Some(peer) = self.nodes.get(node_of(via)).map(|node| (node.id, node.nonce)) else { return false };
        let envelope = Envelope { hop: Hop::First, kind, shard, session, peer };
        self.links.send(over, Lane::Bulk, &envelope.seal(batch)).is_ok()
    }

    /// Handles the first envelope of `run` and puts the rest back at the front of the queue.
    pub(super) fn handle_envelope(
        &mut self,
        link: LinkId,
        via: Via,
        mut run: Bytes,
        broker: &mut Broker,
        work_max: usize,
    ) {
        let Some(bytes) = next_message(&mut run) else { return };
        if !run.is_empty() {
            self.put_back(link, Lane::Bulk, run);
        }
        let Some((envelope, header)) = Envelope::open(&bytes) else {
            tracing::error!(
                ?via,
                "another node sent an unreadable relayed frame, so the link is closed: check that the versions of the \
                 nodes are compatible"
            );
            return self.close_link(link, "a frame cannot be read", broker);
        };
        let batch = bytes.slice(header..);
        match envelope.hop {
            // Without an answer, the requester tries the next node later. Its own dial succeeds meanwhile.
            Hop::First if envelope.kind == Kind::Open && self.are_ends_current(via, envelope, broker) => {}
            Hop::First => self.forward(link, via, envelope, &batch),
            Hop::Second => self.take(link, via, envelope, batch, broker, work_max),
        }
    }

    /// Whether both ends of a requested path can have a full link through this node.
    fn are_ends_current(&self, via: Via, envelope: Envelope, broker: &Broker) -> bool {
        let is_current = |via| broker.remotes.link_version(via) >= LinkVersion::RELAYS;
        is_current(via)
            && self.nodes.find(envelope.peer.0, envelope.peer.1).is_some_and(|node| is_current(Via::To(node.idx)))
    }

    /// Forwards an envelope. If there is no link to its destination or the queue is full, the path ends: what follows
    /// a missing batch must not arrive. The sender gets `Close`, and the other end does when it sends next.
    fn forward(&mut self, link: LinkId, via: Via, envelope: Envelope, batch: &[u8]) {
        let sender = self.nodes.get(node_of(via)).map(|node| (node.id, node.nonce));
        let is_forwarded = sender.is_some_and(|sender| self.try_forward(via, sender, envelope, batch));
        if let Some(sender) = sender.filter(|_| !is_forwarded || envelope.kind == Kind::Close) {
            self.relayed.retain(|relayed| !relayed.carries(via, sender, envelope));
        }
        if !is_forwarded && envelope.kind != Kind::Close {
            let close = Envelope { hop: Hop::Second, kind: Kind::Close, ..envelope };
            // If even that cannot be sent, the next batch gets the same answer.
            let _ = self.links.send(link, Lane::Bulk, &close.seal(&[]));
        }
    }

    /// Queues an envelope for its destination, and tracks the path that it opens. Returns false if it is dropped.
    fn try_forward(&mut self, via: Via, sender: (NodeId, u64), envelope: Envelope, batch: &[u8]) -> bool {
        let Envelope { kind, shard, session, peer, .. } = envelope;
        if kind == Kind::Data && !self.relayed.iter().any(|relayed| relayed.carries(via, sender, envelope)) {
            return false;
        }
        let Some(node) = self.nodes.find(peer.0, peer.1).map(|node| node.idx) else { return false };
        let path = match via {
            Via::From(..) => Via::To(node),
            Via::To(_) => Via::From(node, shard),
        };
        let Some(&Carrier::Link(over)) = self.carriers.get(&path) else { return false };
        let passed = Envelope { hop: Hop::Second, peer: sender, ..envelope }.seal(batch);
        let is_sent = self.links.send(over, Lane::Bulk, &passed).is_ok();
        if is_sent && kind == Kind::Open && matches!(via, Via::From(..)) {
            self.relayed.push(RelayedPath { requester: (via, sender), shard, peer: (node, peer), session });
        }
        is_sent
    }

    /// Closes the relayed paths that used an ended link, and notifies their remaining ends.
    pub(super) fn stop_relaying(&mut self, ended: Via) {
        let is_ended = |relayed: &mut RelayedPath| relayed.requester.0 == ended || Via::To(relayed.peer.0) == ended;
        for relayed in self.relayed.extract_if(.., is_ended).collect::<Vec<_>>() {
            let (to, from) = if relayed.requester.0 == ended {
                (Via::To(relayed.peer.0), relayed.requester.1)
            } else {
                (relayed.requester.0, relayed.peer.1)
            };
            let Some(&Carrier::Link(link)) = self.carriers.get(&to) else { continue };
            let (shard, session) = (relayed.shard, relayed.session);
            let close = Envelope { hop: Hop::Second, kind: Kind::Close, shard, session, peer: from };
            // If the queue is full the path still ends, only later.
            let _ = self.links.send(link, Lane::Bulk, &close.seal(&[]));
        }
    }

    /// Handles an envelope that was relayed to this node.
    fn take(
        &mut self,
        link: LinkId,
        via: Via,
        envelope: Envelope,
        mut batch: Bytes,
        broker: &mut Broker,
        work_max: usize,
    ) {
        let Some(peer) = self.nodes.find(envelope.peer.0, envelope.peer.1).map(|node| node.idx) else { return };
        let Envelope { kind, shard, session, .. } = envelope;
        let path = match via {
            Via::From(..) => Via::From(peer, shard),
            Via::To(_) => Via::To(peer),
        };
        let carrier = Carrier::Relay { over: link, session };
        match kind {
            Kind::Open if matches!(path, Via::From(..)) => {
                self.open_path(path, carrier, LinkVersion::ENVELOPES, broker);
                self.send_envelope(link, path, Kind::Opened, session, &[]);
            }
            Kind::Opened if self.is_requested(path, shard, (link, session)) => {
                tracing::info!(node = %envelope.peer.0, "a node cannot be reached directly, so another node relays its traffic");
                self.open_path(path, carrier, LinkVersion::ENVELOPES, broker);
            }
            Kind::Close if self.is_requested(path, shard, (link, session)) => self.try_next_relay(path, broker.now),
            Kind::Close if self.carriers.get(&path) == Some(&carrier) => self.path_ended(path, broker),
            Kind::Data if self.carriers.get(&path) == Some(&carrier) => {
                match broker.receive_batch(path, &batch, work_max) {
                    Some(taken) => batch.advance(taken),
                    None => return self.close_path(path, "a frame cannot be read", broker),
                }
                if !batch.is_empty() {
                    let mut rest = Blocks::default();
                    rest.push(&envelope.seal(&batch));
                    rest.hand_over(|run| {
                        self.put_back(link, Lane::Bulk, run.clone());
                        true
                    });
                }
            }
            // It belongs to a path that has ended.
            Kind::Open | Kind::Opened | Kind::Close | Kind::Data => {}
        }
    }

    /// Whether this is the relay request that the shard is waiting on.
    fn is_requested(&self, path: Via, shard: ShardId, request: (LinkId, u32)) -> bool {
        let Via::To(node) = path else { return false };
        let dial = self.dials.get(&node);
        shard == self.me.shard
            && dial.is_some_and(|dial| dial.relay == Some(request))
            && !self.carriers.contains_key(&path)
    }

    /// Schedules a request to the next node after one has refused to relay.
    fn try_next_relay(&mut self, path: Via, now: Instant) {
        if let Some(dial) = self.dials.get_mut(&node_of(path)) {
            dial.relay = None;
            // A short delay avoids a busy loop when no node can relay.
            dial.relay_at = now + REQUEST_INTERVAL / 10;
            self.dials_due_at = earlier(self.dials_due_at, Some(dial.relay_at));
        }
    }
}

#[cfg(test)]
mod tests;
