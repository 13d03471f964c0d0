//! The jobs of one connection: those that it has, and those that wait for room.
//!
//! Many workers handle their jobs one after the other. So the time of a job runs only while it is the oldest.

use super::Job;
use alloc::collections::VecDeque;
use alloc::vec::Vec;
use bifro_core::ids::InboxSeq;
use bifro_core::queue::Share;
use bifro_core::time::Instant;
use core::time::Duration;

/// A job, with its origin and the terms of its queue.
#[derive(Debug)]
pub(super) struct Task {
    pub(super) worker: u64,
    pub(super) share: Share,
    pub(super) job: Job,
    pub(super) window: u16,
    pub(super) ack_timeout: Duration,
}

#[derive(Debug)]
struct Sent {
    ticket: InboxSeq,
    at: Instant,
    task: Task,
}

#[derive(Debug, Default)]
pub(super) struct Desk {
    /// The workers of the connection that take jobs.
    pub(super) workers: Vec<u64>,
    waiting: VecDeque<Task>,
    sent: VecDeque<Sent>,
    /// Overdue jobs. They keep their places in the connection's window until the client answers.
    overdue: Vec<InboxSeq>,
    tickets_used: u64,
    /// When the client last answered its oldest job.
    advanced_at: Instant,
    newest_answered: Option<InboxSeq>,
}

impl Desk {
    pub(super) fn sent(&self) -> impl ExactSizeIterator<Item = &Task> {
        self.sent.iter().map(|sent| &sent.task)
    }

    pub(super) fn into_sent(self) -> impl Iterator<Item = Task> {
        self.sent.into_iter().map(|sent| sent.task)
    }

    pub(super) fn push(&mut self, task: Task) {
        let may_be_passed = |other: &Task| !other.job.goes_first && !other.job.is_suspect;
        let at = task.job.goes_first.then(|| self.waiting.iter().position(may_be_passed)).flatten();
        self.waiting.insert(at.unwrap_or(self.waiting.len()), task);
    }

    pub(super) fn take_waiting(&mut self, is_meant: impl Fn(&Task) -> bool) -> VecDeque<Task> {
        let taken;
        (taken, self.waiting) = self.waiting.drain(..).partition(is_meant);
        taken
    }

    /// Sends the next job if there is room for it, and returns its ticket.
    pub(super) fn send_next(&mut self, now: Instant) -> Option<(InboxSeq, &Task)> {
        let (oldest, used) = (self.sent.front(), self.sent.len() + self.overdue.len());
        let task = self.waiting.pop_front_if(|next| {
            oldest.is_none_or(|oldest| !oldest.task.job.is_suspect && !next.job.is_suspect && used < next.window.into())
        })?;
        let ticket = InboxSeq(InboxSeq::FIRST_TICKET.0 + self.tickets_used);
        self.tickets_used += 1;
        self.sent.push_back(Sent { ticket, at: now, task });
        self.sent.back().map(|sent| (ticket, &sent.task))
    }

    /// Ends a delivery. Returns `None` if it has ended before.
    pub(super) fn finish(&mut self, now: Instant, ticket: InboxSeq) -> Option<Task> {
        let Ok(at) = self.sent.binary_search_by_key(&ticket, |sent| sent.ticket) else {
            self.overdue.retain(|&overdue| overdue != ticket);
            return None;
        };
        if at == 0 {
            self.advanced_at = now;
        }
        self.newest_answered = self.newest_answered.max(Some(ticket));
        self.sent.remove(at).map(|sent| sent.task)
    }

    pub(super) fn deadline(&self) -> Option<Instant> {
        self.sent.front().map(|oldest| oldest.at.max(self.advanced_at) + oldest.task.ack_timeout)
    }

    /// Gives up the oldest job, if the client has answered a later one and keeps room for more. Otherwise it hangs.
    pub(super) fn take_overdue(&mut self) -> Option<Task> {
        let Sent { ticket, task, .. } = self.sent.pop_front_if(|oldest| {
            Some(oldest.ticket) < self.newest_answered && self.overdue.len() + 1 < oldest.task.window.into()
        })?;
        self.overdue.push(ticket);
        Some(task)
    }
}
