//! One connected client of the fleet: it publishes, receives, and connects again when its connection ends.

use super::sessions::{RETRY_AFTER, connect_with_will};
use super::traffic::{Traffic, WILL_TOPIC};
use crate::connect::Accepted;
use crate::frames::{Identity, Stamp, next_frame, packet_id, split_publish};
use crate::transport::{Connection, ReadHalf, WriteHalf};
use crate::wake::Wake;
use bifro_core::client::Version;
use bifro_core::message::QoS;
use bifro_mqtt::packet::Will;
use bifro_mqtt::property::Properties;
use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::io;
use std::ops::Range;
use std::time::Duration;

/// Room for one read. Small, because thousands of devices each have it.
const READ_BYTES: usize = 2048;

const RETAIN: u8 = 1;
pub(super) const PUBACK: u8 = 0x40;
const PUBREC: u8 = 0x50;
const PUBREL: u8 = 0x62;
const PUBCOMP: u8 = 0x70;

/// What kind of client it is.
#[derive(Debug)]
pub(super) enum Role {
    /// Has a persistent session, and goes to any node that is in service.
    Device,
    /// Has a persistent session, on node 1.
    Member,
    /// Has a clean session with these filters, on node 1.
    Clean(Vec<String>),
    /// Subscribes to these filters with QoS 2, on node 1.
    Resident { clean: bool, filters: Vec<String> },
    /// Has a clean session with these filters, which no message matches. It uses only this node.
    Idler { node: usize, filters: Vec<String> },
    /// Connects only for its visits.
    Visitor,
}

#[derive(Debug)]
pub(super) struct Peer {
    client_id: String,
    pub(super) role: Role,
    pub(super) version: Version,
    /// From each event that took its node out of service, until it was connected to another node.
    absences: RefCell<Vec<Range<Duration>>>,
    /// The node that it is connected to, counted from 1.
    node: Cell<Option<usize>>,
    must_leave: Cell<bool>,
    /// Numbers of messages in the ledger.
    unsent: RefCell<VecDeque<usize>>,
    in_flight: RefCell<Vec<usize>>,
    acknowledgements: RefCell<Vec<u8>>,
    wake: Wake,
}

impl Peer {
    /// A client of MQTT 5, in which a PUBACK can refuse a message.
    pub(super) fn new(client_id: String, role: Role) -> Self {
        Self {
            client_id,
            role,
            version: Version::V5,
            absences: RefCell::default(),
            node: Cell::default(),
            must_leave: Cell::default(),
            unsent: RefCell::default(),
            in_flight: RefCell::default(),
            acknowledgements: RefCell::default(),
            wake: Wake::default(),
        }
    }

    /// Gives clients with an odd `number` MQTT 3.1.1.
    pub(super) fn alternating(self, number: usize) -> Self {
        Self { version: [Version::V5, Version::V311][number % 2], ..self }
    }

    /// Its node goes out of service. That concerns the messages that were due `from` this time.
    pub(super) fn begin_absence(&self, from: Duration) {
        self.absences.borrow_mut().push(from..Duration::MAX);
    }

    pub(super) fn end_absence(&self, now: Duration) {
        self.absences.borrow_mut().iter_mut().for_each(|absence| absence.end = absence.end.min(now));
    }

    pub(super) fn was_served(&self, at: Duration) -> bool {
        !self.absences.borrow().iter().any(|absence| absence.contains(&at))
    }

    /// Drops what the last connection has left undone.
    pub(super) fn reset(&self) {
        self.unsent.take();
        self.in_flight.take();
        self.acknowledgements.take();
    }

    pub(super) fn node(&self) -> Option<usize> {
        self.node.get()
    }

    pub(super) fn publish(&self, message: usize) {
        self.unsent.borrow_mut().push_back(message);
        self.wake.wake();
    }

    /// Gives up the present connection.
    pub(super) fn leave(&self) {
        self.must_leave.set(true);
        self.wake.wake();
    }

    /// Stays connected for ever. `number` spreads the devices over the nodes.
    pub(super) async fn run(&self, traffic: &Traffic, number: usize) {
        let (clean, mut filters, qos) = match &self.role {
            Role::Clean(filters) | Role::Idler { filters, .. } => (true, filters.as_slice(), QoS::AtLeastOnce),
            Role::Resident { clean, filters } => (*clean, filters.as_slice(), QoS::ExactlyOnce),
            Role::Device | Role::Member => (false, [].as_slice(), QoS::AtLeastOnce),
            Role::Visitor => return,
        };
        let client_id = self.client_id.clone();
        let identity = Identity { version: self.version, client_id, clean, keep_alive_s: 0, credentials: None };
        let (will, properties) = (traffic.will_of(number), Properties::new(&[]));
        let will = will.as_deref().map(|payload| Will { topic: WILL_TOPIC, payload, qos, retain: false, properties });
        for turn in number..usize::MAX {
            let node = match self.role {
                Role::Device => traffic.node_in_service(turn),
                Role::Idler { node, .. } => node,
                _ => 1,
            };
            let (connecting, address) = (traffic.turn_to_connect(self).await, traffic.address(node));
            let connected = connect_with_will(address, number as u64, &identity, will, filters, qos).await;
            drop(connecting);
            if let Ok((stream, accepted)) = connected {
                self.node.set(Some(node));
                if !clean {
                    filters = &[];
                }
                traffic.follow_service(self);
                // However it ends, the answer is a new connection.
                let _ = self.converse(traffic, stream, accepted).await;
                self.node.set(None);
                self.must_leave.set(false);
                self.acknowledgements.borrow_mut().clear();
                self.in_flight.take().into_iter().for_each(|message| traffic.retry(message));
                traffic.count_disconnect(self, node);
            }
            monoio::time::sleep(RETRY_AFTER).await;
        }
    }

    pub(super) async fn converse(&self, traffic: &Traffic, stream: Connection, accepted: Accepted) -> io::Result<()> {
        let (reader, writer) = stream.into_split();
        monoio::select! {
            ended = self.read(traffic, reader, accepted.held) => ended,
            ended = self.write(traffic, writer, accepted.receive_maximum.into()) => ended,
        }
    }

    async fn write(&self, traffic: &Traffic, mut writer: WriteHalf, window: usize) -> io::Result<()> {
        while !self.must_leave.get() {
            let out = self.output(traffic, window);
            if !out.is_empty() {
                writer.write_all(out).await.0?;
            }
            self.wake.wait().await;
        }
        Ok(())
    }

    fn output(&self, traffic: &Traffic, window: usize) -> Vec<u8> {
        let mut out = self.acknowledgements.take();
        let (mut unsent, mut in_flight) = (self.unsent.borrow_mut(), self.in_flight.borrow_mut());
        while let Some(&message) = unsent.front()
            && in_flight.len() < window
            && position(&in_flight, packet_id(message as u64)).is_none()
        {
            unsent.pop_front();
            if traffic.put_publish(message, &mut out) {
                in_flight.push(message);
            }
        }
        out
    }

    async fn read(&self, traffic: &Traffic, mut reader: ReadHalf, mut held: Vec<u8>) -> io::Result<()> {
        loop {
            let mut at = 0;
            while let Some(frame) = next_frame(&held[at..]).map_err(io::Error::other)? {
                at += frame.len;
                self.handle(traffic, frame.first, frame.body).ok_or(io::ErrorKind::InvalidData)?;
            }
            held.drain(..at);
            held.reserve(READ_BYTES);
            let result;
            (result, held) = reader.read_more(held).await;
            if result? == 0 {
                return Ok(());
            }
        }
    }

    /// `None` if the packet is malformed, or acknowledges what was not sent.
    fn handle(&self, traffic: &Traffic, first: u8, body: &[u8]) -> Option<()> {
        match first >> 4 {
            3 => {
                let (id, payload) = split_publish(self.version, first, body)?;
                // A new subscription gets the retained message again.
                if first & RETAIN == 0 {
                    traffic.arrive(self, Stamp::read(payload));
                }
                if id != 0 {
                    self.answer(if first & 0b100 == 0 { PUBACK } else { PUBREC }, id.to_be_bytes());
                }
            }
            4 | 5 | 7 => self.handle_answer(traffic, first, body)?,
            6 => self.answer(PUBCOMP, *body.first_chunk()?),
            _ => {}
        }
        self.wake.wake();
        Some(())
    }

    /// Takes PUBACK, PUBREC or PUBCOMP.
    fn handle_answer(&self, traffic: &Traffic, first: u8, body: &[u8]) -> Option<()> {
        let (mut in_flight, mut ledger, id) =
            (self.in_flight.borrow_mut(), traffic.ledger.borrow_mut(), *body.first_chunk()?);
        let at = position(&in_flight, u16::from_be_bytes(id))?;
        let is_refused = matches!(body.get(2), Some(0x80..));
        if is_refused {
            ledger.refuse(in_flight[at]);
            traffic.retry(in_flight[at]);
        } else {
            ledger.acknowledge(in_flight[at]);
        }
        if first == PUBREC && !is_refused {
            self.answer(PUBREL, id);
        } else {
            ledger.set_answered(in_flight.remove(at), Some(traffic.now()));
        }
        Some(())
    }

    fn answer(&self, first: u8, [high, low]: [u8; 2]) {
        self.acknowledgements.borrow_mut().extend_from_slice(&[first, 2, high, low]);
    }
}

fn position(in_flight: &[usize], id: u16) -> Option<usize> {
    in_flight.iter().position(|message| packet_id(*message as u64) == id)
}
