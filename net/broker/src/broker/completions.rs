//! Passes each completion of the services to the part that waits for it.

use super::Broker;
use crate::admin::messages;
use crate::announce::delayed;
use crate::announce::held::Undecided;
use crate::connect::attach;
use crate::disconnect::leaving;
use crate::hub::Hub;
use crate::hub::port::Awaited;
use crate::mutation::Mutation;
use crate::publish::{Event, HandedBack};
use crate::session::{inbox, retained, subscriptions, workers};
use bifro_core::blob::BlobBytes;
use bifro_core::ids::{ConnRef, ReqId};
use bifro_core::ports::{Completion, PortError};
use std::time::Duration;

impl Broker {
    /// All shards have recovered, so receivers can be found. Publishes the messages that fell due before.
    pub fn publish_early(&mut self) {
        for completion in self.early.take().unwrap_or_default() {
            self.handle_completion(completion);
        }
    }

    pub(crate) fn handle_completion(&mut self, completion: Completion) {
        let Self { hub, held, .. } = self;
        let Hub { clients, services, .. } = hub;
        // In a cluster, routing waits by itself.
        if let Some(early) = self.early.as_mut().filter(|_| is_internal(&completion))
            && !services.peek().cluster().is_replicated
        {
            return early.push(completion);
        }
        match completion {
            Completion::Registered { req } => self.admission.handle_registered(clients, services, req),
            Completion::Attached { req, result } => attach::handle_attached(hub, &mut self.wills, req, result),
            Completion::AskAgain { req } => attach::ask_again(clients, services, req),
            Completion::Kick { .. } if Mutation::IgnoreKicks.is_planted() => {}
            Completion::Kick { conn } => self.endings.take_over(hub, conn.slot),
            Completion::Detached { req } => detached(hub, req),

            Completion::RouteAdded { req, result } => subscriptions::handle_route_added(clients, services, req, result),
            Completion::InboxSubscribed { req, result } => {
                subscriptions::handle_subscribed(clients, services, req, result)
            }
            Completion::InboxUnsubscribed { req, .. } => subscriptions::handle_unsubscribed(clients, services, req),
            Completion::Retained { req, messages, rest } => {
                retained::handle_page(clients, services, req, messages, rest)
            }
            Completion::RetainedUnavailable { req } => retained::handle_unavailable(clients, services, req),
            Completion::InboxPush { conn, messages } => inbox::deliver(clients, services, conn.slot, messages),
            Completion::InboxBacklog { conn, begins_at } => inbox::handle_backlog(clients, conn.slot, begins_at),
            Completion::InboxDone { req, result } => inbox_done(hub, req, result),
            Completion::InboxMoved { conn } => self.handle_inbox_moved(conn),
            Completion::InboxLost { conn } => inbox::handle_lost(clients, conn.slot),
            Completion::Jobs(handout) => self.workers.send_jobs(clients, services, handout),
            Completion::WorkerHangs(slot) => workers::dismiss(clients, slot),

            Completion::Inserted { req, result } => hub.route(Event::Completed(req, result)),
            Completion::RetainVisible { req } => hub.route(Event::Visible(req)),
            Completion::RetainSet { req, result } => retain_set(hub, req, result),
            Completion::InboxProgress { reqs } => hub.route(Event::InboxProgress(&reqs)),
            Completion::InboxBehind { req } => hub.route(Event::InboxBehind(req)),
            Completion::InboxCaughtUp { reqs } => reqs.into_iter().for_each(|req| hub.route(Event::InboxCaughtUp(req))),
            Completion::Found { req, groups, given } => hub.route(Event::Found { req, groups: &groups, given: &given }),
            Completion::LeaderLost { node, range } => hub.route(Event::LeaderLost(node, range)),
            Completion::SettleRange { range, token } => hub.route(Event::SettleRange(range, token)),
            Completion::BlobStaged { req } => blob_ready(hub, req, None),
            Completion::BlobLoaded { req, bytes } => blob_ready(hub, req, bytes),
            Completion::Redeliver { tenant, filter, group, message, stored } => {
                hub.route(Event::HandedBack(HandedBack { tenant, filter, group, message, stored: Some(stored) }));
            }

            Completion::WillDue { client, will, stored } => held.will_due(hub, client, will, stored),
            Completion::DelayedDue(due) => held.decide_or_hold(hub, Undecided::Delayed(due)),
            Completion::OwnerLost { client, connection, stored } => {
                self.presence.publish_loss(hub, client, connection, stored);
            }
            Completion::Missed(missed) => {
                self.cluster.gaps.note_missed(clients.now, &missed);
                self.cluster.stale.note_moved(missed.clients.as_deref());
            }
            // A tenant beyond the limit falls back to the default tenant. Its clients are refused anyway.
            Completion::TenantFound { name } => _ = hub.intern_tenant(&name),
            Completion::Event(event) => clients.report(event),
        }
    }

    /// The range of a connection's session or will has a new leader.
    fn handle_inbox_moved(&mut self, conn: ConnRef) {
        if self.hub.clients.authorizer.is_current(Duration::ZERO) {
            self.reattach(conn);
        } else {
            self.cluster.stale.await_rights(self.hub.clients.now, conn);
        }
    }

    pub(super) fn reattach(&mut self, conn: ConnRef) {
        self.hub.clients.with_session(conn.slot, |session, _, out| session.handle_inbox_moved(out));
        self.wills.reattach(&self.hub.clients, &mut self.hub.services, conn.slot);
    }
}

fn detached(hub: &mut Hub, req: ReqId) {
    match hub.services.requests.remove(&req) {
        Some(Awaited::Discard(slot)) => attach::handle_discarded(&mut hub.clients, slot),
        Some(Awaited::Leave { conn, client, tenant }) => leaving::handle_detached(hub, conn, client, tenant),
        _ => {}
    }
}

fn inbox_done(hub: &mut Hub, req: ReqId, result: Result<(), PortError>) {
    match hub.services.requests.remove(&req) {
        None => hub.route(Event::Completed(req, result)),
        // Another connection owns the session, so nothing more is sent on this one.
        Some(_) if result.is_err() => {}
        Some(step) => inbox::handle_stored(&mut hub.clients, &step),
    }
}

fn retain_set(hub: &mut Hub, req: ReqId, result: Result<(), PortError>) {
    match hub.services.requests.remove(&req) {
        Some(Awaited::OperatorRetain(reply)) => reply.send(result),
        _ => hub.route(Event::Completed(req, result)),
    }
}

/// A blob is staged, is loaded with these `bytes`, or could not be loaded.
fn blob_ready(hub: &mut Hub, req: ReqId, bytes: Option<BlobBytes>) {
    match hub.services.requests.remove(&req) {
        Some(Awaited::Blob(key)) => hub.clients.blob_loaded(key, bytes),
        Some(Awaited::OperatorBlob(staged)) => messages::set_retained(hub.clients.now, &mut hub.services, *staged),
        Some(Awaited::DelayedBlob(tenant, due)) => delayed::blob_loaded(hub, tenant, &due, bytes),
        _ => hub.route(Event::BlobReady(req, bytes)),
    }
}

const fn is_internal(completion: &Completion) -> bool {
    use Completion::{DelayedDue, OwnerLost, Redeliver, WillDue};
    matches!(completion, WillDue { .. } | DelayedDue(_) | OwnerLost { .. } | Redeliver { .. })
}
