//! Messages that a departed member of a shared group leaves, on their way to another member [MQTT5-4.8.2-4].
//!
//! Their publishers have long been answered, so nobody else would repeat them. They are offered a window at a time, since a whole queue does not fit
//! into a link, and again if no member could be reached. They go at the pace of the members, as publishes do, unless the shard is about to end: they are in memory only.

use super::Broker;
use super::completion::Awaited;
use bifro_core::event::{Event, EventKind};
use bifro_core::ids::{ReqId, TenantIdx};
use bifro_core::message::{Message, QoS};
use bifro_core::ports::{GroupName, Matches, PortError, Services};
use bifro_core::time::{Instant, earlier};
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

/// Messages that are offered at a time, and their bytes.
const WINDOW: usize = 256;
const WINDOW_BYTES: usize = 2 << 20;
/// Until a message that nobody has taken is offered again.
const PAUSE: Duration = Duration::from_millis(250);
/// After so many offers it is dropped, and the log says so.
const ATTEMPTS_MAX: u8 = 120;

#[derive(Debug)]
struct Redelivery {
    tenant: TenantIdx,
    filter: Box<str>,
    group: GroupName,
    message: Arc<Message>,
    attempts: u8,
}

/// See the module's page.
#[derive(Debug, Default)]
pub(super) struct Redeliveries {
    queue: VecDeque<Redelivery>,
    /// With their deadlines; the oldest first.
    offered: BTreeMap<ReqId, (Instant, Redelivery)>,
    /// Those given to a member that is behind, with deadlines and bytes: each keeps its place in the window until the member has taken a message.
    held: BTreeMap<ReqId, (Instant, usize)>,
    held_bytes: usize,
    /// With the ends of their pauses.
    paused: VecDeque<(Instant, Redelivery)>,
    offered_bytes: usize,
    bytes: usize,
    /// When a message came or went last.
    moved_at: Instant,
}

impl Redeliveries {
    pub(super) const fn bytes(&self) -> u64 {
        self.bytes as u64
    }

    /// Whether some are left, and one has come or gone within `patience`: a shard that is to end waits then.
    pub(super) fn are_moving(&self, now: Instant, patience: Duration) -> bool {
        self.bytes > 0 && now.since(self.moved_at) < patience
    }

    pub(super) fn next_timeout(&self) -> Option<Instant> {
        let (offered, held) = (self.offered.values().next(), self.held.values().next());
        let deadline = earlier(offered.map(|(at, _)| *at), held.map(|(at, _)| *at));
        earlier(deadline, self.paused.front().map(|(at, _)| *at))
    }

    pub(super) fn is_offered(&self, req: ReqId) -> bool {
        self.offered.contains_key(&req)
    }

    /// The member that is given a message is behind.
    pub(super) fn hold(&mut self, req: ReqId) {
        let Some((deadline, one)) = self.offered.get(&req) else { return };
        let bytes = one.message.footprint_bytes();
        if self.held.insert(req, (*deadline, bytes)).is_none() {
            self.held_bytes += bytes;
        }
    }

    /// It is waited for no longer.
    pub(super) fn release(&mut self, req: ReqId) {
        self.held_bytes -= self.held.remove(&req).map_or(0, |(_, bytes)| bytes);
    }
}

impl<S: Services> Broker<S> {
    /// A departed member gave this back: another one gets it.
    pub(super) fn redeliver(&mut self, tenant: TenantIdx, filter: Box<str>, group: GroupName, message: Arc<Message>) {
        self.redeliveries.bytes += message.footprint_bytes();
        self.redeliveries.moved_at = self.now;
        self.redeliveries.queue.push_back(Redelivery { tenant, filter, group, message, attempts: 0 });
    }

    /// Whether a message waits that can be offered now.
    pub(super) fn may_redeliver(&self) -> bool {
        let Redeliveries { queue, offered, offered_bytes, held, held_bytes, .. } = &self.redeliveries;
        let (held, held_bytes) = if self.is_draining() { (0, 0) } else { (held.len(), *held_bytes) };
        let has_room = offered.len() + held < WINDOW && offered_bytes + held_bytes < WINDOW_BYTES;
        !queue.is_empty() && has_room && self.services.peek().cluster().are_receivers_known()
    }

    pub(super) fn continue_redelivery(&mut self) {
        while let Some((&req, &(deadline, _))) = self.redeliveries.offered.first_key_value()
            && deadline <= self.now
        {
            self.redelivered(req, Err(PortError::Unavailable));
        }
        while let Some((&req, &(deadline, _))) = self.redeliveries.held.first_key_value()
            && deadline <= self.now
        {
            self.redeliveries.release(req);
        }
        while let Some((_, due)) = self.redeliveries.paused.pop_front_if(|(at, _)| *at <= self.now) {
            self.redeliveries.queue.push_back(due);
        }
        while self.may_redeliver()
            && let Some(next) = self.redeliveries.queue.pop_front()
        {
            let req = self.next_req_id();
            self.requests.insert(req, Awaited::Group);
            self.services.ask().request_group(self.now, req, next.tenant, &next.filter, &next.group);
            self.redeliveries.offered_bytes += next.message.footprint_bytes();
            self.redeliveries.offered.insert(req, (self.now + self.settings.publish_deadline, next));
        }
    }

    /// The members of a message's group are known.
    pub(super) fn redeliver_to(&mut self, req: ReqId, matches: &Matches) {
        let Some((_, Redelivery { tenant, message, .. })) = self.redeliveries.offered.get(&req) else { return };
        match matches.groups.first().filter(|group| !group.members.is_empty()) {
            Some(group) => self.offer_again(req, *tenant, message.clone(), group),
            None if self.services.peek().cluster().are_receivers_known() => {
                let detail = "a message is dropped: its shared group has ended with the session of its last member";
                let event = Event::of(EventKind::PubDistError, None, detail).on(message.topic());
                self.report(event.in_tenant(&self.tenants.ctx(*tenant).name));
                self.redelivered(req, Ok(()));
            }
            None => self.redelivered(req, Err(PortError::NotOwner)),
        }
    }

    /// A member has taken a message over, or none has.
    pub(super) fn redelivered(&mut self, req: ReqId, result: Result<(), PortError>) {
        let Some((_, mut one)) = self.redeliveries.offered.remove(&req) else { return };
        self.redeliveries.offered_bytes -= one.message.footprint_bytes();
        one.attempts += 1;
        if let Err(error) = result {
            // One that has not answered may have it, and no second one must [MQTT5-4.8.2-5].
            let may_double = error == PortError::Unavailable && one.message.view().qos == QoS::ExactlyOnce;
            if one.attempts < ATTEMPTS_MAX && !may_double {
                return self.redeliveries.paused.push_back((self.now + PAUSE, one));
            }
            let detail =
                "a message that a member of a shared group has left is given up: no other one has confirmed it";
            let event = Event::of(EventKind::PubDistError, None, detail).on(one.message.topic());
            self.report(event.in_tenant(&self.tenants.ctx(one.tenant).name));
        }
        self.redeliveries.bytes -= one.message.footprint_bytes();
        self.redeliveries.moved_at = self.now;
    }
}
