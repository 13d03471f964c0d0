//! The stored form of the table. Keys hold the tenant's name, because its index differs between processes.
//!
//! | key | value |
//! |---|---|
//! | [reference](bifro_core::changes) | the blob of a message |
//! | tenant, topic | the whole message with its publisher and version; or its *head* |
//! | [`BODY`], tenant, topic | the whole message, if the other key has its head |
//! | [`HORIZON_KEY`](bifro_core::changes::HORIZON_KEY) | the [horizon](super::horizon) |
//!
//! A head is a message without properties and payload, followed by their size. A start reads no body, so its time does
//! not depend on large payloads. Only data format 2 has heads: see [`super::conversion`].

use super::cache::{Place, author_key, stand_in};
use super::versions::Version;
use super::{Metadata, RetainTable, TopicChange, round_up};
use crate::key::TenantKey;
use crate::limits::RECORD_BYTES_MAX;
use crate::record::{ReadMessage, Reader, Writer, read_client, read_view, write_client, write_view};
use alloc::sync::Arc;
use alloc::vec::Vec;
use bifro_core::changes::{Changes, RecordError};
use bifro_core::client::Client;
use bifro_core::ids::keyed_hash;
use bifro_core::message::Message;
use bifro_core::ports::RetainedMessage;
use bifro_core::settings::Resource;
use bifro_core::span::Span;
use bifro_core::tenant::TenantCtx;
use bifro_core::time::Calendar;

/// The longest topic that appears in full in its key. The base requires keys under 64 KiB.
const KEY_TOPIC_BYTES_MAX: usize = 4_096;

/// Room for the lengths and numbers in a key or a record.
const FIELD_BYTES: usize = 48;

/// The first byte of a body's key. The keys that a start reads begin with a lower one.
const BODY: u8 = 2;

const _: () = assert!(crate::record::FORMAT < BODY && BODY < bifro_core::changes::HORIZON_KEY[0]);

/// The keys that a start reads.
pub fn loaded_keys() -> Span {
    Span::new(&[bifro_core::changes::REFERENCE + 1], &[BODY])
}

/// A decoded value.
pub(super) struct Record<'a> {
    pub(super) publisher: Client,
    pub(super) message: ReadMessage<'a>,
    pub(super) version: Version,
    /// The size of the properties and the payload that a head lacks. Zero for a whole message.
    pub(super) absent_bytes: u32,
}

impl<'a> Record<'a> {
    pub(super) fn read(value: &'a [u8], calendar: Calendar) -> Result<Self, RecordError> {
        let mut reader = Reader::dated(value, calendar)?;
        let (publisher, message, version) =
            (read_client(&mut reader)?, read_view(&mut reader)?, Version::read(&mut reader)?);
        let absent_bytes = if reader.is_at_end() { 0 } else { reader.u32()? };
        if absent_bytes as usize > RECORD_BYTES_MAX {
            return Err(RecordError::TooLong);
        }
        reader.finish().map(|()| Self { publisher, message, version, absent_bytes })
    }
}

/// The size of the properties and the payload. Zero for a message with a blob, which needs no body.
pub(super) fn content_bytes(message: &Message) -> usize {
    if message.blob().is_some() { 0 } else { message.view().properties.len() + message.payload().len() }
}

impl Metadata {
    /// As [`content_bytes`], also if `message` is a stand-in.
    pub(super) fn content_bytes(&self, message: &Message) -> usize {
        self.footprint_bytes as usize - message.footprint_bytes() + content_bytes(message)
    }
}

/// Room for a record or a replica, unless its publisher has access rules.
pub(super) fn usual_bytes(RetainedMessage { message, publisher }: &RetainedMessage) -> usize {
    message.own_bytes() + publisher.tenant.len() + publisher.user.len() + publisher.client_id.len() + FIELD_BYTES
}

pub(super) fn key_of_body(key: &[u8]) -> Vec<u8> {
    [&[BODY], key].concat()
}

/// The length-prefixed tenant and topic. A long topic is truncated and followed by a hash of the whole.
pub(super) fn key_of(retained: &RetainedMessage) -> Vec<u8> {
    let topic = retained.message.topic_bytes();
    let mut key = Vec::with_capacity(retained.publisher.tenant.len() + topic.len() + FIELD_BYTES);
    let mut writer = Writer::begin(&mut key);
    writer.bytes(retained.publisher.tenant.as_bytes());
    if topic.len() <= KEY_TOPIC_BYTES_MAX {
        writer.bytes(topic);
    } else {
        writer.bytes(&topic[..KEY_TOPIC_BYTES_MAX]);
        [0, 1].into_iter().for_each(|seed| writer.u64(keyed_hash(seed, &[topic])));
    }
    key
}

/// Where a message that enters the table comes from.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Source {
    /// From a client or another node. Its records are written.
    New,
    /// From a record that lacks this many bytes.
    Loaded(u32),
}

impl RetainTable {
    /// Writes the records of a topic's message. An empty payload is a tombstone.
    pub(super) fn write_records(&mut self, retained: &RetainedMessage, version: Version) {
        let Some(changes) = &mut self.changes else { return };
        let (mut key, view, bytes) = (key_of(retained), retained.message.view(), content_bytes(&retained.message));
        let write = |out: &mut Vec<u8>, view, absent_bytes: Option<usize>| {
            let mut writer = Writer::dated(out, self.calendar);
            write_client(&mut writer, &retained.publisher);
            write_view(&mut writer, view);
            version.write(&mut writer);
            absent_bytes.into_iter().for_each(|bytes| writer.count(bytes));
        };
        if let Some(blob) = view.blob {
            changes.put_reference(&key, false, blob.id());
        }
        if self.conversion.splits(bytes) {
            changes.put(&key, false, |out| write(out, stand_in(view), Some(bytes)));
            key = key_of_body(&key);
        }
        changes.reserve(key.len() + usual_bytes(retained));
        changes.put(&key, false, |out| write(out, view, None));
    }

    /// Deletes the body of a message that has left the table, if it may have one.
    pub(super) fn delete_body(&mut self, message: &Arc<Message>, entry: &Metadata) {
        if let Some(changes) = self.changes.as_mut().filter(|_| self.conversion.splits(entry.content_bytes(message))) {
            changes.delete(&key_of_body(&key_of(&entry.retained(message))));
        }
    }

    /// Loads a record with one of the [`loaded_keys`]. It is charged to the quota but never refused.
    ///
    /// # Errors
    /// If the bytes are not exactly one record; then nothing has changed.
    pub fn load(&mut self, record: &[u8], tenant: impl FnOnce(&str) -> Arc<TenantCtx>) -> Result<(), RecordError> {
        let Record { publisher, message, version, absent_bytes } = Record::read(record, self.calendar)?;
        let (tenant, mut view) = (tenant(&publisher.tenant), message.view());
        if absent_bytes > 0 {
            view.publisher = author_key(&publisher);
        }
        let retained = RetainedMessage { message: view.to_message(), publisher };
        if view.payload_bytes() == 0 && absent_bytes == 0 {
            self.add_tombstone(tenant.idx, retained, version);
        } else {
            self.conversion.note_whole(tenant.idx, view.topic, content_bytes(&retained.message));
            self.put_unchecked(&tenant, retained, version, Source::Loaded(absent_bytes));
        }
        Ok(())
    }

    /// Frees unused memory, after the last [`Self::load`].
    pub fn shrink_to_fit(&mut self) {
        self.tenants.values_mut().for_each(|of| of.topics.shrink_to_fit());
    }

    /// Stores a message, and charges it to the quotas even beyond their limits.
    pub(super) fn put_unchecked(
        &mut self,
        tenant: &TenantCtx,
        retained: RetainedMessage,
        version: Version,
        source: Source,
    ) {
        let (messages, bytes) = (self.messages, self.bytes);
        self.put(tenant, retained, version, source);
        tenant.quota.recount(Resource::TotalRetainTopics, messages, self.messages);
        tenant.quota.recount(Resource::TotalRetainMessageSpaceBytes, bytes, self.bytes);
    }

    /// Stores a message that is already charged to the quota.
    pub(super) fn put(&mut self, tenant: &TenantCtx, mut retained: RetainedMessage, version: Version, source: Source) {
        let has_loaded_dates = source != Source::New;
        if source == Source::New && self.changes.is_some() {
            if retained.message.blob().is_some() {
                retained.message = retained.message.unloaded();
            }
            self.write_records(&retained, version);
        }
        let RetainedMessage { message, mut publisher } = retained;
        let (topic, deadline) = (message.topic(), message.expiry_at().map(round_up));
        self.digests.toggle(&publisher, topic, version);
        self.horizon.note_message(version);
        let old = self.tenant_mut(tenant).topics.remove_entry(topic);
        if let Some((replaced, old)) = &old {
            self.cache.sums.remove(replaced, old);
            if !self.conversion.splits(content_bytes(&message)) {
                self.delete_body(replaced, old);
            }
            if let (Some(changes), Some(_), None) = (&mut self.changes, replaced.blob(), message.blob()) {
                changes.delete_reference(&key_of(&old.retained(replaced)));
            }
        }
        let mut footprint_bytes = u32::try_from(message.footprint_bytes()).expect("a message has less than 4 GiB");
        let place = if let Source::Loaded(absent_bytes @ 1..) = source {
            (footprint_bytes, publisher) = (footprint_bytes + absent_bytes, self.tenant_mut(tenant).nobody.clone());
            Place::PagedOut
        } else {
            self.place_for(tenant.idx, &message, old.as_ref().is_some_and(|(_, old)| old.place.get().is_cached()))
        };
        // A loaded record is applied already.
        let batch = self.changes.as_ref().map_or(0, Changes::batch).wrapping_sub(has_loaded_dates.into());
        let entry =
            Metadata { publisher, version, deadline, has_loaded_dates, place: place.into(), footprint_bytes, batch };
        self.cache.sums.add(&message, &entry);
        self.bytes += entry.bytes();
        self.tenant_mut(tenant).topics.add(message.clone(), entry);
        if let Some((_, old)) = &old {
            self.digests.toggle(&old.publisher, topic, old.version);
        } else {
            self.tenants.entry(tenant.idx).and_modify(|of| of.levels.follow(topic, true, &mut self.index_bytes));
            self.topic_changes.push(TopicChange { tenant: tenant.idx, message: message.clone(), is_added: true });
        }
        let key = || TenantKey { tenant: tenant.idx, name: topic.into() };
        if old.is_none() && !self.cleared.is_empty() {
            self.take_tombstone(&key());
        }
        if let Some(at) = old.as_ref().and_then(|(_, old)| old.deadline) {
            self.deadlines.clear(at, key());
        }
        if let Some(at) = deadline {
            self.deadlines.set(at, key());
        }
        self.messages += u64::from(old.is_none());
        self.bytes -= old.map_or(0, |(_, old)| old.bytes());
    }
}
