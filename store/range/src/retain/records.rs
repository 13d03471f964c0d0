//! The stored form of the table: one record per topic. Keys hold the tenant's name, because its index differs between
//! processes.

use super::versions::{Version, is_cleared};
use super::{Metadata, RetainTable, TopicChange, retained_bytes, round_up};
use crate::changes::Changes;
use crate::key::TenantKey;
use crate::record::{Reader, RecordError, Writer, read_client, read_message, write_client, write_message};
use alloc::sync::Arc;
use alloc::vec::Vec;
use bifro_core::ids::keyed_hash;
use bifro_core::ports::RetainedMessage;
use bifro_core::settings::Resource;
use bifro_core::tenant::TenantCtx;
use bifro_core::time::Calendar;

/// The longest topic that appears in full in its key. The base requires keys under 64 KiB.
const KEY_TOPIC_BYTES_MAX: usize = 4_096;

/// Room for the lengths and numbers in a key or a record.
const FIELD_BYTES: usize = 48;

/// Writes the record of a topic's message. An empty payload is a tombstone.
pub(super) fn put(changes: &mut Changes, calendar: Calendar, retained: &RetainedMessage, version: Version) {
    let key = key_of(retained);
    changes.reserve(key.len() + usual_bytes(retained));
    changes.put(&key, false, |out| {
        let mut writer = Writer::dated(out, calendar);
        write_client(&mut writer, &retained.publisher);
        write_message(&mut writer, &retained.message);
        version.write(&mut writer);
    });
}

/// Room for a record or a replica, unless its publisher has access rules.
pub(super) fn usual_bytes(RetainedMessage { message, publisher }: &RetainedMessage) -> usize {
    message.footprint_bytes() + publisher.tenant.len() + publisher.user.len() + publisher.client_id.len() + FIELD_BYTES
}

/// Deletes a topic's record.
pub(super) fn delete(changes: &mut Changes, retained: &RetainedMessage) {
    changes.delete(&key_of(retained));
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

impl RetainTable {
    /// Loads a stored record. It is charged to the quota but never refused.
    ///
    /// # Errors
    /// If the bytes are not exactly one record; then nothing has changed.
    pub fn load(&mut self, record: &[u8], tenant: impl FnOnce(&str) -> Arc<TenantCtx>) -> Result<(), RecordError> {
        let mut reader = Reader::dated(record, self.calendar)?;
        let publisher = read_client(&mut reader)?;
        let message = read_message(&mut reader)?;
        let version = Version::read(&mut reader)?;
        reader.finish()?;
        let tenant = tenant(&publisher.tenant);
        let retained = RetainedMessage { message, publisher };
        if is_cleared(&retained) {
            self.add_tombstone(tenant.idx, retained, version);
            return Ok(());
        }
        self.put_unchecked(&tenant, retained, version, true);
        Ok(())
    }

    /// Stores a message, and charges it to the quotas even beyond their limits.
    pub(super) fn put_unchecked(
        &mut self,
        tenant: &TenantCtx,
        retained: RetainedMessage,
        version: Version,
        has_loaded_dates: bool,
    ) {
        let (messages, bytes) = (self.messages, self.bytes);
        self.put(tenant, retained, version, has_loaded_dates);
        tenant.quota.recount(Resource::TotalRetainTopics, messages, self.messages);
        tenant.quota.recount(Resource::TotalRetainMessageSpaceBytes, bytes, self.bytes);
    }

    /// Stores a message that is already charged to the quota.
    pub(super) fn put(
        &mut self,
        tenant: &TenantCtx,
        retained: RetainedMessage,
        version: Version,
        has_loaded_dates: bool,
    ) {
        let RetainedMessage { message, publisher } = retained;
        let (topic, deadline) = (message.topic(), message.expiry_at().map(round_up));
        self.digests.toggle(&publisher, topic, version);
        let old = self.tenant_mut(tenant).topics.remove_entry(topic);
        old.iter().for_each(|(message, old)| self.cache.sums.remove(message, old));
        let place =
            self.place_for(tenant.idx, &message, old.as_ref().is_some_and(|(_, old)| old.place.get().is_cached()));
        let footprint_bytes = u32::try_from(message.footprint_bytes()).expect("a message has less than 4 GiB");
        // A loaded record is applied already.
        let batch = self.changes.as_ref().map_or(0, Changes::batch).wrapping_sub(has_loaded_dates.into());
        let entry =
            Metadata { publisher, version, deadline, has_loaded_dates, place: place.into(), footprint_bytes, batch };
        self.cache.sums.add(&message, &entry);
        self.tenant_mut(tenant).topics.add(message.clone(), entry);
        if let Some((_, old)) = &old {
            self.digests.toggle(&old.publisher, topic, old.version);
        } else {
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
        self.bytes = self.bytes - old.map_or(0, |(_, old)| old.bytes()) + retained_bytes(&message);
    }
}
