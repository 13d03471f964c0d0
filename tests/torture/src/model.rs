//! The expected contents of a range after its n-th batch. Batches follow from the seed, so their count is enough to
//! rebuild the model after a crash.

use crate::payload::{Kind, Payload};
use bifro_core::changes::Changes;
use bifro_core::rng::Prng;
use std::collections::BTreeMap;

/// A record's kind and number. Sorts like the stored key.
pub type Key = (u8, u64);

/// The record that counts the batches.
const COUNT: Key = (0, 0);
/// A session that changes now and then.
const SESSION: u8 = 1;
/// Messages that wait in a queue: each is new, and goes later.
const MESSAGE: u8 = 2;
/// Retained messages: replaced and cleared.
const RETAINED: u8 = 3;

/// How the clients of a range behave.
#[derive(Clone, Copy, Debug)]
pub struct Workload {
    /// The queue length at which a client consumes messages.
    pub queued_max: u64,
    /// The largest payload.
    pub bytes_max: u64,
    /// What payloads are made of, if of one kind.
    pub kind: Option<Kind>,
}

impl Workload {
    /// Draws the behaviour of one range.
    pub fn of(rng: &mut Prng, kind: Option<Kind>) -> Self {
        let queued_max = [0, 3, 40, 400][rng.below(4) as usize];
        let bytes_max = [64, 1_000, 8_000, 60_000][rng.below(4) as usize];
        Self { queued_max, bytes_max, kind }
    }
}

/// A range as it is after some batch.
#[derive(Clone, Debug)]
pub struct Model {
    rng: Prng,
    workload: Workload,
    batches: u64,
    /// Numbers of the messages that wait.
    queue: std::ops::Range<u64>,
    records: BTreeMap<Key, Payload>,
}

/// The stored form of a key.
pub fn key_bytes((kind, number): Key) -> [u8; 9] {
    let mut bytes = [kind; 9];
    bytes[1..].copy_from_slice(&number.to_be_bytes());
    bytes
}

impl Model {
    /// A range that is empty. Equal generators make equal ranges.
    pub fn new(mut rng: Prng, kind: Option<Kind>) -> Self {
        let workload = Workload::of(&mut rng, kind);
        Self { rng, workload, batches: 0, queue: 0..0, records: BTreeMap::new() }
    }

    /// How many batches there were.
    pub const fn batches(&self) -> u64 {
        self.batches
    }

    fn put(&mut self, key: Key, changes: Option<&mut Changes>) {
        let payload = Payload::any(&mut self.rng, self.workload.kind, self.workload.bytes_max);
        if let Some(changes) = changes {
            changes.put(&key_bytes(key), key.0 == MESSAGE, |out| payload.write(out));
        }
        self.records.insert(key, payload);
    }

    fn delete(&mut self, key: Key, changes: Option<&mut Changes>) {
        if let Some(changes) = changes {
            changes.delete(&key_bytes(key));
        }
        self.records.remove(&key);
    }

    /// The next batch; into `changes`, if there are any.
    pub fn advance(&mut self, mut changes: Option<&mut Changes>) {
        self.batches += 1;
        if let Some(changes) = &mut changes {
            changes.put(&key_bytes(COUNT), false, |out| out.extend_from_slice(&self.batches.to_be_bytes()));
        }
        for _ in 0..=self.rng.below(3) {
            let changes = changes.as_deref_mut();
            match self.rng.below(16) {
                0..2 => {
                    let session = (SESSION, self.rng.below(20));
                    self.put(session, changes);
                }
                2 => {
                    let session = (SESSION, self.rng.below(20));
                    self.delete(session, changes);
                }
                3..5 => {
                    let topic = (RETAINED, self.rng.below(50));
                    self.put(topic, changes);
                }
                5 => {
                    let topic = (RETAINED, self.rng.below(50));
                    self.delete(topic, changes);
                }
                _ if self.queue.end - self.queue.start > self.workload.queued_max => self.take_queue(changes),
                _ => {
                    self.put((MESSAGE, self.queue.end), changes);
                    self.queue.end += 1;
                }
            }
        }
    }

    /// Consumes all or most of the queue.
    fn take_queue(&mut self, mut changes: Option<&mut Changes>) {
        let left = self.rng.below(self.workload.queued_max / 2 + 1);
        while self.queue.end - self.queue.start > left {
            self.delete((MESSAGE, self.queue.start), changes.as_deref_mut());
            self.queue.start += 1;
        }
    }

    /// What is wrong with `records`, which are all that a range holds in the order of keys.
    pub fn difference<'a>(&self, records: impl Iterator<Item = (&'a [u8], &'a [u8])>) -> Option<String> {
        let mut expected = self.records.iter();
        let mut bytes = Vec::new();
        for (key, value) in records.skip_while(|(key, _)| **key == key_bytes(COUNT)) {
            let Some((&wanted, payload)) = expected.next() else {
                return Some(format!("{key:02x?} is there, and should not be"));
            };
            if *key != key_bytes(wanted) {
                return Some(format!("{key:02x?} is there where {:02x?} should be", key_bytes(wanted)));
            }
            bytes.clear();
            payload.write(&mut bytes);
            if value != bytes {
                return Some(format!("{key:02x?} has a value of {} bytes that is not {payload:?}", value.len()));
            }
        }
        expected.next().map(|(&wanted, _)| format!("{:02x?} is gone", key_bytes(wanted)))
    }

    /// The batch count stored in a range's records.
    pub fn count<'a>(mut records: impl Iterator<Item = (&'a [u8], &'a [u8])>) -> u64 {
        let first = records.next().filter(|(key, _)| **key == key_bytes(COUNT));
        first.and_then(|(_, value)| value.try_into().ok()).map_or(0, u64::from_be_bytes)
    }
}
