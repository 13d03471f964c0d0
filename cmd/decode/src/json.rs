//! Writes JSON without building a tree first.

use crate::{Error, JSON_BYTES_MAX};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde::Serialize;
use std::fmt::LowerExp;

#[derive(Default)]
pub(crate) struct Writer(Vec<u8>);

/// The significant digits of the shortest decimal that gives this number.
fn digits(number: impl LowerExp) -> u32 {
    format!("{number:e}").bytes().take_while(|byte| *byte != b'e').filter(u8::is_ascii_digit).count() as u32
}

impl Writer {
    /// Appends what is JSON already.
    pub(crate) fn raw(&mut self, json: &str) {
        self.0.extend_from_slice(json.as_bytes());
    }

    /// Appends an integer, a boolean or a text.
    pub(crate) fn value(&mut self, value: impl Serialize) {
        serde_json::to_writer(&mut self.0, &value).expect("memory can be written");
    }

    /// Begins the next element of an array.
    pub(crate) fn element(&mut self) {
        if !matches!(self.0.last(), Some(b'[' | b'{')) {
            self.0.push(b',');
        }
    }

    /// Begins the next member of an object.
    pub(crate) fn key(&mut self, key: &str) {
        self.element();
        self.value(key);
        self.0.push(b':');
    }

    pub(crate) fn member(&mut self, key: &str, value: impl Serialize) {
        self.key(key);
        self.value(value);
    }

    pub(crate) fn double(&mut self, number: f64) {
        match number {
            f64::INFINITY => self.value("Infinity"),
            f64::NEG_INFINITY => self.value("-Infinity"),
            _ if number.is_nan() => self.value("NaN"),
            _ => self.value(number),
        }
    }

    /// Writes 21.3 and not 21.299999237060547, because that is the decimal that the sender has meant. But 1234567.75
    /// and whole numbers keep all their digits, although a shorter decimal would give the same float.
    pub(crate) fn float(&mut self, number: f32) {
        let is_short_decimal = digits(number) <= f32::DIGITS;
        let is_exact_decimal = digits(f64::from(number)) <= f64::DIGITS;
        if number.is_finite() && number.fract() != 0.0 && (is_short_decimal || !is_exact_decimal) {
            self.value(number);
        } else {
            self.double(number.into());
        }
    }

    pub(crate) fn bytes(&mut self, bytes: &[u8]) {
        self.value(STANDARD.encode(bytes));
    }

    pub(crate) const fn len(&self) -> usize {
        self.0.len()
    }

    pub(crate) fn truncate(&mut self, len: usize) {
        self.0.truncate(len);
    }

    /// Appends once more what was written from `start` to `end`.
    pub(crate) fn repeat(&mut self, start: usize, end: usize) {
        self.0.extend_from_within(start..end);
    }

    pub(crate) const fn check_size(&self) -> Result<(), Error> {
        Error::check_size(self.0.len(), JSON_BYTES_MAX, "bytes as JSON")
    }

    pub(crate) fn finish(self) -> Result<String, Error> {
        self.check_size()?;
        Ok(String::from_utf8(self.0).expect("JSON is text"))
    }
}

impl std::io::Write for Writer {
    fn write(&mut self, bytes: &[u8]) -> std::io::Result<usize> {
        self.0.extend_from_slice(bytes);
        self.check_size().map(|()| bytes.len()).map_err(std::io::Error::other)
    }

    fn flush(&mut self) -> std::io::Result<()> {
        Ok(())
    }
}
