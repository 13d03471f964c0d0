//! What the log's threads and ports share, and how the threads sleep.

use super::batch::{WalEntry, index_of};
use super::config::WalConfig;
use super::files::LogFiles;
use super::metrics::WalMetrics;
use super::port::{Mailbox, WalEvent};
use super::reader::ReadRequest;
use super::space::Space;
use crate::fatal::{Fatal, panic_message};
use crate::parker::Parker;
use crossbeam_queue::SegQueue;
use protobuf::well_known_types::BytesValue;
use raft_engine::{Engine, MessageExt};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};

/// How the engine finds the index of an entry that it reads.
#[derive(Clone, Copy, Debug)]
pub(super) struct Framing;

impl MessageExt for Framing {
    type Entry = BytesValue;

    fn index(entry: &BytesValue) -> u64 {
        index_of(entry)
    }
}

/// The engine on our files.
pub(super) type Log = Engine<LogFiles>;

/// One per log: what its threads and its ports have in common.
pub(super) struct Shared {
    pub(super) config: WalConfig,
    pub(super) metrics: Arc<WalMetrics>,
    pub(super) writer: Parker,
    pub(super) reader: Parker,
    pub(super) purger: Parker,
    pub(super) manifest: Parker,
    /// Bounded by the ports' own limits.
    pub(super) reads: SegQueue<ReadRequest>,
    /// Locked when a port is added, and by the writer once per turn; never on a shard's data path.
    mailboxes: Mutex<Vec<Arc<Mailbox>>>,
    /// The free bytes above the reserve, as the writer has last seen them.
    pub(super) spare_bytes: AtomicU64,
    short: AtomicBool,
    open: AtomicBool,
    stopping: AtomicBool,
    closing: AtomicBool,
    dead: AtomicBool,
    fatal: Fatal,
}

impl Shared {
    pub(super) fn new(config: WalConfig, fatal: Fatal) -> Self {
        Self {
            config,
            metrics: Arc::default(),
            writer: Parker::default(),
            reader: Parker::default(),
            purger: Parker::default(),
            manifest: Parker::default(),
            reads: SegQueue::new(),
            mailboxes: Mutex::default(),
            spare_bytes: AtomicU64::new(u64::MAX),
            short: AtomicBool::new(false),
            open: AtomicBool::new(false),
            stopping: AtomicBool::new(false),
            closing: AtomicBool::new(false),
            dead: AtomicBool::new(false),
            fatal,
        }
    }

    pub(super) fn add_mailbox(&self, mailbox: Arc<Mailbox>) {
        self.mailboxes.lock().unwrap_or_else(PoisonError::into_inner).push(mailbox);
    }

    /// Copies the current mailboxes to `out`. Removes those of closed ports once they are empty.
    pub(super) fn mailboxes(&self, out: &mut Vec<Arc<Mailbox>>) {
        let mut mailboxes = self.mailboxes.lock().unwrap_or_else(PoisonError::into_inner);
        mailboxes.retain(|mailbox| !mailbox.closed.load(Ordering::Acquire) || !mailbox.submitted.is_empty());
        out.clear();
        out.extend(mailboxes.iter().cloned());
    }

    /// Sends an event to every port.
    pub(super) fn notify_all(&self, event: &WalEvent) {
        let mut mailboxes = Vec::new();
        self.mailboxes(&mut mailboxes);
        mailboxes.iter().for_each(|mailbox| mailbox.notify(event.clone()));
    }

    #[inline]
    pub(super) fn space(&self) -> Space {
        if self.short.load(Ordering::Relaxed) { Space::Short } else { Space::Ample }
    }

    /// Notifies the ports if the state has changed.
    pub(super) fn set_space(&self, space: Space) {
        let short = space == Space::Short;
        if self.short.swap(short, Ordering::Relaxed) != short {
            self.notify_all(&WalEvent::SpaceChanged(space));
        }
    }

    /// Marks the engine as open. From now on the writer owns the append files, and the purger the rewrite files.
    pub(super) fn set_open(&self) {
        self.open.store(true, Ordering::Release);
    }

    pub(super) fn is_open(&self) -> bool {
        self.open.load(Ordering::Acquire)
    }

    pub(super) fn is_dead(&self) -> bool {
        self.dead.load(Ordering::Acquire)
    }

    pub(super) fn is_stopping(&self) -> bool {
        self.stopping.load(Ordering::Acquire)
    }

    /// Asks the threads to finish what is queued and end.
    pub(super) fn stop(&self) {
        self.stopping.store(true, Ordering::Release);
        // A thread that is about to sleep checks the flag first, so none misses it.
        [&self.writer, &self.reader, &self.purger, &self.manifest].into_iter().for_each(Parker::ring);
    }

    /// The threads have ended, and the engine is about to close its files.
    pub(super) fn set_closing(&self) {
        self.closing.store(true, Ordering::Release);
    }

    pub(super) fn is_closing(&self) -> bool {
        self.closing.load(Ordering::Acquire)
    }

    /// The log cannot be trusted any more.
    pub(super) fn die(&self, reason: &str) {
        if !self.dead.swap(true, Ordering::AcqRel) {
            (self.fatal)(reason);
        }
    }

    /// Nothing more is written; what was reported durable is sound.
    pub(super) fn abandon(&self) {
        self.dead.store(true, Ordering::Release);
    }

    /// Runs engine code that panics when the device fails. After a panic, calls the fatal hook and returns `None`.
    pub(super) fn guarded<T>(&self, log: &Log, doing: &str, run: impl FnOnce(&Log) -> T) -> Option<T> {
        match catch_unwind(AssertUnwindSafe(|| run(log))) {
            Ok(value) => Some(value),
            Err(panic) => {
                self.die(&format!("write-ahead log: {doing} failed: {}", panic_message(&*panic)));
                None
            }
        }
    }
}

/// Entries as read; their indexes must follow each other from `from` on.
pub(super) fn checked(stored: Vec<BytesValue>, from: u64) -> Result<Vec<WalEntry>, String> {
    let check = |(message, index): (BytesValue, u64)| {
        let entry = WalEntry::from_stored(message).map_err(str::to_owned)?;
        let found = entry.index();
        if found == index { Ok(entry) } else { Err(format!("entry {found} where {index} belongs")) }
    };
    stored.into_iter().zip(from..).map(check).collect()
}
