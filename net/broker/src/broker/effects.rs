//! Passes each effect of a session to the part that carries it out.

use super::Broker;
use crate::connect::{admission, attach};
use crate::disconnect::leaving;
use crate::hub::Hub;
use crate::hub::port::Awaited;
use crate::session::{inbox, retained, subscriptions};
use bifro_core::ids::{InboxSeq, ReqId, Slot};
use bifro_core::jobs::Fate;
use bifro_core::plugin::AuthRequest;
use bifro_core::ports::{InboxRequest, RetainRequest};
use bifro_mqtt::session::{Closed, Effect};

impl Broker {
    /// Carries out what sessions and services have asked for, until nothing is left.
    #[inline]
    pub(super) fn run_effects(&mut self) {
        while self.hub.services.is_asked() || !self.hub.clients.effects.is_empty() {
            self.run_effects_once();
        }
    }

    /// Out of line: after most packets there is nothing to do.
    #[inline(never)]
    fn run_effects_once(&mut self) {
        if self.hub.services.is_asked() {
            let Hub { clients, services, peers, remotes, .. } = &mut self.hub;
            let mut completions = services.drain(peers, remotes, clients);
            for completion in completions.drain(..) {
                self.handle_completion(completion);
            }
            self.hub.services.recycle(completions);
        }
        while let Some((slot, effect)) = self.hub.clients.effects.pop_front() {
            self.carry_out(slot, effect);
        }
    }

    fn carry_out(&mut self, slot: Slot, effect: Effect) {
        let Self { hub, wills, presence, workers, .. } = self;
        let Hub { clients, services, .. } = hub;
        match effect {
            Effect::Authenticate(request) => self.authenticate(slot, *request),
            Effect::Identify(client) => self.admission.identify(hub, self.topic_service.as_deref(), slot, &client),
            Effect::Register => admission::register(clients, services, &self.cluster, slot),
            Effect::Attach(terms) => services.attach(clients, slot, Awaited::Attach(slot), terms),
            Effect::Discard => attach::discard(clients, services, wills, presence, slot),
            Effect::Connected => {
                self.admission.arrivals.note_connected(clients.now, slot);
                workers.resume(clients, slot);
                presence.publish(hub, slot, None);
            }
            Effect::Reidentified(_) => {
                workers.resume(clients, slot);
                clients.schedule(slot);
            }

            Effect::Subscribe { token, full, options, .. } => {
                let is_admitted = workers.admit(clients, slot, token, &full, options.qos);
                if is_admitted {
                    subscriptions::subscribe(clients, services, slot, token, full, options);
                }
            }
            Effect::Unsubscribe { token, full } => {
                workers.review_if_known(slot);
                subscriptions::unsubscribe(clients, services, slot, token, &full);
            }
            Effect::WantsSys => (self.wants_sys)(&clients.identified(slot).0.tenant),
            Effect::Applied(code) => self.changes.answer(slot, code),
            Effect::FindRetained { token, filter, rest } => {
                retained::find(clients, services, slot, token, RetainRequest::Find { filter, rest });
            }

            Effect::Commit(done) => self.commit(slot, done),
            Effect::HandBack(seqs) => {
                let req = services.next_id();
                services.ask_inbox(clients, slot, req, |owner| InboxRequest::HandBack { owner, seqs });
            }
            Effect::Ask(request) => services.ask_inbox(clients, slot, ReqId::NONE, |_| *request),
            Effect::Reattach(in_hand) => {
                clients.metrics.inboxes_moved.add(1);
                let conn = clients.conn_ref(slot);
                services.ask_inbox(clients, slot, ReqId::NONE, |owner| InboxRequest::Reattach { conn, owner, in_hand });
            }
            Effect::Hold { seq, packet_id } => inbox::hold(clients, services, slot, seq, packet_id),
            Effect::Release { packet_id } => inbox::release(clients, services, slot, packet_id),
            Effect::JobEnded(ticket, fate) => {
                workers.finish_jobs(clients.now, services, slot, [ticket].into_iter(), fate)
            }
            Effect::Redeliver { filter, group, message } => subscriptions::redeliver(hub, slot, filter, group, message),

            Effect::PublishWill(will) => wills.release(hub, slot, will),
            Effect::Detach { state, undecided } => leaving::detach(hub, wills, presence, slot, *state, undecided),
            Effect::Unregister => leaving::release_client_id(hub, wills, presence, slot),
            Effect::Close(closed) => self.close(slot, closed),

            Effect::Event(event) => clients.report(&event),
        }
    }

    fn authenticate(&mut self, slot: Slot, request: AuthRequest) {
        let Hub { clients, services, .. } = &mut self.hub;
        let answer = self.admission.authenticate(clients, services, &self.cluster.nodes, slot, request);
        if let Some((req, outcome)) = answer {
            self.admission.handle_auth(clients, services, &mut self.revocation, req, outcome);
        }
    }

    fn commit(&mut self, slot: Slot, mut done: Vec<InboxSeq>) {
        let Hub { clients, services, .. } = &mut self.hub;
        let tickets = done.extract_if(.., |seq| seq.is_ticket());
        self.workers.finish_jobs(clients.now, services, slot, tickets, Fate::Done);
        if !done.is_empty() {
            services.commit(clients, slot, done);
        }
    }

    fn close(&mut self, slot: Slot, closed: Closed) {
        let hub = &mut self.hub;
        self.admission.forget(&mut hub.clients, &mut hub.services, slot);
        leaving::handle_closed(hub, slot, closed);
        self.changes.abandon(slot);
        self.workers.remove(hub.clients.now, &mut hub.services, slot, closed);
        self.presence.publish(hub, slot, Some(closed));
        hub.clients.observe_end(slot, closed);
        hub.clients.begin_closing(slot);
    }
}
