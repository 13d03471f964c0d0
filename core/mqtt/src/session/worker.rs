//! A session as the worker of a queue.
//!
//! A queue's messages travel like those of an inbox, but with a [ticket](InboxSeq::is_ticket) as their sequence number.
//! So the session never drops one for lack of room, commits each when the client has it, and keeps none at its end.

use super::exchange::Delivery;
use super::{Cx, Effect, Outbox, Session};
use crate::codec::Fanout;
use crate::reason::Reason;
use crate::topic::{WorkerFilter, filter_matches};
use alloc::boxed::Box;
use alloc::sync::Arc;
use alloc::vec::Vec;
use bifro_core::event::EventKind;
use bifro_core::ids::InboxSeq;
use bifro_core::jobs::{Failure, Fate, Offer};
use bifro_core::message::{Message, QoS};
use bifro_core::plugin::Verdict;
use bifro_core::ports::SubOptions;

/// Says why a subscription must get no jobs of its queue.
type Objection<'a> = &'a dyn Fn(WorkerFilter<'_>, QoS) -> Option<&'static str>;

impl Session {
    /// The queues that the client has subscribed to, and may read, each once. An objection becomes an event.
    pub fn offers(&self, cx: &Cx<'_>, objection: Objection<'_>, out: &mut Outbox<'_>) -> Vec<Offer> {
        let mut offers = Vec::new();
        for (full, worker, options) in self.as_worker().filter(|(full, _, it)| self.may_work(cx, full, it.qos)) {
            match objection(worker, options.qos) {
                Some(detail) => out.event(self.event_of(EventKind::InvalidTopicFilter, detail).on(full)),
                None => offers.push(Offer { queue: worker.queue.into(), window: self.send_window }),
            }
        }
        offers.sort_by(|one, other| one.queue.cmp(&other.queue));
        offers.dedup_by(|one, other| one.queue == other.queue);
        offers
    }

    fn as_worker(&self) -> impl Iterator<Item = (&str, WorkerFilter<'_>, SubOptions)> {
        self.subscriptions().filter_map(|(full, options)| Some((full, WorkerFilter::parse(full)?, *options)))
    }

    fn may_work(&self, cx: &Cx<'_>, full: &str, qos: QoS) -> bool {
        self.is_connected() && self.subscribe_verdict(cx, full, qos) == Verdict::Allowed
    }

    /// Delivers messages with the tickets from `first` on. Returns false, and does nothing, if `queue` is not among
    /// the [offers](Self::offers).
    pub fn deliver_work(
        &mut self,
        cx: &Cx<'_>,
        queue: &str,
        objection: Objection<'_>,
        first: InboxSeq,
        messages: &[Arc<Message>],
        out: &mut Outbox<'_>,
    ) -> bool {
        let found = self.as_worker().find(|&(full, worker, options)| {
            worker.queue == queue && objection(worker, options.qos).is_none() && self.may_work(cx, full, options.qos)
        });
        let Some((_, worker, options)) = found else { return false };
        let topics = worker.topics.map(Box::<str>::from);
        // QoS 2 would bind a message to this client, and another worker must be able to get it.
        let (qos, subscription_ids) = (QoS::AtLeastOnce, options.subscription_id.as_slice());
        for (ticket, message) in (first.0..).map(InboxSeq).zip(messages) {
            // A job may be older than the filters of its queue. The client would acknowledge it, and drop it.
            if topics.as_ref().is_some_and(|topics| !filter_matches(topics, message.topic())) {
                let refused = Failure::Refused(Reason::TOPIC_NAME_INVALID.0);
                out.effects.push(Effect::JobEnded(ticket, Fate::Failed(refused)));
                continue;
            }
            let seq = Some(ticket);
            let delivery = Delivery { qos, retain: false, subscription_ids, check: false, seq, shared: None };
            self.enqueue(cx, &mut Fanout::of(message, cx.now), &delivery, out);
        }
        self.send_queued(cx, out);
        true
    }
}
