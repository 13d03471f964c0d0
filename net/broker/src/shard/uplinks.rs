//! Keeps one link up from this shard to each other live node, and accepts the links of their shards. Shard i dials
//! shard i of the other node, modulo the number of shards there.
//!
//! The broker sees *paths* ([`Via`]). A path runs over a link, which finds a relay by itself if it needs one.
//!
//! What arrives waits in one queue for its share of a turn. Only [`Lane::Urgent`] is handled at once, so that
//! heartbeats, votes and leases are on time however long that queue is.

use super::TURN_WORK;
use crate::broker::Broker;
use bifro_core::ids::NodeIdx;
use bifro_core::nodes::{Node, Nodes};
use bifro_core::ports::Via;
use bifro_core::time::{Instant, earlier};
use bifro_core::timing::REDIAL_MAX;
use bifro_transport::links::{Hello, Lane, LinkEvent, LinkId, LinkVersion, Links, Transport};
use bytes::Buf;
use litemap::LiteMap;
use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

/// Delay before a link is dialled again. It doubles with each failure, up to the maximum.
const REDIAL_MIN: Duration = Duration::from_millis(50);

/// Bytes of messages that may wait here. More stay in QUIC, whose flow control slows the sender.
const ARRIVED_BYTES: usize = 1 << 20;

/// Queued bytes at which a node counts as behind. Connections that send more than their share then wait.
const NODE_BEHIND_BYTES: usize = 1 << 20;

/// A warning is logged after this many failed dials in a row.
const FAILURES_REPORTED: u32 = 2;

/// Why a link is refused from a node that is new, or was taken for dead.
const UNKNOWN_NODE: &str = "this node does not know the other node yet";

/// The state of this shard's outgoing link to a node.
#[derive(Debug)]
struct Dial {
    /// Set from the dial until the link ends.
    link: Option<LinkId>,
    /// When to dial again if there is no link.
    at: Instant,
    delay: Duration,
    /// Failed dials in a row.
    failures: u32,
}

/// Keeps the links of one shard up, and passes frames between them and its [`Broker`].
pub struct Uplinks<T> {
    links: T,
    me: Hello,
    nodes: Arc<Nodes>,
    dials: LiteMap<NodeIdx, Dial>,
    /// No dial is due before this. It spares most turns a look at every node.
    dials_due_at: Option<Instant>,
    /// The path of each link that is up.
    paths: LiteMap<LinkId, Via>,
    /// The reverse of `paths`.
    carriers: LiteMap<Via, LinkId>,
    events: Vec<LinkEvent>,
    /// Events that wait for their turn, in order. The first may be the rest of a batch.
    arrived: VecDeque<LinkEvent>,
    /// Bytes of the messages in `arrived`.
    arrived_bytes: usize,
    is_readable: bool,
}

impl<T: Transport> Uplinks<T> {
    /// Starts without links. `me` is the hello that `links` sends to other nodes.
    pub fn new(links: T, me: Hello) -> Self {
        Self {
            links,
            me,
            nodes: Arc::new(Nodes::alone(me.node)),
            dials: LiteMap::new(),
            dials_due_at: None,
            paths: LiteMap::new(),
            carriers: LiteMap::new(),
            events: Vec::new(),
            arrived: VecDeque::new(),
            arrived_bytes: 0,
            is_readable: true,
        }
    }

    /// The transport of the links.
    pub const fn transport(&self) -> &T {
        &self.links
    }

    /// The transport of the links.
    pub const fn transport_mut(&mut self) -> &mut T {
        &mut self.links
    }

    /// The transport has received something.
    pub const fn set_readable(&mut self) {
        self.is_readable = true;
    }

    /// When the next turn is due even if nothing arrives.
    pub fn next_timeout(&self) -> Option<Instant> {
        earlier(self.dials_due_at, self.links.next_timeout())
    }

    fn next_dial(&self) -> Option<Instant> {
        self.dials.values().filter(|dial| dial.link.is_none()).map(|dial| dial.at).min()
    }

    /// Whether there is something to do at once.
    pub fn has_more(&self) -> bool {
        self.is_readable || !self.arrived.is_empty() || self.links.has_more()
    }

    /// Adopts the broker's view of which nodes are alive. Call it after each command.
    pub fn follow_nodes(&mut self, broker: &mut Broker) {
        if Arc::ptr_eq(&self.nodes, &broker.cluster.nodes) {
            return;
        }
        let nodes = broker.cluster.nodes.clone();
        self.nodes = nodes.clone();
        self.links.set_nodes(&nodes.others);
        let gone = self.carriers.keys().copied().filter(|via| nodes.get(via.node()).is_none());
        for via in gone.collect::<Vec<_>>() {
            self.close_path(via, "this node considers the other node dead", broker);
        }
        let (links, now) = (&mut self.links, broker.now());
        self.dials.retain(|&node, dial| {
            let is_alive = nodes.get(node).is_some();
            if let (false, Some(link)) = (is_alive, dial.link) {
                links.close(now, link, "this node considers the other node dead");
            }
            is_alive
        });
        for node in &nodes.others {
            self.dials.entry(node.idx).or_insert(Dial { link: None, at: now, delay: REDIAL_MIN, failures: 0 });
        }
        self.dials_due_at = self.next_dial();
    }

    /// Passes what has arrived to the broker, and dials missing links. Returns true if there was anything to do.
    pub fn turn(&mut self, broker: &mut Broker) -> bool {
        if !self.has_more() && self.next_timeout().is_none_or(|at| at > broker.now()) {
            return false;
        }
        self.is_readable = false;
        self.links.hold(self.arrived_bytes > ARRIVED_BYTES);
        self.links.read(broker.now(), &mut self.events);
        let mut events = std::mem::take(&mut self.events);
        events.drain(..).for_each(|event| self.admit(event, broker));
        self.events = events;
        // Other nodes get half as much work as local clients had, and at least half a turn.
        let work_max = broker.work() + TURN_WORK.max(broker.work()) / 2;
        while broker.work() < work_max
            && let Some(event) = self.arrived.pop_front()
        {
            self.handle(event, broker, work_max);
        }
        if self.dials_due_at.is_some_and(|at| at <= broker.now()) {
            self.dial(broker.now());
            self.dials_due_at = self.next_dial();
        }
        true
    }

    /// Hands what this turn has for other nodes to the links.
    pub fn flush(&mut self, broker: &mut Broker) {
        let now = broker.now();
        broker.hub.remotes.flush(now, |via, lane, bytes| {
            self.carriers.get(&via).is_some_and(|&link| self.links.send_run(link, lane, bytes).is_ok())
        });
        self.links.transmit(now);
        let counters = self.links.counters();
        broker.metrics().link_sent_bytes.set(counters.bytes_sent);
        broker.metrics().link_received_bytes.set(counters.bytes_received);
        broker.metrics().link_sent_datagrams.set(counters.datagrams_sent);
        broker.metrics().link_sent_datagram_bytes.set(counters.datagram_bytes_sent);
        broker.metrics().link_forwarded_bytes.set(counters.bytes_forwarded);
        broker.metrics().links_relayed.set(counters.shards_relayed);
    }

    /// Queues an event, or handles it if it is urgent. Nothing overtakes the beginning of its own link.
    fn admit(&mut self, event: LinkEvent, broker: &mut Broker) {
        if let LinkEvent::Messages { link, lane, run } = &event {
            self.arrived_bytes += run.len();
            if *lane == Lane::Urgent && self.paths.contains_key(link) {
                return self.handle(event, broker, usize::MAX);
            }
        }
        self.arrived.push_back(event);
    }

    fn handle(&mut self, event: LinkEvent, broker: &mut Broker, work_max: usize) {
        match event {
            LinkEvent::Up { link, peer, dialled: true, version } => self.dialled(link, &peer, version, broker),
            LinkEvent::Up { link, peer, dialled: false, version } => match self.nodes.find(peer.node, peer.nonce) {
                Some(node) => self.open(link, Via::From(node.idx, peer.shard), version, broker),
                // The peer will dial again, and by then membership should know it.
                None => self.links.close(broker.now(), link, UNKNOWN_NODE),
            },
            LinkEvent::Messages { link, lane, mut run } => {
                self.arrived_bytes -= run.len();
                let Some(&via) = self.paths.get(&link) else { return };
                let taken = match lane {
                    Lane::Control => broker.receive_batch(via, &run, work_max),
                    Lane::Bulk | Lane::Urgent => broker.receive_services(via, lane, &run),
                };
                let Some(taken) = taken else {
                    tracing::error!(
                        ?via,
                        "another node sent an unreadable frame, so the link is closed: check that the versions of the \
                         nodes are compatible"
                    );
                    return self.close_link(link, "a frame cannot be read", broker);
                };
                run.advance(taken);
                if !run.is_empty() {
                    // The rest waits for the next turn.
                    self.arrived_bytes += run.len();
                    self.arrived.push_front(LinkEvent::Messages { link, lane, run });
                }
            }
            LinkEvent::Down { link, reason, was_up } => {
                let node = self.paths.get(&link).map(|&via| via.node());
                tracing::debug!(?node, %reason, "a link has ended");
                if !was_up {
                    self.report_failure(link, &reason);
                }
                self.link_ended(link, broker);
            }
        }
    }

    /// Counts a failed dial. A live node that cannot be dialled needs an operator.
    fn report_failure(&mut self, link: LinkId, reason: &str) {
        let Some((&idx, dial)) = self.dials.iter_mut().find(|(_, dial)| dial.link == Some(link)) else { return };
        dial.failures = failures_after(dial.failures, reason);
        let node = self.nodes.get(idx).filter(|node| dial.failures == FAILURES_REPORTED && node.shards > 0);
        if let Some(node) = node
            && let Some(endpoint) = node.endpoint(self.me.shard.0 % node.shards)
        {
            tracing::warn!(
                node = %node.id,
                %endpoint,
                %reason,
                "a node is alive, but its shard cannot be reached: unless the reason names the secret or a \
                 certificate, open the UDP ports that follow the port of cluster.bind, one for each shard. Publishers \
                 wait for that node, unless a third node relays their messages"
            );
        }
    }

    /// A dial has succeeded. Keeps the link if the expected process answered.
    fn dialled(&mut self, link: LinkId, peer: &Hello, version: LinkVersion, broker: &mut Broker) {
        let dial = self.dials.iter_mut().find(|(_, dial)| dial.link == Some(link));
        let Some((&idx, dial)) = dial else {
            return self.links.close(broker.now(), link, "the link is no longer needed");
        };
        let expected = self.nodes.get(idx).is_some_and(|node| (node.id, node.nonce) == (peer.node, peer.nonce));
        if expected {
            (dial.delay, dial.failures) = (REDIAL_MIN, 0);
            self.open(link, Via::To(idx), version, broker);
        } else {
            self.close_link(link, "the process at this address is not the expected node", broker);
        }
    }

    /// Opens a path. If it has another link, that is closed first.
    fn open(&mut self, link: LinkId, via: Via, version: LinkVersion, broker: &mut Broker) {
        self.close_path(via, "there is a newer link", broker);
        self.paths.insert(link, via);
        self.carriers.insert(via, link);
        broker.link_up(via, version);
    }

    /// Closes a path and notifies the other end.
    fn close_path(&mut self, via: Via, reason: &str, broker: &mut Broker) {
        if let Some(&link) = self.carriers.get(&via) {
            self.close_link(link, reason, broker);
        }
    }

    fn close_link(&mut self, link: LinkId, reason: &str, broker: &mut Broker) {
        self.links.close(broker.now(), link, reason);
        self.link_ended(link, broker);
    }

    /// A link has ended, and with it its path. Schedules the next dial.
    fn link_ended(&mut self, link: LinkId, broker: &mut Broker) {
        if let Some(via) = self.paths.remove(&link) {
            self.carriers.remove(&via);
            broker.link_down(via);
        }
        if let Some((_, dial)) = self.dials.iter_mut().find(|(_, dial)| dial.link == Some(link)) {
            dial.link = None;
            dial.at = broker.now() + dial.delay;
            self.dials_due_at = earlier(self.dials_due_at, Some(dial.at));
            dial.delay = (dial.delay * 2).min(REDIAL_MAX);
        }
    }

    fn dial(&mut self, now: Instant) {
        for (&idx, dial) in &mut self.dials {
            if dial.link.is_some() || dial.at > now {
                continue;
            }
            let node = self.nodes.get(idx).filter(|node| node.shards > 0);
            let endpoint = node.and_then(|node: &Node| node.endpoint(self.me.shard.0 % node.shards));
            match endpoint {
                Some(endpoint) => dial.link = Some(self.links.dial(now, endpoint)),
                None => dial.at = now + REDIAL_MAX,
            }
        }
    }

    /// Checks the invariants after a turn.
    ///
    /// # Panics
    /// If one is broken.
    pub fn validate(&self) {
        let bytes = self.arrived.iter().map(|event| match event {
            LinkEvent::Messages { run, .. } => run.len(),
            LinkEvent::Up { .. } | LinkEvent::Down { .. } => 0,
        });
        assert_eq!(self.arrived_bytes, bytes.sum::<usize>());
        assert!(self.events.is_empty());
        assert_eq!(earlier(self.dials_due_at, self.next_dial()), self.dials_due_at, "no dial is overlooked");
        for node in &self.nodes.others {
            assert!(self.dials.contains_key(&node.idx), "every live node is dialled");
        }
        for (&node, dial) in &self.dials {
            assert!(self.nodes.get(node).is_some(), "only live nodes are dialled");
            assert!((REDIAL_MIN..=REDIAL_MAX).contains(&dial.delay));
        }
        for (&link, via) in &self.paths {
            assert_eq!(self.carriers.get(via), Some(&link), "a link that is up carries its path");
            assert!(self.nodes.get(via.node()).is_some(), "{via:?} leads to a dead node");
        }
        assert_eq!(self.carriers.len(), self.paths.len());
    }
}

impl Uplinks<Links> {
    /// Whether a node is slow to take what is sent to it.
    pub(crate) fn is_node_behind(&self) -> bool {
        self.dials
            .values()
            .filter_map(|dial| dial.link)
            .any(|link| self.links.queued_bytes(link, Lane::Control) > NODE_BEHIND_BYTES)
    }
}

/// The failed dials in a row after one more. A node that does not know this one yet has answered, so its port is open.
fn failures_after(failures: u32, reason: &str) -> u32 {
    if reason.contains(UNKNOWN_NODE) { 0 } else { failures + 1 }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_that_was_taken_for_dead_is_not_advised_to_open_ports() {
        let refused = "closed by peer: this node does not know the other node yet (code 0)";
        assert_eq!(["timed out", refused, refused].into_iter().fold(0, failures_after), 0);
        assert_eq!([refused, "timed out", "timed out"].into_iter().fold(0, failures_after), FAILURES_REPORTED);
    }
}
