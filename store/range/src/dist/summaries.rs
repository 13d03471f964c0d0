//! What a cache remembers about prefixes, so that it need not ask the owner of a common prefix for every topic.

use crate::key::{TenantKey, TenantKeyRef};
use crate::limits::SUMMARIES_BYTES_MAX;
use alloc::boxed::Box;
use alloc::vec::Vec;
use bifro_core::ports::Matches;
use hashbrown::HashMap;

/// The memory of a summary in its table, without the prefix and the filters.
const ENTRY_BYTES: usize = 128;

/// The filters of one prefix, as their owner reports them.
#[derive(Debug)]
pub(super) enum Summary {
    /// All of them, each with its receivers. Most prefixes have none.
    Complete { filters: Vec<(Box<str>, Matches)>, bytes: usize },
    /// They are too large to copy, so the owner must be asked for each topic.
    TooLarge,
}

#[derive(Debug)]
struct CachedSummary {
    /// The summary is valid only as long as its tenant's area has this epoch.
    epoch: u64,
    summary: Summary,
}

/// Summaries by prefix, in two generations. When the young one is full, it replaces the old one. A summary that is
/// used returns to the young one, so the prefixes of single devices never displace a prefix that many topics share.
#[derive(Debug, Default)]
pub(super) struct Summaries {
    young: HashMap<TenantKey, CachedSummary>,
    /// The size of all that entered `young`, including what was removed since.
    young_bytes: usize,
    old: HashMap<TenantKey, CachedSummary>,
}

impl Summaries {
    pub(super) fn find(&mut self, prefix: TenantKeyRef<'_>, epoch: u64) -> Option<&Summary> {
        if let Some((prefix, entry)) = self.old.remove_entry(&prefix) {
            self.insert(prefix, entry.epoch, entry.summary);
        }
        self.young.get(&prefix).filter(|entry| entry.epoch == epoch).map(|entry| &entry.summary)
    }

    pub(super) fn insert(&mut self, prefix: TenantKey, epoch: u64, summary: Summary) {
        let filters_bytes = if let Summary::Complete { bytes, .. } = summary { bytes } else { 0 };
        let bytes = ENTRY_BYTES + prefix.name.len() + filters_bytes;
        if self.young_bytes + bytes > SUMMARIES_BYTES_MAX / 2 {
            self.old = core::mem::take(&mut self.young);
            self.young_bytes = 0;
        }
        self.young_bytes += bytes;
        self.old.remove(&prefix);
        self.young.insert(prefix, CachedSummary { epoch, summary });
    }

    pub(super) fn remove(&mut self, prefix: TenantKeyRef<'_>) {
        self.young.remove(&prefix);
        self.old.remove(&prefix);
    }

    pub(super) fn is_empty(&self) -> bool {
        self.young.is_empty() && self.old.is_empty()
    }
}
