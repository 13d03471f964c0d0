//! Bandwidth limits of one connection (BifroMQ's InBoundBandWidth and OutBoundBandWidth) as two token buckets of one
//! second.
//!
//! Input is received in small parts, and reading pauses while they have left a debt. So the rest waits in the socket.
//!
//! Output leaves in [parts](super::parts), as its tokens are earned. Answers, the rest of a packet that a PINGRESP has
//! to follow, and the last output of a connection go beyond the tokens, and leave a debt.

use super::parts::Limit;
use bifro_core::settings::TenantSettings;
use bifro_core::time::Instant;
use std::num::NonZeroU16;
use std::time::Duration;

/// Parts per second in which bytes pass while they are limited. Each costs a timer, and a send or two receives.
const PARTS_PER_S: u64 = 10;
/// Smaller parts would consist mostly of the headers of TLS and TCP.
const PART_BYTES_MIN: u64 = 64;
/// Above this rate, an ordinary receive brings less than a part, and one buffer in each turn might not reach the rate.
const SMALL_RECEIVES_BYTES_PER_S_MAX: u64 = 8 << 20;

/// A token bucket that may go into debt. Bytes that have arrived cannot be refused, so the next ones wait.
#[derive(Debug)]
struct Bucket {
    /// 0 = unlimited.
    per_second: u64,
    tokens: i64,
    refilled_at: Instant,
}

impl Bucket {
    fn new(per_second: u64, now: Instant) -> Self {
        Self { per_second, tokens: i64::try_from(per_second).unwrap_or(i64::MAX), refilled_at: now }
    }

    fn spend(&mut self, bytes: usize, now: Instant) -> Option<Duration> {
        if self.per_second == 0 {
            return None;
        }
        let full = i64::try_from(self.per_second).unwrap_or(i64::MAX);
        let elapsed = now.since(self.refilled_at).as_micros();
        let earned = u128::from(self.per_second) * elapsed / 1_000_000;
        if earned > 0 {
            self.tokens = self.tokens.saturating_add(i64::try_from(earned).unwrap_or(i64::MAX)).min(full);
            // Advance only by the time of the whole bytes earned, so that rounding does not lower a slow rate.
            let spent = u64::try_from(earned * 1_000_000 / u128::from(self.per_second)).unwrap_or(u64::MAX);
            self.refilled_at = self.refilled_at + Duration::from_micros(spent);
        }
        self.tokens = self.tokens.saturating_sub(i64::try_from(bytes).unwrap_or(i64::MAX));
        self.time_until(0)
    }

    /// How long it takes until there are so many tokens. `None` if they are there.
    fn time_until(&self, tokens: u64) -> Option<Duration> {
        let lacking =
            u64::try_from(i128::from(tokens) - i128::from(self.tokens)).ok().filter(|&lacking| lacking > 0)?;
        Some(Duration::from_micros(lacking.saturating_mul(1_000_000).div_ceil(self.per_second)))
    }

    fn part_bytes(&self) -> u64 {
        (self.per_second / PARTS_PER_S).max(PART_BYTES_MIN).min(self.per_second)
    }

    /// How many of `bytes` may pass now.
    ///
    /// # Errors
    /// The time to wait, if that is neither all of them nor a whole part.
    fn allow(&mut self, bytes: usize, now: Instant) -> Result<usize, Duration> {
        if self.per_second == 0 {
            return Ok(bytes);
        }
        self.spend(0, now);
        let allowed = usize::try_from(self.tokens).map_or(0, |tokens| tokens.min(bytes));
        self.time_until(self.part_bytes().min(bytes as u64)).map_or(Ok(allowed), Err)
    }
}

/// Both directions of one connection.
#[derive(Debug)]
pub(crate) struct Shaper {
    inbound: Bucket,
    outbound: Bucket,
    /// Receiving is paused until then.
    pub(crate) receive_at: Option<Instant>,
    /// Sending is paused until then.
    pub(crate) send_at: Option<Instant>,
}

impl Shaper {
    pub(crate) const fn lift_inbound_limit(&mut self) {
        (self.inbound.per_second, self.receive_at) = (0, None);
    }

    /// A shaper, if the tenant's settings limit anything.
    pub(crate) fn new(settings: &TenantSettings, now: Instant) -> Option<Box<Self>> {
        let (inbound, outbound) = (settings.inbound_bytes_per_s_max, settings.outbound_bytes_per_s_max);
        (inbound != 0 || outbound != 0).then(|| {
            let (inbound, outbound) = (Bucket::new(inbound, now), Bucket::new(outbound, now));
            Box::new(Self { inbound, outbound, receive_at: None, send_at: None })
        })
    }

    /// The limit for one receive, if one is needed. It is half a part, because one more receive may precede a pause.
    pub(super) fn receive_bytes_max(&self) -> Option<NonZeroU16> {
        let bytes = u16::try_from(self.inbound.part_bytes().div_ceil(2)).unwrap_or(u16::MAX);
        NonZeroU16::new(bytes).filter(|_| self.inbound.per_second <= SMALL_RECEIVES_BYTES_PER_S_MAX)
    }

    /// Counts received bytes. Returns true if reading must pause until [`Shaper::receive_at`]. Only the caller clears
    /// that field, when it resumes, so that bytes still in flight cannot cancel the timer.
    pub(crate) fn received(&mut self, bytes: usize, now: Instant) -> bool {
        if let Some(wait) = self.inbound.spend(bytes, now) {
            self.receive_at = Some(now + wait);
        }
        self.receive_at.is_some()
    }

    /// The limit for output of `waiting` bytes, if it has one now. With no tokens, [`Shaper::send_at`] is set.
    pub(super) fn limit(&mut self, waiting: usize, is_closing: bool, now: Instant) -> Option<Limit> {
        if self.send_at.is_some_and(|at| at > now) {
            return Some(Limit::Bandwidth(0));
        }
        let allowed = self.outbound.allow(waiting, now);
        self.send_at = allowed.err().map(|wait| now + wait);
        match allowed {
            Ok(bytes) if bytes == waiting => None,
            Ok(_) if is_closing => Some(Limit::Lifted),
            _ => Some(Limit::Bandwidth(allowed.unwrap_or(0))),
        }
    }

    /// Counts bytes that are handed to the ring, with those of the stages.
    pub(crate) fn sent(&mut self, bytes: usize, now: Instant) {
        self.outbound.spend(bytes, now);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_slow_rate_earned_in_small_steps_is_still_the_rate() {
        let start = Instant::from_micros(1_000_000);
        let mut bucket = Bucket::new(100, start);
        assert!(bucket.spend(200, start).is_some());
        let steps = (1..=200).map(|step| bucket.spend(0, start + Duration::from_millis(step * 15)).is_some());
        assert_eq!(steps.filter(|waits| *waits).count(), 66, "a debt of 100 bytes takes a second");
    }

    #[test]
    fn receives_are_small_only_under_an_inbound_limit_that_needs_it() {
        let limits = [0, 1, 100, 10_000, 8 << 20, 9 << 20].map(|inbound_bytes_per_s_max| {
            let settings =
                TenantSettings { inbound_bytes_per_s_max, outbound_bytes_per_s_max: 1, ..TenantSettings::default() };
            Shaper::new(&settings, Instant::default())?.receive_bytes_max().map(NonZeroU16::get)
        });
        assert_eq!(limits, [None, Some(1), Some(32), Some(500), Some(u16::MAX), None]);
    }

    #[test]
    fn a_connection_over_its_bandwidth_waits_for_as_long_as_its_debt_takes() {
        let settings = TenantSettings { inbound_bytes_per_s_max: 1000, ..TenantSettings::default() };
        let start = Instant::from_micros(1_000_000);
        let mut shaper = Shaper::new(&settings, start).expect("a limit is set");
        assert!(!shaper.received(1000, start), "a second's worth may come at once");
        assert!(shaper.received(500, start));
        assert_eq!(shaper.receive_at, Some(start + Duration::from_millis(500)));
        let later = start + Duration::from_millis(500);
        assert!(shaper.received(0, later), "the pause is taken back by whoever made it");
        assert_eq!(shaper.receive_at.take(), Some(later));
        assert!(!shaper.received(0, later));
        shaper.sent(1 << 20, start);
        assert!(shaper.limit(1 << 20, false, start).is_none(), "the other direction is unlimited");
        assert!(Shaper::new(&TenantSettings::default(), start).is_none());
    }
}
