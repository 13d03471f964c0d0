//! Publishers go at the pace of their receivers: see [`bifro_core::pace`].
//!
//! A QoS 1 or 2 publish is taken over as if nobody were behind. What waits here is only that its publisher hears so: no deadline runs meanwhile, nothing is
//! undecided, and a publisher that leaves is done with at once.
//!
//! ```text
//! receiver's shard, node or range:  behind ─► taken over ······ caught up, left or stalled ─► caught up
//! publisher's shard:                             └─ all have ─► held ·······················► PUBACK or PUBREC
//! ```
//! A client that is read no further, since too many of its publishes are unanswered, could not acknowledge what it was sent. So as soon as it has anything to
//! acknowledge, its publishes wait for nobody: otherwise clients that publish to each other, or to themselves, might wait in a circle.

use super::Broker;
use super::ShardMessage;
use super::completion::Awaited;
use super::conn::{Conn, PauseReasons};
use super::publish::{Publisher, Waiter, Waiting};
use crate::links::LinkVersion;
use bifro_core::event::{Event, EventKind};
use bifro_core::ids::{ReqId, ShardId, Slot};
use bifro_core::pace::{Pace, Window, pacemaker};
use bifro_core::ports::{Services, Via};
use bifro_core::settings::TenantSettings;
use bifro_core::time::Instant;
use bifro_mqtt::session::Published;
use hashbrown::HashMap;
use std::collections::{BTreeMap, BTreeSet};

/// A publish that may have to wait: of which shard, and what that calls it.
type Paced = (ShardId, u64);

/// What a shard tells another of its publishes, before it says that they have been taken over.
#[derive(Debug, Default)]
pub struct PaceNews {
    /// They are to wait for a receiver.
    pub(super) behind: Vec<u64>,
    /// They need not any more.
    pub(super) caught_up: Vec<u64>,
}

/// See the module's page.
#[derive(Debug, Default)]
pub(super) struct Paces {
    /// Connections here that are behind, and who waits for them.
    receivers: Pace<Paced>,
    /// Connections that were given the message at hand and are behind, by so many messages.
    behind: Vec<(usize, Slot)>,
    /// What was inserted into inboxes whose clients are behind.
    inserted: HashMap<ReqId, Paced>,
    /// Publishes that all have taken over.
    held: HashMap<ReqId, Waiting>,
    /// Of them, those of connections here.
    by_conn: BTreeSet<(Slot, ReqId)>,
    news: BTreeMap<ShardId, PaceNews>,
}

impl Paces {
    pub(super) fn next_timeout(&self) -> Option<Instant> {
        self.receivers.next_timeout()
    }

    /// A connection was given a message that waits for its turn.
    pub(super) fn note_waiting(&mut self, conn: &Conn, settings: &TenantSettings) {
        let backlog = conn.session.backlog();
        if Window::of(settings).is_exceeded_by(&backlog) && self.receivers.counts(conn.slot, &backlog) {
            self.behind.push((backlog.messages, conn.slot));
        }
    }

    /// The connection that the publisher of the message at hand is to wait for, which so many were given.
    #[inline]
    pub(super) fn pacemaker(&mut self, receivers: usize) -> Option<Slot> {
        if self.behind.is_empty() {
            return None;
        }
        let found = pacemaker(&mut self.behind, receivers);
        self.behind.clear();
        found
    }

    #[cfg(test)]
    pub(super) fn is_idle(&self) -> bool {
        self.receivers.is_idle() && self.held.is_empty() && self.by_conn.is_empty() && self.inserted.is_empty()
    }
}

impl<S: Services> Broker<S> {
    /// Has a publisher, if it waits for an answer, wait for a connection here that is behind.
    pub(super) fn wait_for(&mut self, receiver: Slot, publisher: &mut Publisher) {
        if let Some(publish) = self.enter_publish(publisher) {
            self.hold_for(receiver, (self.shard, publish.0));
        }
    }

    /// Has a publish wait for a connection here that is behind.
    pub(super) fn hold_for(&mut self, receiver: Slot, publish: Paced) {
        let Some(conn) = self.conns.get(receiver) else { return };
        let window = Window::of(&self.tenants.ctx(conn.session.tenant()).settings);
        self.paces.receivers.wait(self.now, receiver, window, conn.session.backlog(), publish);
        self.set_behind(publish);
    }

    /// A publish is to wait for a receiver, once it has been taken over.
    pub(super) fn set_behind(&mut self, (shard, publish): Paced) {
        if shard != self.shard {
            self.paces.news.entry(shard).or_default().behind.push(publish);
        } else if let Some(waiting) = self.publishes.waiting.get_mut(&ReqId(publish)) {
            waiting.behind += 1;
        } else {
            self.redeliveries.hold(ReqId(publish));
        }
    }

    /// One that a publish was to wait for has caught up, or does not count any more.
    pub(super) fn caught_up(&mut self, (shard, publish): Paced) {
        if shard != self.shard {
            self.paces.news.entry(shard).or_default().caught_up.push(publish);
            return;
        }
        let publish = ReqId(publish);
        if let Some(held) = self.paces.held.get_mut(&publish) {
            held.behind -= 1;
            if held.behind == 0 {
                self.let_go(publish);
            }
        } else if let Some(waiting) = self.publishes.waiting.get_mut(&publish) {
            waiting.behind = waiting.behind.saturating_sub(1);
        } else {
            self.redeliveries.release(publish);
        }
    }

    /// All have taken a publish over, and some are behind.
    pub(super) fn hold_back(&mut self, publish: ReqId, mut waiting: Waiting) {
        let outcome = Published::Done { matched: waiting.matched };
        waiting.retry = None;
        match waiting.waiter {
            Waiter::Session(conn, _) if !self.has_left(waiting.waiter) => {
                self.paces.by_conn.insert((conn, publish));
                self.paces.held.insert(publish, waiting);
            }
            // The node of the publisher holds it back, if it understands that.
            Waiter::Node(node, shard, number) if self.remotes.speaks(Via::From(node, shard)) >= LinkVersion::PACE => {
                self.tell_pace((node, shard), number, true);
                self.publish_decided(&waiting, outcome);
                self.paces.held.insert(publish, waiting);
            }
            _ => self.publish_decided(&waiting, outcome),
        }
    }

    /// Whoever waits for a publish goes on.
    fn let_go(&mut self, publish: ReqId) {
        let Some(held) = self.paces.held.remove(&publish) else { return };
        match held.waiter {
            Waiter::Session(conn, _) => {
                self.paces.by_conn.remove(&(conn, publish));
                self.publish_decided(&held, Published::Done { matched: held.matched });
            }
            Waiter::Node(node, shard, number) => self.tell_pace((node, shard), number, false),
        }
    }

    /// The publishes of a connection wait for nobody any more.
    fn let_go_all(&mut self, conn: Slot) {
        let its = (conn, ReqId(0))..=(conn, ReqId(u64::MAX));
        for (_, publish) in self.paces.by_conn.range(its).copied().collect::<Vec<_>>() {
            self.let_go(publish);
        }
    }

    /// A session is over: nobody waits for it, and it waits for nobody.
    pub(super) fn leave_pace(&mut self, conn: Slot) {
        let waiters = self.paces.receivers.look(conn, None);
        waiters.into_iter().for_each(|publish| self.caught_up(publish));
        self.let_go_all(conn);
    }

    /// Looks which connections have got on in this turn, and has as many publishers go on.
    pub(super) fn advance_pace(&mut self) {
        let mut at = 0;
        while (!self.paces.receivers.is_idle() || !self.paces.held.is_empty())
            && let Some(&slot) = self.dirty.get(at)
        {
            at += 1;
            let Some(conn) = self.conns.get(slot) else { continue };
            let is_needed = conn.paused.has(PauseReasons::SESSION) && conn.session.awaits_acknowledgement();
            let waiters = self.paces.receivers.look(slot, Some(conn.session.backlog()));
            waiters.into_iter().for_each(|publish| self.caught_up(publish));
            if is_needed {
                self.let_go_all(slot);
            }
        }
        for (slot, detail, waiters) in self.paces.receivers.expire(self.now) {
            let client = self.conns.get(slot).and_then(|conn| conn.session.client());
            self.report(Event::of(EventKind::SubStalled, client, detail));
            waiters.into_iter().for_each(|publish| self.caught_up(publish));
        }
        self.metrics.publishes_held.set(self.paces.held.len() as u64);
    }

    /// Tells other shards of their publishes. Goes before what says that they have been taken over.
    pub(super) fn send_pace(&mut self) {
        while let Some((shard, news)) = self.paces.news.pop_first() {
            self.to_peers.push((shard, ShardMessage::Paced(Box::new(news))));
        }
    }

    pub(super) fn handle_pace(&mut self, news: &PaceNews) {
        news.behind.iter().for_each(|&publish| self.set_behind((self.shard, publish)));
        news.caught_up.iter().for_each(|&publish| self.caught_up((self.shard, publish)));
    }

    /// A message was inserted into an inbox whose client is behind.
    pub(super) fn inbox_behind(&mut self, req: ReqId) {
        let publish = match self.requests.get(&req) {
            Some(Awaited::PublishPart(publish)) => Some((self.shard, publish.0)),
            Some(Awaited::Member(offer)) => offer.publish,
            _ => None,
        };
        let Some(publish) = publish else { return };
        self.paces.inserted.insert(req, publish);
        self.set_behind(publish);
    }

    pub(super) fn inbox_caught_up(&mut self, reqs: &[ReqId]) {
        for req in reqs {
            if let Some(publish) = self.paces.inserted.remove(req) {
                self.caught_up(publish);
            }
        }
    }
}
