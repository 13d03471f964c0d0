//! An *internal publish* is a message that the broker publishes itself: a will, a presence event, a delayed message, or
//! one that a member of a group has [handed back](super::redelivery). Nobody would repeat it, so it has no deadline.
//!
//! Most internal publishes belong to a range that this shard leads, which stores them until they are done. If the
//! leadership ends first, the next leader begins again, with the same [number](super::numbered).

use super::outbox::Destination;
use super::pending::{Ack, Waiter};
use super::routing::{Publish, Scope};
use super::{Driver, Effect, Router, ServiceRequest};
use bifro_core::client::Client;
use bifro_core::event::{Event as Report, EventKind};
use bifro_core::ids::{NodeIdx, PublisherKey, ReqId, Slot, TenantIdx};
use bifro_core::message::{Message, MessageView};
use bifro_core::ports::{InternalKind, InternalState, PortError, StoredPublish};
use bifro_core::timing::WILL_AWAITED_MAX;
use std::sync::Arc;

/// Who is told when an internal publish is over.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Principal {
    /// A closed connection of this shard, whose client id waits for it.
    Connection(Slot),
    Range(StoredPublish),
    Nobody,
}

/// What an internal publish delivers.
#[derive(Debug)]
pub(super) enum Purpose {
    /// The will, a presence event or a delayed message of this client.
    Announce(Client),
    /// A message for one group.
    HandBack(Destination),
}

#[derive(Debug)]
pub(super) struct InternalPublish {
    pub(super) tenant: TenantIdx,
    pub(super) message: Arc<Message>,
    pub(super) principal: Principal,
    pub(super) purpose: Purpose,
}

impl InternalPublish {
    pub(super) const fn stored(&self) -> Option<StoredPublish> {
        if let Principal::Range(stored) = self.principal { Some(stored) } else { None }
    }

    pub(super) fn is_delayed(&self) -> bool {
        self.stored().is_some_and(|stored| matches!(stored.kind, InternalKind::Delayed(_)))
    }

    pub(super) fn state(&self, driver: &impl Driver) -> InternalState {
        self.stored().map_or(InternalState::Open, |stored| driver.internal_state(stored))
    }

    /// Whether all nodes take this one for the leader of its range, and it is not left to the next one.
    pub(super) fn is_led_here(&self, driver: &impl Driver) -> bool {
        self.stored().is_none_or(|stored| driver.cluster().lead(stored.inbox.0).node == Some(NodeIdx::HERE))
            && self.state(driver) != InternalState::Paused
    }

    /// It waits for its group. A change of leader must not wait with it.
    pub(super) fn pause_if_urgent(&self, driver: &mut impl Driver) {
        if let Some(stored) = self.stored().filter(|_| self.state(driver) == InternalState::Urgent) {
            let req = driver.next_id();
            driver.apply(Effect::Ask(req, ServiceRequest::PauseInternal(stored)));
        }
    }

    /// Whether its range no longer wants it. A will keeps its client out, which must not last as long as an outage.
    pub(super) fn is_abandoned(&self, driver: &impl Driver) -> bool {
        match self.state(driver) {
            InternalState::Gone => true,
            InternalState::Awaited(since) if driver.now().since(since) >= WILL_AWAITED_MAX => {
                driver.cluster().has_lost_leader() || !driver.cluster().are_receivers_known()
            }
            InternalState::Open | InternalState::Urgent | InternalState::Paused | InternalState::Awaited(_) => false,
        }
    }
}

impl Router {
    /// Enters an internal publish as a publish with one part.
    pub(super) fn begin_internal(&mut self, internal: InternalPublish, driver: &mut impl Driver) -> ReqId {
        let id = self.enter(Waiter::InternalPublish, None, driver);
        let kept = Some((internal.tenant, internal.message.clone()));
        self.pending.entry(id).and_modify(|pending| pending.kept = kept);
        if let Some(stored) = internal.stored() {
            self.number_stored(id, stored, internal.message.qos());
        }
        self.internals.insert(id, internal);
        id
    }

    /// Routes a will, a presence event or a delayed message, and retains it if it asks for that.
    pub(super) fn announce(
        &mut self,
        tenant: TenantIdx,
        view: &MessageView<'_>,
        client: &Client,
        principal: Principal,
        driver: &mut impl Driver,
    ) {
        let (message, purpose) = (view.to_message(), Purpose::Announce(client.clone()));
        let id = self.begin_internal(InternalPublish { tenant, message: message.clone(), principal, purpose }, driver);
        let mut publish = Publish { tenant, view, owned: Some(message), ack: Ack::Pending(id) };
        self.begin(&mut publish, &Scope::InternalPublish, view.retain.then_some(client), driver);
    }

    /// Has the range of an internal publish delete it. Returns false if none has it. Otherwise the answer completes
    /// `part`.
    pub(super) fn unstore(&mut self, id: ReqId, part: Option<ReqId>, driver: &mut impl Driver) -> bool {
        let internal = self.internals.get(&id).filter(|internal| internal.state(driver) != InternalState::Gone);
        let Some(stored) = internal.and_then(InternalPublish::stored) else { return false };
        self.ask_for(part, ServiceRequest::FinishInternal(stored), driver);
        true
    }

    pub(super) fn finish_internal(&mut self, id: ReqId, result: Result<(), PortError>, driver: &mut impl Driver) {
        match result {
            Ok(()) => {}
            Err(PortError::Unavailable | PortError::NotOwner) => {
                self.report_dropped(id, "some receivers cannot be reached; check that all ranges have leaders", driver);
            }
            Err(_) => self.report_dropped(id, "a receiver has no room for it; check the quotas and disks", driver),
        }
        self.unstore(id, None, driver);
        let Some(internal) = self.internals.remove(&id) else { return };
        if let Some(stored) = internal.stored().filter(|_| internal.is_delayed()) {
            self.ask_for(None, ServiceRequest::VacateInternal(stored), driver);
        }
        if let Principal::Connection(conn) = internal.principal {
            driver.apply(Effect::InternalDone(conn));
        }
        if let Purpose::HandBack(group) = internal.purpose {
            self.redeliveries.finish(driver.now(), group, &internal.message, result.is_ok());
        }
    }

    /// Counts and reports an internal publish that has failed, unless the next leader sends it.
    pub(super) fn report_dropped(&self, id: ReqId, why: &str, driver: &mut impl Driver) {
        let Some(internal) = self.internals.get(&id).filter(|internal| internal.state(driver) != InternalState::Gone)
        else {
            return;
        };
        let (counter, kind, client, what) = match &internal.purpose {
            Purpose::Announce(client) if internal.message.publisher() == PublisherKey::PRESENCE => {
                (&self.metrics.dropped_presence, EventKind::PubDistError, Some(client), "a presence event")
            }
            Purpose::Announce(client) if internal.is_delayed() => {
                (&self.metrics.dropped_delayed, EventKind::PubDistError, Some(client), "a delayed message")
            }
            Purpose::Announce(client) => {
                (&self.metrics.dropped_wills, EventKind::WillDistError, Some(client), "a will")
            }
            Purpose::HandBack(..) => (&self.metrics.dropped_handed_back, EventKind::PubDistError, None, "a message"),
        };
        counter.add(1);
        let report = Report::of(kind, client, format!("{what} is dropped: {why}"));
        driver.report(internal.tenant, report.on(internal.message.topic()));
    }
}
