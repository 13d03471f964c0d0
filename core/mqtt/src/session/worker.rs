//! A session as the worker of a queue.
//!
//! A queue's messages travel like those of an inbox, but with a [ticket](InboxSeq::is_ticket) as their sequence number.
//! So the session never drops one for lack of room, commits each when the client has it, and keeps none at its end.

use super::exchange::Delivery;
use super::{Cx, Outbox, Session};
use crate::codec::Fanout;
use alloc::sync::Arc;
use bifro_core::ids::InboxSeq;
use bifro_core::jobs::Offer;
use bifro_core::message::{Message, QoS};
use bifro_core::plugin::Verdict;
use bifro_core::queue::WORKER_PREFIX;

impl Session {
    /// The queues that the client has subscribed to, and may read.
    pub fn offers(&self, cx: &Cx<'_>) -> impl Iterator<Item = Offer> {
        self.subscriptions().filter_map(move |(full, options)| {
            let queue = full.strip_prefix(WORKER_PREFIX).filter(|_| self.may_work(cx, full, options.qos))?.into();
            Some(Offer { queue, window: self.send_window, acknowledges: options.qos != QoS::AtMostOnce })
        })
    }

    fn may_work(&self, cx: &Cx<'_>, full: &str, qos: QoS) -> bool {
        self.is_connected() && self.subscribe_verdict(cx, full, qos) == Verdict::Allowed
    }

    /// Delivers messages with the tickets from `first` on, through the subscription `full`. Returns false, and does
    /// nothing, if the client does not have that subscription or may not use it.
    pub fn deliver_work(
        &mut self,
        cx: &Cx<'_>,
        full: &str,
        first: InboxSeq,
        messages: &[Arc<Message>],
        out: &mut Outbox<'_>,
    ) -> bool {
        let subscription = self.subscriptions.as_deref().and_then(|table| table.find(full));
        let Some(options) = subscription.map(|it| it.options).filter(|it| self.may_work(cx, full, it.qos)) else {
            return false;
        };
        // QoS 2 would bind a message to this client, and another worker must be able to take over.
        let (qos, subscription_ids) = (options.qos.min(QoS::AtLeastOnce), options.subscription_id.as_slice());
        for (ticket, message) in (first.0..).zip(messages) {
            let seq = Some(InboxSeq(ticket));
            let delivery = Delivery { qos, retain: false, subscription_ids, check: false, seq, shared: None };
            self.enqueue(cx, &mut Fanout::of(message, cx.now), &delivery, out);
        }
        self.send_queued(cx, out);
        true
    }
}
