//! The least that one of three nodes must do for the load `devices commands`.
//!
//! A hash of the device picks the *leader* of a message. That node pushes it to the device's node, sends it to the next
//! node, and syncs it. The sender gets its PUBACK when both have synced. The third node gets batches, as from the
//! broker. There are no elections and no retries, and nothing is deleted.

use crate::relay::{Outputs, split_publish};
use bifro_core::ids::{NodeId, ShardId, Slot, keyed_hash};
use bifro_core::time::{Instant, earlier};
use bifro_core::timing::SPARED_FOR;
use bifro_transport::clock::Clock;
use bifro_transport::links::{
    Hello, Lane, LinkEvent, LinkId, LinkLimits, LinkVersion, Links, LinksConfig, Secret, Transport, next_message,
};
use std::collections::{HashMap, VecDeque};
use std::io;
use std::net::SocketAddr;

pub(crate) const NODES: usize = 3;
/// A batch for the third node leaves at this size.
const BATCH_BYTES: usize = 128 << 10;

// The first byte of a message between nodes.
/// The name of a device that is connected to the sender.
const DEVICE: u8 = 0;
/// For the leader: a [`Ticket`] and a PUBLISH.
const STORE: u8 = 1;
/// The [`Ticket`] of a PUBLISH that is durable.
const STORED: u8 = 2;
/// A PUBLISH for a device of the receiver.
const PUSH: u8 = 3;
/// Packets for the log. [`SYNCED`] answers.
const APPEND: u8 = 4;
const SYNCED: u8 = 5;
/// Packets for the log, for which nobody waits.
const BATCH: u8 = 6;

/// The connection of a sender, and the packet identifier.
type Ticket = [u8; 10];

/// Where a device is connected.
#[derive(Clone, Copy, Debug)]
enum Place {
    Here(Slot),
    Node(usize),
}

/// One node.
#[derive(Debug)]
pub(crate) struct Replica {
    pub(crate) links: Links,
    pub(crate) is_readable: bool,
    clock: Clock,
    me: usize,
    addresses: [SocketAddr; NODES],
    peers: [Option<LinkId>; NODES],
    events: Vec<LinkEvent>,
    devices: HashMap<Vec<u8>, Place>,
    /// The packets that this node leads: those of this turn, and those for the third node.
    append: Vec<u8>,
    batch: Vec<u8>,
    batch_at: Option<Instant>,
    /// Who waits for `append`, and for each earlier one.
    waiting: Vec<(usize, Ticket)>,
    unconfirmed: VecDeque<Vec<(usize, Ticket)>>,
    /// The nodes whose appends are synced in this turn.
    appended_by: Vec<usize>,
    message: Vec<u8>,
}

impl Replica {
    pub(crate) fn new(me: usize, addresses: [SocketAddr; NODES]) -> io::Result<Self> {
        let (clock, id) = (Clock::start(), me as u64);
        let hello = Hello { cluster: None, node: NodeId(id), starts: 1, nonce: id, shard: ShardId(0), shards: 1 };
        let mut links = Links::bind(LinksConfig {
            bind: addresses[me],
            me: hello,
            secret: Secret::new("a yardstick has nothing to hide"),
            certificates: None,
            clock,
            versions: LinkVersion::SPOKEN,
            limits: LinkLimits::default(),
        })?;
        links.dial(clock.now(), addresses[(me + 1) % NODES]);
        let (events, devices, append, batch, waiting, unconfirmed, appended_by, message) = Default::default();
        Ok(Self {
            links,
            is_readable: true,
            clock,
            me,
            addresses,
            peers: [None; NODES],
            events,
            devices,
            append,
            batch,
            batch_at: None,
            waiting,
            unconfirmed,
            appended_by,
            message,
        })
    }

    /// Whether it has its links to both other nodes.
    pub(crate) fn is_linked(&self) -> bool {
        self.peers.iter().flatten().count() == NODES - 1
    }

    /// How long the node may sleep.
    pub(crate) fn rest(&self) -> Option<std::time::Duration> {
        let due_at = if self.links.has_more() { Some(Instant::default()) } else { self.links.next_timeout() };
        earlier(due_at, self.batch_at).map(|at| at.since(self.clock.now()))
    }

    pub(crate) fn subscribe(&mut self, slot: Slot, filter: &[u8]) {
        self.devices.insert(device_of(filter).to_vec(), Place::Here(slot));
        (1..NODES).for_each(|step| self.send((self.me + step) % NODES, DEVICE, &[device_of(filter)]));
    }

    /// Takes a PUBLISH with QoS 1 from a client.
    pub(crate) fn publish(&mut self, slot: Slot, packet: &[u8], outputs: &mut Outputs) -> Option<()> {
        let (topic, rest) = split_publish(packet)?;
        let mut ticket = Ticket::default();
        ticket[..4].copy_from_slice(&slot.index.to_le_bytes());
        ticket[4..8].copy_from_slice(&slot.generation.to_le_bytes());
        ticket[8..].copy_from_slice(rest.get(..2)?);
        match keyed_hash(0, &[device_of(topic)]) as usize % NODES {
            leader if leader == self.me => self.store(self.me, ticket, packet, outputs)?,
            leader => self.send(leader, STORE, &[&ticket, packet]),
        }
        Some(())
    }

    /// Handles what other nodes have sent, and sends this turn's packets. Adds what must be synced to `log`.
    pub(crate) fn turn(&mut self, log: &mut Vec<u8>, outputs: &mut Outputs) {
        let now = self.clock.now();
        let is_due = self.links.has_more() || self.links.next_timeout().is_some_and(|at| at <= now);
        if std::mem::take(&mut self.is_readable) || is_due {
            let mut events = std::mem::take(&mut self.events);
            self.links.read(now, &mut events);
            events.drain(..).for_each(|event| self.handle_event(now, event, log, outputs));
            self.events = events;
        }
        if !self.append.is_empty() {
            let append = std::mem::take(&mut self.append);
            self.send((self.me + 1) % NODES, APPEND, &[&append]);
            self.unconfirmed.push_back(std::mem::take(&mut self.waiting));
            log.extend_from_slice(&append);
            self.batch.extend_from_slice(&append);
            self.batch_at.get_or_insert(now + SPARED_FOR);
        }
        if self.batch_at.take_if(|at| *at <= now || self.batch.len() >= BATCH_BYTES).is_some() {
            let batch = std::mem::take(&mut self.batch);
            self.send((self.me + 2) % NODES, BATCH, &[&batch]);
        }
        self.links.transmit(now);
    }

    /// The log of this turn is durable.
    pub(crate) fn synced(&mut self) {
        while let Some(node) = self.appended_by.pop() {
            self.send(node, SYNCED, &[]);
        }
        self.links.transmit(self.clock.now());
    }

    fn handle_event(&mut self, now: Instant, event: LinkEvent, log: &mut Vec<u8>, outputs: &mut Outputs) {
        match event {
            LinkEvent::Up { link, peer, .. } => self.peers[peer.node.0 as usize] = Some(link),
            LinkEvent::Down { was_up: false, .. } => _ = self.links.dial(now, self.addresses[(self.me + 1) % NODES]),
            LinkEvent::Down { reason, .. } => panic!("a node has ended: {reason}"),
            LinkEvent::Messages { link, mut run, .. } => {
                let from = self.peers.iter().position(|peer| *peer == Some(link)).expect("the link is up");
                while let Some(message) = next_message(&mut run) {
                    self.handle(from, &message, log, outputs).expect("the nodes run the same program");
                }
            }
        }
    }

    fn handle(&mut self, from: usize, message: &[u8], log: &mut Vec<u8>, outputs: &mut Outputs) -> Option<()> {
        let (&kind, body) = message.split_first()?;
        match kind {
            DEVICE => _ = self.devices.insert(body.to_vec(), Place::Node(from)),
            STORE => {
                body.split_first_chunk().and_then(|(ticket, packet)| self.store(from, *ticket, packet, outputs))?
            }
            STORED => acknowledge(body.try_into().ok()?, outputs),
            PUSH => self.push(body, outputs)?,
            APPEND | BATCH => {
                log.extend_from_slice(body);
                self.appended_by.extend((kind == APPEND).then_some(from));
            }
            // This node has synced its own copy in the turn that sent the append.
            SYNCED => {
                for (node, ticket) in self.unconfirmed.pop_front()? {
                    if node == self.me { acknowledge(ticket, outputs) } else { self.send(node, STORED, &[&ticket]) }
                }
            }
            _ => return None,
        }
        Some(())
    }

    fn store(&mut self, from: usize, ticket: Ticket, packet: &[u8], outputs: &mut Outputs) -> Option<()> {
        self.append.extend_from_slice(packet);
        self.waiting.push((from, ticket));
        self.push(packet, outputs)
    }

    fn push(&mut self, packet: &[u8], outputs: &mut Outputs) -> Option<()> {
        match self.devices.get(device_of(split_publish(packet)?.0)) {
            Some(&Place::Here(slot)) => outputs.put(slot, packet),
            Some(&Place::Node(node)) => self.send(node, PUSH, &[packet]),
            None => {}
        }
        Some(())
    }

    fn send(&mut self, to: usize, kind: u8, parts: &[&[u8]]) {
        self.message.clear();
        self.message.push(kind);
        parts.iter().for_each(|part| self.message.extend_from_slice(part));
        let link = self.peers[to].expect("clients are accepted when the links are up");
        self.links.send(link, Lane::Control, &self.message).expect("the load has few messages under way");
    }
}

fn acknowledge([a, b, c, d, e, f, g, h, high, low]: Ticket, outputs: &mut Outputs) {
    let slot = Slot { index: u32::from_le_bytes([a, b, c, d]), generation: u32::from_le_bytes([e, f, g, h]) };
    outputs.put(slot, &[0x40, 2, high, low]);
}

/// A topic or filter without its last level.
fn device_of(topic: &[u8]) -> &[u8] {
    &topic[..topic.iter().rposition(|byte| *byte == b'/').unwrap_or(topic.len())]
}
