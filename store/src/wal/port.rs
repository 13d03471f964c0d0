//! A shard's handle to the log. Owned by one shard; no call blocks.

use super::batch::{GroupId, WalBatch, WalEntry};
use super::error::WalError;
use super::reader::ReadRequest;
use super::shared::Shared;
use super::space::Space;
use crate::fatal::Wake;
use crossbeam_queue::{ArrayQueue, SegQueue};
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};

/// Numbers the batches of one port, from 1 on.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Token(pub u64);

/// An event from the log to a shard.
#[derive(Clone, Debug, PartialEq)]
pub enum WalEvent {
    /// All batches of this port up to the token are durable, except for what [`WalEvent::Refused`] said before.
    Durable {
        /// The last of them.
        token: Token,
    },
    /// An append was not written; the log of the group is as it was before. Everything else in its batch was written.
    /// Appends of the group that would leave a hole are refused likewise, until one begins at `from` or below.
    Refused {
        /// The group.
        group: GroupId,
        /// First index of the append.
        from: u64,
        /// The cause.
        error: WalError,
    },
    /// Answers [`WalPort::read`].
    Entries {
        /// The caller's request id.
        request: u64,
        /// The beginning of the range asked for: at least one entry, and as many as fit the byte limit.
        result: Result<Vec<WalEntry>, WalError>,
    },
    /// The group's old entries block the purge: checkpoint and compact it. Sent to every port in every purge round.
    Pinned {
        /// The group.
        group: GroupId,
    },
    /// The log has started or stopped accepting new proposals.
    SpaceChanged(Space),
}

/// What a port and the log's threads share.
pub(super) struct Mailbox {
    /// Towards the writer.
    pub(super) submitted: ArrayQueue<(Token, WalBatch)>,
    /// Bytes in `submitted`.
    pub(super) submitted_bytes: AtomicUsize,
    /// The last durable token. Stored after the refusals it covers are in `events`.
    pub(super) durable: AtomicU64,
    /// The last durable token the shard was woken for; the writer's own.
    pub(super) announced: AtomicU64,
    /// Towards the shard. Bounded by what the shard itself has outstanding (refusals by its queue, entries by its
    /// reads), by the number of groups per purge round, and by the changes of space, ten a second at most.
    pub(super) events: SegQueue<WalEvent>,
    pub(super) wake: Wake,
    /// Nobody waits for what is in `submitted`.
    pub(super) is_relaxed: AtomicBool,
    /// The port is gone.
    pub(super) closed: AtomicBool,
}

impl Mailbox {
    fn new(batches: usize, wake: Wake) -> Self {
        Self {
            submitted: ArrayQueue::new(batches),
            submitted_bytes: AtomicUsize::new(0),
            durable: AtomicU64::new(0),
            announced: AtomicU64::new(0),
            events: SegQueue::new(),
            wake,
            is_relaxed: AtomicBool::new(false),
            closed: AtomicBool::new(false),
        }
    }

    /// Sends the shard an event and wakes it.
    pub(super) fn notify(&self, event: WalEvent) {
        if !self.closed.load(Ordering::Relaxed) {
            self.events.push(event);
            (self.wake)();
        }
    }
}

/// A batch that is being written.
pub(super) struct Taken {
    pub(super) mailbox: Arc<Mailbox>,
    pub(super) token: Token,
    pub(super) batch: WalBatch,
}

/// A shard's handle of the log.
pub struct WalPort {
    shared: Arc<Shared>,
    mailbox: Arc<Mailbox>,
    submitted: Token,
    durable: Token,
    reads: usize,
}

impl WalPort {
    pub(super) fn new(shared: Arc<Shared>, wake: Wake) -> Self {
        let mailbox = Arc::new(Mailbox::new(shared.config.queue_batches, wake));
        shared.add_mailbox(mailbox.clone());
        Self { shared, mailbox, submitted: Token(0), durable: Token(0), reads: 0 }
    }

    /// Hands over a batch. Batches of a port are written in order.
    ///
    /// # Errors
    /// The batch itself, if the queue's limit of batches or bytes is reached or the log has failed: keep it, stop
    /// proposing, and try again after the next [`WalEvent::Durable`].
    pub fn submit(&mut self, batch: WalBatch) -> Result<Token, WalBatch> {
        let queued = self.mailbox.submitted_bytes.load(Ordering::Relaxed);
        let over = queued > 0 && queued + batch.bytes() > self.shared.config.queue_bytes;
        if over || self.shared.is_dead() {
            return Err(batch);
        }
        let (token, bytes) = (Token(self.submitted.0 + 1), batch.bytes());
        // Counted first: the writer subtracts as soon as it sees the batch.
        self.mailbox.submitted_bytes.fetch_add(bytes, Ordering::Relaxed);
        if let Err((_, batch)) = self.mailbox.submitted.push((token, batch)) {
            self.mailbox.submitted_bytes.fetch_sub(bytes, Ordering::Relaxed);
            return Err(batch);
        }
        self.submitted = token;
        self.shared.writer.ring();
        Ok(token)
    }

    /// Until [`Self::hurry`], the writer may delay this port's batches a little, so that other ports share the sync.
    pub fn relax(&self) {
        self.mailbox.is_relaxed.store(true, Ordering::Relaxed);
    }

    /// Whether [`Self::relax`] is in effect.
    #[inline]
    pub fn is_relaxed(&self) -> bool {
        self.mailbox.is_relaxed.load(Ordering::Relaxed)
    }

    /// Ends [`Self::relax`], also for the batches that are queued.
    #[inline]
    pub fn hurry(&self) {
        if self.is_relaxed() {
            self.mailbox.is_relaxed.store(false, Ordering::Relaxed);
            self.shared.writer.ring();
        }
    }

    /// Asks for entries `range` of a group, as many as fit `bytes_max` but at least one. False if too many reads are
    /// outstanding. What is still queued for writing is not found; the owner has it in memory.
    pub fn read(&mut self, request: u64, group: GroupId, range: Range<u64>, bytes_max: usize) -> bool {
        if self.reads >= self.shared.config.reads_max || self.shared.is_dead() {
            return false;
        }
        self.reads += 1;
        self.shared.reads.push(ReadRequest { mailbox: self.mailbox.clone(), request, group, range, bytes_max });
        self.shared.reader.ring();
        true
    }

    /// Appends what has happened to `out`; at most one [`WalEvent::Durable`], the last.
    pub fn poll(&mut self, out: &mut Vec<WalEvent>) {
        // Read before the events: the refusals that the token covers are then among them.
        let durable = Token(self.mailbox.durable.load(Ordering::Acquire));
        while let Some(event) = self.mailbox.events.pop() {
            if matches!(event, WalEvent::Entries { .. }) {
                self.reads -= 1;
            }
            out.push(event);
        }
        if durable > self.durable {
            self.durable = durable;
            out.push(WalEvent::Durable { token: durable });
        }
    }

    /// Whether [`Self::poll`] would find nothing. Call it after announcing a park and before parking.
    #[inline]
    pub fn is_quiet(&self) -> bool {
        self.mailbox.events.is_empty() && self.mailbox.durable.load(Ordering::Acquire) == self.durable.0
    }

    /// Whether new proposals are accepted. Costs one atomic load.
    #[inline]
    pub fn space(&self) -> Space {
        self.shared.space()
    }

    /// The free bytes above the reserve. `None` while there are at least as many as the reserve itself.
    #[inline]
    pub fn spare_bytes(&self) -> Option<u64> {
        let spare = self.shared.spare_bytes.load(Ordering::Relaxed);
        (spare < self.shared.config.reserve_bytes || self.space() == Space::Short).then_some(spare)
    }

    /// The last token given out.
    pub fn submitted(&self) -> Token {
        self.submitted
    }

    /// The last token reported durable.
    pub fn durable(&self) -> Token {
        self.durable
    }
}

impl Drop for WalPort {
    fn drop(&mut self) {
        self.mailbox.closed.store(true, Ordering::Release);
    }
}
