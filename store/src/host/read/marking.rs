//! Finds all blobs that the replicas of a shard need: it reads their references, one page at a time.
//!
//! The replicas change meanwhile. But [pins](ReplicaBlobs) are dropped only when a marking begins, so each reference
//! that appears later is covered by its pin.

use super::scanner::{Reader, Scanned, Scanner};
use crate::blobs::Marks;
use crate::host::replica::{Ranges, Replacement, ReplicaBlobs, Replicas};
use crate::kv::{KvError, Page, Priority, Scan};
use bifro_core::blob::BlobId;
use bifro_core::changes::{reference_keys, referenced_blob};
use bifro_core::ids::RangeId;
use std::collections::BTreeSet;

/// Pairs and bytes of one read.
const PAGE: (usize, usize) = if cfg!(test) { (2, 1 << 20) } else { (1_024, 1 << 20) };

/// A marking in progress.
struct Search {
    /// The last one is being read.
    unread: Vec<RangeId>,
    /// Where its next page begins.
    from: Option<Vec<u8>>,
    /// The pending read of the base.
    request: Option<u64>,
    /// `None` if a range could not be read.
    referenced: Option<BTreeSet<BlobId>>,
}

impl Search {
    fn add_page(&mut self, Page { pairs, next }: Page) {
        if let Some(referenced) = &mut self.referenced {
            referenced.extend(pairs.iter().filter_map(|(key, value)| referenced_blob(key, value)));
        }
        if next.is_none() {
            self.unread.pop();
        }
        (self.from, self.request) = (next, None);
    }
}

/// Runs one marking at a time.
pub(crate) struct Marking {
    search: Option<Search>,
    scanner: Scanner,
}

impl Marking {
    pub(crate) const fn new() -> Self {
        Self { search: None, scanner: Scanner::new(Reader::Marking) }
    }

    pub(crate) fn begin(&mut self, replicas: &Replicas, blobs: &mut ReplicaBlobs) {
        blobs.unpin(|id, index| match (replicas.ranges.get(&id), replicas.multi.group(id)) {
            // An entry may have been rejected or replaced, and then its index may never be reached.
            (Some(range), Some(group)) => {
                range.replacement == Replacement::None && index.min(group.last().index) <= range.applied_id().index
            }
            (Some(range), None) => index <= range.applied_id().index,
            (None, _) => true,
        });
        let unread = replicas.ranges.iter().map(|(id, _)| id).collect();
        self.search = Some(Search { unread, from: None, request: None, referenced: Some(BTreeSet::new()) });
    }

    /// Reads on, and returns the result at the end. That is `None` if a range could not be read.
    pub(crate) fn drive(&mut self, ranges: &mut Ranges, blobs: &mut ReplicaBlobs) -> Option<Option<Marks>> {
        let search = self.search.as_mut()?;
        while let Some(id) = search.unread.last() {
            let Some(range) = ranges.get_mut(id) else {
                search.add_page(Page::default());
                continue;
            };
            if search.request.is_some() || range.replacement == Replacement::Running {
                return None;
            }
            let first = Scan::of(reference_keys(), PAGE);
            let scan = Scan { from: search.from.clone().unwrap_or(first.from), ..first };
            match self.scanner.scan(&mut range.space, [scan].into(), Priority::Background) {
                Scanned::Now(page) => search.add_page(page),
                Scanned::Later(request) => search.request = Some(request),
                Scanned::Busy => return None,
            }
        }
        let referenced = self.search.take()?.referenced;
        Some(referenced.map(|referenced| Marks { referenced, pinned: blobs.pinned() }))
    }

    /// Handles a completed read of the base. The base has reported an error itself.
    pub(crate) fn handle_page(&mut self, request: u64, page: Result<Page, KvError>) {
        let Some(search) = self.search.as_mut().filter(|search| search.request == Some(request)) else { return };
        if page.is_err() {
            search.referenced = None;
        }
        search.add_page(page.unwrap_or_default());
    }
}
