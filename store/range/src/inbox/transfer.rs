//! Prepares a table for a planned change of leader, so that its records are all that it has.
//!
//! Queued QoS 0 messages and the progress of retained lookups have no records. They get some for the transfer
//! alone: the next leader takes them back into memory, and deletes the records before it answers anybody.

use super::accounts::{Key, Kind, key};
use super::queue::Stored;
use super::queued_bytes;
use super::session::{Activity, Inbox};
use super::table::InboxTable;
use crate::limits::TRANSFERRED_QOS0_BYTES_MAX;
use crate::record::{Reader, Writer};
use alloc::boxed::Box;
use alloc::vec::Vec;
use bifro_core::changes::RecordError;
use bifro_core::ids::{InboxSeq, RangeIdx, Slot};
use bifro_core::ports::{InternalKind, OpenLookup, RetainedRest, StoredPublish};
use hashbrown::HashSet;

/// A transfer that is being prepared.
#[derive(Debug, Default)]
pub(super) struct Transfer {
    /// The records that exist for it alone.
    written: Vec<Key>,
    /// Handed-back messages that wait for their group, and are left to the next leader.
    paused: HashSet<(Slot, InboxSeq)>,
}

impl InboxTable {
    /// Leaves further wills, delayed messages, expiries and hand-backs to the next leader.
    pub fn pause_for_transfer(&mut self) {
        self.transfer.get_or_insert_default();
    }

    /// Whether an internal publish is on its way to its receivers.
    pub fn is_sending(&self) -> bool {
        let is_offering = |inbox: &Inbox| inbox.on_offer().any(|seq| !self.is_paused(inbox.slot, seq));
        self.inboxes.iter().any(|inbox| inbox.activity.farewell.is_sending || is_offering(inbox))
            || self.schedules.is_sending()
    }

    /// See `RangeServices::pause_internal`.
    pub fn pause_internal(&mut self, internal: StoredPublish) {
        if let (Some(transfer), InternalKind::HandBack(seq)) = (&mut self.transfer, internal.kind) {
            transfer.paused.insert((internal.inbox.1, seq));
        }
    }

    pub(super) fn is_paused(&self, slot: Slot, seq: InboxSeq) -> bool {
        self.transfer.as_ref().is_some_and(|transfer| transfer.paused.contains(&(slot, seq)))
    }

    /// Whether more QoS 0 messages are queued than [`Self::write_for_transfer`] writes.
    pub fn would_drop_in_transfer(&self) -> bool {
        let queues = self.inboxes.iter().filter(|inbox| !inbox.has_ended()).map(|inbox| &inbox.queue);
        let entries = queues.flat_map(|queue| queue.content.waiting_qos0.iter().filter_map(|&seq| queue.entry(seq)));
        let mut sizes = entries.map(|entry| queued_bytes(&entry.resident.message.message));
        sizes.try_fold(TRANSFERRED_QOS0_BYTES_MAX, u64::checked_sub).is_none()
    }

    /// Writes all that is only in memory. Returns the number of QoS 0 messages beyond
    /// [`TRANSFERRED_QOS0_BYTES_MAX`]. Connected clients come first.
    pub fn write_for_transfer(&mut self) -> u64 {
        let Transfer { written, .. } = self.transfer.get_or_insert_default();
        let (mut room, mut dropped) = (TRANSFERRED_QOS0_BYTES_MAX, 0);
        let sessions = |has_owner| self.inboxes.iter().filter(move |inbox| inbox.has_owner() == has_owner);
        for inbox in sessions(true).chain(sessions(false)).filter(|inbox| !inbox.has_ended()) {
            let (waiting, before) = (&inbox.queue.content.waiting_qos0, written.len());
            for &seq in waiting {
                let resident = &inbox.queue.entry(seq).expect("QoS 0 is never paged out").resident;
                let Some(left) = room.checked_sub(queued_bytes(&resident.message.message)) else { break };
                room = left;
                let key = key(Kind::Transferred, Some(inbox.slot), &seq.0.to_be_bytes());
                self.accounts.put_message(&key, resident, Stored::Inline);
                written.push(key);
            }
            dropped += (waiting.len() - (written.len() - before)) as u64;
            let is_owed = !inbox.activity.lookups.is_empty();
            if let Some(changes) = self.accounts.changes.as_mut().filter(|_| is_owed) {
                let key = key(Kind::Lookups, Some(inbox.slot), &[]);
                changes.put(&key, false, |out| write_lookups(&mut Writer::begin(out), &inbox.activity));
                written.push(key);
            }
        }
        if let Some(changes) = &mut self.accounts.changes {
            changes.hasten();
        }
        dropped
    }

    /// This leader goes on after all.
    pub fn cancel_transfer(&mut self) {
        self.transfer.take().unwrap_or_default().written.iter().for_each(|key| self.accounts.delete(key));
    }
}

fn write_lookups(writer: &mut Writer<'_>, activity: &Activity) {
    writer.count(activity.lookups.len());
    for OpenLookup { full, rest, cut } in &activity.lookups {
        writer.bytes(full.as_bytes());
        writer.u64(cut.map_or(u64::MAX, |seq| seq.0));
        writer.u8(rest.is_some().into());
        if let Some(RetainedRest { range, topic, within }) = rest.as_deref() {
            writer.u16(range.0);
            writer.bytes(topic.as_bytes());
            writer.u64(within.0);
            writer.u64(within.1);
        }
    }
}

pub(super) fn read_lookups(value: &mut Reader<'_>, activity: &mut Activity) -> Result<(), RecordError> {
    for _ in 0..value.count()? {
        let (full, cut) = (value.str()?.into(), Some(InboxSeq(value.u64()?)).filter(|seq| seq.0 != u64::MAX));
        let mut rest = None;
        if value.flag()? {
            let (range, topic) = (RangeIdx(value.u16()?), value.str()?.into());
            rest = Some(Box::new(RetainedRest { range, topic, within: (value.u64()?, value.u64()?) }));
        }
        activity.lookups.push(OpenLookup { full, rest, cut });
    }
    Ok(())
}
