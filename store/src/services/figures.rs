//! What the services of a shard have, for the metrics.

use super::RangeServices;
use crate::host::Host;
use bifro_range::inbox::{InboxTable, Totals};
use bifro_range::retain::RetainTable;

pub(super) const fn of_inboxes(table: &InboxTable) -> [u64; 6] {
    let Totals { inboxes, messages, bytes, resident_bytes, dropped_full, dropped_expired } = table.totals();
    [inboxes, messages, bytes, resident_bytes, dropped_full, dropped_expired]
}

pub(super) fn of_retained(table: &RetainTable) -> [u64; 3] {
    [table.messages(), table.bytes(), table.cleared_bytes()]
}

impl RangeServices {
    pub(super) fn tell_metrics(&mut self) {
        let [inboxes, messages, bytes, resident_bytes, dropped_full, dropped_expired] = self.inboxes.sums();
        self.metrics.inboxes.set(inboxes);
        self.metrics.inbox_messages.set(messages);
        self.metrics.inbox_bytes.set(bytes);
        self.metrics.inbox_resident_bytes.set(resident_bytes);
        let [messages, bytes, cleared_bytes] = self.retained.sums();
        self.metrics.retained_messages.set(messages);
        self.metrics.retained_bytes.set(bytes);
        self.metrics.retained_cleared_bytes.set(cleared_bytes);
        self.metrics.store_stalled.set(self.host.as_ref().is_some_and(Host::is_stalled).into());
        self.metrics.match_cache_bytes.set(self.cache.bytes() as u64);
        self.metrics.routes.set(self.routes.routes());
        if let Some(leaderships) = &self.leaderships {
            self.metrics.ranges_unled.set(leaderships.unled() as u64);
        }
        let (full, expired) = self.dropped_told;
        if (full, expired) != (dropped_full, dropped_expired) {
            self.metrics.dropped_queue_full.add(dropped_full - full);
            self.metrics.dropped_expired.add(dropped_expired - expired);
            self.dropped_told = (dropped_full, dropped_expired);
        }
    }
}
