//! Receivers that store a message: the inboxes of persistent sessions, and the retained messages.

use super::event::Awaited;
use super::fifo::{Place, Waiting};
use super::outbox::Destination;
use super::pending::{Ack, Waiter};
use super::routing::{Publish, Scope};
use super::{Driver, Effect, NodeReply, Router, ServiceRequest};
use crate::mutation::Mutation;
use bifro_core::client::Client;
use bifro_core::event::{Event as Report, EventKind, Setting};
use bifro_core::ids::{RangeIdx, ReqId, TenantIdx};
use bifro_core::inquiry::Holder;
use bifro_core::message::{Message, QoS};
use bifro_core::ports::{Flush, Insertion, Lead, Matches, PortError, RetainRequest, RetainWrite, RetainedMessage};
use bifro_core::settings::Resource;
use std::sync::Arc;

pub(super) const MEMORY_BUDGET: &Setting = &Setting::Node("node.memory_budget_mib");

/// The quotas that can refuse a retained message.
const RETAIN_QUOTAS: [Resource; 4] = [
    Resource::TotalRetainTopics,
    Resource::TotalRetainMessageSpaceBytes,
    Resource::TotalRetainedMessagesPerSeconds,
    Resource::TotalRetainedBytesPerSecond,
];

/// A message that is being retained.
#[derive(Debug)]
pub(super) struct Retaining {
    tenant: TenantIdx,
    client: Client,
    message: Arc<Message>,
    publish: Option<ReqId>,
    /// Where the message waits to be routed.
    pub(super) place: Option<Place>,
}

impl Router {
    /// Sends the message to each range that has inboxes for it and `is_here`.
    pub(super) fn insert_into_inboxes(
        &mut self,
        publish: &mut Publish<'_>,
        matches: &Matches,
        is_here: impl Fn(Lead) -> bool,
        driver: &mut impl Driver,
    ) {
        let cluster = driver.cluster();
        let here = matches.inboxes.iter().filter(|(range, _)| is_here(cluster.lead(*range)));
        let inboxes = here.map(|(_, places)| places.len() as u64).sum();
        if inboxes == 0 {
            return;
        }
        let (tenant, message) = (publish.tenant, &publish.message());
        if let Err((kind, setting)) = admit_fanout(tenant, message, inboxes, driver) {
            let report = Report::of(kind, None, format!("a message for {inboxes} persistent sessions is refused"));
            driver.report(tenant, report.on(message.topic()).because_of(setting));
            return self.fail_part(&mut publish.ack, PortError::QuotaExceeded, driver);
        }
        for (range, places) in &matches.inboxes {
            if !is_here(driver.cluster().lead(*range)) {
                continue;
            }
            let part = self.open_part(&mut publish.ack, driver);
            let (req, mut origin) = (driver.next_id(), None);
            if let Some(id) = part {
                self.requests.insert(req, Awaited::Insertion(id, *range));
                origin = self.exchange(id).map(|exchange| exchange.add_holder(Holder::Range(*range)));
            } else {
                self.recent_destinations.note_shard(publish.view.publisher, None, driver.now());
            }
            let (range, places, message) = (*range, places.clone(), message.clone());
            let insertion = Insertion { range, tenant, places, message, origin, worst: None };
            driver.apply(Effect::Ask(req, ServiceRequest::Insert(insertion)));
        }
    }

    /// Retains a message, and routes it once new subscribers would find it.
    pub(super) fn retain(
        &mut self,
        publish: &mut Publish<'_>,
        scope: &Scope,
        client: &Client,
        driver: &mut impl Driver,
    ) {
        let place = self.push_to_fifo(publish, scope, true, driver);
        let is_deferred = self.payload_waits.defer(place, client);
        if !is_deferred {
            self.begin_retaining(place, client, driver);
        }
    }

    pub(super) fn begin_retaining(&mut self, place: Place, client: &Client, driver: &mut impl Driver) {
        let Some(&mut Waiting { tenant, ref message, mut ack, ref scope, .. }) = self.fifos.message_at(place) else {
            return;
        };
        let (message, is_internal) = (&message.clone(), matches!(scope, Scope::InternalPublish));
        if ack.id().is_some_and(|id| !self.pending.contains_key(&id)) {
            return self.handle_visible(place, driver);
        }
        let part = self.open_part(&mut ack, driver);
        let mut retaining =
            Retaining { tenant, client: client.clone(), message: message.clone(), publish: part, place: None };
        // A will counts towards the rates, but they do not refuse it: nobody would send it again.
        let is_admitted = driver.tenant(tenant).quota.borrow_retained(message, driver.now()) || is_internal;
        // An empty payload clears the topic, which frees memory.
        if !is_admitted || lacks_memory(tenant, message, driver) && !message.payload().is_empty() {
            self.retained(&retaining, Err(PortError::QuotaExceeded), driver);
            return self.handle_visible(place, driver);
        }
        retaining.place = Some(place);
        // Only the answer says whether a late will may go to anybody.
        let lost_at = part.filter(|_| is_internal).and_then(|id| self.internals.get(&id)?.stored()?.lost_at);
        if lost_at.is_none() {
            self.fifos.limit_wait(driver.now(), driver.now(), place);
        }
        if Mutation::RouteBeforeRetaining.is_planted() {
            self.handle_visible(place, driver);
        }
        let flush = if part.is_none() && message.qos() == QoS::AtMostOnce { Flush::Postponed } else { Flush::Awaited };
        let retained = RetainedMessage { message: message.clone(), publisher: client.clone() };
        let request = ServiceRequest::Retain(tenant, RetainRequest::Set(RetainWrite { retained, flush, lost_at }));
        self.ask(request, Awaited::Retain(retaining), driver);
    }

    pub(super) fn retained(&mut self, retaining: &Retaining, result: Result<(), PortError>, driver: &mut impl Driver) {
        let Retaining { tenant, client, message, publish, place } = retaining;
        if result == Err(PortError::NotOwner) {
            return self.drop_late_will(retaining, driver);
        }
        if let Some(place) = place {
            self.handle_visible(*place, driver);
        }
        let (kind, detail) = match result {
            Err(PortError::QuotaExceeded) => {
                (EventKind::MsgRetainedError, "not retained: a limit is reached, or the disk is nearly full".into())
            }
            Err(error) => (EventKind::MsgRetainedError, format!("not retained: {error:?}")),
            Ok(()) if message.payload().is_empty() => (EventKind::RetainMsgCleared, "retained message cleared".into()),
            Ok(()) => (EventKind::MsgRetained, format!("{} bytes retained", message.payload().len())),
        };
        let setting = match result {
            Err(PortError::QuotaExceeded) if driver.is_memory_exhausted(*tenant) => Some(MEMORY_BUDGET),
            Err(PortError::QuotaExceeded) => driver.tenant(*tenant).quota.take_refusal(&RETAIN_QUOTAS),
            _ => None,
        };
        driver.apply(Effect::Report(&Report { setting, ..Report::of(kind, Some(client), detail).on(message.topic()) }));
        if let Some(id) = *publish {
            self.part_done(id, result, driver);
        }
    }

    /// Ends a will without routing it, because its topic has a newer value.
    #[cold]
    fn drop_late_will(&mut self, retaining: &Retaining, driver: &mut impl Driver) {
        let Retaining { client, message, publish: Some(id), place: Some(place), .. } = retaining else {
            unreachable!("a will that the services were asked about has a part and a place");
        };
        self.metrics.dropped_late_wills.add(1);
        let detail = "a retained will is dropped: its topic has got a newer value since its node died";
        driver.apply(Effect::Report(&Report::of(EventKind::WillDistError, Some(client), detail).on(message.topic())));
        let is_waiting = self.fifos.message_at(*place).is_some();
        self.fifos.remove(*place);
        self.part_done(*id, Ok(()), driver);
        if is_waiting {
            self.finish_routing(Ack::Pending(*id), false, driver);
        }
        self.advance_fifo(place.publisher(), driver);
    }

    /// A range here may not have stored a message. If another node has forwarded it, that node sends it again.
    pub(super) fn insertion_missed(&mut self, id: ReqId, range: RangeIdx, driver: &mut impl Driver) {
        match self.pending.get(&id).map(|pending| pending.waiter) {
            Some(Waiter::Node(caller)) => {
                driver.apply(Effect::Reply(caller, NodeReply::Missed(range)));
                self.part_done(id, Ok(()), driver);
            }
            _ => self.miss(id, &[Destination::Range(range)], true, driver),
        }
    }

    /// This node has lost the leadership of this range.
    pub(super) fn fail_insertions(&mut self, range: RangeIdx, driver: &mut impl Driver) {
        let is_kept = |id: &ReqId| self.pending.get(id).is_some_and(|pending| pending.kept.is_some());
        let mut lost = Vec::new();
        self.requests.retain(|_, awaited| match awaited {
            Awaited::Insertion(id, of) if range == *of && is_kept(id) => {
                lost.push(*id);
                false
            }
            _ => true,
        });
        bifro_core::sort::ascending(&mut lost);
        lost.into_iter().for_each(|id| self.insertion_missed(id, range, driver));
    }
}

/// Whether the memory budget refuses to store a message. Only a window of delayed messages is on its way at a time,
/// and a will is in memory already.
pub(super) fn lacks_memory(tenant: TenantIdx, message: &Message, driver: &impl Driver) -> bool {
    driver.is_memory_exhausted(tenant) && !message.is_promised()
}

/// Checks the limits for storing a message in `inboxes` inboxes, and charges the tenant's quota.
fn admit_fanout(
    tenant: TenantIdx,
    message: &Message,
    inboxes: u64,
    driver: &impl Driver,
) -> Result<(), (EventKind, &'static Setting)> {
    let tenant = driver.tenant(tenant);
    let bytes = inboxes.saturating_mul(message.footprint_bytes() as u64);
    let exceeds = |value, limit| limit != 0 && value > limit;
    if lacks_memory(tenant.idx, message, driver) {
        return Err((EventKind::ServerBusy, MEMORY_BUDGET));
    }
    if exceeds(inboxes, tenant.settings.persistent_fanout_max.into()) {
        return Err((EventKind::PersistentFanoutThrottled, &Setting::Tenant("persistent_fanout_max")));
    }
    if exceeds(bytes, tenant.settings.persistent_fanout_bytes_max) {
        return Err((EventKind::PersistentFanoutBytesThrottled, &Setting::Tenant("persistent_fanout_bytes_max")));
    }
    tenant.quota.charge(Resource::TotalPersistentFanOutBytesPerSeconds, bytes, driver.now());
    Ok(())
}
