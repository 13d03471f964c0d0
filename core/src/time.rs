//! Time as data: machines are given `now`, they never ask for it.

use core::fmt;
use core::num::NonZeroU64;
use core::ops::{Add, Sub};
use core::time::Duration;

/// Microseconds since the Unix epoch, read once at startup and then advanced by the monotonic clock. It never
/// decreases, and wall-clock steps do not affect it. All timeouts use it. It is valid only within this process: stored
/// and external times must be converted with [`Calendar`].
#[derive(Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct Instant(
    /// One more than the microseconds, so that an optional instant takes 8 bytes too.
    NonZeroU64,
);

impl Instant {
    /// The end of time: `u64::MAX` microseconds. Sums saturate at it.
    pub const NEVER: Self = Self(NonZeroU64::MAX);

    /// From microseconds since the Unix epoch.
    pub const fn from_micros(micros: u64) -> Self {
        Self(NonZeroU64::MIN.saturating_add(micros))
    }

    /// Microseconds since the Unix epoch.
    pub const fn as_micros(self) -> u64 {
        match self.0.get() {
            u64::MAX => u64::MAX,
            stored => stored - 1,
        }
    }

    /// Whole seconds since the Unix epoch, as JWT `exp` counts them.
    pub const fn as_unix_secs(self) -> u64 {
        self.as_micros() / 1_000_000
    }

    /// Time from `earlier` to `self`, zero if `earlier` is later.
    #[inline]
    pub const fn since(self, earlier: Self) -> Duration {
        Duration::from_micros(self.as_micros().saturating_sub(earlier.as_micros()))
    }

    /// The first multiple of `period` after this moment. Timers that use it fire together, whenever they were set.
    ///
    /// # Panics
    /// If `period` is less than a microsecond.
    #[must_use]
    #[inline]
    pub fn next_tick(self, period: Duration) -> Self {
        Self::from_micros(self.as_micros() - self.as_micros() % micros_of(period)) + period
    }
}

impl Default for Instant {
    fn default() -> Self {
        Self::from_micros(0)
    }
}

impl fmt::Debug for Instant {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Instant").field(&self.as_micros()).finish()
    }
}

impl Add<Duration> for Instant {
    type Output = Self;

    #[inline]
    fn add(self, rhs: Duration) -> Self {
        Self(self.0.saturating_add(micros_of(rhs)))
    }
}

impl Sub<Duration> for Instant {
    type Output = Self;

    #[inline]
    fn sub(self, rhs: Duration) -> Self {
        Self::from_micros(self.as_micros().saturating_sub(micros_of(rhs)))
    }
}

/// Saturates. It avoids the 128 bits of [`Duration::as_micros`].
#[inline]
const fn micros_of(time: Duration) -> u64 {
    time.as_secs().saturating_mul(1_000_000).saturating_add(time.subsec_micros() as u64)
}

/// The offset between the wall clock and this process's [`Instant`]s. The driver polls the wall clock, and notifies the
/// state machines when the offset changes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Default)]
pub struct Calendar {
    /// The clock by which dates are written.
    ahead_us: i64,
    /// The clock by which dates are read. It is never the later one.
    read_ahead_us: i64,
}

impl Calendar {
    /// A wall clock that is `ahead_us` microseconds ahead of this process's instants, or behind if negative.
    pub const fn ahead_by(ahead_us: i64) -> Self {
        Self::between(ahead_us, ahead_us)
    }

    /// Two wall clocks, of which either may be right. Dates are read by the earlier one and written by the later one,
    /// so nothing expires too soon.
    pub const fn between(earlier_us: i64, later_us: i64) -> Self {
        Self { ahead_us: later_us, read_ahead_us: earlier_us }
    }

    /// The most that one of its clocks differs from the same of `other`, in microseconds.
    pub fn distance_us(self, other: Self) -> u64 {
        self.ahead_us.abs_diff(other.ahead_us).max(self.read_ahead_us.abs_diff(other.read_ahead_us))
    }

    /// See [`Self::ahead_by`].
    pub const fn ahead_us(self) -> i64 {
        self.ahead_us
    }

    /// The same for the clock by which dates are read.
    pub const fn read_ahead_us(self) -> i64 {
        self.read_ahead_us
    }

    /// Converts an instant of this process to wall-clock time.
    #[must_use]
    pub const fn date(self, at: Instant) -> Instant {
        Instant::from_micros(at.as_micros().saturating_add_signed(self.ahead_us))
    }

    /// Converts wall-clock time to an instant of this process.
    #[must_use]
    pub const fn moment(self, date: Instant) -> Instant {
        match date.as_micros() {
            u64::MAX => Instant::NEVER,
            micros => Instant::from_micros(micros.saturating_add_signed(self.read_ahead_us.saturating_neg())),
        }
    }

    /// How much sooner it takes dates to come than `before` does. Zero if it takes them to come later.
    pub fn gain_over(self, before: Self) -> Duration {
        Duration::from_micros(self.read_ahead_us.saturating_sub(before.read_ahead_us).try_into().unwrap_or(0))
    }

    /// The instant of the date that `before` has read as `at`.
    #[must_use]
    pub const fn reread(self, before: Self, at: Instant) -> Instant {
        self.moment(Self::ahead_by(before.read_ahead_us).date(at))
    }
}

/// The earlier of two optional deadlines. Avoid `flatten().min()` over an array: it compiles to kilobytes of vector
/// code, and costs a tenth of a busy broker's CPU time.
#[inline]
pub fn earlier(one: Option<Instant>, other: Option<Instant>) -> Option<Instant> {
    // `None` wraps around to the highest number. So a chain of calls needs no branch.
    let rank = |at: Option<Instant>| at.map_or(0, |at| at.0.get()).wrapping_sub(1);
    NonZeroU64::new(rank(one).min(rank(other)).wrapping_add(1)).map(Instant)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_instant_keeps_its_microseconds_and_their_order_up_to_both_ends() {
        let all = [0, 1, 1_700_000_000_000_000, u64::MAX - 2, u64::MAX];
        assert_eq!(all.map(|micros| Instant::from_micros(micros).as_micros()), all);
        assert!(all.map(Instant::from_micros).is_sorted_by(|one, next| one < next));
        assert_eq!(Instant::from_micros(5) - Duration::from_secs(1), Instant::default());
        assert_eq!(Instant::from_micros(5) + Duration::MAX, Instant::NEVER);
        assert_eq!(size_of::<Option<Instant>>(), 8);
    }

    #[test]
    fn any_deadline_is_earlier_than_none() {
        let all = [Some(Instant::default()), Some(Instant::from_micros(1)), Some(Instant::NEVER), None];
        for (at, &first) in all.iter().enumerate() {
            assert!(all[at..].iter().all(|&later| [earlier(first, later), earlier(later, first)] == [first; 2]));
        }
    }

    #[test]
    fn between_two_clocks_nothing_expires_too_soon_whichever_is_right() {
        let (at, doubtful) = (Instant::from_micros(1_000), Calendar::between(-100, 200));
        for right in [-100, 200].map(Calendar::ahead_by) {
            assert!(right.moment(doubtful.date(at)) >= at && doubtful.moment(right.date(at)) >= at);
            assert_eq!(right.reread(doubtful, doubtful.moment(right.date(at))), at);
        }
    }

    #[test]
    fn a_date_is_found_again_whichever_way_the_clock_was_set() {
        let now = Instant::from_micros(1_000_000);
        for ahead_us in [0, 7_200_000_000, -999_999] {
            let calendar = Calendar::ahead_by(ahead_us);
            assert_eq!(calendar.date(now).as_micros() as i64, 1_000_000 + ahead_us);
            assert_eq!(calendar.moment(calendar.date(now)), now);
        }
    }

    #[test]
    fn what_is_past_stays_past_and_never_stays_never() {
        let set_back = Calendar::ahead_by(-5_000_000);
        assert_eq!(set_back.date(Instant::from_micros(1)), Instant::from_micros(0));
        let never = Instant::from_micros(u64::MAX);
        assert_eq!(Calendar::ahead_by(5).moment(never), never);
        assert_eq!(Calendar::ahead_by(5).moment(Instant::from_micros(1)), Instant::from_micros(0));
    }
}
