//! Fault injection: one fault per process, at a write or sync that the seed picks.

use std::path::Path;
use std::time::{Duration, Instant};

/// The files whose calls trigger the fault.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum Target {
    /// All files.
    Any,
    /// The log's files.
    Append,
    /// The files to which the log's purge moves live data.
    Rewrite,
    /// The journal of the key-value base, which holds its checkpoints.
    Journal,
    /// Everything else of the base, and the blobs.
    Tables,
    /// Any file that the base's background thread writes in a flush or compaction.
    Worker,
}

impl Target {
    /// The targets of random faults. Rarely written files are listed twice.
    pub const ALL: [Self; 8] = [
        Self::Any,
        Self::Append,
        Self::Append,
        Self::Rewrite,
        Self::Rewrite,
        Self::Journal,
        Self::Journal,
        Self::Tables,
    ];

    pub(super) fn is(self, path: &Path) -> bool {
        let suffix = path.extension().and_then(|suffix| suffix.to_str()).unwrap_or_default();
        match self {
            Self::Any => true,
            Self::Append => suffix == "raftlog",
            Self::Rewrite => suffix == "rewrite",
            Self::Journal => suffix == "jnl",
            Self::Tables => !["raftlog", "rewrite", "jnl"].contains(&suffix) && !path.ends_with("WITNESS"),
            Self::Worker => std::thread::current().name() == Some("fjall:worker"),
        }
    }
}

/// The kind of fault.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fault {
    /// Nothing.
    None,
    /// The process dies, and any unsynced data may be lost.
    PowerCut,
    /// The process dies.
    Kill,
    /// The call fails with this error, and so do all on the target from then on.
    Broken(i32),
    /// For a while whatever needs room fails with this error.
    Full(i32, Duration),
    /// One call on the target fails with this error, and the count starts over. Syncs are spared. Calls that need no
    /// new blocks are not, as on a full copy-on-write file system.
    Flaky(i32),
}

/// One fault and its moment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Faults {
    /// The files whose calls count.
    pub target: Target,
    /// Whether syncs alone count.
    pub at_sync: bool,
    /// After how many calls.
    pub after: u64,
    /// The kind of fault.
    pub fault: Fault,
}

impl Faults {
    /// A healthy disk.
    pub const NONE: Self = Self { target: Target::Any, at_sync: false, after: 0, fault: Fault::None };
}

/// What a call is to do.
pub(super) enum Verdict {
    Go,
    Refuse(i32),
    Kill,
    PowerCut,
}

/// What is asked of the disk.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Call {
    /// Something that takes no room.
    Change,
    /// Something that takes room.
    Grow,
    Sync,
}

pub(super) struct Injector {
    faults: Faults,
    calls: u64,
    full_until: Option<Instant>,
}

impl Injector {
    pub(super) const fn new(faults: Faults) -> Self {
        Self { faults, calls: 0, full_until: None }
    }

    pub(super) fn judge(&mut self, path: &Path, call: Call) -> Verdict {
        let Faults { target, at_sync, after, fault } = self.faults;
        if target.is(path) && (!at_sync || call == Call::Sync) {
            self.calls += 1;
        }
        if self.calls < after {
            return Verdict::Go;
        }
        match fault {
            Fault::None => Verdict::Go,
            Fault::PowerCut => Verdict::PowerCut,
            Fault::Kill => Verdict::Kill,
            Fault::Broken(errno) if target.is(path) && (!at_sync || call == Call::Sync) => Verdict::Refuse(errno),
            Fault::Flaky(errno) if target.is(path) && call != Call::Sync => {
                self.calls = 0;
                Verdict::Refuse(errno)
            }
            Fault::Broken(_) | Fault::Flaky(_) => Verdict::Go,
            Fault::Full(errno, time) => {
                let until = *self.full_until.get_or_insert_with(|| Instant::now() + time);
                if call == Call::Grow && Instant::now() < until { Verdict::Refuse(errno) } else { Verdict::Go }
            }
        }
    }

    pub(super) const fn is_due(&self) -> bool {
        self.calls >= self.faults.after
    }

    pub(super) const fn trigger(&mut self) {
        self.calls = self.faults.after;
    }

    /// Whether `statvfs` shows a full disk. It does not show an exhausted quota.
    pub(super) fn is_seen_to_be_full(&self) -> bool {
        let is_full = self.full_until.is_some_and(|until| Instant::now() < until);
        is_full && matches!(self.faults.fault, Fault::Full(libc::ENOSPC, _))
    }
}
