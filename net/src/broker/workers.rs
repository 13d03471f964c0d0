//! The workers of queues on this shard: connections with a subscription to `$queue/NAME`.
//!
//! The reader of a partition assigns messages to a worker, and is told which of them the client has acknowledged. The
//! shard keeps nothing for a worker that leaves, because the queue still has those messages.

use super::clients::Clients;
use bifro_core::event::{Event, EventKind};
use bifro_core::ids::{InboxSeq, Slot};
use bifro_core::message::{Message, QoS};
use bifro_core::queue::WORKER_PREFIX;
use bifro_core::tenant::TenantName;
use bifro_core::time::Instant;
use bifro_mqtt::reason::Reason;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// What has become of an assigned message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Worked {
    /// The client has acknowledged it. With QoS 0: it was sent.
    Taken,
    /// It is larger than the client's Maximum Packet Size.
    TooLarge,
    /// The client has answered with this error code.
    Declined(Reason),
}

/// Messages for a worker.
pub struct Assignment {
    /// The worker's connection.
    pub conn: Slot,
    /// The tenant of the queue.
    pub tenant: TenantName,
    /// The name of the queue.
    pub queue: Box<str>,
    /// The messages, in order.
    pub messages: Vec<Arc<Message>>,
    /// Gets the index and the fate of each message, on the shard. It is dropped after the last one, or when the worker
    /// is gone.
    pub report: Box<dyn FnMut(usize, Worked) + Send>,
}

impl std::fmt::Debug for Assignment {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Assignment").field("conn", &self.conn).field("queue", &self.queue).finish_non_exhaustive()
    }
}

/// A connection that may read a queue.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WorkerReport {
    /// Its tenant.
    pub tenant: TenantName,
    /// The name in its subscription. There may be no such queue.
    pub queue: String,
    /// Its slot.
    pub conn: Slot,
    /// Its subscription has QoS 1 or 2.
    pub acknowledges: bool,
}

/// An assignment that the worker has not finished.
struct Open {
    tickets: std::ops::Range<u64>,
    left: usize,
    report: Box<dyn FnMut(usize, Worked) + Send>,
}

#[derive(Default)]
struct Worker {
    assignments: Vec<Open>,
    /// When it last finished a message, or got its first one.
    active_at: Instant,
}

/// The connections that have had such a subscription.
#[derive(Default)]
pub(super) struct Workers {
    all: BTreeMap<Slot, Worker>,
    tickets_used: u64,
}

impl Workers {
    pub(super) fn add(&mut self, conn: Slot) {
        self.all.entry(conn).or_default();
    }

    pub(super) fn remove(&mut self, conn: Slot) {
        self.all.remove(&conn);
    }

    /// Reports the tickets among `done`, and removes them from it.
    #[inline]
    pub(super) fn finish(&mut self, now: Instant, conn: Slot, done: &mut Vec<InboxSeq>, fate: Worked) {
        let Some(Worker { assignments, active_at }) = self.all.get_mut(&conn) else { return };
        for InboxSeq(ticket) in done.extract_if(.., |seq| seq.is_ticket()) {
            if let Some(open) = assignments.iter_mut().find(|open| open.tickets.contains(&ticket)) {
                (open.report)((ticket - open.tickets.start) as usize, fate);
                (open.left, *active_at) = (open.left - 1, now);
            }
        }
        assignments.retain(|open| open.left > 0);
    }

    /// A client has connected, and may have resumed the subscription of a worker.
    pub(super) fn resume(&mut self, clients: &Clients, slot: Slot) {
        if clients.conns.get(slot).is_some_and(|conn| conn.session.queues().next().is_some()) {
            self.add(slot);
        }
    }

    pub(super) fn list(&self, clients: &Clients) -> Vec<WorkerReport> {
        let mut reports = Vec::new();
        for (&conn, session) in self.all.keys().filter_map(|it| Some((it, &clients.conns.get(*it)?.session))) {
            let tenant = &clients.tenants.ctx(session.tenant()).name;
            reports.extend(session.queues().map(|queue| WorkerReport {
                tenant: tenant.clone(),
                queue: queue.into(),
                conn,
                acknowledges: session.subscriptions().any(|(full, options)| {
                    full.strip_prefix(WORKER_PREFIX) == Some(queue) && options.qos != QoS::AtMostOnce
                }),
            }));
        }
        reports
    }

    pub(super) fn assign(&mut self, clients: &mut Clients, assignment: Assignment) {
        let Assignment { conn, tenant, queue, messages, report } = assignment;
        let (first, full) = (InboxSeq::FIRST_TICKET.0 + self.tickets_used, [WORKER_PREFIX, &queue].concat());
        self.tickets_used += messages.len() as u64;
        clients.work += messages.len();
        // The reader may mean a connection of this node's previous process.
        let is_taken = clients.with_session(conn, |session, cx, out| {
            cx.tenant.name == tenant && session.deliver_work(cx, &full, InboxSeq(first), &messages, out)
        });
        if let (Some(true), Some(worker)) = (is_taken, self.all.get_mut(&conn)) {
            if worker.assignments.is_empty() {
                worker.active_at = clients.now;
            }
            worker.assignments.push(Open {
                tickets: first..first + messages.len() as u64,
                left: messages.len(),
                report,
            });
        }
    }

    /// Disconnects a worker that acknowledges nothing, so that it does not handle messages after another one has.
    pub(super) fn dismiss_if_silent(&self, clients: &mut Clients, conn: Slot, timeout: Duration) {
        let is_silent = |worker: &Worker| !worker.assignments.is_empty() && worker.active_at + timeout <= clients.now;
        if !self.all.get(&conn).is_some_and(is_silent) {
            return;
        }
        let detail = "the worker has acknowledged no message for the queue's ack_timeout_s";
        let event = Event::of(EventKind::ByServer, None, detail);
        clients.with_session(conn, |session, cx, out| session.put_out(cx, Reason::QUOTA_EXCEEDED, event, out));
    }
}
