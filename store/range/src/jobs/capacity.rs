//! How many jobs a slow worker can bear.
//!
//! Some libraries send no PUBACK and read no PINGRESP while they have jobs to read. With many slow jobs, such a worker
//! loses its connection. Then it gets suspects, which are sent alone, and so show how long one job takes.
//! Before that, it cannot be told from a worker that runs its jobs in parallel.

use super::limits::{PACED_JOBS_MIN, STOCK_DIVISOR, STOCK_TIME_MAX};
use core::time::Duration;

#[derive(Clone, Copy, Debug)]
pub(super) struct Capacity {
    /// The longest time that the worker has needed for a job that it had alone.
    pub(super) alone: Duration,
    /// The jobs that it may have at once.
    pub(super) jobs: u16,
}

impl Capacity {
    pub(super) const UNKNOWN: Self = Self { alone: Duration::ZERO, jobs: u16::MAX };

    /// The worker has needed `took` for `count` jobs. If more jobs take no longer than one, the limit keeps growing.
    pub(super) fn adjust(&mut self, count: usize, took: Duration, ack_timeout: Duration) {
        let time = STOCK_TIME_MAX.min(ack_timeout / STOCK_DIVISOR).max(self.alone * PACED_JOBS_MIN.into());
        let fitting = count as u128 * time.as_micros() / took.as_micros().max(1);
        self.jobs = fitting.clamp(PACED_JOBS_MIN.into(), self.jobs.saturating_add(1).into()) as u16;
    }
}
