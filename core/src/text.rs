//! Decodes text files: UTF-8 or UTF-16, with or without a byte-order mark, with any line endings.
//!
//! All files that users write for the broker are read through this module, so their encoding does not change their
//! meaning. Ambiguous input is rejected with its line number and a remedy.

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use core::fmt;

/// The byte-order mark in UTF-8.
const MARK: [u8; 3] = [0xEF, 0xBB, 0xBF];

/// The DOS end-of-file marker (Ctrl-Z), which `copy a+b` still appends on Windows.
const END_OF_FILE: u8 = 0x1A;

/// A decoding error.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NotText {
    /// The line, from 1.
    pub line: usize,
    /// What is wrong with it, and what to do.
    pub problem: String,
}

impl fmt::Display for NotText {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "line {}: {}", self.line, self.problem)
    }
}

impl core::error::Error for NotText {}

/// Decodes `bytes`, removes byte-order marks, and converts line endings to line feeds.
///
/// # Errors
/// [`NotText`] if they are neither UTF-8 nor UTF-16.
pub fn decode(bytes: Vec<u8>) -> Result<String, NotText> {
    let bytes = plain(bytes)?;
    if let Some(at) = bytes.iter().position(|byte| *byte == 0) {
        return Err(not_text(&bytes[..at], "a byte 0: the file is not text, or it is damaged; save it as UTF-8"));
    }
    String::from_utf8(bytes).map_err(|error| {
        let at = error.utf8_error().valid_up_to();
        let (before, rest) = error.as_bytes().split_at(at);
        let byte = rest.first().copied().unwrap_or_default();
        let problem = format!(
            "the byte 0x{byte:02X} is not UTF-8; save the file as UTF-8. If it is in Windows-1252, for example, \
             `iconv -f WINDOWS-1252 -t UTF-8` converts it"
        );
        not_text(before, problem)
    })
}

/// Like [`decode`], but does not require valid UTF-8. For formats such as PEM that allow arbitrary bytes between their
/// sections.
///
/// # Errors
/// [`NotText`] if UTF-16 is damaged.
pub fn plain(bytes: Vec<u8>) -> Result<Vec<u8>, NotText> {
    let mut bytes = match Utf16::of(&bytes) {
        Some(encoding) => encoding.decode(&bytes)?.into_bytes(),
        None => bytes,
    };
    while bytes.last() == Some(&END_OF_FILE) {
        bytes.pop();
    }
    Ok(tidy(bytes))
}

/// Extracts a secret from a file's content. Text loses its byte-order mark and all trailing line breaks. Other content
/// may be random bytes, so it loses at most one trailing line break.
pub fn secret(bytes: Vec<u8>) -> Vec<u8> {
    let is_text = |text: &str| !text.trim_end_matches(['\r', '\n']).contains(|c: char| c.is_control() && c != '\t');
    let from_utf16 = Utf16::of(&bytes).and_then(|encoding| encoding.decode(&bytes).ok());
    let mut bytes = from_utf16.filter(|text| is_text(text)).map_or(bytes, String::into_bytes);
    if core::str::from_utf8(&bytes).is_ok_and(is_text) {
        let breaks = bytes.iter().rev().take_while(|byte| matches!(byte, b'\r' | b'\n')).count();
        bytes.truncate(bytes.len() - breaks);
        if bytes.starts_with(&MARK) {
            bytes.drain(..MARK.len());
        }
    } else if bytes.last() == Some(&b'\n') {
        bytes.pop();
        bytes.pop_if(|last| *last == b'\r');
    }
    bytes
}

/// A UTF-16 byte order.
#[derive(Clone, Copy)]
struct Utf16 {
    /// Length of the byte-order mark.
    skip: usize,
    unit: fn([u8; 2]) -> u16,
}

impl Utf16 {
    /// Detects UTF-16 by its byte-order mark, or by the zero bytes in two leading ASCII characters. All supported
    /// formats start with ASCII.
    fn of(bytes: &[u8]) -> Option<Self> {
        match bytes {
            [0xFF, 0xFE, ..] => Some(Self { skip: 2, unit: u16::from_le_bytes }),
            [0xFE, 0xFF, ..] => Some(Self { skip: 2, unit: u16::from_be_bytes }),
            [1..=0x7F, 0, 1..=0x7F, 0, ..] => Some(Self { skip: 0, unit: u16::from_le_bytes }),
            [0, 1..=0x7F, 0, 1..=0x7F, ..] => Some(Self { skip: 0, unit: u16::from_be_bytes }),
            _ => None,
        }
    }

    fn decode(self, bytes: &[u8]) -> Result<String, NotText> {
        let (units, odd) = bytes[self.skip..].as_chunks::<2>();
        let mut text = String::with_capacity(units.len());
        let damaged = |text: &str| not_text(text.as_bytes(), "damaged UTF-16; save the file as UTF-8");
        for character in char::decode_utf16(units.iter().map(|unit| (self.unit)(*unit))) {
            text.push(character.map_err(|_| damaged(&text))?);
        }
        if odd.is_empty() { Ok(text) } else { Err(damaged(&text)) }
    }
}

/// Converts line endings to line feeds. Removes byte-order marks at the start of every line, because concatenated files
/// have them there.
fn tidy(bytes: Vec<u8>) -> Vec<u8> {
    if !bytes.contains(&b'\r') && !bytes.windows(MARK.len()).any(|window| window == MARK) {
        return bytes;
    }
    let mut tidy = Vec::with_capacity(bytes.len());
    let mut rest = bytes.as_slice();
    loop {
        while let Some(after) = rest.strip_prefix(&MARK) {
            rest = after;
        }
        let Some(end) = rest.iter().position(|byte| matches!(byte, b'\r' | b'\n')) else {
            tidy.extend_from_slice(rest);
            return tidy;
        };
        tidy.extend_from_slice(&rest[..end]);
        tidy.push(b'\n');
        let line_break = if rest[end..].starts_with(b"\r\n") { 2 } else { 1 };
        rest = &rest[end + line_break..];
    }
}

fn not_text(before: &[u8], problem: impl Into<String>) -> NotText {
    let is_break = |at: usize| before[at] == b'\n' || before[at] == b'\r' && before.get(at + 1) != Some(&b'\n');
    NotText { line: 1 + (0..before.len()).filter(|at| is_break(*at)).count(), problem: problem.into() }
}

#[cfg(test)]
mod tests {
    use super::*;
    use alloc::vec;
    use std::string::ToString;

    const TEXT: &str = "# für alle 🦀\nallow all \"a b\"\n\nlast\n";

    fn utf16(text: &str, unit: fn(u16) -> [u8; 2]) -> Vec<u8> {
        text.encode_utf16().flat_map(unit).collect()
    }

    #[test]
    fn a_text_is_the_same_however_it_was_saved() {
        let crlf = TEXT.replace('\n', "\r\n");
        let forms = [
            TEXT.into(),
            crlf.clone().into_bytes(),
            TEXT.replace('\n', "\r").into_bytes(),
            format!("\u{feff}{crlf}").into_bytes(),
            format!("{TEXT}\u{1a}").into_bytes(),
            TEXT.replace("last", "\u{feff}last").into_bytes(),
            utf16(&format!("\u{feff}{crlf}"), u16::to_le_bytes),
            utf16(&format!("\u{feff}{TEXT}"), u16::to_be_bytes),
            utf16(TEXT, u16::to_le_bytes),
            utf16(&crlf, u16::to_be_bytes),
        ];
        for bytes in forms {
            assert_eq!(decode(bytes.clone()).as_deref(), Ok(TEXT), "{bytes:X?}");
            assert_eq!(plain(bytes).as_deref(), Ok(TEXT.as_bytes()));
        }
        for (short, expected) in [(&b""[..], ""), (&MARK, ""), (&[0xFF, 0xFE], ""), (b"\r", "\n"), (b"a", "a")] {
            assert_eq!(decode(short.into()).as_deref(), Ok(expected));
        }
    }

    #[test]
    fn what_is_no_text_is_told_with_line_and_remedy() {
        let told = |bytes: &[u8]| decode(bytes.into()).expect_err("no text").to_string();
        let latin = told(b"one\rtwo\r\nM\xFCller\n");
        assert!(latin.starts_with("line 3: the byte 0xFC is not UTF-8") && latin.contains("iconv"), "{latin}");
        assert!(told(b"one\n\0").starts_with("line 2: a byte 0"));
        assert!(told(&[0xFF, 0xFE, b'a', 0, b'\n', 0, 0x00, 0xD8]).starts_with("line 2: damaged UTF-16"));
        assert!(told(&[0xFE, 0xFF, 0, b'a', 0]).starts_with("line 1: damaged UTF-16"));
        assert_eq!(plain(b"M\xFCller\r\n".into()), Ok(b"M\xFCller\n".into()), "what PEM leaves room for");
    }

    #[test]
    fn a_secret_in_text_is_what_is_seen_of_it_and_random_bytes_are_kept() {
        for text in ["grüße aus Köln ", "a\tb"] {
            for end in ["", "\n", "\r\n", "\r", "\n\n"] {
                let saved = format!("{text}{end}");
                assert_eq!(secret(saved.clone().into()), text.as_bytes(), "{saved:?}");
                assert_eq!(secret(format!("\u{feff}{saved}").into()), text.as_bytes());
                assert_eq!(secret(utf16(&format!("\u{feff}{saved}"), u16::to_le_bytes)), text.as_bytes());
            }
        }
        for random in
            [vec![0xFF, 0xFE, 1, 0, 2], vec![0xEF, 0xBB, 0xBF, 0xFF], vec![7, 0, 7, 0, 9, 0], vec![0xC0, 10, 13]]
        {
            assert_eq!(secret(random.clone()), random);
            assert_eq!(secret([&random[..], b"\r\n"].concat()), random, "one line break at the end does not count");
        }
    }
}
