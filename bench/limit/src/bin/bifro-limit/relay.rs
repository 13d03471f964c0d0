//! Finds the ends of packets, and copies each PUBLISH unchanged to the subscribers of its topic.
//!
//! It trusts its clients: MQTT 3.1.1 with QoS 0 or 1, one topic for each connection, no wildcards, no bound on queues.

use crate::replica::Replica;
use bifro_core::ids::Slot;
use bifro_mqtt::codec::packet_len;
use std::collections::HashMap;

const CONNECT: u8 = 1;
const PUBLISH: u8 = 3;
const PUBACK: u8 = 4;
const SUBSCRIBE: u8 = 8;
const PINGREQ: u8 = 12;

/// A connection's bytes that wait for the end of the turn, or for the send in flight.
#[derive(Debug, Default)]
struct Output {
    bytes: Vec<u8>,
    is_listed: bool,
}

/// The outputs by index of the slot, and the slots that may have something to send.
#[derive(Debug, Default)]
pub(crate) struct Outputs {
    all: Vec<Output>,
    listed: Vec<Slot>,
}

impl Outputs {
    pub(crate) fn put(&mut self, slot: Slot, bytes: &[u8]) {
        let output = &mut self.all[slot.index as usize];
        output.bytes.extend_from_slice(bytes);
        if !std::mem::replace(&mut output.is_listed, true) {
            self.listed.push(slot);
        }
    }
}

#[derive(Debug, Default)]
struct Conn {
    /// The beginning of a packet whose rest has not arrived.
    partial: Vec<u8>,
    /// The index of its topic in [`Relay::subscribers`].
    topic: Option<usize>,
}

/// All connections and subscriptions.
#[derive(Debug, Default)]
pub(crate) struct Relay {
    conns: Vec<Conn>,
    outputs: Outputs,
    topics: HashMap<Vec<u8>, usize>,
    subscribers: Vec<Vec<Slot>>,
    /// The PUBLISH packets of this turn, if they are stored.
    pub(crate) published: Option<Vec<u8>>,
    /// If it is set, it takes the publishes and subscriptions.
    pub(crate) replica: Option<Replica>,
}

impl Relay {
    pub(crate) fn open(&mut self, slot: Slot) {
        let len = self.conns.len().max(slot.index as usize + 1);
        self.conns.resize_with(len, Conn::default);
        self.outputs.all.resize_with(len, Output::default);
    }

    pub(crate) fn close(&mut self, slot: Slot) {
        if let Some(topic) = std::mem::take(&mut self.conns[slot.index as usize]).topic {
            self.subscribers[topic].retain(|&subscriber| subscriber != slot);
        }
        self.outputs.all[slot.index as usize] = Output::default();
    }

    /// Exchanges this turn's messages with the other nodes, if there are any.
    pub(crate) fn replicate(&mut self) {
        if let (Some(replica), Some(published)) = (&mut self.replica, &mut self.published) {
            replica.turn(published, &mut self.outputs);
        }
    }

    /// Lists a connection again, whose send has completed.
    pub(crate) fn touch(&mut self, slot: Slot) {
        self.outputs.put(slot, &[]);
    }

    /// The next connection that may have something to send, with its bytes.
    pub(crate) fn next_output(&mut self) -> Option<(Slot, &mut Vec<u8>)> {
        let slot = self.outputs.listed.pop()?;
        let output = &mut self.outputs.all[slot.index as usize];
        output.is_listed = false;
        Some((slot, &mut output.bytes))
    }

    /// Handles the whole packets among the bytes so far. `None` ends the connection.
    pub(crate) fn receive(&mut self, slot: Slot, mut bytes: &[u8]) -> Option<()> {
        let mut partial = std::mem::take(&mut self.conns[slot.index as usize].partial);
        while !partial.is_empty() && !bytes.is_empty() {
            let len = packet_len(&partial, u32::MAX).ok()?;
            let missing = len.map_or(1, |len| len - partial.len());
            let head;
            (head, bytes) = bytes.split_at(missing.min(bytes.len()));
            partial.extend_from_slice(head);
            if packet_len(&partial, u32::MAX).ok()? == Some(partial.len()) {
                self.handle(slot, &partial)?;
                partial.clear();
            }
        }
        while let Some(packet) = packet_len(bytes, u32::MAX).ok()?.and_then(|len| bytes.split_off(..len)) {
            self.handle(slot, packet)?;
        }
        partial.extend_from_slice(bytes);
        self.conns[slot.index as usize].partial = partial;
        Some(())
    }

    fn handle(&mut self, slot: Slot, packet: &[u8]) -> Option<()> {
        match packet[0] >> 4 {
            CONNECT => self.outputs.put(slot, &[0x20, 2, 0, 0]),
            PUBLISH if let Some(replica) = &mut self.replica => replica.publish(slot, packet, &mut self.outputs)?,
            PUBLISH => {
                let (name, rest) = split_publish(packet)?;
                if packet[0] & 0b110 != 0 {
                    let &[high, low] = rest.first_chunk()?;
                    self.outputs.put(slot, &[0x40, 2, high, low]);
                }
                if let Some(published) = &mut self.published {
                    published.extend_from_slice(packet);
                }
                let topic = self.topic_of(slot, name);
                self.subscribers[topic].iter().for_each(|&to| self.outputs.put(to, packet));
            }
            PUBACK => {}
            SUBSCRIBE => {
                let (&[high, low], filters) = body_of(packet)?.split_first_chunk()?;
                let (name, options) = split_string(filters)?;
                if let Some(replica) = &mut self.replica {
                    replica.subscribe(slot, name);
                } else {
                    let topic = self.topic_of(slot, name);
                    self.subscribers[topic].push(slot);
                }
                self.outputs.put(slot, &[0x90, 3, high, low, *options.first()?]);
            }
            PINGREQ => self.outputs.put(slot, &[0xD0, 0]),
            _ => return None,
        }
        Some(())
    }

    /// The topic of a connection, which is the first that it has named.
    fn topic_of(&mut self, slot: Slot, name: &[u8]) -> usize {
        *self.conns[slot.index as usize].topic.get_or_insert_with(|| {
            *self.topics.entry(name.to_vec()).or_insert_with(|| {
                self.subscribers.push(Vec::new());
                self.subscribers.len() - 1
            })
        })
    }
}

fn body_of(packet: &[u8]) -> Option<&[u8]> {
    packet.get(2 + packet[1..].iter().position(|byte| byte & 0x80 == 0)?..)
}

/// The topic of a PUBLISH, and what follows it.
pub(crate) fn split_publish(packet: &[u8]) -> Option<(&[u8], &[u8])> {
    split_string(body_of(packet)?)
}

/// Splits off a string with its length in front.
fn split_string(bytes: &[u8]) -> Option<(&[u8], &[u8])> {
    let (&len, rest) = bytes.split_first_chunk()?;
    rest.split_at_checked(usize::from(u16::from_be_bytes(len)))
}
