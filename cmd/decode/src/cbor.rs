//! CBOR (RFC 8949). A key that is an integer becomes text. Tags are left out, unless they make a number.

use crate::json::Writer;
use crate::{DEPTH_MAX, Error, PAYLOAD_BYTES_MAX};
use ciborium_ll::{Decoder, Header, simple, tag};
use std::borrow::Cow;
use std::collections::BTreeSet;

const DECIMAL_FRACTION: u64 = 4;

/// Other fractions, and references to earlier values. Without their tag, they would show another value.
const UNSUPPORTED_TAGS: [u64; 4] = [5, 25, 29, 30];

/// The first byte of a float with 64 bits.
const DOUBLE: u8 = 0xfb;

/// The names of SenML's keys from -6 to 8 (RFC 8428, section 6).
const SENML_KEYS: [&str; 15] = ["bs", "bv", "bu", "bt", "bn", "bver", "n", "u", "v", "vs", "vb", "s", "t", "ut", "vd"];

/// With `is_senml`, keys get the names that SenML has in JSON.
///
/// # Errors
/// Unless the payload is exactly one value.
pub fn to_json(payload: &[u8], is_senml: bool) -> Result<String, Error> {
    Error::check_size(payload.len(), PAYLOAD_BYTES_MAX, "bytes")?;
    let mut reader = Reader { rest: payload, is_senml, out: Writer::default() };
    reader.value(1)?;
    if !reader.rest.is_empty() {
        return Err(Error::malformed(format!("{} bytes follow its first value", reader.rest.len())));
    }
    reader.out.finish()
}

struct Reader<'a> {
    rest: &'a [u8],
    is_senml: bool,
    out: Writer,
}

fn cut_off() -> Error {
    Error::malformed("it ends within a value")
}

const fn integer(header: Header) -> Option<i128> {
    match header {
        Header::Positive(number) => Some(number as i128),
        Header::Negative(number) => Some(-1 - number as i128),
        _ => None,
    }
}

impl<'a> Reader<'a> {
    fn header(&mut self) -> Result<Header, Error> {
        Decoder::from(&mut self.rest).pull().map_err(|error| match error {
            ciborium_ll::Error::Io(_) => cut_off(),
            ciborium_ll::Error::Syntax(_) => Error::malformed("it has a reserved byte"),
        })
    }

    /// Whether another member follows. `left` is `None` if a mark ends the members.
    fn has_more(&mut self, left: &mut Option<usize>) -> bool {
        match left {
            Some(count) => count.checked_sub(1).map(|rest| *count = rest).is_some(),
            None => self.rest.strip_prefix(&[0xff]).map(|rest| self.rest = rest).is_none(),
        }
    }

    /// The content of a text or of bytes, which may come in parts.
    fn string(&mut self, header: Header) -> Result<Cow<'a, [u8]>, Error> {
        if let Header::Bytes(Some(length)) | Header::Text(Some(length)) = header {
            return self.rest.split_off(..length).map(Cow::Borrowed).ok_or_else(cut_off);
        }
        let mut whole = Vec::new();
        while self.has_more(&mut None) {
            match (header, self.header()?) {
                (Header::Bytes(_), part @ Header::Bytes(Some(_))) | (Header::Text(_), part @ Header::Text(Some(_))) => {
                    whole.extend_from_slice(&self.string(part)?);
                }
                _ => return Err(Error::malformed("a string has a part of another type")),
            }
        }
        Ok(whole.into())
    }

    /// An integer with up to 127 bits.
    fn long_integer(&mut self, header: Header) -> Result<i128, Error> {
        let unfit = || Error::malformed("a tag needs an integer with at most 127 bits");
        let Header::Tag(sign @ (tag::BIGPOS | tag::BIGNEG)) = header else { return integer(header).ok_or_else(unfit) };
        let digits @ Header::Bytes(_) = self.header()? else { return Err(unfit()) };
        let add = |sum: i128, byte: &u8| sum.checked_mul(256).map(|sum| sum + i128::from(*byte));
        let size = self.string(digits)?.iter().try_fold(0, add).ok_or_else(unfit)?;
        Ok(if sign == tag::BIGPOS { size } else { -1 - size })
    }

    fn decimal_fraction(&mut self) -> Result<(), Error> {
        let (Header::Array(Some(2)), Some(exponent), mantissa) =
            (self.header()?, integer(self.header()?), self.header()?)
        else {
            return Err(Error::malformed("a decimal fraction needs two integers"));
        };
        let mantissa = self.long_integer(mantissa)?;
        self.out.raw(&format!("{mantissa}e{exponent}"));
        Ok(())
    }

    fn key(&mut self) -> Result<Cow<'a, [u8]>, Error> {
        let header = self.header()?;
        let key = match integer(header) {
            Some(label @ -6..=8) if self.is_senml => SENML_KEYS[(label + 6) as usize].as_bytes().into(),
            Some(number) => number.to_string().into_bytes().into(),
            None if matches!(header, Header::Text(_) | Header::Bytes(_)) => self.string(header)?,
            None => return Err(Error::malformed("a key is neither text nor an integer")),
        };
        self.out.key(text(&key)?);
        Ok(key)
    }

    fn value(&mut self, depth: usize) -> Result<(), Error> {
        if depth > DEPTH_MAX {
            return Err(Error::TooDeep);
        }
        self.out.check_size()?;
        let is_double = self.rest.first() == Some(&DOUBLE);
        match self.header()? {
            header @ (Header::Positive(_) | Header::Negative(_) | Header::Tag(tag::BIGPOS | tag::BIGNEG)) => {
                self.long_integer(header).map(|number| self.out.value(number))?;
            }
            Header::Float(number) if is_double => self.out.double(number),
            Header::Float(number) => self.out.float(number as f32),
            Header::Simple(simple::FALSE) => self.out.raw("false"),
            Header::Simple(simple::TRUE) => self.out.raw("true"),
            Header::Simple(simple::NULL | simple::UNDEFINED) => self.out.raw("null"),
            Header::Simple(_) | Header::Break => return Err(Error::malformed("it has a reserved byte")),
            Header::Tag(DECIMAL_FRACTION) => self.decimal_fraction()?,
            Header::Tag(tag) if UNSUPPORTED_TAGS.contains(&tag) => {
                return Err(Error::malformed(format!("the tag {tag} is not supported")));
            }
            Header::Tag(_) => self.value(depth + 1)?,
            header @ Header::Bytes(_) => self.string(header).map(|bytes| self.out.bytes(&bytes))?,
            header @ Header::Text(_) => {
                let bytes = self.string(header)?;
                self.out.value(text(&bytes)?);
            }
            Header::Array(mut left) => {
                self.out.raw("[");
                while self.has_more(&mut left) {
                    self.out.element();
                    self.value(depth + 1)?;
                }
                self.out.raw("]");
            }
            Header::Map(mut left) => {
                self.out.raw("{");
                let mut keys = BTreeSet::new();
                while self.has_more(&mut left) {
                    if let Some(key) = keys.replace(self.key()?) {
                        return Err(Error::malformed(format!("it has the key `{:.40}` twice", text(&key)?)));
                    }
                    self.value(depth + 1)?;
                }
                self.out.raw("}");
            }
        }
        Ok(())
    }
}

fn text(bytes: &[u8]) -> Result<&str, Error> {
    str::from_utf8(bytes).map_err(|_| Error::malformed("a text is not UTF-8"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_are_exact() {
        let cases: [(&[u8], &str); _] = [
            (b"\xa2\x61t\xfa\x41\xaa\x66\x66\x07\xf5", r#"{"t":21.3,"7":true}"#),
            (b"\x1b\xff\xff\xff\xff\xff\xff\xff\xfe", "18446744073709551614"),
            (b"\x3b\xff\xff\xff\xff\xff\xff\xff\xff", "-18446744073709551616"),
            (b"\xc2\x49\x02\0\0\0\0\0\0\0\x01", "36893488147419103233"),
            (b"\xc4\x82\x21\x19\x08\x67", "2151e-2"),
            (b"\xfa\x4e\xd3\x48\x53", "1772366208.0"),
            (b"\xfa\x49\x96\xb4\x3e", "1234567.75"),
            (b"\xf9\x35\x55", "0.333251953125"),
            (b"\x83\xf9\x7e\0\xf9\xfc\0\xf7", r#"["NaN","-Infinity",null]"#),
            (b"\xbf\x7f\x61a\x61\"\xff\x9f\x42\0\xff\x80\xa0\xff\xff", r#"{"a\"":["AP8=",[],{}]}"#),
            (b"\xd9\xd9\xf7\xc1\x1a\x69\xa4\x2a\x40", "1772366400"),
        ];
        for (payload, expected) in cases {
            assert_eq!(to_json(payload, false).as_deref(), Ok(expected));
        }
        assert_eq!(to_json(b"\x81\xa2\x21\x61b\x02\x05", true).as_deref(), Ok(r#"[{"bn":"b","v":5}]"#));
    }

    #[test]
    fn what_is_unclear_is_an_error() {
        let cases: [(&[u8], &str); _] = [
            (b"", "ends within"),
            (br#"{"temperature":21.5}"#, "ends within"),
            (b"21.5", "3 bytes follow"),
            (b"\x9b\xff\xff\xff\xff\xff\xff\xff\xff", "ends within"),
            (b"\xa1\x80\x01", "a key is neither"),
            (b"\xa2\x01\x01\x611\x02", "the key `1` twice"),
            (b"\x61\xff", "not UTF-8"),
            (b"\xd8\x19\x00", "the tag 25"),
            (&[0x81; 100_000], "nested more than 64"),
            (&[0xc1; 100_000], "nested more than 64"),
        ];
        for (payload, expected) in cases {
            let error = to_json(payload, false).unwrap_err().to_string();
            assert!(error.contains(expected), "{error}");
        }
        assert!(matches!(to_json(&vec![0; PAYLOAD_BYTES_MAX + 1], false), Err(Error::TooLarge(_, "bytes"))));
        let falses = [&[0x9f][..], &vec![0xf4; PAYLOAD_BYTES_MAX - 1]].concat();
        assert!(matches!(to_json(&falses, false), Err(Error::TooLarge(_, "bytes as JSON"))));
    }
}
