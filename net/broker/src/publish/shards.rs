//! Subscribers without an inbox, on this shard and on the other shards of the node.
//!
//! A message goes to each such shard once. That shard fans it out, and answers at the end of its turn.

use super::message::Peer;
use super::routing::Publish;
use super::{Driver, Effect, PeerMessage, PublishRef, Router};
use bifro_core::ids::{ReqId, ShardId};
use bifro_core::inquiry::Holder;
use bifro_core::message::QoS;
use bifro_core::ports::Matches;
use std::mem::take;

/// What goes to one other shard at the end of the turn.
#[derive(Debug, Default)]
pub(super) struct Answers {
    taken: Vec<ReqId>,
    pub(super) behind: Vec<ReqId>,
    pub(super) caught_up: Vec<ReqId>,
    /// Not answers: barriers of this shard that go there.
    pub(super) barriers: Vec<ReqId>,
}

#[inline]
pub(super) fn send(shard: ShardId, message: Peer, driver: &mut impl Driver) {
    driver.apply(Effect::ToShard(shard, PeerMessage(message)));
}

impl Router {
    #[inline(always)]
    pub(super) fn deliver_to_shards(&mut self, publish: &mut Publish<'_>, matches: &Matches, driver: &mut impl Driver) {
        let Publish { tenant, view, .. } = *publish;
        // On a single node these connections end with the process, so they never see a repetition.
        let is_noted = view.qos == QoS::ExactlyOnce && !matches.live.is_empty() && driver.cluster().is_replicated;
        let exchange = if is_noted { self.exchange_of(publish.ack) } else { None };
        let origin = exchange.map(|exchange| Box::new(exchange.add_holder(Holder::Live)));
        for (shard, places) in &matches.live {
            if *shard != self.shard {
                let (message, places, origin) = (publish.message(), places.clone(), origin.clone());
                let publish = self.open_part(&mut publish.ack, driver);
                if publish.is_none() {
                    self.recent_destinations.note_shard(view.publisher, Some(*shard), driver.now());
                }
                send(*shard, Peer::Deliver { tenant, message, places, origin, publish }, driver);
            } else if self.note_delivery(origin.as_deref(), view) {
                driver.apply(Effect::Deliver { tenant, view, owned: publish.owned.as_ref(), places });
                if driver.slow_receiver().is_some() {
                    let id = self.make_pending(&mut publish.ack, driver);
                    self.wait_for_slow_receiver(id.map(|id| self.own(id)), driver);
                }
            }
        }
    }

    pub(super) fn handle_peer(&mut self, from: ShardId, message: Peer, driver: &mut impl Driver) {
        match message {
            Peer::Deliver { tenant, message, places, origin, publish } => {
                let view = &message.view();
                if self.note_delivery(origin.as_deref(), view) {
                    driver.apply(Effect::Deliver { tenant, view, owned: Some(&message), places: &places });
                    self.wait_for_slow_receiver(publish.map(|id| PublishRef { shard: from, id }), driver);
                }
                self.answers[from.index()].taken.extend(publish);
            }
            Peer::Offer(offer) => self.offer(offer, driver),
            Peer::Forget { over, publish } => {
                self.delivered.forget(driver.now(), &over);
                self.answers[from.index()].taken.extend(publish);
            }
            Peer::Inquire { inquiry, publish } => {
                let groups = self.delivered.inquire(driver.now(), &inquiry);
                send(from, Peer::Found { publish, groups }, driver);
            }
            Peer::Barriers(barriers) => self.answers[from.index()].taken.extend(barriers),
            Peer::Taken(publishes) => publishes.into_iter().for_each(|id| self.part_done(id, Ok(()), driver)),
            Peer::Failed(offer, failure) => self.fail_offer(*offer, failure, driver),
            Peer::Found { publish, groups } => self.found(publish, &groups, driver),
            Peer::Noted { publish, holder } => self.add_holder(self.own(publish), holder, driver),
            Peer::Paced { behind, caught_up } => {
                behind.into_iter().for_each(|id| self.mark_behind(self.own(id)));
                caught_up.into_iter().for_each(|id| self.caught_up(self.own(id), driver));
            }
        }
    }

    /// Sends a request to all other shards. `publish` waits for their answers.
    pub(super) fn ask_other_shards(
        &mut self,
        publish: Option<ReqId>,
        request: impl Fn() -> Peer,
        driver: &mut impl Driver,
    ) {
        for shard in (0..self.settings.shards).map(ShardId).filter(|&shard| shard != self.shard) {
            send(shard, request(), driver);
        }
        if let Some(id) = publish {
            self.add_parts(id, u32::from(self.settings.shards) - 1);
        }
    }

    /// Completes one part of a publish of any shard.
    pub(super) fn complete(&mut self, publish: Option<PublishRef>, driver: &mut impl Driver) {
        match publish {
            Some(PublishRef { shard, id }) if shard == self.shard => self.part_done(id, Ok(()), driver),
            Some(PublishRef { shard, id }) => self.answers[shard.index()].taken.push(id),
            None => {}
        }
    }

    /// Records that `holder` may note the origin of a publish of any shard.
    pub(super) fn add_holder(&mut self, publish: PublishRef, holder: Holder, driver: &mut impl Driver) {
        if publish.shard != self.shard {
            send(publish.shard, Peer::Noted { publish: publish.id, holder }, driver);
        } else if let Some(exchange) = self.exchange(publish.id) {
            exchange.add_holder(holder);
        }
    }

    /// Sends the answers of this turn. `Paced` goes first, because `Taken` lets the publisher go on.
    #[inline]
    pub(super) fn send_answers(&mut self, driver: &mut impl Driver) {
        for (shard, Answers { taken, behind, caught_up, barriers }) in
            (0..self.settings.shards).map(ShardId).zip(&mut self.answers)
        {
            if !behind.is_empty() || !caught_up.is_empty() {
                send(shard, Peer::Paced { behind: take(behind), caught_up: take(caught_up) }, driver);
            }
            if !taken.is_empty() {
                send(shard, Peer::Taken(take(taken)), driver);
            }
            // Only now are they behind the messages that the services have sent in this turn.
            if !barriers.is_empty() {
                send(shard, Peer::Barriers(take(barriers)), driver);
            }
        }
    }
}
