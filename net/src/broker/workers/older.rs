//! Jobs as release 0.3 hands them out: in assignments, which come through the management API. This is used only while
//! the cluster has such a node.

use crate::broker::Broker;
use bifro_core::admin::Reply;
use bifro_core::ids::{InboxSeq, Slot};
use bifro_core::jobs::{Fate, Offer};
use bifro_core::queue::Entries;
use bifro_core::tenant::TenantName;
use bifro_core::time::Instant;
use std::collections::BTreeMap;
use std::time::Duration;

/// The crew's tickets stay below this one.
const FIRST_TICKET: u64 = InboxSeq::FIRST_TICKET.0 + (1 << 62);

/// What the management API asks of a shard.
#[derive(Debug)]
pub enum OlderCommand {
    /// Report the workers.
    List(Reply<Vec<WorkerReport>>),
    /// Give jobs to a worker.
    Assign(Assignment),
    /// Disconnect a worker if it has acknowledged nothing for this long.
    DismissIfSilent(Slot, Duration),
}

/// Jobs for a worker.
pub struct Assignment {
    /// The worker's connection.
    pub conn: Slot,
    /// The tenant of the queue.
    pub tenant: TenantName,
    /// The name of the queue.
    pub queue: Box<str>,
    /// The jobs, in order.
    pub entries: Entries,
    /// Gets the index and the fate of each job, on the shard. It is dropped after the last one, or when the worker is
    /// gone.
    pub report: Box<dyn FnMut(usize, Fate) + Send>,
}

impl std::fmt::Debug for Assignment {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Assignment").field("conn", &self.conn).field("queue", &self.queue).finish_non_exhaustive()
    }
}

/// A connection that may read a queue. There may be no such queue.
pub type WorkerReport = (TenantName, Slot, Offer);

/// An assignment that the worker has not finished.
struct Open {
    tickets: std::ops::Range<u64>,
    left: usize,
    report: Box<dyn FnMut(usize, Fate) + Send>,
}

#[derive(Default)]
pub(super) struct Assignments {
    /// For each busy worker, also when it last finished a job, or got its first one.
    open: BTreeMap<Slot, (Instant, Vec<Open>)>,
    tickets_used: u64,
}

impl Assignments {
    pub(super) fn remove(&mut self, conn: Slot) {
        self.open.remove(&conn);
    }

    /// Returns false if the ticket is not of an assignment.
    pub(super) fn finish(&mut self, now: Instant, conn: Slot, InboxSeq(ticket): InboxSeq, fate: Fate) -> bool {
        let Some((active_at, all)) = self.open.get_mut(&conn) else { return false };
        let Some(open) = all.iter_mut().find(|open| open.tickets.contains(&ticket)) else { return false };
        (open.report)((ticket - open.tickets.start) as usize, fate);
        (open.left, *active_at) = (open.left - 1, now);
        all.retain(|open| open.left > 0);
        if all.is_empty() {
            self.remove(conn);
        }
        true
    }
}

impl Broker {
    pub(in crate::broker) fn serve_older(&mut self, command: OlderCommand) {
        match command {
            OlderCommand::List(reply) => {
                let mut reports = Vec::new();
                for &conn in &self.workers.candidates {
                    self.clients.with_session(conn, |session, cx, _| {
                        reports.extend(session.offers(cx).map(|offer| (cx.tenant.name.clone(), conn, offer)));
                    });
                }
                reply.send(reports);
            }
            OlderCommand::Assign(assignment) => self.assign(assignment),
            OlderCommand::DismissIfSilent(conn, timeout) => {
                if self.workers.older.open.get(&conn).is_some_and(|(active_at, _)| *active_at + timeout <= self.now) {
                    self.dismiss_worker(conn);
                }
            }
        }
    }

    fn assign(&mut self, Assignment { conn, tenant, queue, entries, report }: Assignment) {
        let messages = Vec::from_iter(entries.iter().map(|it| self.workers.message_of(self.clocks.agreed(), &it, 1)));
        let (first, left) = (FIRST_TICKET + self.workers.older.tickets_used, messages.len());
        self.workers.older.tickets_used += left as u64;
        // The reader may mean a connection of this node's previous process.
        let is_meant = self.clients.identity(conn).is_some_and(|(client, _)| client.tenant == tenant);
        if is_meant && self.deliver_jobs(conn, &queue, InboxSeq(first), &messages) {
            let (_, all) = self.workers.older.open.entry(conn).or_insert((self.now, Vec::new()));
            all.push(Open { tickets: first..first + left as u64, left, report });
        }
    }
}
