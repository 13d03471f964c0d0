//! Values for columns of numbers.

use std::borrow::Cow;

/// The digits of the largest `bigint`.
const DIGITS_MAX: usize = 19;

/// Refuses words, such as the `unavailable` of a broken sensor. The server would find them too, but more slowly.
pub(super) fn number(text: &str) -> Result<&str, String> {
    let may_fit = text.bytes().any(|byte| byte.is_ascii_digit()) || text.trim().parse::<f64>().is_ok();
    if may_fit { Ok(text) } else { Err("the value is not a number".to_owned()) }
}

/// Writes `21.0` and `2.1e1` as `21`. It moves digits, because a float would round.
pub(super) fn integer(text: &str) -> Result<Cow<'_, str>, String> {
    let text = number(text)?.trim();
    if !text.contains(['.', 'e', 'E']) || text.parse::<f64>().is_err() {
        return Ok(text.into());
    }
    whole(text).map(Cow::Owned).ok_or_else(|| "the number has a fraction, or is too large for an integer".to_owned())
}

fn whole(float: &str) -> Option<String> {
    let (sign, unsigned) = float.split_at(usize::from(float.starts_with(['-', '+'])));
    let (mantissa, exponent) = unsigned.split_once(['e', 'E']).unwrap_or((unsigned, "0"));
    let (before, after) = mantissa.split_once('.').unwrap_or((mantissa, ""));
    let digits = [before, after].concat();
    let significant = digits.trim_end_matches('0');
    if significant.is_empty() {
        return Some("0".to_owned());
    }
    let zeros = before.len().checked_add_signed(exponent.parse().ok()?)?.checked_sub(significant.len())?;
    (zeros < DIGITS_MAX).then(|| [sign, significant, &"0".repeat(zeros)].concat())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_integer_is_never_rounded() {
        for (text, expected) in [
            ("21.0", "21"),
            ("-2.10E+2", "-210"),
            ("300e-2", "3"),
            ("-0.0", "0"),
            ("9007199254740993.0", "9007199254740993"),
        ] {
            assert_eq!(integer(text).unwrap(), expected);
        }
        for text in ["21.5", "1e-1", "1e999999999", "21.000000000000000000001", "on", ""] {
            assert!(integer(text).is_err(), "{text}");
        }
    }
}
