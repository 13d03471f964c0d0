//! The times that devices send, as nanoseconds since 1970.

use std::time::{Duration, UNIX_EPOCH};
use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;

/// The digits of Unix seconds from September 2001 to the year 2286. In that span, the length shows the unit.
const SECOND_DIGITS: usize = 10;

/// The time of this machine, in microseconds since 1970.
pub(crate) fn now_us() -> u64 {
    UNIX_EPOCH.elapsed().unwrap_or_default().as_micros() as u64
}

/// Reads a Unix time in seconds, milliseconds, microseconds or nanoseconds.
pub(crate) fn unix_nanos(number: &str) -> Result<u64, String> {
    let unknown = || "the number is not a Unix time with 10, 13, 16 or 19 digits, so its meaning is unknown".to_owned();
    let value: f64 = number.parse().map_err(|_| unknown())?;
    let plain = if number.contains(['e', 'E', '+']) { &value.to_string() } else { number };
    let (whole, fraction) = plain.split_once('.').unwrap_or((plain, ""));
    if whole.starts_with(['-', '0']) || ![0, 3, 6, 9].iter().any(|finer| whole.len() == SECOND_DIGITS + finer) {
        return Err(unknown());
    }
    let digits = whole.bytes().chain(fraction.bytes()).chain(std::iter::repeat(b'0'));
    Ok(digits.take(SECOND_DIGITS + 9).fold(0, |nanos, digit| 10 * nanos + u64::from(digit - b'0')))
}

/// Reads a Unix time, or RFC 3339.
pub(crate) fn nanos(text: &str) -> Result<u64, String> {
    if text.parse::<f64>().is_ok() {
        return unix_nanos(text);
    }
    // C's `strftime` writes a zone without its colon.
    let with_colon = || text.split_at_checked(text.len().checked_sub(2)?).map(|(front, end)| format!("{front}:{end}"));
    let time = OffsetDateTime::parse(text, &Rfc3339)
        .or_else(|_| OffsetDateTime::parse(&with_colon().unwrap_or_default(), &Rfc3339))
        .map_err(|_| "it is neither a Unix time nor a time with a zone, such as 2026-01-02T03:04:05Z")?;
    time.unix_timestamp_nanos().try_into().map_err(|_| "the time is not between the years 1970 and 2554".to_owned())
}

/// As [`rfc3339`], but with nanoseconds, if the time has some.
pub(crate) fn exact_rfc3339(nanos: u64) -> String {
    if nanos.is_multiple_of(1_000) {
        return rfc3339(nanos);
    }
    humantime::format_rfc3339_nanos(UNIX_EPOCH + Duration::from_nanos(nanos)).to_string()
}

/// In UTC, with microseconds.
pub(crate) fn rfc3339(nanos: u64) -> String {
    humantime::format_rfc3339_micros(UNIX_EPOCH + Duration::from_nanos(nanos)).to_string()
}
