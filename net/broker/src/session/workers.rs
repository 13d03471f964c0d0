//! Connections with a [`WorkerFilter`]. This module is between their sessions and the shard's supervisor, which
//! decides what they get and when.

use crate::clients::Clients;
use crate::hub::port::Port;
use crate::hub::senders::append_sender;
use bifro_core::event::{Event, EventKind};
use bifro_core::ids::{InboxSeq, PublisherKey, Slot};
use bifro_core::jobs::{Consumer, Departure, Fate, Handout, JobCatalog, NEEDS_MAXIMUM_QOS_1, NEEDS_QOS_1, Offer};
use bifro_core::message::{Message, MessageView, QoS};
use bifro_core::queue::{EntryId, PartitionEntry};
use bifro_core::tenant::TenantCtx;
use bifro_core::time::{Calendar, Instant};
use bifro_mqtt::property::{Properties, PropertyId, PropertyWriter};
use bifro_mqtt::reason::Reason;
use bifro_mqtt::sender;
use bifro_mqtt::session::{Closed, Token, split_filter};
use bifro_mqtt::topic::{WorkerFilter, filter_covers};
use hashbrown::HashSet;
use std::fmt::{Display, Write};
use std::sync::Arc;

const ID: &str = "bifro-id";
const DELIVERY: &str = "bifro-delivery";

/// The user properties that only the broker gives to a job.
const JOB_PROPERTIES: [&str; 5] = [ID, sender::TIME, sender::CLIENT_ID, sender::USER, DELIVERY];

/// What a shard keeps for workers.
#[derive(Default)]
pub(crate) struct Workers {
    catalog: Arc<JobCatalog>,
    /// The connections that have had such a subscription. There may be no such queue.
    candidates: HashSet<Slot>,
    /// Those whose offers the supervisor may not know yet.
    changed: HashSet<Slot>,
    // Buffers for the properties of a job.
    properties: Vec<u8>,
    text: String,
}

impl Workers {
    /// A connection has ended a subscription.
    pub(crate) fn review_if_known(&mut self, slot: Slot) {
        if self.candidates.contains(&slot) {
            self.changed.insert(slot);
        }
    }

    fn review(&mut self, slot: Slot) {
        self.candidates.insert(slot);
        self.changed.insert(slot);
    }

    /// Queues or permissions have changed.
    pub(crate) fn review_all(&mut self) {
        self.changed.clone_from(&self.candidates);
    }

    /// Why a subscription that names a queue would not get its jobs, or would lose some.
    fn objection(
        &self,
        tenant: &TenantCtx,
        worker: WorkerFilter<'_>,
        qos: QoS,
        is_shared: bool,
    ) -> Option<&'static str> {
        let mut levels = worker.queue.split('/');
        let misses = |filter: &String| worker.topics.is_some_and(|topics| !filter_covers(topics, filter));
        let consumer = self.catalog.consumer(&tenant.name, levels.next()?);
        // Without such a queue, `$queue/NAME` is an ordinary topic. The other form is always that of a worker.
        if qos == QoS::AtMostOnce && (consumer.is_some() || worker.topics.is_some()) {
            return Some(if tenant.settings.maximum_qos == 0 { NEEDS_MAXIMUM_QOS_1 } else { NEEDS_QOS_1 });
        }
        Some(match consumer? {
            Consumer::Connector => "a connector reads this queue: declare another queue for workers",
            _ if levels.next().is_some() => "a worker cannot filter a queue: subscribe to $share/$queue:NAME/#",
            _ if is_shared => "the workers of a queue share it already: subscribe to $share/$queue:NAME/#",
            Consumer::Workers(_, filters) if filters.iter().any(misses) => {
                "the worker gets no jobs, because its filter does not cover all filters of the queue: widen it"
            }
            Consumer::Workers(..) => return None,
        })
    }

    /// An MQTT 5 worker gets the id, the sender, the time and the number of the delivery as user properties. They
    /// replace the publisher's properties with these names.
    fn message_of(&mut self, calendar: Calendar, entry: &PartitionEntry<'_>, delivery: u32) -> Arc<Message> {
        let Self { catalog, properties, text, .. } = self;
        let id = EntryId { incarnation: entry.id.incarnation ^ catalog.copy_mark, ..entry.id };
        let mut add = |properties: &mut Vec<u8>, name, value: &dyn Display| {
            text.clear();
            let _ = write!(text, "{value}");
            PropertyWriter::new(properties).pair(PropertyId::UserProperty, name, text);
        };
        properties.clear();
        Properties::new(entry.properties).copy_without(&JOB_PROPERTIES, properties);
        add(properties, ID, &id);
        append_sender(properties, entry.received_at_us, entry.client_id, entry.user);
        add(properties, DELIVERY, &delivery);
        let expiry_at = entry.expires_at_us.map(|at| calendar.moment(Instant::from_micros(at)));
        let view = MessageView::new(entry.topic, entry.payload, entry.qos, PublisherKey::NOBODY);
        MessageView { properties, expiry_at, ..view }.to_message()
    }

    pub(crate) fn set_catalog(&mut self, services: &mut Port, catalog: Arc<JobCatalog>) {
        services.ask().set_job_catalog(catalog.clone());
        self.catalog = catalog;
        self.review_all();
    }

    /// A session subscribes. Returns false if the filter names a queue, and is refused.
    pub(crate) fn admit(&mut self, clients: &mut Clients, slot: Slot, token: Token, full: &str, qos: QoS) -> bool {
        let (filter, group) = split_filter(full);
        let Some(worker) = WorkerFilter::parse(filter) else { return true };
        let is_refused = clients.with_session(slot, |session, cx, out| {
            if session.is_connected() {
                self.review(slot);
            }
            let objection = self.objection(cx.tenant, worker, qos, group.is_some());
            objection.is_some_and(|detail| session.refuse_filter(cx, token, detail, out))
        });
        is_refused != Some(true)
    }

    /// A client has connected, or has authenticated again. It may have the subscription of a worker.
    pub(crate) fn resume(&mut self, clients: &Clients, slot: Slot) {
        let session = clients.conns.get(slot).map(|conn| &conn.session).filter(|session| session.is_connected());
        if session.is_some_and(|session| session.subscriptions().any(|(full, _)| WorkerFilter::parse(full).is_some())) {
            self.review(slot);
        }
    }

    /// Tells the supervisor of changed workers. A new one waits for its SUBACK, which some clients expect before any
    /// job.
    #[inline]
    pub(crate) fn enrol(&mut self, clients: &mut Clients, services: &mut Port) {
        if self.changed.is_empty() {
            return;
        }
        let is_ready = |slot: &Slot| clients.conns.get(*slot).is_none_or(|conn| !conn.session.is_subscribing());
        let mut ready = Vec::from_iter(self.changed.extract_if(is_ready));
        bifro_core::sort::ascending(&mut ready);
        for slot in ready {
            self.set_offers(clients, services, slot);
        }
    }

    fn set_offers(&self, clients: &mut Clients, services: &mut Port, slot: Slot) {
        let found = clients.with_session(slot, |session, cx, out| {
            let offers = session.offers(cx, &|worker, qos| self.objection(cx.tenant, worker, qos, false), out);
            let with_terms = |offer: Offer| {
                let terms = self.catalog.terms(&cx.tenant.name, &offer.queue)?;
                Some((Offer { window: offer.window.min(terms.window), ..offer }, terms))
            };
            (session.tenant(), offers.into_iter().filter_map(with_terms).collect())
        });
        if let Some((tenant, offers)) = found.filter(|_| self.candidates.contains(&slot)) {
            let now = clients.now;
            services.ask().with_supervisor(now, |supervisor| supervisor.set_offers(now, slot, tenant, offers));
        }
    }

    pub(crate) fn send_jobs(
        &mut self,
        clients: &mut Clients,
        services: &mut Port,
        Handout { conn, queue, first, jobs }: Handout,
    ) {
        let message_of = |(delivery, entry): &(u32, Arc<[u8]>)| {
            let entry = PartitionEntry::read(&mut &**entry).expect("an entry is checked when it reaches a node");
            self.message_of(services.calendar(), &entry, *delivery)
        };
        let messages = Vec::from_iter(jobs.iter().map(message_of));
        clients.work += messages.len();
        let is_delivered = clients.with_session(conn, |session, cx, out| {
            let objection = |worker: WorkerFilter<'_>, qos| self.objection(cx.tenant, worker, qos, false);
            session.deliver_work(cx, &queue, &objection, first, &messages, out)
        });
        // The connection may no longer work for the queue.
        if is_delivered != Some(true) {
            // Otherwise the jobs would come back at once.
            self.set_offers(clients, services, conn);
            self.finish_jobs(clients.now, services, conn, (first.0..).map(InboxSeq).take(jobs.len()), Fate::Returned);
        }
    }

    /// The deliveries with these tickets have ended.
    #[inline]
    pub(crate) fn finish_jobs(
        &self,
        now: Instant,
        services: &mut Port,
        slot: Slot,
        tickets: impl Iterator<Item = InboxSeq>,
        fate: Fate,
    ) {
        if self.candidates.contains(&slot) {
            services.ask().with_supervisor(now, |supervisor| supervisor.finish(now, slot, tickets, fate));
        }
    }

    pub(crate) fn remove(&mut self, now: Instant, services: &mut Port, slot: Slot, closed: Closed) {
        if self.candidates.remove(&slot) {
            self.changed.remove(&slot);
            let own_reasons = [Reason::SERVER_SHUTTING_DOWN, Reason::USE_ANOTHER_SERVER, Reason::SERVER_BUSY];
            let departure = match closed {
                Closed::Server(reason) if own_reasons.contains(&reason) => Departure::SentAway,
                Closed::ByClient => Departure::Orderly,
                _ => Departure::Abrupt,
            };
            services.ask().with_supervisor(now, |supervisor| supervisor.close(now, slot, departure));
        }
    }
}

/// Disconnects a worker that hangs, so that it does not handle jobs after another one has.
pub(crate) fn dismiss(clients: &mut Clients, slot: Slot) {
    let detail = "the worker has not acknowledged its jobs within the queue's ack_timeout_s: \
                      if it is only slow, lower jobs_per_worker";
    clients.put_out(slot, Reason::QUOTA_EXCEEDED, Event::of(EventKind::ByServer, None, detail));
}
