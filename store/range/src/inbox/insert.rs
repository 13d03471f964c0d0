//! Inserts a published message into the matching inboxes.

use super::accounts::Accounts;
use super::allowance::Allowance;
use super::effect::InboxEffect;
use super::mutation::Mutation;
use super::partition::Takers;
use super::queue::{Resident, SharedSources, Stored};
use super::queued_bytes;
use super::session::{Inbox, Presence};
use super::table::InboxTable;
use crate::key::ReplyTo;
use alloc::sync::Arc;
use alloc::vec;
use alloc::vec::Vec;
use bifro_core::client::Client;
use bifro_core::event::{DropReason, Event, EventKind};
use bifro_core::ids::Slot;
use bifro_core::message::{Message, QoS};
use bifro_core::origins::Seen;
use bifro_core::overflow::{Overflow, QueueLimit};
use bifro_core::pace::Window;
use bifro_core::plugin::Manner;
use bifro_core::ports::{InboxMessage, Origin, PortError};
use bifro_core::queue::Share;
use bifro_core::round::Standing;
use bifro_core::settings::TenantSettings;
use bifro_core::tenant::TenantCtx;
use bifro_core::time::Instant;
use core::num::NonZeroU32;
use smallvec::SmallVec;

/// One message for one inbox, all its matching subscriptions taken together.
#[derive(Debug)]
pub(super) struct Delivery {
    pub(super) qos: QoS,
    retain: bool,
    subscription_ids: SmallVec<NonZeroU32, 1>,
    check: bool,
    shared: SharedSources,
}

impl Delivery {
    /// The message as the inbox queues it.
    #[inline]
    pub(super) fn of(self, message: &Arc<Message>) -> (InboxMessage, SharedSources) {
        let Self { qos, retain, subscription_ids, check: check_delivery, shared } = self;
        (InboxMessage { seq: None, message: message.clone(), qos, retain, subscription_ids, check_delivery }, shared)
    }
}

impl InboxTable {
    /// Puts `message` into the inboxes that `places` (inbox, subscription) name. Places that no longer exist are
    /// skipped.
    ///
    /// For QoS 1 and 2, the tenant's quota must have room for all inboxes. Otherwise none stores the message, and the
    /// answer is [`PortError::QuotaExceeded`]. An inbox at its own limit applies its overflow rule, which is not an
    /// error. A full partition of a queue refuses the whole insertion. Nothing refuses a delayed message.
    ///
    /// A duplicate with the same `origin` succeeds without being stored [MQTT-4.3.3-2] [MQTT5-4.3.3-10]. A stale copy
    /// that arrives after its publisher has moved on gets [`PortError::NotOwner`].
    #[expect(clippy::too_many_arguments, reason = "the request's fields, each of another type")]
    pub fn insert(
        &mut self,
        now: Instant,
        to: ReplyTo,
        tenant: &TenantCtx,
        places: &[(Slot, u32)],
        message: &Arc<Message>,
        origin: Option<Origin>,
        effects: &mut Vec<InboxEffect>,
    ) {
        match origin.map_or(Seen::Never, |origin| self.accounts.seen(&origin)) {
            Seen::Never => {}
            Seen::Before => return effects.push(InboxEffect::Inserted { to, result: Ok(()) }),
            Seen::Late => return effects.push(InboxEffect::Inserted { to, result: Err(PortError::NotOwner) }),
        }
        let mut sorted: SmallVec<(Slot, u32), 8> = SmallVec::from(places);
        let mut takers = Takers::new();
        if !self.partitions.all.is_empty() {
            sorted.retain(|(_, subscription)| Share::of_subscription(*subscription).is_none());
            match self.takers(now, places, &message.view()) {
                Ok(all) => takers = all,
                Err(event) => return refuse(to, event.in_tenant(&tenant.name), effects),
            }
        }
        sorted.sort_unstable();
        let mut deliveries: SmallVec<(Slot, Delivery), 4> = SmallVec::new();
        for same_inbox in sorted.chunk_by(|(one, _), (other, _)| one == other) {
            let slot = same_inbox[0].0;
            let Some(inbox) = self.inboxes.occupant(slot).filter(|inbox| !inbox.has_ended()) else { continue };
            deliveries.extend(inbox.merge(same_inbox, message).map(|delivery| (slot, delivery)));
        }
        if self.reserve_all(&deliveries, message).is_err() {
            let detail = "a message could not be queued: the tenant's persistent space is used up";
            let event = Event::of(EventKind::OutOfTenantResource, None, detail).on(message.topic());
            return refuse(to, event.in_tenant(&tenant.name).because_of(QueueLimit::TenantSpace.setting()), effects);
        }
        let kept = deliveries.iter().filter(|(_, delivery)| delivery.qos != QoS::AtMostOnce).count();
        let stored = self.accounts.place_message(message, kept);
        let (window, receivers) = (Window::of(&tenant.settings), deliveries.len());
        let mut behind: SmallVec<(usize, Slot), 4> = SmallVec::new();
        for (slot, delivery) in deliveries {
            let Some(inbox) = self.inboxes.occupant_mut(slot) else { continue };
            inbox.accept(now, &tenant.settings, delivery, message, stored, &mut self.accounts, effects);
            inbox.update_accounts(&mut self.accounts);
            if inbox.deadline != inbox.next_deadline() {
                self.set_deadline(slot);
            }
            behind.extend(self.lag(now, &window, slot, effects));
        }
        self.accounts.release_place(stored);
        if kept > 0 {
            self.keep_pace(now, to, window, (&mut behind[..], receivers), effects);
        }
        if !takers.is_empty() {
            self.append_to(now, &takers, &message.view(), effects);
        }
        let is_queued = !takers.is_empty() && !Mutation::QueueWithoutNote.is_planted();
        if let Some(origin) = origin.filter(|_| kept > 0 || is_queued) {
            self.accounts.put_origin(now, &origin, None);
        }
        effects.push(InboxEffect::Inserted { to, result: Ok(()) });
    }

    /// The standing of a shared group's member if it is worse than `worst`, in which case the member declines the
    /// message. `None` if it accepts the message or has seen it already.
    pub fn declines(
        &self,
        now: Instant,
        settings: &TenantSettings,
        (slot, subscription): (Slot, u32),
        message: &Message,
        origin: Option<&Origin>,
        worst: Standing,
    ) -> Option<Standing> {
        if origin.is_some_and(|origin| self.accounts.seen(origin) != Seen::Never) {
            return None;
        }
        let member = self.inboxes.occupant(slot).filter(|inbox| inbox.subscriptions.at(subscription).is_some());
        let standing = member.map_or(Standing::Gone, |inbox| inbox.standing(now, settings, queued_bytes(message)));
        (standing > worst).then_some(standing)
    }

    /// The client of a group's member, unless it surely may read a message, or has it already. A connection keeps the
    /// options of its subscriptions up to date with its rights.
    pub fn doubtful_member(
        &self,
        (slot, subscription): (Slot, u32),
        origin: Option<&Origin>,
    ) -> Option<(&Client, Manner<'_>)> {
        let inbox = self.inboxes.occupant(slot)?;
        let subscription = inbox.subscriptions.at(subscription)?;
        let is_doubtful = subscription.options.check_deliveries || !inbox.has_owner();
        (is_doubtful && origin.is_none_or(|origin| self.accounts.seen(origin) == Seen::Never))
            .then(|| (&inbox.client, subscription.manner()))
    }

    /// The client of an ordinary subscription, if its connection could later take a copy for that of another one.
    #[inline]
    pub fn doubtful_subscriber(&self, (slot, subscription): (Slot, u32)) -> Option<(&Client, Manner<'_>)> {
        let inbox = self.inboxes.occupant(slot)?;
        let subscription = inbox.subscriptions.at(subscription).filter(|it| !it.is_shared())?;
        let is_absent_member = || !inbox.has_owner() && inbox.subscriptions.iter().any(|(_, it)| it.is_shared());
        (subscription.options.check_deliveries || is_absent_member()).then(|| (&inbox.client, subscription.manner()))
    }

    /// Reserves the tenant's space for all deliveries that must not be lost, or for none.
    fn reserve_all(&mut self, deliveries: &[(Slot, Delivery)], message: &Message) -> Result<(), PortError> {
        let bytes = queued_bytes(message);
        for (index, (slot, delivery)) in deliveries.iter().enumerate() {
            if delivery.qos == QoS::AtMostOnce {
                continue;
            }
            let Some(inbox) = self.inboxes.occupant_mut(*slot) else { continue };
            if inbox.reserve(bytes, &self.accounts) {
                continue;
            }
            if message.was_delayed() {
                inbox.overdraw(bytes);
                continue;
            }
            for (earlier, _) in &deliveries[..index] {
                if let Some(inbox) = self.inboxes.occupant_mut(*earlier) {
                    inbox.update_accounts(&mut self.accounts);
                }
            }
            return Err(PortError::QuotaExceeded);
        }
        Ok(())
    }
}

#[cold]
fn refuse(to: ReplyTo, why: Event, effects: &mut Vec<InboxEffect>) {
    effects.extend([InboxEffect::Event(why), InboxEffect::Inserted { to, result: Err(PortError::QuotaExceeded) }]);
}

impl Inbox {
    /// Merges the subscriptions at `places` into one delivery. `None` if none of them wants the message.
    #[inline]
    pub(super) fn merge(&self, places: &[(Slot, u32)], message: &Message) -> Option<Delivery> {
        let mut merged: Option<Delivery> = None;
        for &(_, place) in places {
            let Some(subscription) = self.subscriptions.at(place) else { continue };
            let options = &subscription.options;
            // No Local: a client does not receive its own messages [MQTT5-3.8.3-3].
            if options.no_local && message.publisher() == self.publisher {
                continue;
            }
            let delivery = merged.get_or_insert_with(|| Delivery {
                qos: QoS::AtMostOnce,
                retain: false,
                subscription_ids: SmallVec::new(),
                check: true,
                shared: SharedSources::new(),
            });
            // The maximum QoS of all that match [MQTT-3.3.5-1] [MQTT5-3.3.4-2], no more than was granted
            // [MQTT5-4.8.2-3].
            delivery.qos = delivery.qos.max(options.qos.min(message.qos()));
            // [MQTT5-3.3.1-12] [MQTT5-3.3.1-13] [MQTT-3.3.1-9]
            delivery.retain |= options.retain_as_published && message.retain();
            // Each matching subscription adds its identifier, equal ones repeated [MQTT5-3.3.4-3] [MQTT5-3.3.4-4].
            delivery.subscription_ids.extend(options.subscription_id);
            delivery.check &= options.check_deliveries;
            if subscription.is_shared() {
                delivery.shared.push(subscription.target());
            }
        }
        if let Some(delivery) = &mut merged {
            delivery.subscription_ids.sort_unstable();
        }
        merged
    }

    /// Pushes or stores one message, or drops it by the overflow rule. QoS 1 and 2 have their space reserved.
    #[expect(clippy::too_many_arguments, reason = "each of another type, and this is the one caller's loop")]
    fn accept(
        &mut self,
        now: Instant,
        settings: &TenantSettings,
        delivery: Delivery,
        message: &Arc<Message>,
        stored: Stored,
        accounts: &mut Accounts,
        effects: &mut Vec<InboxEffect>,
    ) {
        if message.expiry_at().is_some_and(|at| at <= now) {
            accounts.totals.dropped_expired += 1;
            return;
        }
        let qos = delivery.qos;
        let (inbox_message, shared) = delivery.of(message);
        if qos == QoS::AtMostOnce {
            match self.presence {
                Presence::Attached(conn, announcement, _) if self.passes_qos0(accounts.allowance) => {
                    let oldest = self.queue.evict_oldest_qos0().map(|queued| queued.resident);
                    let Some(oldest) = oldest else {
                        effects.push(InboxEffect::Push { conn, announcement, messages: vec![inbox_message] });
                        return;
                    };
                    let Resident { message, .. } = *oldest;
                    let messages = vec![InboxMessage { seq: None, ..message }];
                    effects.push(InboxEffect::Push { conn, announcement, messages });
                }
                Presence::Detached { .. } if !settings.qos0_queue_offline => return,
                _ => {}
            }
        }
        let bytes = queued_bytes(message);
        let mut room = self.make_room(now, settings, bytes, accounts, effects);
        if room.is_ok() && qos == QoS::AtMostOnce && !self.may_grow_in_memory(accounts) {
            room = self.make_room_in_memory(settings, bytes, accounts, effects);
        }
        if room.is_ok() && qos == QoS::AtMostOnce && !self.reserve(bytes, accounts) {
            room = Err(QueueLimit::TenantSpace);
        }
        if let Err(limit) = room {
            self.overflow(settings, limit, &inbox_message, accounts, effects);
            return;
        }
        if qos != QoS::AtMostOnce {
            self.write_unwritten(accounts, effects);
        }
        self.enqueue(now, Resident { message: inbox_message, shared }, stored, accounts);
        if message.is_will() {
            self.queue.note_will();
        }
        self.queue.begin_silence(now);
        self.push(now, accounts, effects);
    }

    /// Whether QoS 0 bypasses the queue, oldest message first. It does if there is no backlog, or if the backlog
    /// waits for acknowledgements. It never passes a will.
    fn passes_qos0(&self, allowance: Allowance) -> bool {
        let is_stuck = || self.queue.outstanding() >= self.window(allowance) || self.is_paused(allowance);
        (!self.queue.has_backlog() || is_stuck()) && !self.queue.may_have_will()
    }

    /// How ready the inbox is for a message of `bytes`. An owner that may still reattach counts as connected.
    fn standing(&self, now: Instant, settings: &TenantSettings, bytes: u64) -> Standing {
        match self.presence {
            _ if self.has_ended() => Standing::Gone,
            _ if self.limit(settings, bytes).is_some() => Standing::Full,
            Presence::Detached { .. } | Presence::Expected { is_silent: true, .. } => Standing::Away,
            _ if self.queue.has_backlog() => Standing::of_busy(now, settings, &self.queue.backlog()),
            Presence::Attached(..) | Presence::Expected { .. } => Standing::Ready,
        }
    }

    /// The limit that adding `bytes` would exceed.
    pub(super) fn limit(&self, settings: &TenantSettings, bytes: u64) -> Option<QueueLimit> {
        QueueLimit::reached(settings, self.queue.len(), self.queue.bytes(), bytes)
    }

    /// Makes room for `bytes` more.
    ///
    /// # Errors
    /// The limit that was reached, if no queued message may be dropped.
    fn make_room(
        &mut self,
        now: Instant,
        settings: &TenantSettings,
        bytes: u64,
        accounts: &mut Accounts,
        effects: &mut Vec<InboxEffect>,
    ) -> Result<(), QueueLimit> {
        if self.limit(settings, bytes).is_some() {
            self.purge_expired(now, accounts, effects);
            // Expired messages on disk make room a moment later. Until then, the queue may be twice as long.
            let (messages, used) = (self.queue.len() / 2, self.queue.bytes() / 2);
            if self.is_sweep_due(now) && QueueLimit::reached(settings, messages, used, bytes).is_none() {
                return Ok(());
            }
        }
        // Nothing makes room for a message that is larger than the queue.
        let may_drop = settings.qos0_drop_oldest && bytes <= settings.inbox_bytes_max;
        while let Some(limit) = self.limit(settings, bytes) {
            let evicted = if may_drop { self.queue.evict_oldest_qos0() } else { None };
            let Some(evicted) = evicted.map(|evicted| evicted.resident) else { return Err(limit) };
            self.overflow(settings, limit, &evicted.message, accounts, effects);
        }
        Ok(())
    }

    fn may_grow_in_memory(&self, accounts: &Accounts) -> bool {
        !matches!(self.presence, Presence::Detached { .. })
            || !accounts.is_durable()
            || accounts.allowance.lets_offline_queue_grow(self.queue.resident_bytes())
    }

    /// Drops the oldest `bytes` of QoS 0 messages.
    ///
    /// # Errors
    /// If that is not allowed, or there are too few.
    fn make_room_in_memory(
        &mut self,
        settings: &TenantSettings,
        bytes: u64,
        accounts: &mut Accounts,
        effects: &mut Vec<InboxEffect>,
    ) -> Result<(), QueueLimit> {
        let rest = self.queue.resident_bytes().checked_sub(bytes).filter(|_| settings.qos0_drop_oldest);
        let rest = rest.ok_or(QueueLimit::Memory)?;
        while self.queue.resident_bytes() > rest {
            let evicted = self.queue.evict_oldest_qos0().ok_or(QueueLimit::Memory)?;
            self.overflow(settings, QueueLimit::Memory, &evicted.resident.message, accounts, effects);
        }
        Ok(())
    }

    /// Counts a message dropped because the queue is full. Reports the first drop, or every drop in debug mode.
    fn overflow(
        &mut self,
        settings: &TenantSettings,
        limit: QueueLimit,
        dropped: &InboxMessage,
        accounts: &mut Accounts,
        effects: &mut Vec<InboxEffect>,
    ) {
        accounts.totals.dropped_full += 1;
        let report = Overflow::drop_one(&mut self.activity.to_mut().overflow, self.queue.len(), limit);
        let Some(detail) = report.or_else(|| settings.debug_mode.then(|| "its queue is full".into())) else { return };
        let mut event = Event::of(EventKind::Overflowed, Some(&self.client), detail).on(dropped.message.topic());
        event.setting = Some(limit.setting());
        event.qos = Some(dropped.qos);
        event.dropped = Some(DropReason::Overflow);
        effects.push(InboxEffect::Event(event));
    }
}
