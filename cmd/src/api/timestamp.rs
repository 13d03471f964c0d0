//! Times as RFC 3339, by the clock that most nodes have, like the dates of stored data.

use super::Api;
use super::shards::SHARD_TIMEOUT;
use bifro_core::time::{Calendar, Instant};
use bifro_net::broker::AdminCommand;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::{Duration, SystemTime, UNIX_EPOCH};
use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;

/// The last millisecond of the year 9999, which is the last that RFC 3339 can express.
const LAST_MS: u64 = 253_402_300_799_999;

/// How often a shard is asked for the cluster's time.
const ASK_INTERVAL: Duration = Duration::from_secs(1);
/// A smaller difference between clocks is ignored, in microseconds.
const STEP_US: u64 = 1_000_000;

/// How far the cluster's clock is ahead of this machine's, in microseconds. There is one, as there is one wall clock.
static CORRECTION_US: AtomicI64 = AtomicI64::new(0);

/// A time in RFC 3339. Answers have UTC and milliseconds.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
#[cfg_attr(test, derive(utoipa::ToSchema), schema(value_type = String, format = DateTime))]
pub(super) struct Timestamp(pub(super) u64);

impl Timestamp {
    pub(super) fn now() -> Self {
        let wall = SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |since| since.as_micros() as u64);
        Self(wall.saturating_add_signed(CORRECTION_US.load(Ordering::Relaxed)) / 1_000)
    }

    pub(super) fn after(self, duration: Duration) -> Self {
        Self(self.0.saturating_add(u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)).min(LAST_MS))
    }

    /// Zero if `earlier` is later.
    pub(super) const fn since(self, earlier: Self) -> Duration {
        Duration::from_millis(self.0.saturating_sub(earlier.0))
    }
}

impl fmt::Display for Timestamp {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        humantime::format_rfc3339_millis(UNIX_EPOCH + Duration::from_millis(self.0.min(LAST_MS))).fmt(f)
    }
}

impl Serialize for Timestamp {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

impl<'de> Deserialize<'de> for Timestamp {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let parsed = OffsetDateTime::parse(&String::deserialize(deserializer)?, &Rfc3339);
        let time = parsed.map_err(|_| serde::de::Error::custom("expected a time such as 2030-01-31T18:00:00Z"))?;
        Ok(Self(u64::try_from(time.unix_timestamp_nanos() / 1_000_000).unwrap_or(0)))
    }
}

impl Api {
    fn calendar(&self) -> Calendar {
        Calendar::ahead_by(self.clock.calendar().ahead_us().saturating_add(CORRECTION_US.load(Ordering::Relaxed)))
    }

    /// Takes the cluster's time from a shard. When that jumps, other bans are in force.
    pub(super) async fn follow_clock(self: Arc<Self>) {
        let mut last = [self.calendar().ahead_us(); 2];
        loop {
            if let Ok(agreed) = self.ask(0, SHARD_TIMEOUT, AdminCommand::Calendar).await {
                let correction = agreed.ahead_us().saturating_sub(self.clock.calendar().ahead_us());
                CORRECTION_US
                    .store(if correction.unsigned_abs() < STEP_US { 0 } else { correction }, Ordering::Relaxed);
            }
            // A ban may also have been judged between a step of the wall clock and its correction.
            let now = [self.calendar(), self.clock.calendar()].map(Calendar::ahead_us);
            if now.iter().zip(std::mem::replace(&mut last, now)).any(|(now, last)| now.abs_diff(last) >= STEP_US) {
                self.enforce_bans().await;
            }
            tokio::time::sleep(ASK_INTERVAL).await;
        }
    }

    /// The date of an instant of this process.
    pub(super) fn date(&self, at: Instant) -> Timestamp {
        Timestamp(self.calendar().date(at).as_micros() / 1_000)
    }

    /// The instant of this process at a date.
    pub(super) fn instant(&self, date: Timestamp) -> Instant {
        self.calendar().moment(Instant::from_micros(date.0.saturating_mul(1_000)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_time_is_read_with_any_offset_and_written_in_utc() {
        let read = |text: &str| serde_json::from_value::<Timestamp>(text.into()).map(|time| time.to_string()).ok();
        assert_eq!(read("2030-01-31T19:00:00.5+01:00").as_deref(), Some("2030-01-31T18:00:00.500Z"));
        assert_eq!(read("2030-01-31"), None);
        assert_eq!(Timestamp(1).after(Duration::MAX).to_string(), "9999-12-31T23:59:59.999Z");
    }
}
