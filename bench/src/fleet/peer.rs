//! One connected client of the fleet: it publishes, receives, and connects again when its connection ends.

use super::sessions::{RETRY_AFTER, connect};
use super::traffic::Traffic;
use crate::connect::Accepted;
use crate::frames::{Identity, Stamp, next_frame, packet_id, split_publish};
use crate::transport::{Connection, ReadHalf, WriteHalf};
use crate::wake::Wake;
use bifro_core::client::Version;
use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::io;

/// Only in MQTT 5 can a PUBACK refuse a message.
pub(super) const VERSION: Version = Version::V5;

/// Room for one read. Small, because thousands of devices each have it.
const READ_BYTES: usize = 2048;

/// What kind of client it is.
#[derive(Debug)]
pub(super) enum Role {
    /// Has a persistent session, and goes to any node that is in service.
    Device,
    /// Has a persistent session, on node 1.
    Member,
    /// Has a clean session with these filters, on node 1.
    Clean(Vec<String>),
}

#[derive(Debug)]
pub(super) struct Peer {
    client_id: String,
    role: Role,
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
    pub(super) fn new(client_id: String, role: Role) -> Self {
        Self {
            client_id,
            role,
            node: Cell::default(),
            must_leave: Cell::default(),
            unsent: RefCell::default(),
            in_flight: RefCell::default(),
            acknowledgements: RefCell::default(),
            wake: Wake::default(),
        }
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
        let (clean, filters) = match &self.role {
            Role::Clean(filters) => (true, filters.as_slice()),
            Role::Device | Role::Member => (false, [].as_slice()),
        };
        let client_id = self.client_id.clone();
        let identity = Identity { version: VERSION, client_id, clean, keep_alive_s: 0, credentials: None };
        for turn in number.. {
            let node = if matches!(self.role, Role::Device) { traffic.node_in_service(turn) } else { 1 };
            if let Ok((stream, accepted)) = connect(traffic.address(node), number as u64, &identity, filters).await {
                self.node.set(Some(node));
                // However it ends, the answer is a new connection.
                let _ = self.converse(traffic, stream, accepted).await;
                self.node.set(None);
                self.must_leave.set(false);
                self.acknowledgements.borrow_mut().clear();
                self.in_flight.take().into_iter().for_each(|message| traffic.retry(message));
                traffic.count_disconnect();
            }
            monoio::time::sleep(RETRY_AFTER).await;
        }
    }

    async fn converse(&self, traffic: &Traffic, stream: Connection, accepted: Accepted) -> io::Result<()> {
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
                let (id, payload) = split_publish(VERSION, first, body)?;
                traffic.arrive(self, Stamp::read(payload));
                if id != 0 {
                    let [high, low] = id.to_be_bytes();
                    self.acknowledgements.borrow_mut().extend_from_slice(&[0x40, 2, high, low]);
                }
            }
            4 => {
                let mut in_flight = self.in_flight.borrow_mut();
                let at = position(&in_flight, u16::from_be_bytes(*body.first_chunk()?))?;
                let message = in_flight.remove(at);
                match body.get(2) {
                    Some(0x80..) => traffic.retry(message),
                    _ => traffic.ledger.borrow_mut().acknowledge(message),
                }
            }
            _ => {}
        }
        self.wake.wake();
        Some(())
    }
}

fn position(in_flight: &[usize], id: u16) -> Option<usize> {
    in_flight.iter().position(|message| packet_id(*message as u64) == id)
}
