//! Numbers in columns for dates and times. PostgreSQL would read their last four digits as month and day.

use std::borrow::Cow;
use std::time::{Duration, UNIX_EPOCH};

/// The digits of Unix seconds from September 2001 to the year 2286. In that span, the length shows the unit.
const SECOND_DIGITS: usize = 10;

/// Turns a Unix time into RFC 3339. Other text is left to the server.
pub(super) fn unambiguous(text: &str) -> Result<Cow<'_, str>, String> {
    let number = text.trim();
    let Some(value) = number.parse::<f64>().ok().filter(|value| value.is_finite()) else {
        if has_long_number(text) {
            return Err("a Unix time must be the whole value, without a unit, a zone or brackets".to_owned());
        }
        return Ok(text.into());
    };
    let plain = if number.contains(['e', 'E', '+']) { &value.to_string() } else { number };
    let (whole, fraction) = plain.split_once('.').unwrap_or((plain, ""));
    if plain == whole && whole.len() == "YYYYMMDD".len() && (19e6..22e6).contains(&value) {
        return Ok(text.into());
    }
    if whole.starts_with(['-', '0']) || ![0, 3, 6, 9].iter().any(|finer| whole.len() == SECOND_DIGITS + finer) {
        return Err("the number is not a Unix time with 10, 13, 16 or 19 digits, so its meaning is unknown".to_owned());
    }
    let digits = whole.bytes().chain(fraction.bytes()).chain(std::iter::repeat(b'0'));
    let micros = digits.take(SECOND_DIGITS + 6).fold(0, |micros, digit| 10 * micros + u64::from(digit - b'0'));
    Ok(humantime::format_rfc3339_micros(UNIX_EPOCH + Duration::from_micros(micros)).to_string().into())
}

/// Whether a number in the text has more digits than a date. Fractions of a second do not count.
fn has_long_number(text: &str) -> bool {
    let mut numbers = text.split(|it: char| !it.is_ascii_digit() && it != '.');
    numbers.any(|number| number.find('.').unwrap_or(number.len()) > "YYYYMMDD".len())
}
