//! Last-writer-wins replication of retained messages. Each node has all topics, and the newer version of a topic wins.
//!
//! A version is the publishing node's time, raised above any version it has seen for the topic, and its id, which
//! breaks ties. A cleared or expired message leaves a tombstone for [`RETAINED_CLEARED_FOR`], so that a node which
//! missed the change cannot bring back that message or an older one. After that, the [`horizon`](super::horizon)
//! prevents it.
//!
//! Two tables converge by comparing versions ([`RetainTable::walk`], [`RetainTable::is_older`]) and exchanging
//! newer entries ([`RetainTable::replica`], [`RetainTable::merge`]). Merges may be reordered and repeated.

use super::cache::author_key;
use super::records::{self, Source};
use super::{RetainTable, retained_bytes, round_up};
use crate::key::{TenantKey, TenantKeyRef};
use crate::limits::{
    RETAINED_CLEARED_BUDGET_PARTS, RETAINED_CLEARED_BYTES_MAX, RETAINED_CLEARED_FOR, RETAINED_CLEARED_MAX,
};
use crate::record::{Reader, Writer, read_client, read_view, to_local_clock, write_client, write_message};
use alloc::vec::Vec;
use bifro_core::changes::RecordError;
use bifro_core::ids::{NodeId, PublisherKey, TenantIdx};
use bifro_core::message::MessageView;
use bifro_core::ports::RetainedMessage;
use bifro_core::tenant::TenantCtx;
use bifro_core::time::Instant;
use bifro_core::wire;

/// No process ends and starts again in less time.
const RESTART_MIN: core::time::Duration = core::time::Duration::from_millis(10);

wire!(
    /// Orders the messages of a topic.
    #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
    pub struct Version {
        /// Unix time in microseconds, raised if necessary to exceed the previous version.
        pub at: u64,
        /// The node where the message was published. A late will has the complement of that id.
        pub node: NodeId,
    }
);

impl Version {
    /// Older than all others.
    pub const OLDEST: Self = Self { at: 0, node: NodeId(0) };

    pub(super) fn write(self, writer: &mut Writer<'_>) {
        writer.u64(self.at);
        writer.u64(self.node.0);
    }

    /// Reads the version at the end of a record. Records of older releases have none.
    pub(super) fn read(reader: &mut Reader<'_>) -> Result<Self, RecordError> {
        if reader.is_at_end() {
            return Ok(Self::OLDEST);
        }
        Ok(Self { at: reader.u64()?, node: NodeId(reader.u64()?) })
    }
}

/// The tombstone of a cleared topic.
#[derive(Debug)]
pub(super) struct Tombstone {
    pub(super) version: Version,
    /// The clearing message, with an empty payload.
    pub(super) retained: RetainedMessage,
    forget_at: Instant,
}

/// A topic's message or tombstone, as sent to another node.
#[derive(Clone, Debug)]
pub struct Replica {
    /// The message. An empty payload is a tombstone.
    pub retained: RetainedMessage,
    /// Its version.
    pub version: Version,
}

impl Replica {
    /// About the size of its encoding.
    pub fn usual_bytes(&self) -> usize {
        records::usual_bytes(&self.retained)
    }

    /// Encodes the replica together with `now`, because the receiver's clock may differ.
    pub fn encode(&self, now: Instant) -> Vec<u8> {
        let mut bytes = Vec::with_capacity(self.usual_bytes());
        let mut writer = Writer::begin(&mut bytes);
        write_client(&mut writer, &self.retained.publisher);
        write_message(&mut writer, &self.retained.message);
        self.version.write(&mut writer);
        writer.u64(now.as_micros());
        bytes
    }

    /// Decodes a replica and converts its expiry to the local clock.
    ///
    /// # Errors
    /// If the bytes are not exactly one replica.
    pub fn decode(bytes: &[u8], now: Instant) -> Result<Self, RecordError> {
        let mut reader = Reader::new(bytes)?;
        let (publisher, read) = (read_client(&mut reader)?, read_view(&mut reader)?);
        let version = Version::read(&mut reader)?;
        let sent_at = reader.instant()?;
        reader.finish()?;
        let message = to_local_clock(read.view(), sent_at, now);
        Ok(Self { retained: RetainedMessage { message, publisher }, version })
    }
}

impl RetainTable {
    /// Enables replication: new versions include `me`, and cleared topics leave tombstones.
    pub fn replicate(&mut self, me: NodeId) {
        self.me = Some(me);
    }

    /// Bounds the tombstones by this table's part of the memory budget, from the next clearing on.
    pub const fn set_memory_budget(&mut self, bytes: u64) {
        self.cleared_budget_bytes = Some(bytes / RETAINED_CLEARED_BUDGET_PARTS);
    }

    /// The version of a topic's message or tombstone, if it has one.
    pub fn version(&self, tenant: TenantIdx, topic: &str) -> Option<Version> {
        let held = self.entry(tenant, topic).map(|(_, entry)| entry.version);
        held.or_else(|| self.cleared_version(tenant, topic))
    }

    pub(super) fn cleared_version(&self, tenant: TenantIdx, topic: &str) -> Option<Version> {
        self.cleared.get(&TenantKeyRef { tenant, name: topic }).map(|cleared| cleared.version)
    }

    /// The version of a message that is published here now, and replaces the version `seen`.
    pub(super) fn next_version(&self, now: Instant, seen: Option<Version>) -> Version {
        let seen = seen.unwrap_or(Version::OLDEST);
        Version { at: self.calendar.date(now).as_micros().max(seen.at + 1), node: self.me.unwrap_or(NodeId(0)) }
    }

    /// Whether this node may give a version to a second message, if a crash makes it forget the first. That is so if
    /// the version is ahead of the clock, because it only follows from the version before it.
    pub fn may_repeat(&self, now: Instant, version: Version) -> bool {
        version.at > self.calendar.date(now + RESTART_MIN).as_micros()
    }

    /// Whether the topic is unknown here or older than `version`.
    pub fn is_older(&self, tenant: TenantIdx, topic: &str, version: Version) -> bool {
        self.version(tenant, topic).is_none_or(|known| known < version)
    }

    /// A topic's message or tombstone, for another node. The message may be [paged out](Self::paged_out).
    pub fn replica(&self, tenant: TenantIdx, topic: &str) -> Option<Replica> {
        let held = self.entry(tenant, topic);
        let held = held.map(|(message, entry)| Replica { retained: entry.retained(message), version: entry.version });
        held.or_else(|| {
            let cleared = self.cleared.get(&TenantKeyRef { tenant, name: topic })?;
            Some(Replica { retained: cleared.retained.clone(), version: cleared.version })
        })
    }

    /// The version and the [`author_key`] of a topic's message or tombstone.
    pub(super) fn last_change(&self, tenant: TenantIdx, topic: &str) -> Option<(Version, PublisherKey)> {
        let held = self.entry(tenant, topic).map(|(message, entry)| (entry.version, entry.author(message)));
        held.or_else(|| {
            let cleared = self.cleared.get(&TenantKeyRef { tenant, name: topic })?;
            Some((cleared.version, author_key(&cleared.retained.publisher)))
        })
    }

    /// Stores another node's replica if it is newer. It is charged to the quotas but never refused, because the
    /// publishing node has admitted it.
    pub fn merge(&mut self, now: Instant, tenant: &TenantCtx, replica: Replica) {
        let Replica { retained, version } = replica;
        let message = retained.message.clone();
        let view = message.view();
        if !self.is_older(tenant.idx, view.topic, version) {
            return;
        }
        if view.payload_bytes() == 0 || view.expiry_at.is_some_and(|at| at <= now) {
            self.clear(tenant.idx, retained, version);
            return;
        }
        self.put_unchecked(tenant, retained, version, Source::New);
    }

    /// Removes a topic's message, and leaves a tombstone if the table is replicated.
    pub(super) fn clear(&mut self, tenant: TenantIdx, retained: RetainedMessage, version: Version) {
        let topic = retained.message.clone();
        let topic = topic.topic();
        self.remove(tenant, topic);
        if self.me.is_none() {
            return;
        }
        // A tombstone needs no payload, properties or expiry.
        let view = MessageView {
            topic,
            properties: &[],
            payload: &[],
            blob: None,
            expiry_at: None,
            ..retained.message.view()
        };
        let retained = RetainedMessage { message: view.to_message(), publisher: retained.publisher };
        self.write_records(&retained, version);
        self.add_tombstone(tenant, retained, version);
    }

    /// Clears an expired message. The tombstone keeps a returning node from restoring an older one.
    pub(super) fn drop_expired(&mut self, key: &TenantKey) {
        let held = self.entry(key.tenant, &key.name);
        if let Some((retained, version)) = held.map(|(message, entry)| (entry.retained(message), entry.version)) {
            self.clear(key.tenant, retained, version);
        }
    }

    pub(super) fn add_tombstone(&mut self, tenant: TenantIdx, retained: RetainedMessage, version: Version) {
        let key = TenantKey { tenant, name: retained.message.topic().into() };
        let cleared_at = self.calendar.moment(Instant::from_micros(version.at));
        let forget_at = round_up(cleared_at + RETAINED_CLEARED_FOR);
        self.take_tombstone(&key);
        self.cleared_bytes += cleared_bytes(&retained);
        let bytes_max = self.cleared_budget_bytes.unwrap_or(u64::MAX).min(RETAINED_CLEARED_BYTES_MAX);
        // Room is made first, because the new one may still have to be sent to the other nodes.
        while (self.cleared.len() >= RETAINED_CLEARED_MAX || self.cleared_bytes > bytes_max)
            && let Some(oldest) = self.cleared_deadlines.pop_first()
        {
            self.delete_tombstone(&oldest);
        }
        self.cleared_deadlines.set(forget_at, key.clone());
        self.digests.toggle(&retained.publisher, &key.name, version);
        self.cleared.insert(key, Tombstone { version, retained, forget_at });
    }

    /// Removes a tombstone from memory. The caller overwrites or deletes its record.
    pub(super) fn take_tombstone(&mut self, key: &TenantKey) -> Option<Tombstone> {
        let cleared = self.cleared.remove(key)?;
        self.cleared_bytes -= cleared_bytes(&cleared.retained);
        self.digests.toggle(&cleared.retained.publisher, &key.name, cleared.version);
        self.cleared_deadlines.clear(cleared.forget_at, key.clone());
        Some(cleared)
    }

    /// Deletes a tombstone and its record.
    fn delete_tombstone(&mut self, key: &TenantKey) {
        let Some(cleared) = self.take_tombstone(key) else { return };
        if let Some(changes) = &mut self.changes {
            changes.delete(&records::key_of(&cleared.retained));
        }
        self.raise_horizon(cleared.version);
    }

    /// Deletes up to `most` expired tombstones.
    pub(super) fn expire_tombstones(&mut self, now: Instant, most: usize) {
        for _ in 0..most {
            let Some(key) = self.cleared_deadlines.pop_due(now) else { return };
            self.delete_tombstone(&key);
        }
    }

    /// The size of all tombstones in bytes.
    pub const fn cleared_bytes(&self) -> u64 {
        self.cleared_bytes
    }
}

/// The size of a tombstone: the clearing message, plus its topic as the key.
fn cleared_bytes(retained: &RetainedMessage) -> u64 {
    retained_bytes(&retained.message) + retained.message.topic().len() as u64
}
