//! Reads of records that a machine's owner requests while this node leads.

use super::scanner::{Reader, Scanned, Scanner};
use crate::host::replica::Ranges;
use crate::kv::{KvError, Page, Pair, Priority, Scan};
use bifro_core::ids::RangeId;
use bifro_core::span::Span;
use std::collections::{HashMap, VecDeque};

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

/// The answer to a [`Read`].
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
pub(crate) struct Reads {
    /// By priority.
    waiting: [VecDeque<Wanted>; Priority::ALL.len()],
    running: [usize; Priority::ALL.len()],
    /// Reads in progress, by request.
    in_flight: HashMap<u64, Wanted>,
    pub(crate) done: Vec<ReadDone>,
    scanner: Scanner,
}

impl Reads {
    pub(crate) fn new() -> Self {
        let (waiting, running, in_flight, done) = Default::default();
        Self { waiting, running, in_flight, done, scanner: Scanner::new(Reader::Reads) }
    }

    pub(crate) fn begin(&mut self, range: RangeId, read: Read, ranges: &mut Ranges) {
        let priority = read.priority;
        self.waiting[priority as usize].push_back(Wanted { range, read, page: None });
        self.drive(priority, ranges);
    }

    /// Cancels the reads of a range whose leadership has ended. Their places are free at once, because a replica that
    /// is deleted gives no results.
    pub(crate) fn cancel(&mut self, range: RangeId, ranges: &mut Ranges) {
        self.waiting.iter_mut().for_each(|waiting| waiting.retain(|wanted| wanted.range != range));
        self.done.retain(|done| done.range != range);
        for (_, wanted) in self.in_flight.extract_if(|_, wanted| wanted.range == range) {
            self.running[wanted.read.priority as usize] -= 1;
        }
        Priority::ALL.into_iter().for_each(|priority| self.drive(priority, ranges));
    }

    /// Handles a completed read of the base. Returns its error, unless the read was cancelled.
    pub(crate) fn handle_page(
        &mut self,
        request: u64,
        page: Result<Page, KvError>,
        ranges: &mut Ranges,
    ) -> Result<(), KvError> {
        let Some(wanted) = self.in_flight.remove(&request) else { return Ok(()) };
        self.running[wanted.read.priority as usize] -= 1;
        self.finish(wanted, page?);
        Priority::ALL.into_iter().for_each(|priority| self.drive(priority, ranges));
        Ok(())
    }

    #[cfg(test)]
    pub(crate) fn in_flight(&self) -> usize {
        self.in_flight.len()
    }

    fn drive(&mut self, priority: Priority, ranges: &mut Ranges) {
        let lane = priority as usize;
        while self.running[lane] < READS_MAX[lane]
            && let Some(wanted) = self.waiting[lane].pop_front()
        {
            // The owner may ask before it has learned of a removal.
            let Some(range) = ranges.get_mut(&wanted.range) else { continue };
            let scans = wanted.read.spans.iter().map(|span| Scan::of(span.clone(), wanted.read.limits)).collect();
            match self.scanner.scan(&mut range.space, scans, priority) {
                Scanned::Now(page) => self.finish(wanted, page),
                Scanned::Later(request) => {
                    self.running[lane] += 1;
                    self.in_flight.insert(request, wanted);
                }
                Scanned::Busy => {
                    self.waiting[lane].push_front(wanted);
                    break;
                }
            }
        }
    }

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
