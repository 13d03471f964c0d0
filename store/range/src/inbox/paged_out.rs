//! What a queue knows of the messages that it has on disk only. Its size does not depend on their number.

use crate::limits::EXPIRY_SWEEP_PAUSE;
use crate::record::{Reader, Writer};
use alloc::vec::Vec;
use bifro_core::changes::RecordError;
use bifro_core::ids::InboxSeq;
use bifro_core::sparse::Empty;
use bifro_core::time::{Instant, earlier};

/// The expiry of a message that has none, in microseconds.
const NEVER: u64 = u64::MAX;

/// Bounds on the expiry times of consecutive messages.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Expiries {
    /// No message expires before this.
    pub(super) earliest: Option<Instant>,
    latest_us: u64,
    /// No message expires more than this before an older one. It is small if all have the same lifetime.
    disorder_us: u64,
}

impl Expiries {
    const NONE: Self = Self { earliest: None, latest_us: 0, disorder_us: 0 };

    pub(super) fn of(expiry_at: Option<Instant>) -> Self {
        Self { earliest: expiry_at, latest_us: expiry_at.map_or(NEVER, Instant::as_micros), disorder_us: 0 }
    }

    pub(super) fn followed_by(self, newer: Self) -> Self {
        let between = self.latest_us.saturating_sub(newer.earliest.map_or(NEVER, Instant::as_micros));
        Self {
            earliest: earlier(self.earliest, newer.earliest),
            latest_us: self.latest_us.max(newer.latest_us),
            disorder_us: self.disorder_us.max(newer.disorder_us).max(between),
        }
    }

    /// No message expires before this if it follows one that expires at `expiry_at`.
    pub(super) fn earliest_after(&self, expiry_at: Option<Instant>) -> Option<Instant> {
        let at = expiry_at.map_or(NEVER, Instant::as_micros).saturating_sub(self.disorder_us);
        self.earliest.filter(|_| at != NEVER).map(|earliest| earliest.max(Instant::from_micros(at)))
    }
}

/// A search for expired messages, page by page.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Sweep {
    /// The first expiry among the messages that it has kept, or that have come since it began.
    pub(super) earliest: Option<Instant>,
    pub(super) kept: u32,
}

/// The read in progress.
#[derive(Clone, Copy, Debug)]
pub(super) struct Fetch {
    pub(super) id: u64,
    pub(super) from: InboxSeq,
    /// Exclusive.
    pub(super) to: InboxSeq,
    /// `None` if the messages are paged in.
    pub(super) sweep: Option<Sweep>,
}

/// Invariant: the session's records in `from..to`, without `holes`, are the paged-out messages. All of them wait.
#[derive(Debug, Default)]
pub(super) struct PagedOut {
    pub(super) from: InboxSeq,
    pub(super) to: InboxSeq,
    pub(super) messages: usize,
    pub(super) bytes: u64,
    /// Messages from `from` on that have a record and stay in memory, because they may be in flight. Some may be
    /// deleted by now. Ascending.
    pub(super) holes: Vec<InboxSeq>,
    pub(super) expiries: Expiries,
    /// The earliest time for the next sweep.
    pub(super) rests_until: Instant,
    /// When the message at `from` was queued, in seconds of [`Instant`]; 0 if that is not known.
    pub(super) first_queued_s: u32,
    pub(super) fetch: Option<Fetch>,
    /// The [summary](super::summaries) does not have this state yet.
    pub(super) is_changed: bool,
}

impl Empty for PagedOut {
    const EMPTY: &Self = &Self {
        from: InboxSeq(0),
        to: InboxSeq(0),
        messages: 0,
        bytes: 0,
        holes: Vec::new(),
        expiries: Expiries::NONE,
        rests_until: Instant::from_micros(0),
        first_queued_s: 0,
        fetch: None,
        is_changed: false,
    };

    fn is_empty(&self) -> bool {
        self.messages == 0
    }
}

impl PagedOut {
    /// The first sequence number that may be paged out. `None` if no message is.
    #[inline]
    pub(super) fn first(&self) -> Option<InboxSeq> {
        (self.messages > 0).then_some(self.from)
    }

    /// Whether a record of the session is a paged-out message.
    pub(super) fn contains(&self, seq: InboxSeq) -> bool {
        (self.from..self.to).contains(&seq) && self.holes.binary_search(&seq).is_err()
    }

    /// Adds a message that is newer than the others.
    pub(super) fn push(&mut self, seq: InboxSeq, bytes: u64, expiry_at: Option<Instant>, queued_s: u32) {
        if self.messages == 0 {
            (self.from, self.first_queued_s) = (seq, queued_s);
        }
        (self.to, self.messages, self.bytes) = (InboxSeq(seq.0 + 1), self.messages + 1, self.bytes + bytes);
        self.expiries = self.expiries.followed_by(Expiries::of(expiry_at));
        if let Some(Fetch { sweep: Some(sweep), .. }) = &mut self.fetch {
            sweep.earliest = earlier(sweep.earliest, expiry_at);
        }
        self.is_changed = true;
    }

    /// Adds messages that are mostly older than the others.
    pub(super) fn join(&mut self, older: &Self) {
        if self.messages == 0 || older.from < self.from {
            self.first_queued_s = older.first_queued_s;
        }
        let mut expiries = older.expiries.followed_by(self.expiries);
        if older.to > self.from {
            expiries.disorder_us = expiries.disorder_us.max(self.expiries.followed_by(older.expiries).disorder_us);
        }
        (self.from, self.to) = (self.first().map_or(older.from, |from| from.min(older.from)), self.to.max(older.to));
        (self.messages, self.bytes) = (self.messages + older.messages, self.bytes + older.bytes);
        (self.expiries, self.is_changed) = (expiries, true);
    }

    /// Counts a message that is paged in or deleted.
    ///
    /// # Errors
    /// If the records have more than was counted.
    pub(super) fn take(&mut self, bytes: u64) -> Result<(), RecordError> {
        let left = self.messages.checked_sub(1).zip(self.bytes.checked_sub(bytes));
        (self.messages, self.bytes) = left.ok_or(RecordError::Value("size of a queue"))?;
        (self.first_queued_s, self.is_changed) = (0, true);
        Ok(())
    }

    /// When a message may have expired, and the queue has rested since its last sweep.
    pub(super) fn sweep_at(&self) -> Option<Instant> {
        self.expiries.earliest.map(|at| at.max(self.rests_until))
    }

    /// The more messages a sweep has read in vain, the longer the next one waits.
    pub(super) fn end_sweep(&mut self, now: Instant, Sweep { earliest, kept }: Sweep) {
        (self.expiries.earliest, self.rests_until, self.is_changed) = (earliest, now + EXPIRY_SWEEP_PAUSE * kept, true);
    }

    pub(super) fn write(&self, writer: &mut Writer<'_>) {
        [self.from.0, self.to.0, self.messages as u64, self.bytes].into_iter().for_each(|number| writer.u64(number));
        let Expiries { earliest, latest_us, disorder_us } = self.expiries;
        writer.maybe_instant(earliest);
        if earliest.is_some() {
            writer.maybe_instant((latest_us != NEVER).then(|| Instant::from_micros(latest_us)));
            writer.u64(disorder_us);
        }
        writer.count(self.holes.len());
        self.holes.iter().for_each(|hole| writer.u64(hole.0));
    }

    pub(super) fn read(value: &mut Reader<'_>) -> Result<Self, RecordError> {
        let (from, to, messages, bytes) = (InboxSeq(value.u64()?), InboxSeq(value.u64()?), value.u64()?, value.u64()?);
        let mut expiries = Expiries { earliest: value.maybe_instant()?, ..Expiries::of(None) };
        if expiries.earliest.is_some() {
            expiries.latest_us = value.maybe_instant()?.map_or(NEVER, Instant::as_micros);
            expiries.disorder_us = value.u64()?;
        }
        let holes = (0..value.count()?).map(|_| value.u64().map(InboxSeq)).collect::<Result<Vec<_>, _>>()?;
        if to.0.checked_sub(from.0).is_none_or(|room| room < messages) || !holes.is_sorted() {
            return Err(RecordError::Value("summary of a queue"));
        }
        Ok(Self { from, to, messages: messages as usize, bytes, holes, expiries, ..Self::default() })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn of_all(times: &[Option<Instant>]) -> Expiries {
        times.iter().fold(Expiries::NONE, |all, at| all.followed_by(Expiries::of(*at)))
    }

    #[test]
    fn one_lifetime_lets_a_sweep_stop_at_the_first_message_that_lasts() {
        let times = [10, 20, 19, 30].map(|at| Some(Instant::from_micros(at)));
        assert_eq!(of_all(&times).earliest_after(times[3]), Some(Instant::from_micros(29)));
    }

    proptest! {
        #[test]
        fn no_message_expires_before_the_bound_that_an_older_one_gives(
            times in prop::collection::vec(prop::option::of((1_u64..50).prop_map(Instant::from_micros)), 1..12),
            cut in 0_usize..12,
        ) {
            let (older, newer) = times.split_at(cut.min(times.len()));
            let all = of_all(older).followed_by(of_all(newer));
            for (at, time) in times.iter().enumerate() {
                let (bound, first) = (all.earliest_after(*time), times[at..].iter().flatten().min().copied());
                prop_assert_eq!(earlier(bound, first), bound);
            }
        }
    }
}
