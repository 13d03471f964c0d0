//! Messages that a member of a shared group leaves behind, on their way to another member [MQTT5-4.8.2-4].
//!
//! Each becomes an [internal publish](super::internal), one window at a time, so that they go at the pace of slow
//! members. They wait for room in a full group, unless they are in memory only and the shard is about to stop.

use super::internal::{InternalPublish, Principal, Purpose};
use super::outbox::{Destination, RETRY_INTERVAL};
use super::pending::Ack;
use super::routing::Publish;
use super::{Driver, Router};
use bifro_core::ids::ReqId;
use bifro_core::message::{Message, QoS};
use bifro_core::origins::group_id;
use bifro_core::ports::{HandedBack, InternalState};
use bifro_core::time::Instant;
use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

/// Maximum number of messages on offer to one group.
const WINDOW_MESSAGES: usize = 256;
/// Maximum bytes on offer to one group.
const WINDOW_BYTES: usize = 2 << 20;
/// Messages that are only in memory are dropped when their group has refused all of them for this long.
const REFUSED_MAX: Duration = Duration::from_secs(30);
/// From then on, stored messages are offered only this often. A group may be full for days.
const REFUSED_RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// The messages for one group.
#[derive(Debug, Default)]
struct Window {
    queue: VecDeque<InternalPublish>,
    open: usize,
    open_bytes: usize,
    refusing_since: Option<Instant>,
    refused_at: Instant,
}

#[derive(Debug, Default)]
pub(super) struct Redeliveries {
    groups: BTreeMap<Destination, Window>,
    bytes: u64,
    /// When a message was last added or finished.
    progress_at: Instant,
    due_at: Instant,
    /// When the queues are next searched for messages whose range moves.
    search_at: Instant,
    pub(super) is_shutting_down: bool,
}

impl Redeliveries {
    pub(super) const fn bytes(&self) -> u64 {
        self.bytes
    }

    pub(super) fn next_timeout(&self) -> Option<Instant> {
        (self.bytes > 0).then_some(self.due_at)
    }

    /// Whether a group has been full for long, and has just refused again.
    pub(super) fn is_resting(&self, now: Instant, group: Destination) -> bool {
        self.groups.get(&group).is_some_and(|window| {
            let is_long = window.refusing_since.is_some_and(|since| now.since(since) >= REFUSED_MAX);
            is_long && now.since(window.refused_at) < REFUSED_RETRY_INTERVAL
        })
    }

    pub(super) fn push(&mut self, now: Instant, HandedBack { tenant, filter, group, message, stored }: HandedBack) {
        let to = Destination::Group(tenant, group_id(&filter, &group));
        (self.bytes, self.progress_at, self.due_at) = (self.bytes + message.footprint_bytes() as u64, now, now);
        let (principal, purpose) = (stored.map_or(Principal::Nobody, Principal::Range), Purpose::HandBack(to));
        self.groups.entry(to).or_default().queue.push_back(InternalPublish { tenant, message, principal, purpose });
    }

    pub(super) fn finish(&mut self, now: Instant, to: Destination, message: &Message, is_taken: bool) {
        let window = self.groups.get_mut(&to).expect("a window stays while it has open messages");
        (window.open, window.open_bytes) = (window.open - 1, window.open_bytes - message.footprint_bytes());
        (self.bytes, self.progress_at, self.due_at) = (self.bytes - message.footprint_bytes() as u64, now, now);
        window.refusing_since.take_if(|_| is_taken);
        if window.open == 0 && window.queue.is_empty() {
            self.groups.remove(&to);
        }
    }

    /// Takes the messages that may be offered now, and those that have gone with their range.
    fn open(&mut self, driver: &mut impl Driver) -> Vec<(Destination, InternalPublish)> {
        let (mut opened, searches) = (Vec::new(), self.search_at <= driver.now());
        self.due_at = driver.now() + RETRY_INTERVAL;
        self.search_at = if searches { self.due_at } else { self.search_at };
        for (&to, Window { queue, open, open_bytes, .. }) in &mut self.groups {
            let mut gone = VecDeque::new();
            let is_gone = |internal: &InternalPublish| internal.state(driver) == InternalState::Gone;
            if searches && queue.iter().any(is_gone) {
                (gone, *queue) = std::mem::take(queue).into_iter().partition(is_gone);
            }
            while let Some(internal) = (gone.pop_front())
                .or_else(|| queue.pop_front_if(|_| *open < WINDOW_MESSAGES && *open_bytes < WINDOW_BYTES))
            {
                (*open, *open_bytes) = (*open + 1, *open_bytes + internal.message.footprint_bytes());
                opened.push((to, internal));
            }
            if searches {
                queue.iter().for_each(|internal| internal.pause_if_urgent(driver));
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
        matches!(self.internals.get(&id), Some(InternalPublish { purpose: Purpose::HandBack(..), .. }))
    }

    #[inline]
    pub(super) fn continue_redelivery(&mut self, driver: &mut impl Driver) {
        if self.redeliveries.next_timeout().is_some_and(|at| at <= driver.now()) {
            self.redeliver_due(driver);
        }
    }

    #[inline(never)]
    fn redeliver_due(&mut self, driver: &mut impl Driver) {
        for (to, internal) in self.redeliveries.open(driver) {
            let (tenant, message) = (internal.tenant, internal.message.clone());
            let id = self.begin_internal(internal, driver);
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
    pub(super) fn outlasts_refusal(&mut self, id: ReqId, driver: &mut impl Driver) -> bool {
        let Some(internal @ InternalPublish { purpose: Purpose::HandBack(to), .. }) = self.internals.get(&id) else {
            return false;
        };
        let Some(window) = self.redeliveries.groups.get_mut(to) else { return false };
        internal.pause_if_urgent(driver);
        window.refused_at = driver.now();
        let refused_for = driver.now().since(*window.refusing_since.get_or_insert(driver.now()));
        internal.stored().is_some() || refused_for < REFUSED_MAX
    }

    /// Whether a message waits while all members are full. Otherwise the limit of a member's queue applies to it.
    pub(super) fn waits_for_room(&self, id: ReqId) -> bool {
        self.is_handed_back(id) && (!self.redeliveries.is_shutting_down || self.internals[&id].stored().is_some())
    }

    /// A message has waited for a group that has no members now.
    pub(super) fn group_has_ended(&self, id: ReqId, driver: &mut impl Driver) {
        if self.is_handed_back(id) {
            self.report_dropped(id, "its shared group has ended with the session of its last member", driver);
        }
    }
}
