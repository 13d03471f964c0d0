//! Begins a scan of a space, and finds out whose scan the engine has completed.

use crate::kv::{KvSpace, Page, Priority, Scan};
use std::sync::Arc;

/// Who reads.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Reader {
    Loads,
    Standbys,
    Reads,
    Marking,
}

impl Reader {
    const ALL: [Self; 4] = [Self::Loads, Self::Standbys, Self::Reads, Self::Marking];

    /// Who has made a request.
    pub(crate) const fn of(request: u64) -> Self {
        Self::ALL[request as usize % Self::ALL.len()]
    }
}

/// How a scan has begun.
pub(super) enum Scanned {
    /// The write buffer has had all records.
    Now(Page),
    /// The engine will answer this request.
    Later(u64),
    /// The space has too many reads in progress. The end of one brings a turn, in which to try again.
    Busy,
}

/// Numbers the requests of one reader. They are never reused, so a late answer cannot reach a newer replica.
pub(super) struct Scanner {
    last_request: u64,
}

impl Scanner {
    pub(super) const fn new(reader: Reader) -> Self {
        Self { last_request: reader as u64 }
    }

    pub(super) fn scan(&mut self, space: &mut KvSpace, scans: Arc<[Scan]>, priority: Priority) -> Scanned {
        if space.is_all_hot() {
            return Scanned::Now(space.scan_buffer(&scans));
        }
        self.last_request += Reader::ALL.len() as u64;
        let has_begun = space.scan(self.last_request, scans, priority);
        if has_begun { Scanned::Later(self.last_request) } else { Scanned::Busy }
    }
}
