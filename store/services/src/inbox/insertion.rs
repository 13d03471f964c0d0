//! Stores published messages in inboxes.
//!
//! The driver forwards a publish to the node that leads the range, so an insertion never leaves its node. Unlike a
//! request, it is not repeated for the next leader: it fails, and the driver retries the publish in order.

use super::fanout::sessions_of;
use super::{Envelope, InboxService};
use crate::context::Context;
use crate::dist::DistService;
use crate::mutation::Mutation;
use bifro_core::delayed::ENVELOPE_PREFIX;
use bifro_core::event::{Event, EventKind, Setting};
use bifro_core::ids::{NodeIdx, ReqId};
use bifro_core::message::{Message, QoS};
use bifro_core::plugin::{Action, Remnant};
use bifro_core::ports::{Completion, InboxPlaces, InsertAnswer, Insertion, Origin, PortError};
use bifro_core::round::Standing;
use bifro_core::time::Instant;
use bifro_range::ReplyTo;
use bifro_range::inbox::InboxEffect;
use bifro_range::record::DelayEnvelope;

impl InboxService {
    /// Hands a message to its range, if this node is the announced leader.
    #[inline]
    pub(crate) fn insert(&self, cx: &mut Context, req: ReqId, insertion: Insertion) {
        let range = insertion.range;
        if self.client.as_ref().is_none_or(|client| client.leader(range).is_some_and(|it| it.node == NodeIdx::HERE)) {
            cx.out.send_to_range(range, Envelope::Insert(req, insertion));
        } else {
            // This node knows of its successor, and has not told the sender yet.
            cx.out.complete(Completion::Insert(InsertAnswer::Inserted { req, result: Err(PortError::Unavailable) }));
        }
    }

    /// Stores a message now, or when the [fan-outs](super::fanout) before it have run.
    pub(super) fn admit(
        &mut self,
        cx: &mut Context,
        now: Instant,
        dist: &mut DistService,
        to: ReplyTo,
        insertion: Insertion,
    ) {
        if self.fanouts.holds_back(&insertion) && self.serves(cx, insertion.range) {
            if insertion.origin.is_some() {
                self.ranges[cx.layout.local(insertion.range)].machine.begin_origin_wait(now);
            }
            self.fanouts.push(to, insertion);
            self.continue_fanouts(cx, now, dist);
        } else {
            self.store(cx, now, dist, to, &insertion);
        }
    }

    /// Runs the waiting fan-outs for which there is room.
    pub(super) fn continue_fanouts(&mut self, cx: &mut Context, now: Instant, dist: &mut DistService) {
        if !self.fanouts.is_due() {
            return;
        }
        self.fanouts.report_progress(cx, now);
        while let Some((to, insertion)) = self.fanouts.pop_due() {
            if insertion.origin.is_some() {
                self.ranges[cx.layout.local(insertion.range)].machine.end_origin_wait();
            }
            self.store(cx, now, dist, to, &insertion);
        }
    }

    fn store(&mut self, cx: &mut Context, now: Instant, dist: &mut DistService, to: ReplyTo, insertion: &Insertion) {
        if !self.serves(cx, insertion.range) {
            return refuse_unled(cx, to);
        }
        if DelayEnvelope::is_one(&insertion.message) {
            return self.store_delayed(cx, now, dist, to, insertion);
        }
        let narrowed = self.without_barred(cx, insertion);
        let insertion @ Insertion { range, tenant, places, message, .. } = narrowed.as_ref().unwrap_or(insertion);
        let origin = insertion.origin.filter(|_| !cx.is_planted(Mutation::StoreWithoutNote));
        if let Some(standing) = self.declines(now, cx, insertion, origin.as_ref()) {
            // Nothing has changed, so the answer need not wait for the disk.
            return send_inserted(cx, to, Err(PortError::Declined(standing)));
        }
        let is_refused =
            message.qos() != QoS::AtMostOnce && cx.is_short_of_space_for(*tenant) && !message.is_promised();
        if !is_refused && self.store_ahead(cx, now, dist, to, insertion) {
            return;
        }
        self.call(cx, dist, *range, |table, cx, effects| match cx.tenants.get(*tenant) {
            Some(tenant) if !is_refused => table.insert(now, to, tenant, places, message, origin, effects),
            Some(_) => refuse_for_space(to, message, effects),
            None => effects.push(InboxEffect::Inserted { to, result: Err(PortError::Unavailable) }),
        });
        if let sessions @ 2.. = sessions_of(insertion) {
            let gate = self.next_gate(cx, *range);
            self.fanouts.count_written(*range, gate, sessions);
        }
    }

    /// Leaves out the subscriptions whose clients may read the topic only in a group, or with another QoS. A connection
    /// cannot tell their copies from allowed ones. `None` if there is no such subscription.
    fn without_barred(&self, cx: &Context, insertion: &Insertion) -> Option<Insertion> {
        let (authorizer, table) = (&cx.policy.as_ref()?.authorizer, self.table(cx, insertion.range));
        let is_barred = |place| {
            let subscriber = table.doubtful_subscriber(place);
            subscriber.is_some_and(|(client, manner)| authorizer.bars_manner(client, insertion.message.topic(), manner))
        };
        let all = insertion.places.iter().copied();
        all.clone().any(is_barred).then(|| {
            let places: InboxPlaces = all.filter(|&place| !is_barred(place)).collect();
            cx.metrics.dropped_permission.add((insertion.places.len() - places.len()) as u64);
            Insertion { places, message: insertion.message.clone(), ..*insertion }
        })
    }

    /// The standing of a group member that declines. None if it accepts, or if the message is not for a group.
    fn declines(&self, now: Instant, cx: &Context, insertion: &Insertion, origin: Option<&Origin>) -> Option<Standing> {
        let (worst, place) = (insertion.worst?, *insertion.places.first()?);
        let settings = &cx.tenants.get(insertion.tenant)?.settings;
        let table = self.table(cx, insertion.range);
        if let Some(policy) = cx.policy.as_ref().filter(|_| worst < Standing::Full)
            && let Some((client, manner)) = table.doubtful_member(place, origin)
            && (!policy.authorizer.permits(client, Action::Subscribe, insertion.message.topic(), manner)
                || policy.authorizer.revocation(client, Remnant::GroupMember).is_some())
        {
            return Some(Standing::Full);
        }
        table.declines(now, settings, place, origin, worst)
    }
}

pub(super) fn send_inserted(cx: &mut Context, to: ReplyTo, result: Result<(), PortError>) {
    cx.out.send(to.shard, Envelope::InsertAnswer(InsertAnswer::Inserted { req: to.req, result }));
}

/// Releases publishers that waited for a slow subscriber, with one message for each shard.
pub(super) fn send_caught_up(cx: &mut Context, mut waiting: Vec<ReplyTo>) {
    waiting.sort_by_key(|to| to.shard);
    for run in waiting.chunk_by(|one, other| one.shard == other.shard) {
        let reqs = run.iter().map(|to| to.req).collect();
        cx.out.send(run[0].shard, Envelope::InsertAnswer(InsertAnswer::CaughtUp(reqs)));
    }
}

/// Fails an insertion into a range that this node does not lead.
pub(super) fn refuse_unled(cx: &mut Context, to: ReplyTo) {
    let result = if cx.is_planted(Mutation::ConfirmLostInsertions) { Ok(()) } else { Err(PortError::Unavailable) };
    send_inserted(cx, to, result);
}

pub(super) fn refuse_for_space(to: ReplyTo, message: &Message, effects: &mut Vec<InboxEffect>) {
    let detail = "a message could not be queued: the node's disk is nearly full";
    let event =
        Event::of(EventKind::OutOfTenantResource, None, detail).on(message.topic().trim_start_matches(ENVELOPE_PREFIX));
    effects.push(InboxEffect::Event(event.because_of(&Setting::Node("store.disk_reserve_mib"))));
    effects.push(InboxEffect::Inserted { to, result: Err(PortError::QuotaExceeded) });
}
