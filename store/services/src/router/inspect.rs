//! Checks and descriptions of a shard's services, for tests and the simulator.

use crate::RangeServices;

impl RangeServices {
    /// Checks the invariants of all services and their state machines, between two calls. The cost grows with the
    /// size of the state.
    ///
    /// # Panics
    /// If one does not hold.
    pub fn validate(&self) {
        let cx = &self.cx;
        cx.links.validate();
        self.leases.validate(&cx.links);
        self.syncs.validate(cx);
        self.dict.validate(cx);
        self.dist.validate(cx);
        self.inbox.validate();
        self.blobs.validate();
        self.jobs.dispatchers.validate();
        self.retain.validate(cx);
        if let Some(leaderships) = &self.leaderships {
            leaderships.validate(cx, &self.inbox);
        }
    }

    /// Work that the last turn could have done, and has left for a next turn that may not come soon.
    pub fn overlooked(&self) -> Option<&'static str> {
        let host = self.cx.host.as_ref()?;
        if self.inbox.ranges.all().iter().any(|range| range.is_releasable(host)) {
            return Some("effects of sessions whose changes are applied");
        }
        if self.retain.ranges.all().iter().any(|range| range.is_releasable(host)) {
            return Some("effects of retained messages whose changes are applied");
        }
        (self.turn.is_touched && !self.has_loaded()).then_some("changes that nobody has proposed")
    }

    /// A dump of what this shard waits for, for debugging.
    pub fn describe(&self) -> String {
        let leaderships = self.leaderships.as_ref().map_or_default(|leaderships| leaderships.describe());
        let (links, dist) = (self.cx.links.describe(), self.dist.describe());
        let is_syncing = self.syncs.next_timeout().is_some();
        let ranges = self.inbox.ranges.all().iter();
        let held: Vec<_> =
            ranges.map(|range| (range.idx, range.held_count(), range.machine.totals().messages)).collect();
        format!("{leaderships}; {links}; syncing {is_syncing}; {dist}; held {held:?}")
    }
}
