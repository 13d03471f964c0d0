//! Messages that a member of a shared group leaves behind, on their way to another member [MQTT5-4.8.2-4].
//!
//! Each becomes an [errand](super::errand), one window at a time, so that they go at the pace of slow members. They do
//! not wait if their range is about to move, or the shard to stop: those of a clean session are in memory only.

use super::errand::{Errand, Principal, Purpose};
use super::outbox::{Destination, RETRY_INTERVAL};
use super::pending::Ack;
use super::routing::Publish;
use super::{Driver, Router};
use bifro_core::ids::{ReqId, TenantIdx};
use bifro_core::message::{Message, QoS};
use bifro_core::origins::group_id;
use bifro_core::ports::{ErrandState, GroupName, PortError, StoredErrand};
use bifro_core::time::Instant;
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

/// Maximum number of messages on offer to one group.
const WINDOW_MESSAGES: usize = 256;
/// Maximum bytes on offer to one group.
const WINDOW_BYTES: usize = 2 << 20;
/// A message is dropped when its group has refused it for this long.
const REFUSED_MAX: Duration = Duration::from_secs(30);

/// A message that a member has left.
#[derive(Debug)]
pub(crate) struct HandedBack {
    pub(crate) tenant: TenantIdx,
    pub(crate) filter: Box<str>,
    pub(crate) group: GroupName,
    pub(crate) message: Arc<Message>,
    pub(crate) stored: Option<StoredErrand>,
}

/// The messages for one group.
#[derive(Debug, Default)]
struct Window {
    queue: VecDeque<Errand>,
    open: usize,
    open_bytes: usize,
}

#[derive(Debug, Default)]
pub(super) struct Redeliveries {
    groups: BTreeMap<Destination, Window>,
    bytes: u64,
    /// When a message was last added or finished.
    progress_at: Instant,
    due_at: Instant,
    /// When the queues are next searched for urgent messages.
    search_at: Instant,
    pub(super) is_draining: bool,
}

impl Redeliveries {
    pub(super) const fn bytes(&self) -> u64 {
        self.bytes
    }

    pub(super) fn next_timeout(&self) -> Option<Instant> {
        (self.bytes > 0).then_some(self.due_at)
    }

    pub(super) fn push(&mut self, now: Instant, HandedBack { tenant, filter, group, message, stored }: HandedBack) {
        let to = Destination::Group(tenant, group_id(&filter, &group));
        (self.bytes, self.progress_at, self.due_at) = (self.bytes + message.footprint_bytes() as u64, now, now);
        let (principal, purpose) = (stored.map_or(Principal::Nobody, Principal::Range), Purpose::HandBack(to, None));
        self.groups.entry(to).or_default().queue.push_back(Errand { tenant, message, principal, purpose });
    }

    pub(super) fn finish(&mut self, now: Instant, to: Destination, message: &Message) {
        let window = self.groups.get_mut(&to).expect("a window stays while it has open messages");
        (window.open, window.open_bytes) = (window.open - 1, window.open_bytes - message.footprint_bytes());
        (self.bytes, self.progress_at, self.due_at) = (self.bytes - message.footprint_bytes() as u64, now, now);
        if window.open == 0 && window.queue.is_empty() {
            self.groups.remove(&to);
        }
    }

    /// Takes the messages that may be offered now.
    fn open(&mut self, driver: &impl Driver) -> Vec<(Destination, Errand)> {
        let (mut opened, searches) = (Vec::new(), self.search_at <= driver.now());
        self.due_at = driver.now() + RETRY_INTERVAL;
        self.search_at = if searches { self.due_at } else { self.search_at };
        for (&to, Window { queue, open, open_bytes }) in &mut self.groups {
            let mut urgent = VecDeque::new();
            let is_urgent = |errand: &Errand| errand.state(driver) != ErrandState::Open;
            if searches && queue.iter().any(is_urgent) {
                (urgent, *queue) = std::mem::take(queue).into_iter().partition(is_urgent);
            }
            while let Some(errand) = (urgent.pop_front())
                .or_else(|| queue.pop_front_if(|_| *open < WINDOW_MESSAGES && *open_bytes < WINDOW_BYTES))
            {
                (*open, *open_bytes) = (*open + 1, *open_bytes + errand.message.footprint_bytes());
                opened.push((to, errand));
            }
        }
        opened
    }
}

impl Router {
    /// Whether redeliveries are left and make progress. A shard that stops waits for them.
    pub(crate) fn is_redelivering(&self, now: Instant) -> bool {
        self.redeliveries.bytes > 0 && now.since(self.redeliveries.progress_at) < self.settings.publish_deadline
    }

    pub(super) fn is_handed_back(&self, id: ReqId) -> bool {
        matches!(self.errands.get(&id), Some(Errand { purpose: Purpose::HandBack(..), .. }))
    }

    pub(super) fn continue_redelivery(&mut self, driver: &mut impl Driver) {
        if self.redeliveries.next_timeout().is_none_or(|at| at > driver.now()) {
            return;
        }
        for (to, errand) in self.redeliveries.open(driver) {
            let (tenant, message) = (errand.tenant, errand.message.clone());
            let is_repeated = errand.stored().is_some_and(|stored| stored.is_repeated);
            let id = self.begin_errand(errand, driver);
            // Release 0.3 numbers nothing, so nobody knows whether a member has it [MQTT5-4.8.2-5].
            if is_repeated && driver.cluster().has_previous_release {
                self.part_done(id, Err(PortError::Unavailable), driver);
                continue;
            }
            if message.qos() == QoS::ExactlyOnce {
                self.number(id, driver);
            }
            let (view, owned) = (&message.view(), Some(message.clone()));
            self.enqueue(&mut Publish { tenant, view, owned, ack: Ack::Pending(id) }, to, driver);
            self.outboxes.due_at = driver.now();
            self.part_done(id, Ok(()), driver);
        }
    }

    /// No member has taken a message. Returns whether it is offered again.
    pub(super) fn outlasts_refusal(&mut self, id: ReqId, now: Instant) -> bool {
        let Some(Errand { purpose: Purpose::HandBack(_, since), .. }) = self.errands.get_mut(&id) else { return false };
        now.since(*since.get_or_insert(now)) < REFUSED_MAX
    }

    /// A message has waited for a group that has no members now.
    pub(super) fn group_has_ended(&self, id: ReqId, driver: &mut impl Driver) {
        if self.is_handed_back(id) {
            self.report_dropped(id, "its shared group has ended with the session of its last member", driver);
        }
    }
}
