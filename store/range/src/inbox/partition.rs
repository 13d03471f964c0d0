//! The partitions of queues: their state, their records, and how they take messages.
//!
//! A partition is an inbox that no client can own, and two [logs](super::log). The inbox has the subscriptions, so
//! routes, standbys and changes of leader work as they do for sessions. Its client id is empty, which no client's is.

use super::accounts::{Kind, key};
use super::effect::InboxEffect;
use super::log::Log;
use super::mutation::Mutation;
use super::paging::Fetches;
use super::session::Inbox;
use super::table::InboxTable;
use crate::changes::Changes;
use crate::key::ReplyTo;
use crate::limits::{DROPPING_EXCESS_BYTES_MAX, REMOVAL_PAUSE};
use crate::record::{Reader, RecordError, Writer};
use crate::span::{Priority, Span};
use alloc::collections::BTreeMap;
use alloc::sync::Arc;
use alloc::vec::Vec;
use bifro_core::client::split_id;
use bifro_core::event::{Event, EventKind, Setting};
use bifro_core::ids::{PublisherKey, Slot};
use bifro_core::message::{MessageView, QoS};
use bifro_core::overflow::QueueLimit;
use bifro_core::queue::{EntryId, LogKind, PRESENCE_PREFIX, PartitionEntry, PartitionId, Share, connector_key};
use bifro_core::settings::{Quota, Resource};
use bifro_core::time::Instant;
use smallvec::SmallVec;

const SPACE: Resource = Resource::TotalPersistentSessionSpaceBytes;

#[derive(Debug)]
pub(super) struct Partition {
    pub(super) backlog: Log,
    pub(super) dead_letters: Log,
    pub(super) bytes_max: u64,
    pub(super) drops_oldest: bool,
    pub(super) revision: u64,
    /// The id of the next entry is at least this.
    pub(super) next: EntryId,
    /// The epoch of the reader.
    pub(super) epoch: u64,
    pub(super) dropped: u64,
    pub(super) refused: u64,
    /// None once the partition is deleted, and only its chunks are left.
    pub(super) owner: Option<Owner>,
    /// The reader that waits for an entry.
    pub(super) waiter: Option<ReplyTo>,
    /// The oldest entries are being read, so that they can be dropped.
    is_trimming: bool,
    /// Its record is out of date.
    is_changed: bool,
}

/// What a partition knows from its inbox.
#[derive(Debug)]
pub(super) struct Owner {
    pub(super) id: PartitionId,
    connector: PublisherKey,
    quota: Arc<Quota>,
    charged: u64,
}

impl Owner {
    pub(super) fn of(inbox: &Inbox) -> Option<Self> {
        let id = PartitionId::parse(&inbox.client.user).filter(|_| inbox.is_partition())?;
        Some(Self { connector: connector_key(&id.queue), id, quota: inbox.quota.clone(), charged: 0 })
    }
}

impl Drop for Owner {
    fn drop(&mut self) {
        self.quota.release(SPACE, self.charged);
    }
}

impl Inbox {
    pub(super) fn is_partition(&self) -> bool {
        self.is_apart && self.client.client_id.is_empty()
    }
}

impl Partition {
    pub(super) fn new(slot: Slot, owner: Option<Owner>, incarnation: u64) -> Self {
        Self {
            backlog: Log::new(slot, LogKind::Backlog),
            dead_letters: Log::new(slot, LogKind::DeadLetters),
            bytes_max: 0,
            drops_oldest: false,
            revision: 0,
            next: EntryId { incarnation, number: 0 },
            epoch: 0,
            dropped: 0,
            refused: 0,
            owner,
            waiter: None,
            is_trimming: false,
            is_changed: false,
        }
    }

    pub(super) const fn log(&mut self, kind: LogKind) -> &mut Log {
        match kind {
            LogKind::Backlog => &mut self.backlog,
            LogKind::DeadLetters => &mut self.dead_letters,
        }
    }

    /// Whether the backlog takes no more. That does not depend on the next message, so a small one cannot overtake a
    /// large one, and any size fits at some time.
    pub(super) const fn is_full(&self) -> bool {
        match self.drops_oldest {
            true => self.must_drop_above(self.bytes_max.saturating_add(DROPPING_EXCESS_BYTES_MAX)),
            false => self.backlog.state.bytes() >= self.bytes_max,
        }
    }

    /// Whether the oldest entry must go, so that the backlog shrinks to `bytes`. The newest entry always stays, or a
    /// message that is larger than the bound could never be read.
    const fn must_drop_above(&self, bytes: u64) -> bool {
        self.drops_oldest && self.backlog.state.bytes() > bytes && self.backlog.state.messages() > 1
    }

    /// Numbers follow the clock. So none is used twice if the range goes back to older data, and a target that has
    /// stored a position skips nothing new.
    pub(super) fn take_id(&mut self, now_us: u64) -> EntryId {
        let id = EntryId { number: self.next.number.max(now_us), ..self.next };
        self.next.number = if Mutation::NumberByClock.is_planted() { id.number } else { id.number + 1 };
        id
    }

    /// Lets the reader go on if it waits.
    pub(super) fn wake(&mut self, effects: &mut Vec<InboxEffect>) {
        effects.extend(self.waiter.take().map(|to| InboxEffect::Done { to, result: Ok(()) }));
    }

    /// Starts to drop the oldest entries, if that is due.
    pub(super) fn trim(
        &mut self,
        slot: Slot,
        changes: &mut Changes,
        fetches: &mut Fetches,
        effects: &mut Vec<InboxEffect>,
    ) {
        if self.must_drop_above(self.bytes_max) && !self.is_trimming {
            self.backlog.seal(changes);
            let (from, to) = self.backlog.keys(self.backlog.state.head);
            self.is_trimming = true;
            effects.push(InboxEffect::Fetch {
                id: fetches.begin(slot),
                span: Span { from, to: Some(to) },
                priority: Priority::Bulk,
            });
        }
    }

    fn charge(&mut self) {
        if let Some(Owner { quota, charged, .. }) = &mut self.owner {
            let bytes = self.backlog.state.bytes() + self.dead_letters.state.bytes();
            quota.recount(SPACE, core::mem::replace(charged, bytes), bytes);
        }
    }

    const fn is_swept(&self) -> bool {
        self.backlog.is_swept() && self.dead_letters.is_swept()
    }

    fn write(&self, writer: &mut Writer<'_>) {
        let numbers =
            [self.next.incarnation, self.next.number, self.epoch, self.bytes_max, self.revision, self.dropped];
        numbers.into_iter().for_each(|number| writer.u64(number));
        writer.u8(self.drops_oldest.into());
        self.backlog.write(writer);
        self.dead_letters.write(writer);
    }

    pub(super) fn read(slot: Slot, owner: Option<Owner>, value: &mut Reader<'_>) -> Result<Self, RecordError> {
        let mut partition = Self::new(slot, owner, value.u64()?);
        let Self { next, epoch, bytes_max, revision, dropped, .. } = &mut partition;
        for number in [&mut next.number, epoch, bytes_max, revision, dropped] {
            *number = value.u64()?;
        }
        partition.drops_oldest = value.flag()?;
        partition.backlog = Log::read(slot, LogKind::Backlog, value)?;
        partition.dead_letters = Log::read(slot, LogKind::DeadLetters, value)?;
        partition.charge();
        Ok(partition)
    }
}

/// The partitions of a table, by the slots of their inboxes.
#[derive(Debug, Default)]
pub(super) struct Partitions {
    pub(super) all: BTreeMap<Slot, Partition>,
    changed: Vec<Slot>,
    /// When consumed chunks are deleted next.
    pub(super) sweep_at: Option<Instant>,
    /// The time of the last change.
    changed_at: Instant,
}

impl Partitions {
    pub(super) fn restore(&mut self, slot: Slot, partition: Partition) {
        if !partition.is_swept() {
            self.sweep_at = Some(Instant::default());
        }
        self.all.insert(slot, partition);
    }

    /// Returns a partition whose record is written with the other changes of this turn.
    pub(super) fn change(&mut self, now: Instant, slot: Slot) -> Option<&mut Partition> {
        let partition = self.all.get_mut(&slot)?;
        if !core::mem::replace(&mut partition.is_changed, true) {
            self.changed.push(slot);
        }
        self.changed_at = now;
        Some(partition)
    }

    pub(super) fn handle_timeout(&mut self, now: Instant) {
        if self.sweep_at.take_if(|at| *at <= now).is_some() {
            let unswept = self.all.iter().filter(|(_, partition)| !partition.is_swept()).map(|(slot, _)| *slot);
            unswept.collect::<Vec<_>>().into_iter().for_each(|slot| _ = self.change(now, slot));
        }
    }
}

/// The partitions that take a message.
pub(super) type Takers = SmallVec<[Slot; 2]>;

impl InboxTable {
    /// Whether there are changes for the storage, including those that [`Self::seal`] adds.
    pub fn has_changes(&self) -> bool {
        self.accounts.changes.as_ref().is_some_and(Changes::is_due)
            || !self.partitions.changed.is_empty()
            || self.has_summaries_to_seal()
    }

    /// Adds the open chunks, the records of changed partitions and the summaries to the changes. Call it before they
    /// are taken.
    pub fn seal(&mut self) {
        self.seal_summaries();
        let (Partitions { all, changed, sweep_at, changed_at }, Some(changes)) =
            (&mut self.partitions, &mut self.accounts.changes)
        else {
            return;
        };
        for slot in changed.drain(..) {
            let Some(partition) = all.get_mut(&slot) else { continue };
            partition.is_changed = false;
            partition.charge();
            for log in [&mut partition.backlog, &mut partition.dead_letters] {
                if !Mutation::LeaveChunkOpen.is_planted() {
                    log.seal(changes);
                }
                log.sweep(changes);
            }
            let key = key(Kind::Partition, Some(slot), &[]);
            if !partition.is_swept() {
                sweep_at.get_or_insert(*changed_at + REMOVAL_PAUSE);
            } else if partition.owner.is_none() {
                changes.delete(&key);
                all.remove(&slot);
                continue;
            }
            changes.put(&key, false, |out| partition.write(&mut Writer::begin(out)));
        }
    }

    /// The partitions among `places` that take a message. One that has no room drops QoS 0.
    ///
    /// # Errors
    /// The event that says why one of them refuses QoS 1 or 2.
    pub(super) fn takers(
        &mut self,
        now: Instant,
        places: &[(Slot, u32)],
        message: &MessageView<'_>,
    ) -> Result<Takers, Event> {
        let (mut takers, mut seen) = (Takers::new(), Takers::new());
        // Only the broker says who is connected.
        if message.topic.starts_with(PRESENCE_PREFIX) && message.publisher != PublisherKey::PRESENCE {
            return Ok(takers);
        }
        for &(slot, subscription) in places {
            let is_meant = Share::of_subscription(subscription).is_some_and(|share| share.has(message.topic));
            let is_new = is_meant && !seen.contains(&slot) && self.has_subscription(slot, subscription);
            let Some(partition) = self.partitions.all.get_mut(&slot).filter(|_| is_new) else { continue };
            let Some(owner) = partition.owner.as_ref().filter(|it| it.connector != message.publisher) else { continue };
            seen.push(slot);
            let bytes = (message.topic.len() + message.payload.len()) as u64;
            let limit = if partition.is_full() && !Mutation::IgnoreBound.is_planted() {
                &Setting::Node("max_mib")
            } else if owner.quota.has_room(SPACE, bytes) {
                // The logs are charged when they are sealed.
                takers.push(slot);
                continue;
            } else {
                QueueLimit::TenantSpace.setting()
            };
            if message.qos != QoS::AtMostOnce && !Mutation::AcknowledgeWhenFull.is_planted() {
                partition.refused += 1;
                let detail = alloc::format!("a message is refused: the queue {:?} has no room", owner.id.queue);
                return Err(Event::of(EventKind::OutOfTenantResource, None, detail)
                    .on(message.topic)
                    .because_of(limit));
            }
            self.partitions.change(now, slot).into_iter().for_each(|partition| partition.dropped += 1);
        }
        Ok(takers)
    }

    /// Appends a message to the backlogs of its [takers](Self::takers).
    pub(super) fn append_to(
        &mut self,
        now: Instant,
        takers: &[Slot],
        message: &MessageView<'_>,
        effects: &mut Vec<InboxEffect>,
    ) {
        let (calendar, Some(changes)) = (self.accounts.calendar, &mut self.accounts.changes) else { return };
        let (client_id, user) = str::from_utf8(message.sender).ok().and_then(split_id).unwrap_or_default();
        let MessageView { topic, properties, payload, qos, retain, .. } = *message;
        let received_at_us = calendar.date(now).as_micros();
        let expires_at_us = message.expiry_at.map(|at| calendar.date(at).as_micros());
        let entry = PartitionEntry {
            received_at_us,
            expires_at_us,
            client_id,
            user,
            properties,
            qos,
            retain,
            ..PartitionEntry::new(topic, payload)
        };
        for &slot in takers {
            let Some(partition) = self.partitions.change(now, slot) else { continue };
            let id = partition.take_id(received_at_us);
            partition.backlog.append(&PartitionEntry { id, ..entry }, changes);
            partition.wake(effects);
            partition.trim(slot, changes, &mut self.accounts.fetches, effects);
        }
    }

    /// Drops the oldest entries of a partition, which were fetched for that. A sixteenth of the bound is freed, so that
    /// not every new message causes a read.
    pub(super) fn trim_fetched<'a>(
        &mut self,
        now: Instant,
        slot: Slot,
        records: impl Iterator<Item = (&'a [u8], &'a [u8])>,
        effects: &mut Vec<InboxEffect>,
    ) -> Result<(), RecordError> {
        let (Some(partition), Some(changes)) = (self.partitions.change(now, slot), &mut self.accounts.changes) else {
            return Ok(());
        };
        partition.is_trimming = false;
        let (state, kept_max) = (partition.backlog.state, partition.bytes_max - partition.bytes_max / 16);
        // The reader may have moved the head meanwhile.
        let (first, _) = partition.backlog.keys(state.head);
        let mut records = records.skip_while(|(key, _)| **key < *first).peekable();
        if partition.must_drop_above(partition.bytes_max) && records.peek().is_some() {
            let batch = partition.backlog.batch(state.head, records.map(|(key, value)| (key, value.to_vec())))?;
            for (entry, behind) in batch.iter() {
                partition.backlog.state.oldest_at_us = entry.received_at_us;
                if !partition.must_drop_above(kept_max) {
                    break;
                }
                partition.dropped += partition.backlog.consume(behind);
            }
        }
        partition.trim(slot, changes, &mut self.accounts.fetches, effects);
        Ok(())
    }
}
