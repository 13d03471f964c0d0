//! How much a session may hold, and what it does when it is full.
//!
//! | the new message | a full session |
//! |---|---|
//! | has QoS 0 | drops its oldest QoS 0 message, or the new one |
//! | is a will or was delayed | takes it beyond the limit, because nobody could send it again |
//! | is any other | refuses it, or drops it if `inbox_when_full` says so |
//!
//! A session that would refuse expires instead if its client has been away for [`ABANDONED_AFTER`].

use super::accounts::Accounts;
use super::effect::InboxEffect;
use super::mutation::Mutation;
use super::session::{Inbox, Presence};
use super::table::InboxTable;
use crate::limits::{FILLING_LISTED_MAX, REFUSING_HEADROOM_PARTS};
use alloc::format;
use alloc::vec::Vec;
use bifro_core::admin::FillingSession;
use bifro_core::event::{DropReason, Event, EventKind};
use bifro_core::ids::{Slot, TenantIdx};
use bifro_core::limits::{ABSENT_SHARE_BYTES_MIN, CONNECTED_SHARE_BYTES_MIN};
use bifro_core::message::{Message, QoS};
use bifro_core::overflow::{Bounds, Overflow, QueueLimit};
use bifro_core::settings::{TenantSettings, WhenFull};
use bifro_core::time::Instant;
use bifro_core::timing::ABANDONED_AFTER;
use core::cmp::Reverse;

/// What a session does with a message of QoS 1 or 2.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Admission {
    Take,
    Refuse,
    /// It drops the message by its setting, or it has ended. The publish succeeds without it.
    Skip,
}

impl InboxTable {
    /// Decides on a message of QoS 1 or 2 for a session that is not [short](Inbox::is_short).
    pub(super) fn admit_message(
        &mut self,
        now: Instant,
        settings: &TenantSettings,
        slot: Slot,
        (message, qos): (&Message, QoS),
        effects: &mut Vec<InboxEffect>,
    ) -> Admission {
        let accounts = &mut self.accounts;
        let inbox = self.inboxes.occupant_mut(slot).expect("the caller has just found it");
        inbox.record_absence(accounts);
        if !inbox.bounds(settings, accounts).is_half_used(inbox.queue.len(), inbox.queue.bytes()) {
            inbox.stop_refusing();
            return Admission::Take;
        }
        if self.filling.len() < FILLING_LISTED_MAX {
            self.filling.insert(slot);
        }
        let may_drop = settings.inbox_when_full == WhenFull::DropNewest || Mutation::DropWhenFull.is_planted();
        if message.is_promised() && !may_drop || message.expiry_at().is_some_and(|at| at <= now) {
            return Admission::Take;
        }
        let admission = match inbox.make_room(now, settings, accounts, effects) {
            Ok(()) => {
                inbox.stop_refusing();
                Admission::Take
            }
            Err(limit) if may_drop => {
                inbox.overflow(settings, limit, (message, qos), accounts, effects);
                Admission::Skip
            }
            Err(limit) if inbox.is_abandoned(now) => {
                accounts.totals.abandoned += 1;
                effects.push(InboxEffect::Event(inbox.abandoned_event(limit)));
                self.expire_now(now, slot, effects);
                return Admission::Skip;
            }
            Err(limit) => {
                inbox.refuse(limit, message, accounts, effects);
                Admission::Refuse
            }
        };
        inbox.update_accounts(accounts);
        self.set_deadline(slot);
        admission
    }

    /// Lists the largest sessions as filling. Call it after a load: their next messages may be long in coming.
    pub(super) fn list_largest(&mut self) {
        let with_backlog = self.inboxes.iter().filter(|inbox| inbox.queue.len() > 0);
        let mut sizes = Vec::from_iter(with_backlog.map(|inbox| (Reverse(inbox.queue.bytes()), inbox.slot)));
        bifro_core::sort::ascending(&mut sizes);
        self.filling.extend(sizes.into_iter().take(FILLING_LISTED_MAX).map(|(_, slot)| slot));
    }

    /// Whether [`Self::filling`] may find a session.
    pub fn has_filling(&self) -> bool {
        !self.filling.is_empty()
    }

    /// Up to [`FILLING_LISTED_MAX`] sessions that have reached half of a limit.
    pub fn filling<'a>(
        &mut self,
        settings_of: impl Fn(TenantIdx) -> Option<&'a TenantSettings>,
    ) -> Vec<FillingSession> {
        let mut found = Vec::new();
        self.filling.retain(|&slot| {
            let Some(inbox) = self.inboxes.occupant(slot).filter(|inbox| inbox.is_counted()) else { return false };
            let Some(settings) = settings_of(inbox.tenant) else { return true };
            let (queued, queued_bytes) = (inbox.queue.len(), inbox.queue.bytes());
            let bounds = inbox.bounds(settings, &self.accounts);
            if !bounds.is_half_used(queued, queued_bytes) {
                // After a start, the disks are not measured at once.
                return bounds.bytes == u64::MAX && queued_bytes >= ABSENT_SHARE_BYTES_MIN;
            }
            // Messages with QoS 0 make way, so they cause no refusal.
            let is_refusing = settings.inbox_when_full == WhenFull::Refuse
                && inbox.full_at(bounds).is_some()
                && (inbox.queue.content.waiting_qos0.is_empty() || !settings.qos0_drop_oldest);
            found.push(FillingSession { client: inbox.client.clone(), queued, queued_bytes, bounds, is_refusing });
            true
        });
        found
    }
}

impl Inbox {
    /// Whether the queue is so far from any limit that it takes a message without a closer look.
    #[inline]
    pub(super) fn is_short(&self, settings: &TenantSettings) -> bool {
        let (messages, bytes) = (self.queue.len(), self.queue.bytes());
        messages == 0
            || bytes < ABSENT_SHARE_BYTES_MIN / 2 && !Bounds::in_memory(settings).is_half_used(messages, bytes)
    }

    pub(super) fn bounds(&self, settings: &TenantSettings, accounts: &Accounts) -> Bounds {
        if !accounts.is_durable() {
            return Bounds::in_memory(settings);
        }
        let is_absent = matches!(self.presence, Presence::Detached { .. });
        let least = if is_absent { ABSENT_SHARE_BYTES_MIN } else { CONNECTED_SHARE_BYTES_MIN };
        Bounds::on_disk(settings, self.quota.session_share().max(least))
    }

    /// The limit at which the session is full. That does not depend on the next message, so a small one cannot overtake
    /// a large one. A session that refuses needs some headroom before it stops. Otherwise a client that returns would
    /// make it take and refuse the messages of one publisher in turns.
    pub(super) fn full_at(&self, bounds: Bounds) -> Option<QueueLimit> {
        let (messages, bytes) = (self.queue.len(), self.queue.bytes());
        if self.activity.is_refusing {
            let parts = REFUSING_HEADROOM_PARTS;
            bounds.reached(messages + messages / usize::from(parts), bytes + bytes / u64::from(parts), 1)
        } else {
            bounds.reached(messages, bytes, 1)
        }
    }

    fn is_abandoned(&self, now: Instant) -> bool {
        matches!(self.presence, Presence::Detached { .. }) && now.since(self.left_at) >= ABANDONED_AFTER
    }

    fn abandoned_event(&self, limit: QueueLimit) -> Event {
        let detail = format!(
            "the session expires early with {} messages: its client has been away for a week, and it is full: {limit}",
            self.queue.len()
        );
        Event::of(EventKind::SessionAbandoned, Some(&self.client), detail).because_of(limit.setting())
    }

    /// Counts a refusal, and reports the first of a series.
    fn refuse(
        &mut self,
        limit: QueueLimit,
        message: &Message,
        accounts: &mut Accounts,
        effects: &mut Vec<InboxEffect>,
    ) {
        accounts.totals.refused += 1;
        if !core::mem::replace(&mut self.activity.to_mut().is_refusing, true) {
            let detail = format!(
                "the session is full, so the publishes that it matches fail: {limit}; let its client connect, or end \
                 the session with `bifroctl sessions end`"
            );
            let event = Event::of(EventKind::SessionFull, Some(&self.client), detail);
            effects.push(InboxEffect::Event(event.on(message.topic()).because_of(limit.setting())));
        }
    }

    pub(super) fn stop_refusing(&mut self) {
        if let Some(activity) = self.activity.get_mut() {
            activity.is_refusing = false;
        }
    }

    /// Makes room for one more message, by removing expired messages and those with QoS 0.
    ///
    /// # Errors
    /// The limit at which the session is still full.
    fn make_room(
        &mut self,
        now: Instant,
        settings: &TenantSettings,
        accounts: &mut Accounts,
        effects: &mut Vec<InboxEffect>,
    ) -> Result<(), QueueLimit> {
        let bounds = self.bounds(settings, accounts);
        if self.full_at(bounds).is_some() {
            self.purge_expired(now, accounts, effects);
            // Expired messages on disk make room a moment later. Until then, the queue may be twice as long.
            if self.is_sweep_due(now) && bounds.reached(self.queue.len() / 2, self.queue.bytes() / 2, 1).is_none() {
                return Ok(());
            }
        }
        while let Some(limit) = self.full_at(bounds) {
            self.drop_oldest_qos0(settings, limit, accounts, effects)?;
        }
        Ok(())
    }

    /// As [`Self::make_room`], for a QoS 0 message of `bytes`. It has no record, so it needs room in memory too.
    pub(super) fn make_room_for_qos0(
        &mut self,
        now: Instant,
        settings: &TenantSettings,
        bytes: u64,
        accounts: &mut Accounts,
        effects: &mut Vec<InboxEffect>,
    ) -> Result<(), QueueLimit> {
        let bounds = Bounds::in_memory(settings);
        // Nothing makes room for a message that is larger than the queue.
        bounds.reached(0, 0, bytes).map_or(Ok(()), Err)?;
        self.make_room(now, settings, accounts, effects)?;
        while let Some(limit) = bounds.reached(self.queue.content.waiting_qos0.len(), self.queue.memory_bytes(), bytes)
        {
            self.drop_oldest_qos0(settings, limit, accounts, effects)?;
        }
        let is_offline = matches!(self.presence, Presence::Detached { .. }) && accounts.is_durable();
        if is_offline && !accounts.allowance.lets_offline_queue_grow(self.queue.resident_bytes()) {
            let rest = self.queue.resident_bytes().checked_sub(bytes).ok_or(QueueLimit::Memory)?;
            while self.queue.resident_bytes() > rest {
                self.drop_oldest_qos0(settings, QueueLimit::Memory, accounts, effects)?;
            }
        }
        Ok(())
    }

    /// # Errors
    /// `limit`, if there is no such message or it may not be dropped.
    fn drop_oldest_qos0(
        &mut self,
        settings: &TenantSettings,
        limit: QueueLimit,
        accounts: &mut Accounts,
        effects: &mut Vec<InboxEffect>,
    ) -> Result<(), QueueLimit> {
        let oldest = if settings.qos0_drop_oldest { self.queue.evict_oldest_qos0() } else { None };
        let oldest = oldest.ok_or(limit)?.resident.message;
        self.overflow(settings, limit, (&oldest.message, oldest.qos), accounts, effects);
        Ok(())
    }

    /// Counts a message dropped because the queue is full. Reports the first drop, or every drop in debug mode.
    pub(super) fn overflow(
        &mut self,
        settings: &TenantSettings,
        limit: QueueLimit,
        (dropped, qos): (&Message, QoS),
        accounts: &mut Accounts,
        effects: &mut Vec<InboxEffect>,
    ) {
        accounts.totals.dropped_full += 1;
        let report = Overflow::drop_one(&mut self.activity.to_mut().overflow, self.queue.len(), limit);
        let Some(detail) = report.or_else(|| settings.debug_mode.then(|| "its queue is full".into())) else { return };
        let mut event = Event::of(EventKind::Overflowed, Some(&self.client), detail).on(dropped.topic());
        event.setting = Some(limit.setting());
        event.qos = Some(qos);
        event.dropped = Some(DropReason::Overflow);
        effects.push(InboxEffect::Event(event));
    }
}
