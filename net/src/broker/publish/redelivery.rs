//! Messages that a member of a shared group leaves behind, on their way to another member [MQTT5-4.8.2-4].
//!
//! Their publishers were answered long ago, so nobody else would repeat them. They are offered one window at a time,
//! because a whole queue does not fit into a link. They wait for slow members as publishes do, unless the shard is
//! about to stop: those of a clean session are in memory only.

use super::event::Awaited;
use super::shared::Terms;
use super::transfers::{any_in_transfer, ranges_of};
use super::{Driver, Effect, Router, ServiceRequest};
use bifro_core::event::{Event as Report, EventKind};
use bifro_core::ids::{ReqId, TenantIdx};
use bifro_core::message::{Message, QoS};
use bifro_core::ports::{GroupName, Matches, PortError, StoredMessage};
use bifro_core::time::{Instant, earlier};
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

/// Maximum number of messages on offer at one time.
const WINDOW_MESSAGES: usize = 256;
/// Maximum bytes on offer at one time.
const WINDOW_BYTES: usize = 2 << 20;
/// Time until a message that nobody took is offered again.
const RETRY_INTERVAL: Duration = Duration::from_millis(250);
/// A message is dropped and logged after this many offers.
const ATTEMPTS_MAX: u8 = 120;

/// A message that a member has left.
#[derive(Debug)]
pub(crate) struct HandedBack {
    pub(crate) tenant: TenantIdx,
    pub(crate) filter: Box<str>,
    pub(crate) group: GroupName,
    pub(crate) message: Arc<Message>,
    /// Set if the member's session keeps it until [`Effect::RemoveHandedBack`].
    pub(crate) stored: Option<StoredMessage>,
}

#[derive(Debug)]
struct Redelivery {
    left: HandedBack,
    attempts: u8,
}

impl HandedBack {
    fn report_loss(&self, detail: &'static str, driver: &mut impl Driver) {
        driver.report(self.tenant, Report::of(EventKind::PubDistError, None, detail).on(self.message.topic()));
    }
}

#[derive(Debug, Default)]
pub(super) struct Redeliveries {
    queue: VecDeque<Redelivery>,
    /// Open offers with their deadlines, oldest first.
    offered: BTreeMap<ReqId, (Instant, Redelivery)>,
    offered_bytes: usize,
    /// Deadline and size of messages given to a slow member. They count against the window until the member has room.
    held: BTreeMap<ReqId, (Instant, usize)>,
    held_bytes: usize,
    /// Failed offers, with the time of their next attempt.
    retries: VecDeque<(Instant, Redelivery)>,
    /// Bytes in `queue`, `offered` and `retries`.
    bytes: usize,
    /// When a message was last added or finished.
    progress_at: Instant,
    is_draining: bool,
}

impl Redeliveries {
    pub(super) const fn bytes(&self) -> u64 {
        self.bytes as u64
    }

    pub(super) fn next_timeout(&self) -> Option<Instant> {
        let (offered, held) = (self.offered.values().next(), self.held.values().next());
        let deadline = earlier(offered.map(|(at, _)| *at), held.map(|(at, _)| *at));
        earlier(deadline, self.retries.front().map(|(at, _)| *at))
    }

    pub(super) fn push(&mut self, now: Instant, left: HandedBack) {
        self.bytes += left.message.footprint_bytes();
        self.progress_at = now;
        self.queue.push_back(Redelivery { left, attempts: 0 });
    }

    /// Stops waiting for slow members.
    pub(super) const fn begin_drain(&mut self) {
        self.is_draining = true;
    }

    pub(super) fn is_offered(&self, id: ReqId) -> bool {
        self.offered.contains_key(&id)
    }

    /// The member that gets this message is slow.
    pub(super) fn hold(&mut self, id: ReqId) {
        let Some((deadline, redelivery)) = self.offered.get(&id) else { return };
        let bytes = redelivery.left.message.footprint_bytes();
        if self.held.insert(id, (*deadline, bytes)).is_none() {
            self.held_bytes += bytes;
        }
    }

    /// That member has room again.
    pub(super) fn release(&mut self, id: ReqId) {
        self.held_bytes -= self.held.remove(&id).map_or(0, |(_, bytes)| bytes);
    }

    /// The group waits for a leader. That does not count as an attempt.
    fn postpone(&mut self, id: ReqId, now: Instant) {
        let Some((_, redelivery)) = self.offered.remove(&id) else { return };
        self.offered_bytes -= redelivery.left.message.footprint_bytes();
        self.retries.push_back((now + RETRY_INTERVAL, redelivery));
    }

    /// A member has taken the message, or none has.
    pub(super) fn finish(&mut self, id: ReqId, result: Result<(), PortError>, driver: &mut impl Driver) {
        let Some((_, mut redelivery)) = self.offered.remove(&id) else { return };
        self.offered_bytes -= redelivery.left.message.footprint_bytes();
        redelivery.attempts += 1;
        if let Err(error) = result {
            // A member that has not answered may have it, and then no other one may get it [MQTT5-4.8.2-5].
            let is_in_doubt = error == PortError::Unavailable && redelivery.left.message.view().qos == QoS::ExactlyOnce;
            if redelivery.attempts < ATTEMPTS_MAX && !is_in_doubt {
                return self.retries.push_back((driver.now() + RETRY_INTERVAL, redelivery));
            }
            let detail =
                "a message is dropped: its receiver has left the shared group, and no other member has acknowledged it";
            redelivery.left.report_loss(detail, driver);
        }
        self.bytes -= redelivery.left.message.footprint_bytes();
        self.progress_at = driver.now();
        if let Some(stored) = redelivery.left.stored {
            driver.apply(Effect::RemoveHandedBack(stored));
        }
    }

    fn handle_timeout(&mut self, driver: &mut impl Driver) {
        let now = driver.now();
        while let Some((&id, _)) = self.offered.first_key_value().filter(|(_, (deadline, _))| *deadline <= now) {
            self.finish(id, Err(PortError::Unavailable), driver);
        }
        while let Some((&id, _)) = self.held.first_key_value().filter(|(_, (deadline, _))| *deadline <= now) {
            self.release(id);
        }
        while let Some((_, redelivery)) = self.retries.pop_front_if(|(at, _)| *at <= now) {
            self.queue.push_back(redelivery);
        }
    }

    #[cfg(any(test, feature = "simulation"))]
    pub(super) fn validate(&self) {
        let bytes = |redelivery: &Redelivery| redelivery.left.message.footprint_bytes();
        let waiting = self.retries.iter().map(|(_, redelivery)| redelivery).chain(&self.queue);
        assert_eq!(self.offered_bytes, self.offered.values().map(|(_, offered)| bytes(offered)).sum::<usize>());
        assert_eq!(self.held_bytes, self.held.values().map(|(_, bytes)| bytes).sum::<usize>());
        assert_eq!(self.bytes, self.offered_bytes + waiting.map(bytes).sum::<usize>());
    }
}

impl Router {
    /// Whether a message waits for redelivery and the window has room for it.
    pub(super) fn can_redeliver(&self) -> bool {
        let Redeliveries { queue, offered, offered_bytes, held, held_bytes, is_draining, .. } = &self.redeliveries;
        let (held, held_bytes) = if *is_draining { (0, 0) } else { (held.len(), *held_bytes) };
        !queue.is_empty() && offered.len() + held < WINDOW_MESSAGES && offered_bytes + held_bytes < WINDOW_BYTES
    }

    /// Whether redeliveries are left and make progress. A shard that stops waits for them.
    pub(crate) fn is_redelivering(&self, now: Instant) -> bool {
        self.redeliveries.bytes > 0 && now.since(self.redeliveries.progress_at) < self.settings.publish_deadline
    }

    pub(super) fn continue_redelivery(&mut self, driver: &mut impl Driver) {
        self.redeliveries.handle_timeout(driver);
        while self.can_redeliver()
            && driver.cluster().are_receivers_known()
            && let Some(next) = self.redeliveries.queue.pop_front()
        {
            let request =
                ServiceRequest::Group { tenant: next.left.tenant, filter: &next.left.filter, group: &next.left.group };
            let id = self.ask(request, Awaited::Group, driver);
            self.redeliveries.offered_bytes += next.left.message.footprint_bytes();
            self.redeliveries.offered.insert(id, (driver.now() + self.settings.publish_deadline, next));
        }
    }

    /// The members of the group are known.
    pub(super) fn redeliver_to(&mut self, id: ReqId, matches: &Matches, driver: &mut impl Driver) {
        let Some((_, redelivery)) = self.redeliveries.offered.get(&id) else { return };
        match matches.groups.first().filter(|group| !group.members.is_empty()) {
            Some(group) if driver.cluster().lacks_leader_for(group) && !any_in_transfer(ranges_of(group), driver) => {
                self.redeliveries.postpone(id, driver.now())
            }
            Some(group) => {
                let (tenant, message) = (redelivery.left.tenant, redelivery.left.message.clone());
                self.begin_offer(tenant, message, group.clone(), Some(id), Terms::REDELIVERY, driver);
            }
            None if driver.cluster().are_receivers_known() => {
                let detail = "a message is dropped: its shared group has ended with the session of its last member";
                redelivery.left.report_loss(detail, driver);
                self.redeliveries.finish(id, Ok(()), driver);
            }
            None => self.redeliveries.finish(id, Err(PortError::NotOwner), driver),
        }
    }
}
