//! Passes each completion of the services to the part that waits for it.

use super::Broker;
use crate::admin::messages;
use crate::announce::held::Undecided;
use crate::announce::{delayed, wills};
use crate::connect::attach;
use crate::disconnect::leaving;
use crate::hub::Hub;
use crate::hub::port::Awaited;
use crate::mutation::Mutation;
use crate::publish::Event;
use crate::session::{inbox, retained, subscriptions, workers};
use bifro_core::blob::BlobBytes;
use bifro_core::ids::{ConnRef, ReqId};
use bifro_core::ports::{Asker, Completion, DictAnswer, DuePublish, InboxAnswer, InsertAnswer, RetainAnswer};
use std::time::Duration;

impl Broker {
    /// All shards have recovered, so receivers can be found. Publishes the messages that fell due before.
    pub fn publish_early(&mut self) {
        for publish in self.early.take().unwrap_or_default() {
            self.publish_due(publish);
        }
    }

    pub(crate) fn handle_completion(&mut self, completion: Completion) {
        let hub = &mut self.hub;
        let Hub { clients, services, .. } = hub;
        match completion {
            Completion::Dict(DictAnswer::Registered { req, .. }) => {
                self.admission.handle_registered(clients, services, req)
            }
            Completion::Dict(DictAnswer::Kick { .. }) if Mutation::IgnoreKicks.is_planted() => {}
            Completion::Dict(DictAnswer::Kick { conn }) => self.endings.take_over(hub, conn.slot),
            Completion::Inbox(Asker::Request(req), answer) => self.handle_inbox_answer(req, answer),
            Completion::Inbox(Asker::Owner(slot), answer) => inbox::tell_owner(clients, services, slot, answer),
            Completion::Insert(answer) => handle_insert_answer(hub, answer),
            Completion::Retain(req, answer) => handle_retain_answer(hub, req, answer),
            Completion::Due(publish) => match &mut self.early {
                // In a cluster, routing waits by itself.
                Some(early) if !services.peek().cluster().is_replicated => early.push(publish),
                _ => self.publish_due(publish),
            },

            Completion::RouteAdded { req, result } => subscriptions::handle_route_added(clients, services, req, result),
            Completion::InboxMoved { conn } => self.handle_inbox_moved(conn),
            Completion::Jobs(handout) => self.workers.send_jobs(clients, services, handout),
            Completion::WorkerHangs(slot) => workers::dismiss(clients, slot),
            Completion::LeaderLost { node, range } => hub.route(Event::LeaderLost(node, range)),
            Completion::SettleRange { range, token } => hub.route(Event::SettleRange(range, token)),
            Completion::BlobStaged { req } => blob_ready(hub, req, None),
            Completion::BlobLoaded { req, bytes } => blob_ready(hub, req, bytes),
            Completion::Missed(missed) => {
                self.cluster.gaps.note_missed(clients.now, &missed);
                self.cluster.stale.note_moved(missed.clients.as_deref());
            }
            // A tenant beyond the limit falls back to the default tenant. Its clients are refused anyway.
            Completion::TenantFound { name } => _ = hub.intern_tenant(&name),
            Completion::Event(event) => clients.report(&event),
        }
    }

    fn handle_inbox_answer(&mut self, req: ReqId, answer: InboxAnswer) {
        let hub = &mut self.hub;
        let Hub { clients, services, .. } = hub;
        match (answer, services.requests.remove(&req)) {
            (InboxAnswer::Attached(result), Some(Awaited::Attach(slot) | Awaited::Discard(slot))) => {
                attach::handle_attached(hub, slot, result)
            }
            (InboxAnswer::Attached(result), Some(Awaited::KeepWill(slot))) => {
                attach::handle_will_inbox(hub, &mut self.wills, slot, result.ok().as_deref())
            }
            (InboxAnswer::AskAgain, Some(Awaited::Attach(slot) | Awaited::Discard(slot) | Awaited::KeepWill(slot))) => {
                clients.handshake_answered(slot);
                clients.with_session(slot, |session, cx, out| session.attach_again(cx, out));
            }
            (InboxAnswer::Detached, Some(Awaited::Discard(slot))) => attach::handle_discarded(clients, slot),
            (InboxAnswer::Detached, Some(Awaited::Leave { conn, client, tenant })) => {
                leaving::handle_detached(hub, conn, client, tenant)
            }
            (InboxAnswer::Subscribed(result), Some(Awaited::InboxSubscribe(slot, token))) => {
                let result = result.map(|answer| answer.cut);
                clients.with_session(slot, |session, cx, out| session.handle_subscribed(cx, token, result, out));
            }
            (InboxAnswer::Unsubscribed { .. }, Some(Awaited::InboxUnsubscribe(slot, token))) => {
                clients.with_session(slot, |session, cx, out| session.handle_unsubscribed(cx, token, out));
            }
            // If one of these two fails, another connection owns the session, so nothing more is sent on this one.
            (InboxAnswer::Done(Ok(())), Some(Awaited::Held(slot, packet_id))) => {
                clients.with_session(slot, |session, cx, out| session.handle_held(cx, packet_id, out));
            }
            (InboxAnswer::Done(Ok(())), Some(Awaited::Released(slot, packet_id))) => {
                clients.with_session(slot, |session, _, out| session.handle_released(packet_id, out));
            }
            (InboxAnswer::Done(result), None) => hub.route(Event::Completed(req, result)),
            (InboxAnswer::Found { groups, given }, _) => {
                hub.route(Event::Found { req, groups: &groups, given: &given })
            }
            // Nobody waits any more, or a faulty peer has sent an answer that does not fit the request.
            _ => {}
        }
    }

    fn publish_due(&mut self, publish: DuePublish) {
        let hub = &mut self.hub;
        match publish {
            // Only a stored will can wait: its range holds the next connection back.
            DuePublish::Will { client, will, stored: None } => wills::decide(hub, &client, &will, None),
            DuePublish::Will { client, will, stored: Some(stored) } => {
                self.held.decide_or_hold(hub, Undecided::Will(client, will, stored))
            }
            DuePublish::Delayed(due) => self.held.decide_or_hold(hub, Undecided::Delayed(due)),
            DuePublish::Loss { client, connection, stored } => {
                self.presence.publish_loss(hub, client, connection, stored)
            }
            DuePublish::HandBack(message) => hub.route(Event::HandedBack(*message)),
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

fn handle_insert_answer(hub: &mut Hub, answer: InsertAnswer) {
    match answer {
        InsertAnswer::Inserted { req, result } => hub.route(Event::Completed(req, result)),
        InsertAnswer::Progress(reqs) => hub.route(Event::InboxProgress(&reqs)),
        InsertAnswer::Behind(req) => hub.route(Event::InboxBehind(req)),
        InsertAnswer::CaughtUp(reqs) => reqs.into_iter().for_each(|req| hub.route(Event::InboxCaughtUp(req))),
    }
}

fn handle_retain_answer(hub: &mut Hub, req: ReqId, answer: RetainAnswer) {
    let Hub { clients, services, .. } = hub;
    match answer {
        RetainAnswer::Visible => hub.route(Event::Visible(req)),
        RetainAnswer::Set(result) => match services.requests.remove(&req) {
            Some(Awaited::OperatorRetain(reply)) => reply.send(result),
            _ => hub.route(Event::Completed(req, result)),
        },
        RetainAnswer::Found { messages, rest } => retained::handle_page(clients, services, req, messages, rest),
        RetainAnswer::Unavailable => retained::handle_unavailable(clients, services, req),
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
