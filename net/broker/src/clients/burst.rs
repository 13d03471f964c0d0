//! Gathers QoS 0 messages for a filter with many subscribers, so that each subscriber gets several at once.
//!
//! No client can tell: the burst is delivered before anything else happens to a session or to the fan-out table, and
//! at the latest when the turn ends.

use super::Clients;
use super::fanout::Subscriber;
use bifro_core::ids::{Slot, TenantIdx};
use bifro_core::message::{Message, MessageView};
use bifro_core::ports::LivePlaces;
use bifro_mqtt::codec::Burst;
use std::sync::Arc;

/// With fewer subscribers, the copy of a message on the heap would cost more than a burst saves.
pub(crate) const BURST_SUBSCRIBERS_MIN: usize = 8;

/// This many deliveries within a burst count as one against a turn's budget, if they share a send with others.
const DELIVERIES_PER_WORK: usize = 4;

/// The burst of a shard.
#[derive(Debug, Default)]
pub(super) struct Gathered {
    /// Its tenant and its entry of the fan-out table. `None` while it is empty.
    target: Option<(TenantIdx, Slot)>,
    burst: Burst,
}

impl Clients {
    /// Adds a message to the burst. If it must go by itself, delivers the burst and returns false.
    #[inline(always)]
    pub(super) fn join_burst(
        &mut self,
        tenant: TenantIdx,
        view: &MessageView<'_>,
        owned: Option<&Arc<Message>>,
        places: &LivePlaces,
    ) -> bool {
        let entry = match **places {
            [place] if Burst::admits(view) => self.fanout.entry(place).map(|entry| (place, entry.subscribers.len())),
            _ => None,
        };
        let Some((place, subscribers @ BURST_SUBSCRIBERS_MIN..)) = entry else {
            self.deliver_burst();
            return false;
        };
        if self.gathered.target != Some((tenant, place)) || self.gathered.burst.is_full() {
            self.deliver_burst();
        }
        self.charge_fan_out(tenant, view, subscribers);
        let is_first = self.gathered.target.replace((tenant, place)).is_none();
        self.gathered.burst.push(owned.map_or_else(|| view.to_message(), Arc::clone));
        self.work += if is_first { subscribers } else { subscribers / DELIVERIES_PER_WORK };
        true
    }

    /// Delivers the burst, if there is one.
    #[inline]
    pub(super) fn deliver_burst(&mut self) {
        if let Some((tenant, place)) = self.gathered.target {
            self.deliver_gathered(tenant, place);
        }
    }

    #[inline(never)]
    fn deliver_gathered(&mut self, tenant: TenantIdx, place: Slot) {
        let Gathered { mut burst, .. } = std::mem::take(&mut self.gathered);
        let mut others = std::mem::take(&mut self.others);
        let entry = self.fanout.entry_mut(place).expect("the table does not change while a burst waits");
        let subscribers = std::mem::take(&mut entry.subscribers);
        others.extend(subscribers.iter().filter(|subscriber| !self.give_burst(tenant, &mut burst, subscriber)));
        self.fanout.entry_mut(place).expect("deliveries do not change the table").subscribers = subscribers;
        if !others.is_empty() {
            for message in burst.messages() {
                let mut fanout = self.begin_fanout(message.view(), Some(message));
                self.deliver_to_each(tenant, &mut fanout, &others);
                self.scratch = fanout.into_scratch();
            }
            // The publishes are over, so none waits for a slow receiver.
            self.slow.pacemaker(0);
        }
        burst.clear();
        others.clear();
        (self.gathered.burst, self.others) = (burst, others);
    }

    /// Gives a subscriber the whole burst. Returns false if its messages need a look one by one.
    fn give_burst(&mut self, tenant: TenantIdx, burst: &mut Burst, subscriber: &Subscriber) -> bool {
        let Some(conn) = self.conns.get_mut(subscriber.conn).filter(|conn| !conn.closing) else { return true };
        let options = subscriber.options;
        let is_ordinary = !options.no_local && !options.check_deliveries && options.subscription_id.is_none();
        if !is_ordinary || conn.outgoing_bytes() + burst.bytes() > self.budget.high_water_bytes() {
            return false;
        }
        conn.mark_dirty(&mut self.dirty);
        let (session, mut out) = self.outboxes.lend(conn);
        session.deliver_burst(&self.tenants.ctx(tenant).settings, self.now, burst, &mut out)
    }
}
