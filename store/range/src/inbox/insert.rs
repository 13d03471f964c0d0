//! Inserts a published message into the matching inboxes.

use super::accounts::Accounts;
use super::allowance::Allowance;
use super::effect::InboxEffect;
use super::mutation::Mutation;
use super::partition::Takers;
use super::queue::{Resident, SharedSources, Stored};
use super::queued_bytes;
use super::room::Admission;
use super::session::{Inbox, Presence};
use super::table::InboxTable;
use crate::key::ReplyTo;
use alloc::sync::Arc;
use alloc::vec;
use alloc::vec::Vec;
use bifro_core::client::Client;
use bifro_core::event::{Event, EventKind};
use bifro_core::ids::Slot;
use bifro_core::message::{Message, QoS};
use bifro_core::origins::Seen;
use bifro_core::overflow::QueueLimit;
use bifro_core::pace::Window;
use bifro_core::plugin::Manner;
use bifro_core::ports::{InboxAnswer, InboxMessage, Origin, PortError};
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
    /// For QoS 1 and 2, the answer is [`PortError::QuotaExceeded`] if a session has no [room](super::room) or a
    /// partition of a queue is full. The other receivers still get the message, unless it has an `origin`: one note
    /// stands for all receivers of the range, so it would keep a repetition from the full one. If the tenant's quota
    /// has no room for all sessions, none stores the message.
    ///
    /// A duplicate with the same `origin` succeeds without being stored [MQTT-4.3.3-2] [MQTT5-4.3.3-10]. A stale copy
    /// that arrives after its publisher has moved on gets [`PortError::NotOwner`]. A retry of a refused one is refused.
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
        if let Some(result) = origin.and_then(|origin| self.answer_to_copy(&origin)) {
            return effects.push(InboxEffect::Inserted { to, result });
        }
        let mut sorted: SmallVec<(Slot, u32), 8> = SmallVec::from(places);
        let (mut takers, mut is_refused) = (Takers::new(), false);
        if !self.partitions.all.is_empty() {
            sorted.retain(|(_, subscription)| Share::of_subscription(*subscription).is_none());
            (takers, is_refused) = self.takers(now, tenant, places, &message.view(), effects);
        }
        sorted.sort_unstable();
        let mut deliveries: SmallVec<(Slot, Delivery), 4> = SmallVec::new();
        for same_inbox in sorted.chunk_by(|(one, _), (other, _)| one == other) {
            let slot = same_inbox[0].0;
            let Some(inbox) = self.inboxes.occupant(slot).filter(|inbox| !inbox.has_ended()) else { continue };
            let Some(delivery) = inbox.merge(same_inbox, message) else { continue };
            let admission = match delivery.qos == QoS::AtMostOnce || inbox.is_short(&tenant.settings) {
                true => Admission::Take,
                false => self.admit_message(now, &tenant.settings, slot, (message, delivery.qos), effects),
            };
            match admission {
                Admission::Take => deliveries.push((slot, delivery)),
                Admission::Refuse => is_refused = true,
                Admission::Skip => {}
            }
        }
        if is_refused && origin.is_some() && !Mutation::NoteRefusedMessage.is_planted() {
            return self.refuse_insertion(now, to, origin, effects);
        }
        if self.reserve_all(&deliveries, message).is_err() {
            return self.refuse_for_quota(now, to, tenant, message, origin, effects);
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
            if let Some(lag) = self.lag(now, &window, slot, effects) {
                behind.push(lag);
            }
        }
        self.accounts.release_place(stored);
        if kept > 0 && !is_refused {
            self.keep_pace(now, to, window, (&mut behind[..], receivers), effects);
        }
        if !takers.is_empty() {
            self.append_to(now, &takers, &message.view(), effects);
        }
        let is_queued = !takers.is_empty() && !Mutation::QueueWithoutNote.is_planted();
        if let Some(origin) = origin.filter(|_| kept > 0 || is_queued) {
            self.accounts.put_origin(now, &origin, None);
        }
        let result = if is_refused { Err(PortError::QuotaExceeded) } else { Ok(()) };
        effects.push(InboxEffect::Inserted { to, result });
    }

    /// Answers for a message that no receiver of this range has stored.
    #[cold]
    fn refuse_insertion(&mut self, now: Instant, to: ReplyTo, origin: Option<Origin>, effects: &mut Vec<InboxEffect>) {
        if let Some(origin) = origin {
            self.accounts.put_refusal(now, &origin);
        }
        effects.push(InboxEffect::Inserted { to, result: Err(PortError::QuotaExceeded) });
    }

    #[cold]
    fn refuse_for_quota(
        &mut self,
        now: Instant,
        to: ReplyTo,
        tenant: &TenantCtx,
        message: &Message,
        origin: Option<Origin>,
        effects: &mut Vec<InboxEffect>,
    ) {
        let detail = "a message could not be queued: the tenant's persistent space is used up";
        let event = Event::of(EventKind::OutOfTenantResource, None, detail).on(message.topic()).in_tenant(&tenant.name);
        effects.push(InboxEffect::Event(event.because_of(QueueLimit::TenantSpace.setting())));
        self.refuse_insertion(now, to, origin, effects);
    }

    /// The answer to a message that is not new.
    fn answer_to_copy(&self, origin: &Origin) -> Option<Result<(), PortError>> {
        match self.accounts.seen(origin) {
            Seen::Never => self.accounts.has_refused(origin).then_some(Err(PortError::QuotaExceeded)),
            Seen::Before => Some(Ok(())),
            Seen::Late => Some(Err(PortError::NotOwner)),
        }
    }

    /// The standing of a shared group's member if it is worse than `worst`, in which case the member declines the
    /// message. `None` if it accepts the message or has seen it already.
    pub fn declines(
        &self,
        now: Instant,
        settings: &TenantSettings,
        (slot, subscription): (Slot, u32),
        origin: Option<&Origin>,
        worst: Standing,
    ) -> Option<Standing> {
        if origin.is_some_and(|origin| self.accounts.seen(origin) != Seen::Never) {
            return None;
        }
        let member = self.inboxes.occupant(slot).filter(|inbox| inbox.subscriptions.at(subscription).is_some());
        let standing = member.map_or(Standing::Gone, |inbox| inbox.standing(now, settings, &self.accounts));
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
            if message.is_promised() {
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
            if let Some(id) = options.subscription_id {
                delivery.subscription_ids.push(id);
            }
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

    /// Pushes or stores one message. QoS 1 and 2 are admitted, and have their space reserved. QoS 0 may be dropped.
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
                        effects.push(InboxEffect::Tell(conn, announcement, InboxAnswer::Push(vec![inbox_message])));
                        return;
                    };
                    let Resident { message, .. } = *oldest;
                    let messages = vec![InboxMessage { seq: None, ..message }];
                    effects.push(InboxEffect::Tell(conn, announcement, InboxAnswer::Push(messages)));
                }
                Presence::Detached { .. } if !settings.qos0_queue_offline => return,
                _ => {}
            }
            let bytes = queued_bytes(message);
            let room = self.make_room_for_qos0(now, settings, bytes, accounts, effects);
            if let Err(limit) = room.and_then(|()| self.reserve(bytes, accounts).ok_or(QueueLimit::TenantSpace)) {
                return self.overflow(settings, limit, (message, qos), accounts, effects);
            }
        } else {
            if self.queue.len() == 0 {
                self.stop_refusing();
            }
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

    /// How ready the inbox is for a message. An owner that may still reattach counts as connected.
    fn standing(&self, now: Instant, settings: &TenantSettings, accounts: &Accounts) -> Standing {
        match self.presence {
            _ if self.has_ended() => Standing::Gone,
            _ if !self.is_short(settings) && self.full_at(self.bounds(settings, accounts)).is_some() => Standing::Full,
            Presence::Detached { .. } | Presence::Expected { is_silent: true, .. } => Standing::Away,
            _ if self.queue.has_backlog() => Standing::of_busy(now, settings, &self.queue.backlog()),
            Presence::Attached(..) | Presence::Expected { .. } => Standing::Ready,
        }
    }
}
