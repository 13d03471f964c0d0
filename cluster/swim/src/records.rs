//! Small texts that are replicated to all nodes: node metadata beyond the [`Announcement`](crate::Announcement), and
//! cluster-wide settings from operators.
//!
//! The newest [`Version`] of a record wins. A deleted record stays as a tombstone with empty text, so that stale copies
//! cannot revive it. Updates are sent to a few members, which forward them. The table exchange, whose digest covers the
//! records, repairs any gaps.
//!
//! A [node record](Key::Node) belongs to its node, which overwrites any differing copy, including one from its previous
//! process. The record is dropped when the member is forgotten.

use crate::effect::Event;
use crate::limits;
use crate::message::Body;
use crate::swim::Swim;
use alloc::string::String;
use alloc::vec::Vec;
use bifro_core::ids::{NodeId, keyed_hash};
use litemap::LiteMap;
use rkyv::{Archive, Deserialize, Serialize};

/// The key of a record.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Archive, Serialize, Deserialize)]
pub enum Key {
    /// A node's own record. Only that node writes it.
    Node(NodeId),
    /// A record that any node may write.
    Shared(String),
}

/// A Lamport timestamp. The writer breaks ties between concurrent writes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Archive, Serialize, Deserialize)]
pub struct Version {
    /// One more than the highest count that the writer has seen in any record.
    pub count: u64,
    /// The writer's nonce. With its node id, two processes of a node could give different texts the same version.
    pub by: u64,
}

/// A versioned text.
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct Record {
    /// The key.
    pub key: Key,
    /// The version.
    pub version: Version,
    /// The value. Empty for a deleted record.
    pub text: String,
}

impl Record {
    /// Bytes of key and text together.
    const fn bytes(&self) -> usize {
        let key = match &self.key {
            Key::Node(_) => 0,
            Key::Shared(key) => key.len(),
        };
        key + self.text.len()
    }
}

/// All records that a node knows.
#[derive(Debug, Default)]
pub(crate) struct Records(LiteMap<Key, (Version, String)>);

impl Records {
    fn newest(&self) -> u64 {
        self.0.values().map(|(version, _)| version.count).max().unwrap_or(0)
    }

    pub(crate) fn texts(&self) -> impl Iterator<Item = (&Key, &str)> {
        self.0.iter().map(|(key, (_, text))| (key, &**text))
    }

    pub(crate) fn text(&self, key: &Key) -> &str {
        self.0.get(key).map_or("", |(_, text)| text)
    }

    /// Stores a record if it is newer and fits. Returns whether it was stored.
    fn merge(&mut self, record: Record) -> bool {
        let is_known = self.0.get(&record.key).is_some_and(|(version, _)| *version >= record.version);
        if is_known || record.bytes() > limits::RECORD_BYTES {
            return false;
        }
        if self.0.len() >= limits::RECORDS && !self.0.contains_key(&record.key) && !self.forget_oldest() {
            return false;
        }
        self.0.insert(record.key, (record.version, record.text));
        true
    }

    /// Drops the oldest tombstone. Returns false if there is none.
    fn forget_oldest(&mut self) -> bool {
        let gone = self.0.iter().filter(|(_, (_, text))| text.is_empty());
        let oldest = gone.min_by_key(|(_, (version, _))| *version).map(|(key, _)| key.clone());
        oldest.is_some_and(|oldest| self.0.remove(&oldest).is_some())
    }
}

impl Swim {
    /// Writes a record and replicates it. Returns false if there is no room for it.
    pub fn put_record(&mut self, key: Key, text: String) -> bool {
        if self.records.text(&key) == text {
            return true;
        }
        let version = Version { count: self.records.newest().saturating_add(1), by: self.me.nonce };
        let record = Record { key, version, text };
        let is_kept = self.records.merge(record.clone());
        if is_kept {
            self.forward(Vec::from([record]));
        }
        is_kept
    }

    /// Restores the records that an earlier process stored.
    pub fn restore_records(&mut self, records: Vec<Record>) {
        records.into_iter().for_each(|record| _ = self.records.merge(record));
    }

    /// All records, in the order of their keys.
    pub fn records(&self) -> Vec<Record> {
        let records = self.records.0.clone().into_iter();
        records.map(|(key, (version, text))| Record { key, version, text }).collect()
    }

    /// Merges received records, and forwards the new ones.
    pub(crate) fn merge_records(&mut self, mut records: Vec<Record>) {
        let own = Key::Node(self.me.id);
        let own_text = String::from(self.records.text(&own));
        records.retain(|record| self.records.merge(record.clone()));
        if !records.is_empty() {
            self.forward(records);
        }
        self.put_record(own, own_text);
    }

    fn forward(&mut self, updates: Vec<Record>) {
        self.emit(Event::Recorded);
        // A large batch means that this node has just joined, and the others already have these records.
        if updates.len() <= limits::RECORDS_PASSED_ON {
            for (id, address) in self.pick(limits::RECORD_FANOUT, &[]) {
                self.send(Some(id), address, Body::Records { records: updates.clone() });
            }
        }
    }

    /// A hash of the records' keys and versions. Skips the records of members that are not present.
    pub(crate) fn records_digest(&self) -> u64 {
        let matters = |key: &Key| match key {
            Key::Node(id) => *id == self.me.id || self.members.get(id).is_some_and(|member| member.status.is_present()),
            Key::Shared(_) => true,
        };
        let records = self.records.0.iter().filter(|(key, _)| matters(key));
        records.fold(0, |digest, (key, (version, _))| {
            let (id, name): ([u8; 8], &[u8]) = match key {
                Key::Node(id) => (id.0.to_le_bytes(), &[]),
                Key::Shared(name) => ([0; 8], name.as_bytes()),
            };
            digest ^ keyed_hash(version.count, &[&version.by.to_le_bytes(), &id, name])
        })
    }

    /// Drops the records of nodes that are neither members nor remembered from an earlier process.
    pub(crate) fn forget_records(&mut self) {
        let unseen: Vec<_> = self.unseen().map(|peer| peer.id).collect();
        let (me, members) = (self.me.id, &self.members);
        self.records.0.retain(|key, _| match key {
            Key::Node(id) => *id == me || members.contains_key(id) || unseen.contains(id),
            Key::Shared(_) => true,
        });
    }
}
