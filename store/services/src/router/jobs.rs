//! What the driver says about the workers among its connections.

use crate::RangeServices;
use bifro_core::jobs::JobCatalog;
use bifro_core::time::Instant;
use bifro_range::jobs::Supervisor;
use std::sync::Arc;

impl RangeServices {
    /// The declared queues have changed.
    pub fn set_job_catalog(&mut self, catalog: Arc<JobCatalog>) {
        self.turn.is_touched = true;
        self.jobs.dispatchers.set_catalog(catalog);
    }

    /// Calls the workers of this shard.
    pub fn with_supervisor(&mut self, now: Instant, call: impl FnOnce(&mut Supervisor)) {
        self.jobs.with_supervisor(&mut self.cx, call);
        self.run_local(now);
    }

    /// Whether the shard has workers. One that has left counts until what it has done is durable.
    pub fn has_workers(&self) -> bool {
        self.jobs.has_workers()
    }

    pub(super) fn advance_jobs(&mut self, now: Instant) {
        if !self.jobs.dispatchers.is_unused() {
            // A supervisor announces its workers before its shard's routes.
            let knows_all_workers = self.leases.unsynced().is_empty();
            self.jobs.dispatchers.advance(&mut self.cx, now, &mut self.inbox, &mut self.dist, knows_all_workers);
            self.run_local(now);
        }
    }
}
