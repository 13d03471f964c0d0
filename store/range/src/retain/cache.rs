//! Keeps only the payloads in use in memory. The others are *paged out*: the table has a stand-in with the topic and
//! the expiry, and the record has the rest.
//!
//! Searches and [`RetainTable::replica`] return such stand-ins. They have an empty payload. The caller reads the
//! [keys](RetainTable::paged_out) of each, and gets the message from [`RetainTable::page_in`].
//!
//! Payloads leave in the order in which they came, but one that has been used gets a second chance.

use super::records::{self, Record};
use super::versions::Replica;
use super::{Metadata, RetainEffect, RetainTable};
use crate::key::TenantKey;
use crate::limits::RETAINED_PINNED_BYTES_MAX;
use alloc::collections::VecDeque;
use alloc::vec::Vec;
use bifro_core::changes::{Changes, RecordError};
use bifro_core::client::Client;
use bifro_core::ids::{PublisherKey, TenantIdx, keyed_hash};
use bifro_core::message::{Message, MessageView};
use bifro_core::ports::RetainedMessage;

/// Where the payload of a message is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Place {
    /// In memory for good, because it is small, is only the id of a blob, or has no record.
    Pinned,
    Cached,
    /// Cached, and read or replaced since it was last passed over.
    Used,
    PagedOut,
    /// Paged out, and its record must be [rewritten](RetainTable::rewrite).
    Outdated,
}

impl Place {
    pub(super) const fn is_cached(self) -> bool {
        matches!(self, Self::Cached | Self::Used)
    }

    pub(super) const fn is_paged_out(self) -> bool {
        matches!(self, Self::PagedOut | Self::Outdated)
    }
}

#[derive(Debug, Default)]
pub(super) struct Cache {
    /// The cached topics, oldest first. May also hold topics that were cleared, and so a topic twice.
    order: VecDeque<TenantKey>,
    pub(super) sums: Sums,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Sums {
    cached: usize,
    cached_bytes: u64,
    /// What the cached topics use in [`Cache::order`].
    order_bytes: u64,
    paged_out_bytes: u64,
}

impl Sums {
    pub(super) fn add(&mut self, message: &Message, entry: &Metadata) {
        let Self { cached, cached_bytes, order_bytes, paged_out_bytes } = Self::of(message, entry);
        self.cached += cached;
        self.cached_bytes += cached_bytes;
        self.order_bytes += order_bytes;
        self.paged_out_bytes += paged_out_bytes;
    }

    pub(super) fn remove(&mut self, message: &Message, entry: &Metadata) {
        let Self { cached, cached_bytes, order_bytes, paged_out_bytes } = Self::of(message, entry);
        self.cached -= cached;
        self.cached_bytes -= cached_bytes;
        self.order_bytes -= order_bytes;
        self.paged_out_bytes -= paged_out_bytes;
    }

    fn of(message: &Message, entry: &Metadata) -> Self {
        let is_cached = entry.place.get().is_cached();
        Self {
            cached: is_cached.into(),
            cached_bytes: if is_cached { entry.footprint_bytes.into() } else { 0 },
            order_bytes: if is_cached { (size_of::<TenantKey>() + message.topic_bytes().len()) as u64 } else { 0 },
            paged_out_bytes: u64::from(entry.footprint_bytes)
                - (message.footprint_bytes() - message.unloaded_bytes()) as u64,
        }
    }
}

/// What stays in memory of a message that is paged out.
pub(super) const fn stand_in(view: MessageView<'_>) -> MessageView<'_> {
    MessageView { properties: &[], payload: &[], sender: &[], ..view }
}

/// Names a client in the `publisher` of a stand-in, which has no room for the client itself.
pub(super) fn author_key(client: &Client) -> PublisherKey {
    PublisherKey(keyed_hash(0, &[client.client_id.as_bytes(), client.user.as_bytes()]))
}

impl Metadata {
    /// The [`author_key`] of the entry's `message`, which may be a stand-in.
    pub(super) fn author(&self, message: &Message) -> PublisherKey {
        if self.place.get().is_paged_out() { message.publisher() } else { author_key(&self.publisher) }
    }

    pub(super) fn note_use(&self) {
        if self.place.get() == Place::Cached {
            self.place.set(Place::Used);
        }
    }
}

impl RetainTable {
    /// Bytes of the messages that could be paged out.
    pub const fn cached_bytes(&self) -> u64 {
        self.cache.sums.cached_bytes
    }

    /// The part of [`Self::bytes`] that is in memory, and the memory of the cache and the indexes.
    pub const fn resident_bytes(&self) -> u64 {
        self.bytes - self.cache.sums.paged_out_bytes + self.cache.sums.order_bytes + self.index_bytes
    }

    /// The place for a new message. Enters its topic into the cache, unless it replaces one that `was_cached`.
    pub(super) fn place_for(&mut self, tenant: TenantIdx, message: &Message, was_cached: bool) -> Place {
        if self.changes.is_none() || message.payload().len() <= RETAINED_PINNED_BYTES_MAX {
            return Place::Pinned;
        }
        if was_cached {
            return Place::Used;
        }
        if self.cache.order.len() > 2 * self.cache.sums.cached + self.messages as usize / 8 {
            self.forget_cleared_topics();
        }
        self.cache.order.push_back(TenantKey { tenant, name: message.topic().into() });
        Place::Cached
    }

    #[cold]
    fn forget_cleared_topics(&mut self) {
        let all = self.tenants.iter().flat_map(|(tenant, of)| of.topics.entries_from("").map(move |it| (*tenant, it)));
        let cached = all.filter(|(_, (_, entry))| entry.place.get().is_cached());
        self.cache.order = cached.map(|(tenant, (it, _))| TenantKey { tenant, name: it.topic().into() }).collect();
    }

    /// Looks at the payload whose turn it is, and pages it out unless it is in use. A read would not find the changes
    /// of the last `unapplied` batches that were taken, so their payloads stay. Returns false if nothing has changed.
    pub fn page_out_next(&mut self, unapplied: u64) -> bool {
        let Some(key) = self.cache.order.pop_front() else { return false };
        let Some(of) = self.tenants.get_mut(&key.tenant) else { return true };
        let Some((_, entry)) = of.topics.entry(&key.name).filter(|(_, it)| it.place.get().is_cached()) else {
            return true;
        };
        let age = self.changes.as_ref().map_or(0, Changes::batch).wrapping_sub(entry.batch);
        let was_used = entry.place.replace(Place::Cached) == Place::Used;
        if was_used || u64::from(age) <= unapplied {
            self.cache.order.push_back(key);
            return was_used;
        }
        let Some((message, mut entry)) = of.topics.remove_entry(&key.name) else { return true };
        self.cache.sums.remove(&message, &entry);
        let stand_in = MessageView { publisher: author_key(&entry.publisher), ..stand_in(message.view()) }.to_message();
        (entry.publisher, entry.place) = (of.nobody.clone(), Place::PagedOut.into());
        self.cache.sums.add(&stand_in, &entry);
        of.topics.add(stand_in, entry);
        true
    }

    /// The keys and the size of a topic's message, if it is paged out. Both keys are read, because the message may get
    /// or lose its body during the read.
    pub fn paged_out(&self, tenant: TenantIdx, topic: &str) -> Option<([Vec<u8>; 2], usize)> {
        let (stand_in, entry) = self.entry(tenant, topic).filter(|(_, entry)| entry.place.get().is_paged_out())?;
        let key = records::key_of(&entry.retained(stand_in));
        let key_of_body = records::key_of_body(&key);
        Some(([key, key_of_body], entry.footprint_bytes as usize))
    }

    /// Takes the records that were read for a topic. Returns what the topic has now, which may be newer.
    ///
    /// # Errors
    /// If the record is malformed or missing. The range is damaged then.
    pub fn page_in(
        &mut self,
        tenant: TenantIdx,
        topic: &str,
        [record, body]: [Option<&[u8]>; 2],
    ) -> Result<Option<Replica>, RecordError> {
        const MISSING: RecordError = RecordError::Missing("a retained message");
        if let Some((stand_in, entry)) = self.entry(tenant, topic).filter(|(_, it)| it.place.get().is_paged_out()) {
            let mut record = Record::read(record.ok_or(MISSING)?, self.calendar)?;
            if record.absent_bytes > 0 {
                record = Record::read(body.ok_or(MISSING)?, self.calendar)?;
            }
            let Record { publisher, message, version, .. } = record;
            // The record's date may be of another calendar.
            let message = MessageView { expiry_at: stand_in.expiry_at(), ..message.view() }.to_message();
            if version != entry.version || message.footprint_bytes() != entry.footprint_bytes as usize {
                return Err(MISSING);
            }
            self.restore(tenant, RetainedMessage { message, publisher });
        }
        Ok(self.replica(tenant, topic))
    }

    fn restore(&mut self, tenant: TenantIdx, retained: RetainedMessage) {
        let place = self.place_for(tenant, &retained.message, false);
        let Some(topics) = self.tenants.get_mut(&tenant).map(|of| &mut of.topics) else { return };
        let Some((stand_in, mut entry)) = topics.remove_entry(retained.message.topic()) else { return };
        self.cache.sums.remove(&stand_in, &entry);
        let is_outdated = entry.place.replace(place) == Place::Outdated;
        entry.publisher = retained.publisher;
        self.cache.sums.add(&retained.message, &entry);
        topics.add(retained.message.clone(), entry);
        if is_outdated {
            self.rewrite(tenant, retained.message.topic(), &mut Vec::new());
        }
    }

    /// Writes the records of a message again. One that is paged out is read first.
    pub(super) fn rewrite(&mut self, tenant: TenantIdx, topic: &str, effects: &mut Vec<RetainEffect>) {
        let Some(replica) = self.replica(tenant, topic) else { return };
        let entry = self.tenants.get_mut(&tenant).and_then(|of| of.topics.get_mut(topic));
        let (Some(entry), Some(changes)) = (entry, &self.changes) else { return };
        if entry.place.get().is_paged_out() {
            entry.place.set(Place::Outdated);
            effects.push(RetainEffect::Outdated { tenant, replica });
        } else {
            entry.batch = changes.batch();
            self.write_records(&replica.retained, replica.version);
        }
    }
}
