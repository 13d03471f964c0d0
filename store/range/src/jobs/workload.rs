//! The jobs of one connection: those that it has, and those that wait for room.
//!
//! Many workers handle their jobs one after the other. So the time of a job runs only while it is the oldest.
//!
//! **Trial.** A worker that disconnects after an answer may have planned that, or the next job may have ended it. To
//! find out, a suspect to which that has happened is sent again only after the worker has had time to leave.

use super::Job;
use super::capacity::Capacity;
use super::limits::{LEAVING_TIME, RESTOCK_WITHIN, STAYING_ANSWERS, STOCKED_JOBS_MIN};
use alloc::collections::VecDeque;
use alloc::vec::Vec;
use bifro_core::ids::InboxSeq;
use bifro_core::jobs::{Failure, Fate};
use bifro_core::queue::Share;
use bifro_core::time::Instant;
use core::time::Duration;

/// A job, with its origin and the terms of its queue.
#[derive(Debug)]
pub(super) struct Task {
    pub(super) worker: u64,
    pub(super) share: Share,
    pub(super) job: Job,
    /// The rest of its run: later jobs with the same key.
    pub(super) followers: VecDeque<Job>,
    pub(super) window: u16,
    pub(super) is_paced: bool,
    pub(super) ack_timeout: Duration,
}

impl Task {
    /// Takes the rest of the run.
    pub(super) fn take_rest(&mut self) -> Option<Self> {
        let job = self.followers.pop_front()?;
        Some(Self { job, followers: core::mem::take(&mut self.followers), ..*self })
    }
}

#[derive(Debug)]
struct Sent {
    ticket: InboxSeq,
    at: Instant,
    /// The jobs that the worker had then, with this one.
    depth: usize,
    task: Task,
}

#[derive(Debug, Default)]
pub(super) struct Workload {
    /// The workers of the connection that take jobs.
    pub(super) workers: Vec<u64>,
    waiting: VecDeque<Task>,
    sent: VecDeque<Sent>,
    /// Overdue jobs. They keep their places in the connection's window until the client answers.
    overdue: Vec<InboxSeq>,
    tickets_used: u64,
    /// When the client last answered its oldest job.
    advanced_at: Instant,
    /// Its last answer was for its oldest job, which had taken less than [`RESTOCK_WITHIN`].
    is_quick: bool,
    newest_answered: Option<InboxSeq>,
    answers: u64,
    /// Known from a suspect, until the worker answers out of order.
    capacity: Option<Capacity>,
}

impl Workload {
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

    /// Takes the runs that wait for room, and the rest of those that have begun.
    pub(super) fn take_unsent(&mut self, is_meant: impl Fn(&Task) -> bool) -> VecDeque<Task> {
        let mut taken: VecDeque<_>;
        (taken, self.waiting) = self.waiting.drain(..).partition(&is_meant);
        let begun = self.sent.iter_mut().map(|sent| &mut sent.task).filter(|task| is_meant(task));
        taken.extend(begun.filter_map(Task::take_rest));
        taken
    }

    /// Whether the waiting jobs would only queue in the worker, and more will soon join them. A paced worker must get
    /// its jobs at once, because their times show its capacity.
    pub(super) fn is_stocked(&self) -> bool {
        let has_enough = self.sent.len() >= STOCKED_JOBS_MIN && (1..self.sent.len()).contains(&self.waiting.len());
        has_enough && self.is_quick && self.capacity.is_none()
    }

    /// Sends the next job if there is room for it, and returns its ticket.
    pub(super) fn send_next(&mut self, now: Instant) -> Option<(InboxSeq, &Task)> {
        let (count, may_leave) = (self.sent.len(), self.trial_at().is_some_and(|at| now < at));
        let task = self.waiting.pop_front_if(|next| {
            let Some(oldest) = self.sent.front() else { return !may_leave };
            let keeps_pace = !next.is_paced || self.capacity.is_none_or(|capacity| count < capacity.jobs.into());
            let has_room = count + self.overdue.len() < next.window.into() && keeps_pace;
            has_room && !oldest.task.job.is_suspect && !next.job.is_suspect
        })?;
        let ticket = InboxSeq(InboxSeq::FIRST_TICKET.0 + self.tickets_used);
        self.tickets_used += 1;
        self.sent.push_back(Sent { ticket, at: now, depth: count + 1, task });
        self.sent.back().map(|sent| (ticket, &sent.task))
    }

    /// When the next job is sent, if it only waits for the worker to stay.
    pub(super) fn trial_at(&self) -> Option<Instant> {
        let may_leave = self.sent.is_empty() && (1..STAYING_ANSWERS).contains(&self.answers);
        (may_leave && self.waiting.front()?.job.is_on_trial).then(|| self.advanced_at + LEAVING_TIME)
    }

    /// Whether a worker that disconnects now may just have done as many jobs as it wanted.
    pub(super) fn may_have_had_enough(&self) -> bool {
        self.answers > 0 && !self.sent().any(|task| task.job.is_on_trial)
    }

    /// Ends a delivery. Returns `None` if it has ended before.
    pub(super) fn finish(&mut self, now: Instant, ticket: InboxSeq, fate: Fate) -> Option<Task> {
        let Ok(at) = self.sent.binary_search_by_key(&ticket, |sent| sent.ticket) else {
            self.overdue.retain(|&overdue| overdue != ticket);
            return None;
        };
        self.is_quick = at == 0 && now.since(self.sent[0].at.max(self.advanced_at)) < RESTOCK_WITHIN;
        if at == 0 {
            self.advanced_at = now;
        }
        self.newest_answered = self.newest_answered.max(Some(ticket));
        let sent = self.sent.remove(at)?;
        if matches!(fate, Fate::Done | Fate::Failed(Failure::Refused(_))) {
            self.answers += 1;
            self.capacity = if at == 0 { self.pace_after(now, &sent) } else { None };
        }
        Some(sent.task)
    }

    fn pace_after(&self, now: Instant, Sent { at, depth, task, .. }: &Sent) -> Option<Capacity> {
        let took = now.since(*at);
        let mut capacity = self.capacity.or((task.is_paced && task.job.is_suspect).then_some(Capacity::UNKNOWN))?;
        if task.job.is_suspect {
            capacity.alone = capacity.alone.max(took);
        }
        capacity.adjust(*depth, took, task.ack_timeout);
        Some(capacity)
    }

    pub(super) fn deadline(&self) -> Option<Instant> {
        // The answer may be held back until the next job is done.
        let held = self.capacity.filter(|_| self.sent.len() > 1).map_or(Duration::ZERO, |capacity| capacity.alone);
        self.sent.front().map(|oldest| oldest.at.max(self.advanced_at) + oldest.task.ack_timeout + held)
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
