//! Reads of records that a machine's owner requests while this node leads.

use super::shard::Host;
use crate::kv::{KvError, Page, Pair, Scan};
use bifro_core::ids::RangeId;
use std::collections::{HashMap, VecDeque};

/// The maximum number of concurrent base reads per shard. Further reads wait. Reads served from memory do not count.
const READS_MAX: usize = 64;

/// The answer to [`Host::read`].
#[derive(Debug)]
pub struct ReadDone {
    /// The range.
    pub range: RangeId,
    /// The token of the request.
    pub token: u64,
    /// The records.
    pub pairs: Vec<Pair>,
}

struct Wanted {
    range: RangeId,
    token: u64,
    scan: Scan,
}

/// The owner's reads on one shard.
#[derive(Default)]
pub(super) struct Reads {
    waiting: VecDeque<Wanted>,
    /// Reads in progress, by request. `None` if the leadership has ended since.
    in_flight: HashMap<u64, Option<(RangeId, u64)>>,
    done: Vec<ReadDone>,
}

impl Reads {
    /// Cancels the reads of a range whose leadership has ended.
    pub(super) fn forget(&mut self, range: RangeId) {
        self.waiting.retain(|wanted| wanted.range != range);
        self.done.retain(|done| done.range != range);
        for of in self.in_flight.values_mut().filter(|of| of.is_some_and(|(of, _)| of == range)) {
            *of = None;
        }
    }
}

impl Host {
    /// Requests applied records of a range that this node leads. [`Host::take_reads`] returns the result, unless the
    /// leadership ends first. A read error in the base ends the process.
    pub fn read(&mut self, range: RangeId, token: u64, scan: Scan) {
        self.reads.waiting.push_back(Wanted { range, token, scan });
        self.drive_reads();
    }

    /// Takes the completed results of [`Host::read`].
    pub fn take_reads(&mut self) -> Vec<ReadDone> {
        std::mem::take(&mut self.reads.done)
    }

    fn drive_reads(&mut self) {
        while self.reads.in_flight.len() < READS_MAX {
            let Some(Wanted { range: id, token, scan }) = self.reads.waiting.pop_front() else { return };
            let Some(range) = self.ranges.get_mut(&id) else { continue };
            if range.space.is_all_hot() {
                let pairs = range.space.scan_buffer(&scan).pairs;
                self.reads.done.push(ReadDone { range: id, token, pairs });
                continue;
            }
            self.last_request += 1;
            if range.space.scan(self.last_request, scan.clone()) {
                self.reads.in_flight.insert(self.last_request, Some((id, token)));
            } else {
                // The range is at its limit of concurrent reads.
                return self.reads.waiting.push_front(Wanted { range: id, token, scan });
            }
        }
    }

    /// Whether a read of the base is one of the owner's.
    pub(super) fn is_owners_read(&self, request: u64) -> bool {
        self.reads.in_flight.contains_key(&request)
    }

    /// Handles the result of one of the owner's reads.
    pub(super) fn handle_owners_read(&mut self, request: u64, page: Result<Page, KvError>) {
        if let Some((range, token)) = self.reads.in_flight.remove(&request).flatten() {
            match page {
                Ok(Page { pairs, .. }) => self.reads.done.push(ReadDone { range, token, pairs }),
                Err(error) => self.fail(range, &error),
            }
        }
        self.drive_reads();
    }

    /// Ends the process because a range's records cannot be read.
    pub fn fail(&self, range: RangeId, error: &dyn std::error::Error) {
        (self.fatal)(&format!("{range} cannot be read: {error}"));
    }
}
