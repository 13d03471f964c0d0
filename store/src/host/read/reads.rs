//! Reads of records that a machine's owner requests while this node leads.

use super::shard::Host;
use crate::kv::{KvError, Page, Pair, Priority, Scan};
use bifro_core::ids::RangeId;
use bifro_core::span::Span;
use std::collections::{HashMap, VecDeque};
use std::sync::Arc;

/// The maximum number of concurrent base reads per shard, by [`Priority`]. Further reads wait. Reads served from memory
/// do not count.
const READS_MAX: [usize; Priority::ALL.len()] = [64, 8, 4];

/// Takes the key and the value of a record, and adds the keys that it refers to.
pub type References = fn(&[u8], &[u8], &mut Vec<Span>);

/// What to read.
#[derive(Debug)]
pub struct Read {
    /// Comes back in [`ReadDone`].
    pub token: u64,
    /// The keys, in the order in which they are wanted.
    pub spans: Vec<Span>,
    /// Pairs and bytes at which the page ends.
    pub limits: (usize, usize),
    /// How soon it is needed.
    pub priority: Priority,
    /// If set, the records that the page refers to are read next, within the same limit of bytes.
    pub references: Option<References>,
}

impl Read {
    /// An urgent read of records that refer to nothing.
    pub const fn new(token: u64, spans: Vec<Span>, limits: (usize, usize)) -> Self {
        Self { token, spans, limits, priority: Priority::Urgent, references: None }
    }
}

/// The answer to [`Host::read`].
#[derive(Debug)]
pub struct ReadDone {
    /// The range.
    pub range: RangeId,
    /// The token of the request.
    pub token: u64,
    /// The records.
    pub page: Page,
    /// The first of those that they refer to.
    pub referenced: Vec<Pair>,
}

struct Wanted {
    range: RangeId,
    read: Read,
    /// Set while the records that it refers to are read.
    page: Option<Page>,
}

/// The owner's reads on one shard.
#[derive(Default)]
pub(super) struct Reads {
    /// By priority.
    waiting: [VecDeque<Wanted>; Priority::ALL.len()],
    running: [usize; Priority::ALL.len()],
    /// Reads in progress, by request.
    in_flight: HashMap<u64, Wanted>,
    done: Vec<ReadDone>,
}

impl Reads {
    /// Answers a read, or has it go on with the records that the page refers to.
    fn finish(&mut self, Wanted { range, mut read, page: first }: Wanted, page: Page) {
        read.spans.clear();
        if let Some(references) = read.references.take() {
            page.pairs.iter().for_each(|(key, value)| references(key, value, &mut read.spans));
        }
        if read.spans.is_empty() {
            let (page, referenced) = match first {
                Some(first) => (first, page.pairs),
                None => (page, Vec::new()),
            };
            return self.done.push(ReadDone { range, token: read.token, page, referenced });
        }
        read.limits.0 = usize::MAX;
        self.waiting[read.priority as usize].push_front(Wanted { range, read, page: Some(page) });
    }
}

impl Host {
    /// Requests applied records of a range that this node leads. [`Host::take_reads`] returns the result, unless the
    /// leadership ends first. A read error in the base ends the process.
    pub fn read(&mut self, range: RangeId, read: Read) {
        let priority = read.priority;
        self.reads.waiting[priority as usize].push_back(Wanted { range, read, page: None });
        self.drive_reads(priority);
    }

    /// Takes the completed results of [`Host::read`].
    pub fn take_reads(&mut self) -> Vec<ReadDone> {
        std::mem::take(&mut self.reads.done)
    }

    /// Whether [`Host::take_reads`] has any.
    pub fn has_reads(&self) -> bool {
        !self.reads.done.is_empty()
    }

    /// Cancels the reads of a range whose leadership has ended. Their places are free at once, because a replica that
    /// is deleted gives no results.
    pub(super) fn cancel_reads(&mut self, range: RangeId) {
        let Reads { waiting, running, in_flight, done } = &mut self.reads;
        waiting.iter_mut().for_each(|waiting| waiting.retain(|wanted| wanted.range != range));
        done.retain(|done| done.range != range);
        for (_, wanted) in in_flight.extract_if(|_, wanted| wanted.range == range) {
            running[wanted.read.priority as usize] -= 1;
        }
        Priority::ALL.into_iter().for_each(|priority| self.drive_reads(priority));
    }

    fn drive_reads(&mut self, priority: Priority) {
        let lane = priority as usize;
        while self.reads.running[lane] < READS_MAX[lane] {
            let Some(wanted) = self.reads.waiting[lane].pop_front() else { return };
            let Some(range) = self.ranges.get_mut(&wanted.range) else { continue };
            let Read { spans, limits, .. } = &wanted.read;
            let scans: Arc<[Scan]> = spans.iter().map(|span| Scan::of(span.clone(), *limits)).collect();
            if range.space.is_all_hot() {
                self.reads.finish(wanted, range.space.scan_buffer(&scans));
                continue;
            }
            self.last_request += 1;
            if !range.space.scan(self.last_request, scans, priority) {
                // The range is at its limit of concurrent reads.
                return self.reads.waiting[lane].push_front(wanted);
            }
            self.reads.running[lane] += 1;
            self.reads.in_flight.insert(self.last_request, wanted);
        }
    }

    /// Whether a read of the base is one of the owner's.
    pub(super) fn is_owners_read(&self, request: u64) -> bool {
        self.reads.in_flight.contains_key(&request)
    }

    /// Handles the result of one of the owner's reads.
    pub(super) fn handle_owners_read(&mut self, request: u64, page: Result<Page, KvError>) {
        let Some(wanted) = self.reads.in_flight.remove(&request) else { return };
        self.reads.running[wanted.read.priority as usize] -= 1;
        match page {
            Ok(page) => self.reads.finish(wanted, page),
            Err(error) => self.fail(wanted.range, &error),
        }
        Priority::ALL.into_iter().for_each(|priority| self.drive_reads(priority));
    }

    /// Ends the process because a range's records cannot be read.
    pub fn fail(&self, range: RangeId, error: &dyn std::error::Error) {
        (self.fatal)(&format!("{range} cannot be read: {error}"));
    }
}
