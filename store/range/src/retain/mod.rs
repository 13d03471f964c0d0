//! Retained messages of one range: the last one per topic [MQTT-3.3.1-5] [MQTT5-3.3.1-5].
//!
//! Invariants: a topic has at most one retained message; a removed message releases exactly
//! the quota that it acquired. Expired messages are never returned, and the timer removes them.

mod cache;
mod conversion;
mod dates;
mod digests;
mod find;
mod horizon;
mod levels;
mod records;
#[cfg(test)]
mod records_tests;
#[cfg(test)]
mod tests;
mod versions;
#[cfg(test)]
mod versions_tests;

pub use digests::{BUCKETS, Bookmark, Digests, bucket_of};
pub use find::{Find, FindLimits, Reached};
pub use records::loaded_keys;
pub use versions::{Replica, Version};

use crate::deadlines::Deadlines;
use crate::key::{ReplyTo, TenantKey, named_client};
use crate::limits::{LATE_WILL_BACKDATED_BY, RETAINED_EXPIRED_PER_CALL_MAX, RETAINED_EXPIRY_GRAIN};
use alloc::collections::{BTreeMap, VecDeque};
use alloc::sync::Arc;
use alloc::vec::Vec;
use bifro_core::changes::Changes;
use bifro_core::client::Client;
use bifro_core::ids::{NodeId, TenantIdx};
use bifro_core::limits::RETAINED_OVERHEAD_BYTES;
use bifro_core::message::Message;
use bifro_core::ports::{PortError, RetainedMessage};
use bifro_core::settings::{Quota, Resource};
use bifro_core::tenant::TenantCtx;
use bifro_core::time::{Calendar, Instant, earlier};
use bifro_mqtt::topic::TopicTree;
use cache::{Cache, Place, Sums, author_key};
use conversion::Conversion;
use core::cell::Cell;
use hashbrown::HashMap;
use records::Source;

/// An effect of a [`RetainTable`].
#[derive(Debug)]
pub enum RetainEffect {
    /// The result of setting or clearing a message.
    Set {
        /// The requester.
        to: ReplyTo,
        /// Refusal, if any.
        result: Result<(), PortError>,
    },
    /// A message was set or cleared, and the change must be replicated.
    Changed {
        /// The requester.
        to: ReplyTo,
        /// Tenant.
        tenant: TenantIdx,
        /// A [`Replica`], as bytes.
        replica: Vec<u8>,
    },
    /// A change is stored here. Its replication has begun already.
    Stored {
        /// The caller's number for the change.
        token: u32,
    },
    /// Another node's state of a topic was merged, or ignored because it was not newer.
    Merged {
        /// The requester.
        to: ReplyTo,
    },
    /// A search is done.
    Found {
        /// The requester.
        to: ReplyTo,
        /// Tenant.
        tenant: TenantIdx,
        /// The matching messages within the limits, in topic order. Some may be [paged out](RetainTable::paged_out).
        messages: Vec<RetainedMessage>,
        /// Where the search has stopped.
        reached: Reached,
    },
    /// Page this message in, so that its record is rewritten.
    Outdated {
        /// Tenant.
        tenant: TenantIdx,
        /// The stand-in.
        replica: Replica,
    },
}

/// A topic has got a message and had none, or the reverse.
#[derive(Debug)]
pub struct TopicChange {
    /// Tenant.
    pub tenant: TenantIdx,
    /// The message that was added or removed.
    pub message: Arc<Message>,
    /// Whether the topic has a message now.
    pub is_added: bool,
}

/// What is known of a retained message. The message itself is the entry's key, so its topic is stored once.
#[derive(Debug)]
struct Metadata {
    publisher: Client,
    version: Version,
    /// When the expiry timer removes the message.
    deadline: Option<Instant>,
    /// The message was loaded from its record, so the expiry date there is authoritative.
    has_loaded_dates: bool,
    place: Cell<Place>,
    /// Of the whole message, also while it is paged out.
    footprint_bytes: u32,
    /// The [batch](Changes::batch) that has written its record last.
    batch: u16,
}

// The tree's nodes are a third empty, which multiplies this.
const _: () = assert!(size_of::<Metadata>() <= 40);

impl Metadata {
    /// As [`retained_bytes`].
    fn bytes(&self) -> u64 {
        u64::from(self.footprint_bytes) + RETAINED_OVERHEAD_BYTES
    }

    fn retained(&self, message: &Arc<Message>) -> RetainedMessage {
        RetainedMessage { message: message.clone(), publisher: self.publisher.clone() }
    }
}

#[derive(Debug)]
struct TenantRetained {
    topics: TopicTree<Metadata>,
    levels: levels::Levels,
    quota: Arc<Quota>,
    /// Stands in for the publishers of paged-out messages. Only its tenant is true.
    nobody: Client,
}

impl TenantRetained {
    fn new(tenant: &TenantCtx) -> Self {
        let nobody = named_client(tenant.name.clone(), "", "");
        Self { topics: TopicTree::default(), levels: levels::Levels::default(), quota: tenant.quota.clone(), nobody }
    }
}

/// The retained messages of one range.
#[derive(Debug, Default)]
pub struct RetainTable {
    tenants: BTreeMap<TenantIdx, TenantRetained>,
    deadlines: Deadlines<TenantKey>,
    /// Searches that did not fit one call, oldest first.
    finds: VecDeque<find::Search>,
    /// The tenants for which an index of [`levels`] is being built.
    indexing: Vec<TenantIdx>,
    /// The memory of all such indexes.
    index_bytes: u64,
    /// This node's id, if the table is replicated.
    me: Option<NodeId>,
    /// The tombstones of cleared topics.
    cleared: HashMap<TenantKey, versions::Tombstone>,
    cleared_deadlines: Deadlines<TenantKey>,
    cleared_bytes: u64,
    /// The table's part of the memory budget for them, if there is a budget.
    cleared_budget_bytes: Option<u64>,
    horizon: horizon::Horizon,
    digests: Digests,
    cache: Cache,
    conversion: Conversion,
    /// The pending record changes. `None` if the table is not durable.
    changes: Option<Changes>,
    topic_changes: Vec<TopicChange>,
    /// Converts between monotonic time and the dates in versions and records.
    calendar: Calendar,
    /// Topics whose records must be rewritten after a clock change.
    redated: Vec<TenantKey>,
    /// See [`RetainTable::doubt_clock`].
    loaded_at: Option<Instant>,
    messages: u64,
    bytes: u64,
}

/// The size charged to the tenant's quota for a retained message.
pub fn retained_bytes(message: &Message) -> u64 {
    message.footprint_bytes() as u64 + RETAINED_OVERHEAD_BYTES
}

impl RetainTable {
    /// An empty table that records its changes for storage.
    pub fn durable() -> Self {
        Self { changes: Some(Changes::new()), ..Self::default() }
    }

    /// The pending record changes. `None` if the table is not durable.
    pub const fn changes(&mut self) -> Option<&mut Changes> {
        self.changes.as_mut()
    }

    /// Messages held.
    pub const fn messages(&self) -> u64 {
        self.messages
    }

    /// Bytes of messages held.
    pub const fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Replaces the topic's retained message with `message`, or removes it if the payload is empty [MQTT-3.3.1-10]
    /// [MQTT-3.3.1-11] [MQTT5-3.3.1-6] [MQTT5-3.3.1-7].
    ///
    /// # Errors
    /// [`PortError::QuotaExceeded`] if a quota of the tenant is used up; then nothing has changed.
    pub fn set(
        &mut self,
        now: Instant,
        tenant: &TenantCtx,
        publisher: &Client,
        message: &Arc<Message>,
    ) -> Result<(), PortError> {
        self.set_as_of(now, now, tenant, publisher, message)
    }

    /// As [`Self::set`], for the will of a connection that was lost with its node, which was last heard at `lost_at`.
    ///
    /// # Errors
    /// Also [`PortError::NotOwner`], if another client has given the topic a value since then. Usually that is the same
    /// device with a new client id.
    pub fn set_late_will(
        &mut self,
        now: Instant,
        lost_at: Instant,
        tenant: &TenantCtx,
        publisher: &Client,
        message: &Arc<Message>,
    ) -> Result<(), PortError> {
        if let Some((version, author)) = self.last_change(tenant.idx, message.topic())
            && version.at > self.calendar.date(lost_at).as_micros()
            && author != author_key(publisher)
        {
            return Err(PortError::NotOwner);
        }
        self.set_as_of(now, lost_at - LATE_WILL_BACKDATED_BY, tenant, publisher, message)
    }

    /// The message gets a version of the time `as_of`, or else the next one of its topic.
    #[inline]
    fn set_as_of(
        &mut self,
        now: Instant,
        as_of: Instant,
        tenant: &TenantCtx,
        publisher: &Client,
        message: &Arc<Message>,
    ) -> Result<(), PortError> {
        let view = message.view();
        let (old_bytes, seen) =
            self.entry(tenant.idx, view.topic).map(|(_, entry)| (entry.bytes(), entry.version)).unzip();
        let mut version = self.next_version(as_of, seen.or_else(|| self.cleared_version(tenant.idx, view.topic)));
        if as_of != now
            && let Some(me) = self.me
        {
            // A node that was in step at that time has not had the message. So it must not know its origin, or it would
            // take the message for a deleted one: see `horizon`.
            version.node = NodeId(!me.0);
        }
        let retained = RetainedMessage { message: message.clone(), publisher: publisher.clone() };
        if view.payload_bytes() == 0 || view.expiry_at.is_some_and(|at| at <= now) {
            self.clear(tenant.idx, retained, version);
            return Ok(());
        }
        if !take_space(&self.tenant_mut(tenant).quota, old_bytes, retained_bytes(message)) {
            self.drop_if_idle(tenant.idx);
            return Err(PortError::QuotaExceeded);
        }
        self.put(tenant, retained, version, Source::New);
        Ok(())
    }

    /// Whether there are neither messages nor tombstones.
    pub fn is_empty(&self) -> bool {
        self.messages == 0 && self.cleared.is_empty()
    }

    /// The topics that have a message.
    pub fn topics(&self) -> impl Iterator<Item = (TenantIdx, &str)> {
        self.tenants
            .iter()
            .flat_map(|(&tenant, of)| of.topics.entries_from("").map(move |(it, _)| (tenant, it.topic())))
    }

    /// The blobs of all messages.
    pub fn blobs(&self) -> impl Iterator<Item = &Arc<bifro_core::blob::Blob>> {
        self.tenants.values().flat_map(|of| of.topics.entries_from("")).filter_map(|(message, _)| message.blob())
    }

    /// Takes the changes of [`RetainTable::topics`], in order. Call it after each change and each timeout.
    pub fn take_topic_changes(&mut self) -> Vec<TopicChange> {
        core::mem::take(&mut self.topic_changes)
    }

    /// When [`RetainTable::handle_timeout`] must be called next. Immediately if a search or a record rewrite is
    /// pending.
    pub fn next_timeout(&self) -> Option<Instant> {
        if !self.finds.is_empty() || !self.redated.is_empty() || !self.indexing.is_empty() {
            return Some(Instant::default());
        }
        earlier(self.deadlines.next(), self.cleared_deadlines.next())
    }

    /// Removes up to [`RETAINED_EXPIRED_PER_CALL_MAX`] expired messages, and continues the oldest search.
    pub fn handle_timeout(&mut self, now: Instant, effects: &mut Vec<RetainEffect>) {
        self.redate(effects);
        self.build_index();
        for _ in 0..RETAINED_EXPIRED_PER_CALL_MAX {
            let Some(key) = self.deadlines.pop_due(now) else { break };
            if !self.postpone_removal(now, &key) {
                self.drop_expired(&key);
            }
        }
        self.expire_tombstones(now, RETAINED_EXPIRED_PER_CALL_MAX);
        if let Some(find) = self.finds.pop_front() {
            self.continue_search(now, find, effects);
        }
    }

    fn tenant_mut(&mut self, tenant: &TenantCtx) -> &mut TenantRetained {
        self.tenants.entry(tenant.idx).or_insert_with(|| TenantRetained::new(tenant))
    }

    fn entry(&self, tenant: TenantIdx, topic: &str) -> Option<(&Arc<Message>, &Metadata)> {
        self.tenants.get(&tenant)?.topics.entry(topic)
    }

    fn remove(&mut self, tenant: TenantIdx, topic: &str) {
        let Some(of) = self.tenants.get_mut(&tenant) else { return };
        let Some((message, entry)) = of.topics.remove_entry(topic) else { return };
        of.levels.follow(topic, false, &mut self.index_bytes);
        let bytes = entry.bytes();
        self.cache.sums.remove(&message, &entry);
        if let Some(at) = entry.deadline {
            self.deadlines.clear(at, TenantKey { tenant, name: topic.into() });
        }
        of.quota.release(Resource::TotalRetainTopics, 1);
        of.quota.release(Resource::TotalRetainMessageSpaceBytes, bytes);
        self.digests.toggle(&entry.publisher, topic, entry.version);
        self.messages -= 1;
        self.bytes -= bytes;
        self.topic_changes.push(TopicChange { tenant, message: message.clone(), is_added: false });
        self.delete_body(&message, &entry);
        if let Some(changes) = &mut self.changes {
            let key = records::key_of(&entry.retained(&message));
            changes.delete(&key);
            if message.blob().is_some() {
                changes.delete_reference(&key);
            }
        }
        self.drop_if_idle(tenant);
    }

    fn drop_if_idle(&mut self, tenant: TenantIdx) {
        if self.tenants.get(&tenant).is_some_and(|of| of.topics.is_empty()) {
            self.tenants.remove(&tenant);
        }
    }

    /// Checks the invariants.
    ///
    /// # Panics
    /// If one does not hold.
    pub fn validate(&self) {
        let (mut messages, mut bytes, mut sums) = (0, 0, Sums::default());
        for of in self.tenants.values() {
            assert!(!of.topics.is_empty());
            for (message, entry) in of.topics.entries_from("") {
                assert_eq!(message.payload_bytes() == 0, entry.place.get().is_paged_out());
                messages += 1;
                bytes += entry.bytes();
                sums.add(message, entry);
            }
        }
        assert_eq!((self.messages, self.bytes, self.cache.sums), (messages, bytes, sums));
        for key in self.cleared.keys() {
            assert!(self.entry(key.tenant, &key.name).is_none(), "{key:?} was cleared and has a message");
        }
        self.validate_digests();
    }
}

/// Adjusts the quota for replacing a topic's message. Returns false, with the quota unchanged, if it does not fit.
fn take_space(quota: &Quota, old_bytes: Option<u64>, bytes: u64) -> bool {
    if old_bytes.is_none() && !quota.acquire(Resource::TotalRetainTopics, 1) {
        return false;
    }
    let before = old_bytes.unwrap_or(0);
    if !quota.acquire(Resource::TotalRetainMessageSpaceBytes, bytes.saturating_sub(before)) {
        if old_bytes.is_none() {
            quota.release(Resource::TotalRetainTopics, 1);
        }
        return false;
    }
    quota.release(Resource::TotalRetainMessageSpaceBytes, before.saturating_sub(bytes));
    true
}

/// The next multiple of the timer's grain.
fn round_up(at: Instant) -> Instant {
    let grain = RETAINED_EXPIRY_GRAIN.as_micros() as u64;
    Instant::from_micros(at.as_micros().div_ceil(grain).saturating_mul(grain))
}
