//! Finds all blobs that the replicas of a shard need: it reads their references, one page at a time.
//!
//! The replicas change meanwhile. But [pins](super::blobs) are dropped only when a marking begins, so each reference
//! that appears later is covered by its pin.

use super::Host;
use crate::blobs::Marks;
use crate::kv::{KvError, Page, Priority, Scan};
use bifro_core::blob::BlobId;
use bifro_core::changes::{reference_keys, referenced_blob};
use bifro_core::ids::RangeId;
use std::collections::BTreeSet;

/// Pairs and bytes of one read.
const PAGE: (usize, usize) = if cfg!(test) { (2, 1 << 20) } else { (1_024, 1 << 20) };

pub(super) struct Marking {
    /// The last one is being read.
    unread: Vec<RangeId>,
    /// Where its next page begins.
    from: Option<Vec<u8>>,
    /// The pending read of the base.
    request: Option<u64>,
    /// `None` if a range could not be read.
    referenced: Option<BTreeSet<BlobId>>,
}

impl Marking {
    fn add_page(&mut self, Page { pairs, next }: Page) {
        if let Some(referenced) = &mut self.referenced {
            referenced.extend(pairs.iter().filter_map(|(key, value)| referenced_blob(key, value)));
        }
        self.unread.pop_if(|_| next.is_none());
        (self.from, self.request) = (next, None);
    }

    pub(super) fn awaits(&self, request: u64) -> bool {
        self.request == Some(request)
    }

    /// The base has reported an error itself.
    pub(super) fn handle_read(&mut self, page: Result<Page, KvError>) {
        self.referenced.take_if(|_| page.is_err());
        self.add_page(page.unwrap_or_default());
    }
}

impl Host {
    /// Begins to collect the blobs that this shard needs. [`Self::continue_marking`] goes on.
    pub fn begin_marking(&mut self) {
        self.blobs.unpin(|id, index| match (self.ranges.get(&id), self.multi.group(id)) {
            // An entry may have been rejected or replaced, and then its index may never be reached.
            (Some(range), Some(group)) => {
                range.incoming.is_none() && index.min(group.last().index) <= range.applied_id().index
            }
            (Some(range), None) => index <= range.applied_id().index,
            (None, _) => true,
        });
        let unread = self.ranges.iter().map(|(id, _)| id).collect();
        self.marking = Some(Marking { unread, from: None, request: None, referenced: Some(BTreeSet::new()) });
    }

    /// Continues the marking, and returns its result at the end. That is `None` if a range could not be read.
    pub fn continue_marking(&mut self) -> Option<Option<Marks>> {
        let marking = self.marking.as_mut()?;
        while let Some(id) = marking.unread.last() {
            let Some(range) = self.ranges.get_mut(id) else {
                marking.add_page(Page::default());
                continue;
            };
            if marking.request.is_some() || range.is_being_replaced() {
                return None;
            }
            let first = Scan::of(reference_keys(), PAGE);
            let scan = Scan { from: marking.from.clone().unwrap_or(first.from), ..first };
            if !range.space.is_all_hot() {
                self.last_request += 1;
                // If too many reads are in progress, the end of one of them brings the next try.
                marking.request = range
                    .space
                    .scan(self.last_request, [scan].into(), Priority::Background)
                    .then_some(self.last_request);
                return None;
            }
            marking.add_page(range.space.scan_buffer(&[scan]));
        }
        Some(self.marking.take()?.referenced.map(|referenced| Marks { referenced, pinned: self.blobs.pinned() }))
    }
}
