//! Empties the [outboxes](super::outbox), as far as their destinations can take messages again.

use super::outbox::{Destination, Parcel, RETRY_INTERVAL};
use super::pending::Ack;
use super::routing::{Publish, Scope, in_ranges, note_missed};
use super::{Driver, Router};
use crate::mutation::Mutation;
use bifro_core::ids::{NodeIdx, ReqId};
use std::time::Duration;

/// Requests that the outboxes make in one turn.
const REQUESTS_PER_TURN: usize = 1_024;
/// Each message that was looked at in vain delays the next attempt by this much, so long outboxes cost little.
const PAUSE_PER_MESSAGE: Duration = Duration::from_micros(2);
/// How often the messages are removed that nobody waits for any more. A range may have no leader for hours.
const SWEEP_INTERVAL: Duration = Duration::from_millis(250);

/// The work of one attempt.
#[derive(Default)]
struct Work {
    requests: usize,
    waiting: u32,
}

impl Router {
    #[inline]
    pub(super) fn continue_outboxes(&mut self, driver: &mut impl Driver) {
        if !self.outboxes.is_empty() {
            self.serve_outboxes(driver);
            self.metrics.outbox_messages.set(self.outboxes.parcels.len() as u64);
        }
    }

    fn serve_outboxes(&mut self, driver: &mut impl Driver) {
        let (now, version) = (driver.now(), driver.cluster().leads_version);
        if std::mem::replace(&mut self.outboxes.leads_version, version) == version && now < self.outboxes.due_at {
            return;
        }
        let sweeps = self.outboxes.sweep_at <= now;
        let mut work = Work::default();
        for to in Vec::from_iter(self.outboxes.queues.keys().copied()) {
            if work.requests < REQUESTS_PER_TURN && is_reachable(to, driver) && !self.redeliveries.is_resting(now, to) {
                self.serve(to, &mut work, driver);
            }
            if sweeps {
                self.sweep(to, driver);
            }
        }
        if sweeps {
            self.outboxes.sweep_at = now + SWEEP_INTERVAL;
        }
        let pause = RETRY_INTERVAL.max(PAUSE_PER_MESSAGE * work.waiting);
        self.outboxes.due_at = if work.requests < REQUESTS_PER_TURN { now + pause } else { now };
    }

    fn waiting_for(&self, to: Destination) -> Vec<ReqId> {
        let mut ids: Vec<_> = self.outboxes.queues.get(&to).into_iter().flatten().map(|(_, id)| *id).collect();
        if Mutation::RetryNewestFirst.is_planted() {
            ids.reverse();
        }
        ids
    }

    fn sweep(&mut self, to: Destination, driver: &mut impl Driver) {
        for id in self.waiting_for(to) {
            if self.drop_if_abandoned(Ack::Pending(id), driver) {
                self.outboxes.remove(to, id);
            }
        }
    }

    /// Sends the messages of one outbox. Behind one that has to wait, those of its publisher are only prepared.
    fn serve(&mut self, to: Destination, work: &mut Work, driver: &mut impl Driver) {
        for id in self.waiting_for(to) {
            let Parcel { tenant, ref message, .. } = self.outboxes.parcels[&id];
            let (message, ack) = (message.clone(), Ack::Pending(id));
            let mut publish = Publish { tenant, view: &message.view(), owned: Some(message.clone()), ack };
            if work.requests >= REQUESTS_PER_TURN || !is_reachable(to, driver) {
                return;
            } else if self.drop_if_abandoned(ack, driver) {
                self.outboxes.remove(to, id);
            } else if self.may_send(ack, driver) && self.resend(&mut publish, id, to, work, driver) {
                work.requests += 1;
                self.routed.note(driver.now());
                self.part_done(id, Ok(()), driver);
            } else {
                work.waiting += 1;
            }
        }
    }

    /// Returns false if the message stays in the outbox.
    fn resend(
        &mut self,
        publish: &mut Publish<'_>,
        id: ReqId,
        to: Destination,
        work: &mut Work,
        driver: &mut impl Driver,
    ) -> bool {
        let is_next = !self.outboxes.has_earlier(to, publish) || Mutation::RetryNewestFirst.is_planted();
        if let Some(node) = node_of(to, driver).filter(|node| *node != NodeIdx::HERE && driver.link(*node).is_some()) {
            if is_next {
                self.outboxes.remove(to, id);
                self.forward_again(node, to, publish, driver);
            }
            return is_next;
        }
        let matches = driver.matches(publish.tenant, publish.view.topic);
        let group = matches.groups.iter().find(|group| Destination::of(publish.tenant, group) == to);
        let group = group.filter(|group| !group.members.is_empty());
        let is_at_rest = self.pending[&id].parts == self.outboxes.parcels[&id].outboxes;
        let is_ready = match group {
            Some(group) if driver.cluster().lacks_leader_for(group) => false,
            Some(_) => self.knows_groups(id, publish.view, is_at_rest, &mut work.requests, driver),
            None if to != Destination::All => true,
            None => is_at_rest && !self.meets_transfer(&matches, publish.ack, driver),
        };
        if !is_ready || !is_next {
            return false;
        }
        self.outboxes.remove(to, id);
        match (to, group) {
            (Destination::Range(range), _) => {
                self.insert_into_inboxes(publish, &in_ranges(&matches, &[range]), |_| true, driver);
            }
            (Destination::All, _) => self.hand_out(publish, &Scope::InternalPublish, &matches, driver),
            (_, Some(group)) => self.offer_again(publish, group, driver),
            (Destination::Node(_), None) => note_missed(publish.tenant, &matches, driver),
            (Destination::Group(..), None) => {
                note_missed(publish.tenant, &matches, driver);
                self.group_has_ended(id, driver);
            }
        }
        true
    }
}

/// The node that serves a destination. `None` for a range without a leader.
fn node_of(to: Destination, driver: &impl Driver) -> Option<NodeIdx> {
    match to {
        Destination::Range(range) => driver.cluster().lead(range).node,
        Destination::Node(node) => Some(node),
        Destination::Group(..) | Destination::All => Some(NodeIdx::HERE),
    }
}

fn is_reachable(to: Destination, driver: &impl Driver) -> bool {
    let cluster = driver.cluster();
    let is_moving = matches!(to, Destination::Range(range) if cluster.is_in_transfer(range));
    let is_linked = |node| match driver.link(node) {
        _ if node == NodeIdx::HERE => true,
        Some(link) => link.is_up && !link.is_full,
        // The connections of a dead node need nothing more.
        None => matches!(to, Destination::Node(_)),
    };
    cluster.are_receivers_known() && !is_moving && node_of(to, driver).is_some_and(is_linked)
}
