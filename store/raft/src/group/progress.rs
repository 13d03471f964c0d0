//! The leader's view of one peer's replication progress.
//!
//! ```text
//!            Accepted                    Rejected, or silence
//!   Probe ───────────────► Stream ───────────────────────────► Probe
//!     │ ▲                    │
//!     │ │ failed             │ needed entries are compacted
//!     ▼ │                    ▼
//!   Snapshot ◄───────────────┘       Accepted at or after the log's start: Stream
//! ```

use crate::effect::FetchId;
use crate::message::Round;
use crate::types::{Index, SnapshotMeta};
use alloc::collections::VecDeque;
use bifro_core::time::Instant;
use core::time::Duration;

/// How the log is replicated to a peer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Mode {
    /// The match index is unknown, so one append is sent at a time. `asked` is true while it is in flight.
    Probe { asked: bool },
    /// Appends are pipelined without waiting for replies.
    Stream,
    /// The peer needs a snapshot.
    Snapshot(Phase),
}

/// The state of a snapshot for a peer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Phase {
    /// Not requested from the host yet. After a failure, the request waits until `not_before`.
    Wanted { not_before: Option<Instant> },
    /// The host is preparing the snapshot.
    Preparing,
    /// The offer is repeated until the peer has the snapshot.
    Offered(SnapshotMeta),
}

/// The part of a stream that goes at [the pace of the host](super::catch_up).
#[derive(Clone, Copy, Debug)]
pub(super) struct CatchUp {
    /// See [`super::Backlog::missed`].
    pub(super) missed: Index,
    /// The last piece has been sent.
    pub(super) is_ending: bool,
}

/// Whether entries are [withheld](crate::partners) from a peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Sparing {
    No,
    /// From its next entry up to this one.
    Through(Index),
    /// They leave as soon as the peer has room. Until this one has left, nothing is withheld again.
    Released(Index),
}

/// The replication state of one peer.
#[derive(Clone, Debug)]
pub(super) struct Progress {
    pub(super) mode: Mode,
    /// The last entry that the peer has acknowledged as durable.
    pub(super) matched: Index,
    /// The next entry to send.
    pub(super) next: Index,
    /// When the peer last replied.
    pub(super) last_contact: Instant,
    /// Its node was declared dead after that reply.
    pub(super) is_down: bool,
    /// The newest round it has answered.
    pub(super) acked: Round,
    /// The commit index last sent in an append.
    pub(super) commit_sent: Index,
    /// The commit index in the last heartbeat, and the first round that carried it.
    pub(super) heartbeat_commit: (Index, Round),
    /// The pending fetch of entries for this peer.
    pub(super) fetching: Option<FetchId>,
    /// The earliest time to retry a failed fetch.
    pub(super) fetch_after: Option<Instant>,
    /// Appends may have been lost, so an empty one must check the peer's position.
    pub(super) in_doubt: bool,
    /// The probe at `next` has been sent before, and may still be in flight.
    pub(super) is_probe_repeated: bool,
    /// Rejections from before this round are stale.
    pub(super) probe_round: Round,
    pub(super) catch_up: Option<CatchUp>,
    pub(super) sparing: Sparing,
    /// See [`super::Group::awaits`].
    pub(super) is_awaited: bool,
    /// Since when the appends in flight have waited without any progress.
    waits_since: Instant,
    inflight: Inflight,
}

impl Progress {
    /// A peer with unknown progress. Probing starts at `next`.
    pub(super) fn new(now: Instant, next: Index) -> Self {
        Self {
            mode: Mode::Probe { asked: false },
            matched: Index::ZERO,
            next,
            last_contact: now,
            is_down: false,
            acked: Round(0),
            commit_sent: Index::ZERO,
            heartbeat_commit: (Index::ZERO, Round(0)),
            fetching: None,
            fetch_after: None,
            in_doubt: false,
            is_probe_repeated: false,
            probe_round: Round(0),
            catch_up: None,
            sparing: Sparing::No,
            is_awaited: false,
            waits_since: now,
            inflight: Inflight::default(),
        }
    }

    /// Restarts probing after the match index.
    pub(super) fn probe(&mut self) {
        self.probe_from(self.matched.next());
    }

    /// Probes an earlier index after a rejection.
    ///
    /// This may lower `matched`, if the peer was removed and added again in the same term and a late acknowledgement
    /// came from its old replica. That is safe: those entries were committed before the peer was added again.
    pub(super) fn retreat_to(&mut self, next: Index) {
        self.matched = self.matched.min(next.previous());
        self.probe_from(next);
    }

    /// Starts to probe the entry before `next`.
    pub(super) fn probe_from(&mut self, next: Index) {
        self.mode = Mode::Probe { asked: false };
        self.next = next.max(self.matched.next());
        self.inflight = Inflight::default();
        self.in_doubt = false;
        self.is_probe_repeated = false;
        self.fetching = None;
        self.catch_up = None;
        self.sparing = Sparing::No;
    }

    pub(super) const fn is_spared(&self) -> bool {
        matches!(self.sparing, Sparing::Through(_))
    }

    /// Whether it streams, and is owed nothing of a log that ends at `last`. That is so for most peers in most turns.
    #[inline]
    pub(super) fn needs_nothing(&self, last: Index, members_since: Index) -> bool {
        let is_served = self.is_spared() || self.next > last;
        let is_informed = !self.in_doubt && self.commit_sent >= members_since;
        is_served && is_informed && matches!(self.mode, Mode::Stream) && self.catch_up.is_none()
    }

    pub(super) const fn is_behind(&self) -> bool {
        self.catch_up.is_some() || matches!(self.mode, Mode::Snapshot(_))
    }

    /// A change sends the pieces in flight again, because the next ones take another lane.
    pub(super) fn set_awaited(&mut self, is_awaited: bool) {
        let has_changed = self.is_awaited != is_awaited;
        self.is_awaited = is_awaited;
        if has_changed && let Some(catch_up) = &mut self.catch_up {
            catch_up.is_ending = false;
            (self.next, self.inflight) = (self.matched.next(), Inflight::default());
        }
    }

    pub(super) fn has_inflight(&self) -> bool {
        !self.inflight.messages.is_empty()
    }

    /// Whether appends are in flight, and none has been acknowledged for this long.
    pub(super) fn has_waited(&self, now: Instant, time: Duration) -> bool {
        self.has_inflight() && self.waits_since + time <= now
    }

    /// Whether the peer takes new entries as they come, and none has waited for `patience`.
    pub(super) fn keeps_up(&self, now: Instant, patience: Duration) -> bool {
        self.mode == Mode::Stream && self.catch_up.is_none() && !self.has_waited(now, patience)
    }

    /// A heartbeat has overtaken the appends in flight, or they are lost. For pieces the former is normal, so they are
    /// checked only once in each `patience`.
    pub(super) fn doubt(&mut self, now: Instant, patience: Duration) {
        if self.catch_up.is_none() || self.is_awaited {
            self.in_doubt = self.next > self.matched.next();
        } else if self.has_waited(now, patience) {
            (self.in_doubt, self.waits_since) = (true, now);
        }
    }

    /// Switches to snapshot mode.
    pub(super) fn need_snapshot(&mut self, not_before: Option<Instant>) {
        self.probe();
        self.mode = Mode::Snapshot(Phase::Wanted { not_before });
    }

    /// Records that entries up to `last` were sent.
    pub(super) fn note_sent(&mut self, now: Instant, last: Index, bytes: usize) {
        if !self.has_inflight() {
            self.waits_since = now;
        }
        self.next = last.next();
        self.inflight.messages.push_back((last, bytes));
        self.inflight.bytes += bytes;
    }

    /// Records an acknowledgement up to `matched`, and returns whether the match index has advanced. A peer that needs
    /// a snapshot still needs one if the log starts after `matched`.
    pub(super) fn note_accepted(&mut self, now: Instant, matched: Index, log_start: Index) -> bool {
        let has_advanced = matched > self.matched;
        if has_advanced {
            (self.matched, self.waits_since) = (matched, now);
        }
        match self.mode {
            Mode::Stream => {
                self.inflight.free_through(matched);
                self.next = self.next.max(self.matched.next());
            }
            Mode::Snapshot(ref phase) if self.matched < log_start => {
                if matches!(phase, Phase::Offered(meta) if meta.last.index <= matched) {
                    // The peer has the offered snapshot, but needs a newer one.
                    self.need_snapshot(None);
                } else {
                    self.next = self.next.max(self.matched.next());
                }
            }
            Mode::Probe { .. } | Mode::Snapshot(_) => {
                self.probe();
                self.mode = Mode::Stream;
            }
        }
        if self.next == self.matched.next() {
            self.in_doubt = false;
        }
        has_advanced
    }

    /// Whether the peer has acknowledged that all entries up to `last` are committed.
    pub(super) fn knows_committed(&self, last: Index) -> bool {
        self.mode == Mode::Stream
            && self.matched == last
            && self.heartbeat_commit.0 == last
            && self.acked >= self.heartbeat_commit.1
    }

    /// Whether the window is used up.
    pub(super) fn is_full(&self, messages_max: usize, bytes_max: usize) -> bool {
        self.inflight.messages.len() >= messages_max || self.inflight.bytes >= bytes_max
    }

    /// # Panics
    /// If an invariant does not hold.
    pub(super) fn validate(&self, last: Index) {
        assert!(self.matched < self.next, "what is confirmed is not sent again");
        assert!(self.next <= last.next(), "only what is in the log is sent");
        assert!(self.mode == Mode::Stream || self.inflight.messages.is_empty(), "only a stream is pipelined");
        assert!(self.mode == Mode::Stream || self.catch_up.is_none(), "only a stream has pieces");
        let bytes: usize = self.inflight.messages.iter().map(|(_, bytes)| bytes).sum();
        assert!(bytes == self.inflight.bytes, "the window's bytes add up");
    }
}

/// Appends in flight: last index and bytes of each.
#[derive(Clone, Debug, Default)]
struct Inflight {
    messages: VecDeque<(Index, usize)>,
    bytes: usize,
}

impl Inflight {
    fn free_through(&mut self, matched: Index) {
        while let Some((_, bytes)) = self.messages.pop_front_if(|(last, _)| *last <= matched) {
            self.bytes -= bytes;
        }
    }
}
