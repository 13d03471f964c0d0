//! The partitions of queues: their state, their records, and how they take messages.
//!
//! A partition is an inbox that no client can own, and its [logs](super::log). The inbox has the subscriptions, so
//! routes, standbys and changes of leader work as they do for sessions. Its client id is empty, which no client's is.

use super::accounts::{Kind, key};
use super::blob_chunk::{blank, within_batch};
use super::effect::InboxEffect;
use super::log::Log;
use super::mutation::Mutation;
use super::paging::Fetches;
use super::partition_annex::{self, Journal, Progress};
use super::partition_room::SPACE;
use super::session::Inbox;
use super::table::InboxTable;
use crate::key::ReplyTo;
use crate::limits::{KEPT_REVIEW_INTERVAL, REMOVAL_PAUSE};
use crate::record::{Reader, Writer};
use alloc::collections::BTreeMap;
use alloc::sync::Arc;
use alloc::vec::Vec;
use bifro_core::changes::{Changes, RecordError};
use bifro_core::client::split_id;
use bifro_core::event::{Event, EventKind, Setting};
use bifro_core::ids::{PublisherKey, Slot};
use bifro_core::limits::INBOX_PUSH_WINDOW;
use bifro_core::message::{MessageView, QoS};
use bifro_core::overflow::QueueLimit;
use bifro_core::ports::InboxAnswer;
use bifro_core::queue::{
    EntryId, LogKind, PRESENCE_PREFIX, PartitionEntry, PartitionId, Position, Share, Stake, connector_key,
};
use bifro_core::settings::Quota;
use bifro_core::span::Priority;
use bifro_core::tenant::TenantCtx;
use bifro_core::time::{Instant, earlier};
use smallvec::SmallVec;

#[derive(Debug)]
pub(super) struct Partition {
    pub(super) backlog: Log,
    pub(super) dead_letters: Log,
    pub(super) journal: Journal,
    pub(super) progress: Progress,
    pub(super) stake: Stake,
    /// Its equal share of the queue's bound.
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
    /// The oldest entries are being read from here, so that they can be dropped.
    trimming_from: Option<Position>,
    /// Its record is out of date.
    is_changed: bool,
}

/// What a partition knows from its inbox.
#[derive(Debug)]
pub(super) struct Owner {
    pub(super) id: PartitionId,
    connector: PublisherKey,
    pub(super) quota: Arc<Quota>,
    charged: u64,
    /// Its part of [`Quota::kept_bytes`].
    pub(super) kept: u64,
}

impl Owner {
    pub(super) fn of(inbox: &Inbox) -> Option<Self> {
        let id = PartitionId::parse(&inbox.client.user).filter(|_| inbox.is_partition())?;
        Some(Self { connector: connector_key(&id.queue), id, quota: inbox.quota.clone(), charged: 0, kept: 0 })
    }

    pub(super) fn charge(&mut self, bytes: u64, kept: u64) {
        self.quota.recount(SPACE, core::mem::replace(&mut self.charged, bytes), bytes);
        self.quota.recount_kept(core::mem::replace(&mut self.kept, kept), kept);
    }
}

impl Drop for Owner {
    fn drop(&mut self) {
        self.charge(0, 0);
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
            journal: Journal::new(Log::new(slot, LogKind::Journal)),
            progress: Progress::default(),
            stake: Stake::default(),
            bytes_max: 0,
            drops_oldest: false,
            revision: 0,
            next: EntryId { incarnation, number: 0 },
            epoch: 0,
            dropped: 0,
            refused: 0,
            owner,
            waiter: None,
            trimming_from: None,
            is_changed: false,
        }
    }

    pub(super) const fn log(&mut self, kind: LogKind) -> &mut Log {
        match kind {
            LogKind::Backlog => &mut self.backlog,
            LogKind::DeadLetters => &mut self.dead_letters,
            LogKind::Journal => &mut self.journal.log,
        }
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
        effects.extend(self.waiter.take().map(|to| InboxEffect::Answer(to, InboxAnswer::Done(Ok(())))));
    }

    /// Starts to drop the oldest entries, if that is due.
    pub(super) fn trim(
        &mut self,
        slot: Slot,
        changes: &mut Changes,
        fetches: &mut Fetches,
        effects: &mut Vec<InboxEffect>,
    ) {
        if self.drops_oldest && self.must_drop_above(self.room(LogKind::Backlog)) && self.trimming_from.is_none() {
            self.backlog.seal(changes);
            self.trimming_from = Some(self.backlog.state.head);
            effects.push(InboxEffect::Fetch {
                id: fetches.begin(slot),
                span: self.backlog.keys(self.backlog.state.head),
                priority: Priority::Bulk,
                window: INBOX_PUSH_WINDOW,
            });
        }
    }

    fn is_swept(&self) -> bool {
        self.backlog.is_swept() && self.dead_letters.is_swept() && self.journal.log.is_swept()
    }

    fn write(&self, writer: &mut Writer<'_>) {
        let numbers =
            [self.next.incarnation, self.next.number, self.epoch, self.bytes_max, self.revision, self.dropped];
        numbers.into_iter().for_each(|number| writer.u64(number));
        writer.u8(self.drops_oldest.into());
        self.backlog.write(writer);
        self.dead_letters.write(writer);
        if !self.backlog.with_blobs.is_empty() {
            writer.u64(self.backlog.with_blobs.start);
            writer.u64(self.backlog.with_blobs.end);
        }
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
        if !value.is_at_end() {
            partition.backlog.with_blobs = value.u64()?..value.u64()?;
        }
        Ok(partition)
    }
}

/// The partitions of a table, by the slots of their inboxes.
#[derive(Debug, Default)]
pub(super) struct Partitions {
    pub(super) all: BTreeMap<Slot, Partition>,
    changed: Vec<Slot>,
    /// When consumed chunks are deleted next, or kept entries are checked.
    pub(super) sweep_at: Option<Instant>,
    /// The time of the last change.
    changed_at: Instant,
}

impl Partitions {
    pub(super) fn restore(&mut self, slot: Slot, mut partition: Partition) {
        partition.recount();
        if !partition.is_swept() || partition.owner.is_none() || partition.backlog.kept.first().is_some() {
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

    pub(super) fn handle_timeout(&mut self, now: Instant, now_us: u64) {
        if self.sweep_at.take_if(|at| *at <= now).is_none() {
            return;
        }
        let mut due = Vec::new();
        for (slot, partition) in &mut self.all {
            if partition.shrink_kept(now_us) || !partition.is_swept() || partition.owner.is_none() {
                due.push(*slot);
            } else if partition.backlog.kept.first().is_some() {
                self.sweep_at = Some(now + KEPT_REVIEW_INTERVAL);
            }
        }
        due.into_iter().for_each(|slot| _ = self.change(now, slot));
    }
}

/// The partitions that take a message.
pub(super) type Takers = SmallVec<Slot, 2>;

impl InboxTable {
    /// Whether there are changes for the storage, including those that [`Self::seal`] adds.
    #[inline]
    pub fn has_changes(&self) -> bool {
        self.accounts.changes.as_ref().is_some_and(Changes::is_due)
            || !self.partitions.changed.is_empty()
            || self.has_summaries_to_seal()
            || self.schedules.has_changes()
    }

    /// Adds the open chunks, the records of changed partitions and the summaries to the changes. Call it before they
    /// are taken.
    pub fn seal(&mut self) {
        self.seal_summaries();
        self.seal_schedules();
        let (Partitions { all, changed, sweep_at, changed_at }, Some(changes)) =
            (&mut self.partitions, &mut self.accounts.changes)
        else {
            return;
        };
        for slot in changed.drain(..) {
            let Some(partition) = all.get_mut(&slot) else { continue };
            partition.is_changed = false;
            partition.recount();
            partition.shrink_kept(self.accounts.calendar.date(*changed_at).as_micros());
            for log in [&mut partition.backlog, &mut partition.dead_letters] {
                if !Mutation::LeaveChunkOpen.is_planted() {
                    log.seal(changes);
                }
                log.sweep(changes);
            }
            partition.journal.sweep(partition.owner.is_none(), changes);
            let key = key(Kind::Partition, Some(slot), &[]);
            if !partition.is_swept() {
                *sweep_at = earlier(*sweep_at, Some(*changed_at + REMOVAL_PAUSE));
            } else if partition.backlog.kept.first().is_some() {
                sweep_at.get_or_insert(*changed_at + KEPT_REVIEW_INTERVAL);
            } else if partition.owner.is_none() {
                changes.delete(&key);
                partition_annex::delete(slot, changes);
                all.remove(&slot);
                continue;
            }
            changes.put(&key, false, |out| partition.write(&mut Writer::begin(out)));
            partition.write_annex(slot, changes);
        }
    }

    /// Notes that messages with QoS 0 may have been lost since the last entries, as they can be whenever the table
    /// was not handed over in a planned transfer. Only readers of Sparkplug need that, because its births have QoS 0.
    pub fn note_interruption(&mut self, now: Instant) {
        let has_sparkplug = |slot: &Slot| self.filters(*slot).iter().any(|filter| filter.starts_with("spBv1.0/"));
        for slot in Vec::from_iter(self.partitions.all.keys().copied().filter(has_sparkplug)) {
            self.partitions.change(now, slot).expect("it was just listed").journal.set_gap(true);
        }
    }

    /// The partitions among `places` that take a message, and whether one refuses it. One that has no room drops QoS 0.
    pub(super) fn takers(
        &mut self,
        now: Instant,
        tenant: &TenantCtx,
        places: &[(Slot, u32)],
        message: &MessageView<'_>,
        effects: &mut Vec<InboxEffect>,
    ) -> (Takers, bool) {
        let (mut takers, mut seen, mut is_refused) = (Takers::new(), Takers::new(), false);
        // Only the broker says who is connected.
        if message.topic.starts_with(PRESENCE_PREFIX) && message.publisher != PublisherKey::PRESENCE {
            return (takers, false);
        }
        for &(slot, subscription) in places {
            let is_meant = Share::of_subscription(subscription).is_some_and(|share| share.has(message.topic));
            let is_new = is_meant && !seen.contains(&slot) && self.has_subscription(slot, subscription);
            let Some(partition) = self.partitions.all.get_mut(&slot).filter(|_| is_new) else { continue };
            let Some(owner) = partition.owner.as_ref().filter(|it| it.connector != message.publisher) else { continue };
            seen.push(slot);
            let bytes = (message.topic.len() + message.payload_bytes()) as u64;
            let must_take = || message.is_promised() && message.qos != QoS::AtMostOnce;
            let uses_reserve = || message.publisher == PublisherKey::PRESENCE && partition.has_reserve();
            let limit = if partition.is_full() && !must_take() && !uses_reserve() && !Mutation::IgnoreBound.is_planted()
            {
                &Setting::Node("max_mib")
            } else if owner.quota.has_room(SPACE, bytes) || must_take() {
                // The logs are charged when they are sealed.
                takers.push(slot);
                continue;
            } else {
                QueueLimit::TenantSpace.setting()
            };
            if message.qos != QoS::AtMostOnce && !Mutation::AcknowledgeWhenFull.is_planted() {
                partition.refused += 1;
                let detail = alloc::format!("a message is refused: the queue {:?} has no room", owner.id.queue);
                let event = Event::of(EventKind::OutOfTenantResource, None, detail).on(message.topic);
                effects.push(InboxEffect::Event(event.in_tenant(&tenant.name).because_of(limit)));
                is_refused = true;
                continue;
            }
            if let Some(partition) = self.partitions.change(now, slot) {
                partition.dropped += 1;
                partition.journal.set_gap(true);
            }
        }
        (takers, is_refused)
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
            let (id, follows_gap) = (partition.take_id(received_at_us), partition.journal.set_gap(false));
            let entry = &PartitionEntry { id, follows_gap, ..entry };
            match message.blob {
                Some(blob) => partition.backlog.append_blob(entry, blob, changes),
                None => partition.backlog.append(entry, changes),
            }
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
        let from = partition.trimming_from.take();
        let (state, room) = (partition.backlog.state, partition.room(LogKind::Backlog));
        // The reader or a replay may have moved the head meanwhile.
        let first = partition.backlog.keys(state.head).from;
        let mut records = records.skip_while(|(key, _)| **key < *first).peekable();
        if partition.must_drop_above(room) && from.is_some_and(|from| from <= state.head) && records.peek().is_some() {
            let batch =
                partition.backlog.batch(state.head, within_batch(records).map(|(key, value)| (key, blank(value))))?;
            for (entry, behind) in batch.iter() {
                partition.backlog.state.oldest_at_us = entry.received_at_us;
                if !partition.must_drop_above(room - room / 16) {
                    break;
                }
                partition.backlog.consume(behind);
                partition.dropped += u64::from(!partition.progress.note.is_settled(behind.messages - 1));
            }
        }
        partition.trim(slot, changes, &mut self.accounts.fetches, effects);
        Ok(())
    }
}
