//! Numbers in columns for dates and times. PostgreSQL would read their last four digits as month and day.

use crate::time::{nanos, rfc3339, unix_nanos};
use std::borrow::Cow;

/// Turns a Unix time into RFC 3339. Other text is left to the server.
pub(super) fn unambiguous(text: &str) -> Result<Cow<'_, str>, String> {
    let number = text.trim();
    let Some(value) = number.parse::<f64>().ok().filter(|value| value.is_finite()) else {
        if has_long_number(text) {
            return Err("a Unix time must be the whole value, without a unit, a zone or brackets".to_owned());
        }
        if has_unclear_day(number) {
            return Err("its day and month could be swapped: write the year first, as in 2026-01-02".to_owned());
        }
        return Ok(text.into());
    };
    let is_date = number.len() == "YYYYMMDD".len() && number.parse::<u32>().is_ok() && (19e6..22e6).contains(&value);
    Ok(if is_date { text.into() } else { rfc3339(unix_nanos(number)?).into() })
}

/// The same for the type `timestamp`, which would ignore the zone of a text.
pub(super) fn in_utc(text: &str) -> Result<Cow<'_, str>, String> {
    nanos(text.trim()).map_or_else(|_| unambiguous(text), |nanos| Ok(rfc3339(nanos).into()))
}

/// Whether a number in the text has more digits than a date. Fractions of a second do not count.
fn has_long_number(text: &str) -> bool {
    let mut numbers = text.split(|it: char| !it.is_ascii_digit() && it != '.');
    numbers.any(|number| number.find('.').unwrap_or(number.len()) > "YYYYMMDD".len())
}

/// Whether a date begins with two different numbers that could both be its month.
fn has_unclear_day(text: &str) -> bool {
    let mut months =
        text.split(['.', '/', '-']).map(|part| part.parse::<u8>().ok().filter(|it| part.len() <= 2 && *it <= 12));
    months.next().flatten().zip(months.next().flatten()).is_some_and(|(first, second)| first != second)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_column_without_a_zone_gets_utc() {
        assert_eq!(in_utc("2026-01-02T04:04:05+01:00").unwrap(), "2026-01-02T03:04:05.000000Z");
        assert_eq!(in_utc("2026-01-02 04:04:05").unwrap(), "2026-01-02 04:04:05");
    }

    #[test]
    fn a_date_that_can_be_read_in_two_ways_is_refused() {
        let dates = ["02.01.2024 03:04", "1/2/24", "01/13/2024", "02.02.2024", "2024-02-01", "0001-02-03"];
        assert_eq!(dates.map(|date| unambiguous(date).is_ok()), [false, false, true, true, true, true]);
    }
}
