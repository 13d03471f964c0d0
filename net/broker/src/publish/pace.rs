//! Publishers go at the pace of their receivers; see [`bifro_core::pace`].
//!
//! A message is accepted as if no receiver were slow. Only the answer to the publisher is held back. No deadline runs
//! meanwhile, and nothing is undecided.
//!
//! ```text
//! receiver's shard, node or range:  behind ─► accepted ······ has room, left or stalled ─► caught up
//! publisher's shard:                             └─ all have ─► held ······················► PUBACK or PUBREC
//! ```
//! A client with too many unanswered publishes is not read, so it cannot acknowledge anything. If it has messages to
//! acknowledge, its answers are released. Otherwise clients that publish to each other could wait in a circle.

use super::event::Awaited;
use super::internal::InternalPublish;
use super::pending::{Pending, Waiter};
use super::{Driver, Effect, NodeReply, PublishRef, Router};
use bifro_core::ids::{ReqId, Slot};
use hashbrown::HashMap;
use std::collections::BTreeSet;

/// Publishes that are accepted and wait for slow receivers.
#[derive(Debug, Default)]
pub(super) struct Held {
    publishes: HashMap<ReqId, Pending>,
    /// Those of this shard's clients.
    by_conn: BTreeSet<(Slot, ReqId)>,
    /// The publish of each insertion that has met a slow client.
    insertions: HashMap<ReqId, PublishRef>,
}

impl Held {
    pub(super) fn is_empty(&self) -> bool {
        self.publishes.is_empty() && self.insertions.is_empty()
    }

    pub(super) fn validate(&self) {
        assert!(self.publishes.values().all(|held| held.behind > 0));
        let of_sessions = self.publishes.values().filter(|held| matches!(held.waiter, Waiter::Session(..)));
        assert_eq!(self.by_conn.len(), of_sessions.count());
    }
}

impl Router {
    /// Number of publishes whose answer is held back.
    pub(crate) fn held(&self) -> usize {
        self.held.publishes.len()
    }

    /// Makes a publish wait if the last delivery has met a slow receiver.
    pub(super) fn wait_for_slow_receiver(&mut self, publish: Option<PublishRef>, driver: &mut impl Driver) {
        if let (Some(receiver), Some(publish)) = (driver.slow_receiver(), publish) {
            driver.apply(Effect::WaitFor { receiver, publish });
            self.mark_behind(publish);
        }
    }

    /// A publish has one more slow receiver to wait for.
    pub(super) fn mark_behind(&mut self, PublishRef { shard, id }: PublishRef) {
        if shard != self.shard {
            self.answers[shard.index()].behind.push(id);
        } else if let Some(pending) = self.pending.get_mut(&id) {
            pending.behind += 1;
        }
    }

    /// A publish has one slow receiver less to wait for.
    pub(super) fn caught_up(&mut self, PublishRef { shard, id }: PublishRef, driver: &mut impl Driver) {
        if shard != self.shard {
            self.answers[shard.index()].caught_up.push(id);
        } else if let Some(held) = self.held.publishes.get_mut(&id) {
            held.behind -= 1;
            if held.behind == 0 {
                self.release(id, driver);
            }
        } else if let Some(pending) = self.pending.get_mut(&id) {
            pending.behind = pending.behind.saturating_sub(1);
        }
    }

    /// All receivers have accepted a publish, and some are slow.
    pub(super) fn hold(&mut self, id: ReqId, pending: Pending, driver: &mut impl Driver) {
        let is_paced = |id| self.is_handed_back(id) || self.internals.get(&id).is_some_and(InternalPublish::is_delayed);
        match pending.waiter {
            Waiter::Session(conn, _) if !pending.waiter.has_left(driver) && !driver.is_ending(conn) => {
                self.held.by_conn.insert((conn, id));
            }
            Waiter::Operator(_) => {}
            Waiter::InternalPublish if is_paced(id) && !self.redeliveries.is_shutting_down => {
                self.unstore(id, None, driver);
            }
            // The publisher's node holds the answer back.
            Waiter::Node(caller) => {
                driver.apply(Effect::Reply(caller, NodeReply::Behind));
                self.answer(id, &pending, Ok(()), driver);
            }
            _ => return self.answer(id, &pending, Ok(()), driver),
        }
        self.held.publishes.insert(id, Pending { kept: None, ..pending });
    }

    fn release(&mut self, id: ReqId, driver: &mut impl Driver) {
        let Some(held) = self.held.publishes.remove(&id) else { return };
        match held.waiter {
            Waiter::Session(conn, _) => {
                self.held.by_conn.remove(&(conn, id));
                self.answer(id, &held, Ok(()), driver);
            }
            Waiter::Operator(_) | Waiter::InternalPublish | Waiter::Barrier(_) | Waiter::Receipt => {
                self.answer(id, &held, Ok(()), driver)
            }
            Waiter::Node(caller) => driver.apply(Effect::Reply(caller, NodeReply::CaughtUp)),
        }
    }

    /// The shard is about to stop, so internal publishes wait for no slow receiver any more.
    pub(super) fn release_internals(&mut self, driver: &mut impl Driver) {
        self.redeliveries.is_shutting_down = true;
        let mut ids = Vec::from_iter(self.internals.keys().copied());
        bifro_core::sort::ascending(&mut ids);
        ids.into_iter().for_each(|id| self.release(id, driver));
    }

    /// Releases all answers for one client.
    pub(super) fn release_all(&mut self, conn: Slot, driver: &mut impl Driver) {
        while let Some(&(_, id)) = self.held.by_conn.range((conn, ReqId(0))..=(conn, ReqId(u64::MAX))).next() {
            self.release(id, driver);
        }
    }

    pub(super) fn inbox_behind(&mut self, req: ReqId) {
        let publish = match self.requests.get(&req) {
            Some(Awaited::Insertion(id, _)) => Some(self.own(*id)),
            Some(Awaited::Member(offer)) => offer.publish,
            _ => None,
        };
        let Some(publish) = publish else { return };
        self.held.insertions.insert(req, publish);
        self.mark_behind(publish);
    }

    pub(super) fn inbox_caught_up(&mut self, req: ReqId, driver: &mut impl Driver) {
        if let Some(publish) = self.held.insertions.remove(&req) {
            self.caught_up(publish, driver);
        }
    }
}
