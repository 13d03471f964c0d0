//! Delivers a message to the subscribers on this shard.

use super::Clients;
use super::fanout::Subscriber;
use bifro_core::client::Client;
use bifro_core::event::DropReason;
use bifro_core::ids::{Slot, TenantIdx};
use bifro_core::message::{Message, MessageView, QoS};
use bifro_core::overflow::Bounds;
use bifro_core::pace::Backlog;
use bifro_core::plugin::{Action, Manner};
use bifro_core::ports::{GroupName, LivePlaces, SubOptions};
use bifro_core::round::Standing;
use bifro_core::settings::Resource;
use bifro_mqtt::codec::Fanout;
use bifro_mqtt::session::{Cx, Delivered, Delivery};
use std::sync::Arc;

impl Clients {
    /// Fans a message out to this shard's subscribers. Returns the slow connection that the publisher must wait for, if
    /// any.
    pub(crate) fn deliver_live(
        &mut self,
        tenant: TenantIdx,
        view: &MessageView<'_>,
        owned: Option<&Arc<Message>>,
        places: &LivePlaces,
    ) -> Option<Slot> {
        if self.join_burst(tenant, view, owned, places) {
            return None;
        }
        let before = self.work;
        let mut fanout = self.begin_fanout(*view, owned);
        self.deliver_to_places(tenant, &mut fanout, places, |_| None);
        self.scratch = fanout.into_scratch();
        self.slow.pacemaker(self.work - before)
    }

    /// Fans a message out to this shard's subscribers, then repeats it with each payload that `next` returns.
    pub(crate) fn deliver_run<'m>(
        &mut self,
        tenant: TenantIdx,
        view: &MessageView<'m>,
        places: &LivePlaces,
        mut next: impl FnMut(&mut Self) -> Option<&'m [u8]>,
    ) {
        let mut view = *view;
        while self.join_burst(tenant, &view, None, places) {
            let Some(payload) = next(self) else { return };
            view.payload = payload;
        }
        let mut fanout = self.begin_fanout(view, None);
        self.deliver_to_places(tenant, &mut fanout, places, next);
        self.scratch = fanout.into_scratch();
    }

    /// Lends the shard's scratch buffer to a fan-out. The caller puts it back.
    #[inline]
    pub(super) fn begin_fanout<'m>(&mut self, view: MessageView<'m>, owned: Option<&'m Arc<Message>>) -> Fanout<'m> {
        Fanout::with_scratch(view, owned, self.now, std::mem::take(&mut self.scratch))
    }

    fn deliver_to_places<'f, 'm: 'f>(
        &mut self,
        tenant: TenantIdx,
        fanout: &mut Fanout<'f>,
        places: &LivePlaces,
        mut next: impl FnMut(&mut Self) -> Option<&'m [u8]>,
    ) {
        if let [place] = **places {
            return self.deliver_to_entry(tenant, fanout, place, next);
        }
        let mut merged = std::mem::take(&mut self.merged);
        self.fanout.merge(places, fanout.view.publisher, &mut merged);
        loop {
            if !self.replies.is_empty() {
                self.replies.offer(places, &fanout.view);
            }
            self.charge_fan_out(tenant, &fanout.view, merged.len());
            for one in &merged {
                self.deliver_one(tenant, fanout, one.conn, one.options, &one.ids, None);
            }
            let Some(payload) = next(self) else { break };
            fanout.follow(payload);
        }
        self.merged = merged;
    }

    fn deliver_to_entry<'f, 'm: 'f>(
        &mut self,
        tenant: TenantIdx,
        fanout: &mut Fanout<'f>,
        place: Slot,
        mut next: impl FnMut(&mut Self) -> Option<&'m [u8]>,
    ) {
        // Deliveries only write to buffers and queues, so the table cannot change during the loop. The subscribers are
        // moved out so that `self` can be borrowed.
        let Some(entry) = self.fanout.entry_mut(place) else { return self.replies.offer(&[place], &fanout.view) };
        let subscribers = std::mem::take(&mut entry.subscribers);
        loop {
            self.charge_fan_out(tenant, &fanout.view, subscribers.len());
            self.deliver_to_each(tenant, fanout, &subscribers);
            let Some(payload) = next(self) else { break };
            fanout.follow(payload);
        }
        if let Some(entry) = self.fanout.entry_mut(place) {
            entry.subscribers = subscribers;
        }
    }

    #[inline]
    pub(super) fn deliver_to_each(&mut self, tenant: TenantIdx, fanout: &mut Fanout<'_>, subscribers: &[Subscriber]) {
        for subscriber in subscribers {
            if subscriber.options.no_local && subscriber.key == fanout.view.publisher {
                continue;
            }
            let id = subscriber.options.subscription_id;
            self.deliver_one(tenant, fanout, subscriber.conn, subscriber.options, id.as_slice(), None);
        }
    }

    #[inline]
    pub(super) fn charge_fan_out(&self, tenant: TenantIdx, view: &MessageView<'_>, subscribers: usize) {
        let bytes = ((view.topic.len() + view.payload.len()) * subscribers) as u64;
        let quota = &self.tenants.ctx(tenant).quota;
        quota.charge(Resource::TotalTransientFanOutBytesPerSeconds, bytes, self.now);
    }

    /// How ready the group member at a place of the fan-out table is for a message.
    pub(crate) fn standing(&self, tenant: TenantIdx, place: Slot, view: &MessageView<'_>) -> Standing {
        let subscriber = self.fanout.entry(place).and_then(|entry| entry.subscribers.first());
        let member = subscriber.and_then(|subscriber| Some((subscriber, self.conns.get(subscriber.conn)?)));
        let Some((subscriber, conn)) = member.filter(|(_, conn)| !conn.closing && conn.session.is_connected()) else {
            return Standing::Gone;
        };
        let settings = &self.tenants.ctx(tenant).settings;
        let bytes = view.topic.len() + view.properties.len() + view.payload_bytes();
        let Backlog { messages, bytes: waiting, .. } = conn.session.backlog();
        let may_wait = !conn.congested || subscriber.options.qos.min(view.qos) != QoS::AtMostOnce;
        let is_denied = |client: &Client| {
            let group = self.fanout.entry(place).and_then(|entry| entry.group.as_deref());
            let manner = Manner::member(subscriber.options.qos, group);
            !self.authorizer.permits(client, Action::Subscribe, view.topic, manner)
        };
        if subscriber.options.check_deliveries && conn.session.client().is_some_and(is_denied) {
            Standing::Full
        } else if !conn.congested && conn.session.has_credit() {
            Standing::Ready
        } else if may_wait && Bounds::in_memory(settings).reached(messages, waiting, bytes as u64).is_none() {
            Standing::of_busy(self.now, settings, &conn.session.backlog())
        } else {
            Standing::Full
        }
    }

    /// Delivers to the group member at a place of the fan-out table. Returns its connection if it is slow.
    pub(crate) fn deliver_to_member(&mut self, tenant: TenantIdx, message: &Arc<Message>, place: Slot) -> Option<Slot> {
        self.deliver_burst();
        let entry = self.fanout.entry(place)?;
        let (member, filter, group) = (*entry.subscribers.first()?, entry.filter.clone(), entry.group.clone());
        let shared = group.as_deref().map(|group| (&*filter, group));
        let mut fanout = self.begin_fanout(message.view(), Some(message));
        let ids = member.options.subscription_id.as_slice();
        self.deliver_one(tenant, &mut fanout, member.conn, member.options, ids, shared.as_ref());
        self.scratch = fanout.into_scratch();
        self.slow.pacemaker(1)
    }

    /// Delivers to one connection.
    fn deliver_one(
        &mut self,
        tenant: TenantIdx,
        fanout: &mut Fanout<'_>,
        conn: Slot,
        options: SubOptions,
        ids: &[std::num::NonZeroU32],
        shared: Option<&(&str, &GroupName)>,
    ) {
        self.work += 1;
        let Some(conn) = self.conns.get_mut(conn).filter(|conn| !conn.closing) else { return };
        let delivery = Delivery {
            qos: options.qos.min(fanout.view.qos),
            // [MQTT-3.3.1-9], [MQTT5-3.3.1-12], [MQTT5-3.3.1-13]
            retain: options.retain_as_published && fanout.view.retain,
            subscription_ids: ids,
            check: options.check_deliveries,
            seq: None,
            shared: shared.copied(),
        };
        let tenant = self.tenants.ctx(tenant);
        let over_budget = self.budget.is_overrun(tenant);
        let cx = Cx { now: self.now, tenant, authorizer: &*self.authorizer, over_budget, delays: None };
        conn.congested = conn.congested || conn.outgoing_bytes() > self.budget.high_water_bytes();
        let (session, mut out) = self.outboxes.lend(conn);
        let delivered = session.deliver(&cx, fanout, &delivery, &mut out);
        if matches!(delivered, Delivered::Queued | Delivered::Dropped(DropReason::Overflow)) {
            self.slow.note_queued(self.now, conn, &cx.tenant.settings);
        }
        conn.mark_dirty(&mut self.dirty);
        let slot = conn.slot;
        self.queue_effects(slot);
    }
}
