//! Numbers in columns for dates and times. PostgreSQL would read their last four digits as month and day.

use crate::time::{rfc3339, unix_nanos};
use std::borrow::Cow;

/// Turns a Unix time into RFC 3339. Other text is left to the server.
pub(super) fn unambiguous(text: &str) -> Result<Cow<'_, str>, String> {
    let number = text.trim();
    let Some(value) = number.parse::<f64>().ok().filter(|value| value.is_finite()) else {
        if has_long_number(text) {
            return Err("a Unix time must be the whole value, without a unit, a zone or brackets".to_owned());
        }
        return Ok(text.into());
    };
    let is_date = number.len() == "YYYYMMDD".len() && number.parse::<u32>().is_ok() && (19e6..22e6).contains(&value);
    Ok(if is_date { text.into() } else { rfc3339(unix_nanos(number)?).into() })
}

/// Whether a number in the text has more digits than a date. Fractions of a second do not count.
fn has_long_number(text: &str) -> bool {
    let mut numbers = text.split(|it: char| !it.is_ascii_digit() && it != '.');
    numbers.any(|number| number.find('.').unwrap_or(number.len()) > "YYYYMMDD".len())
}
