//! Divides a shard's memory among the queues of its sessions.

use super::table::Totals;
use crate::limits::{
    INBOX_ALLOWANCE_BYTES_MIN, INBOX_FETCH_BYTES_MAX, INBOX_FETCH_MESSAGES_MAX, INBOX_FIRST_FETCH_MESSAGES_MAX,
    OFFLINE_QOS0_BUDGET_PARTS, PAGED_IN_BUDGET_PARTS, WIDE_FETCH_BYTES_MAX,
};
use bifro_core::fair;
use bifro_core::limits::INBOX_PUSH_WINDOW;
use bifro_core::span::Priority;

/// The bytes of messages that one session may have in memory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Allowance {
    /// From here on it pages in no more, until its client has acknowledged some. So a fleet can return at once. A
    /// client that has no message always gets one, so clients that acknowledge nothing cannot stop the others.
    paged_in_bytes: u64,
    /// From here on the queue of an absent client does not grow by QoS 0, which has no record.
    offline_bytes: u64,
}

impl Default for Allowance {
    fn default() -> Self {
        Self { paged_in_bytes: u64::MAX, offline_bytes: u64::MAX }
    }
}

impl Allowance {
    /// For a shard with this memory budget, and these sums over its tables.
    pub fn of(budget_bytes: u64, Totals { receiving, resident_bytes, .. }: Totals) -> Self {
        let offline_max = budget_bytes / OFFLINE_QOS0_BUDGET_PARTS;
        // As for tenants, the longest queues are limited first.
        let left = fair::with_reserve(offline_max).saturating_sub(resident_bytes);
        Self {
            paged_in_bytes: (budget_bytes / PAGED_IN_BUDGET_PARTS / receiving.max(1)).max(INBOX_ALLOWANCE_BYTES_MIN),
            offline_bytes: if resident_bytes < offline_max { u64::MAX } else { left },
        }
    }

    pub(super) const fn is_used_up_by(self, resident_bytes: u64) -> bool {
        resident_bytes >= self.paged_in_bytes
    }

    pub(super) const fn lets_offline_queue_grow(self, resident_bytes: u64) -> bool {
        resident_bytes < self.offline_bytes
    }

    /// The records and the bytes at which the page of a fetch ends. A fetch can take a round trip, so a wider window
    /// gets larger pages.
    pub fn page(self, priority: Priority, window: usize) -> (usize, usize) {
        let scaled = |limit: usize| limit * window / INBOX_PUSH_WINDOW;
        let bytes =
            (self.paged_in_bytes / 2).min(scaled(INBOX_FETCH_BYTES_MAX).min(WIDE_FETCH_BYTES_MAX) as u64) as usize;
        match priority {
            Priority::Urgent => (INBOX_FIRST_FETCH_MESSAGES_MAX, bytes),
            Priority::Bulk => (scaled(INBOX_FETCH_MESSAGES_MAX), bytes),
            // No client delays these messages.
            Priority::Background => (INBOX_FETCH_MESSAGES_MAX, INBOX_FETCH_BYTES_MAX),
        }
    }
}
