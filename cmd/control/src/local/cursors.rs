//! Cursors. One holds all there is to know of a position, so it works on any node and does not expire.
//!
//! The exception is one that is too long for a URL, because of a very long topic. The node keeps that for a while, and
//! hands out its hash.

use crate::Answer;
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use bifro_access::lock;
use bifro_api_types::{Page, Problem};
use ring::digest::{SHA256, digest};
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::value::{RawValue, to_raw_value};
use std::collections::VecDeque;
use std::sync::Mutex;

/// Bytes of the longest cursor that is handed out. Proxies take request lines of 8 KiB.
const CURSOR_BYTES_MAX: usize = 4_096;
/// Longer cursors that a node keeps.
const KEPT_MAX: usize = 128;
/// Marks a hash. Base64 has no such character.
const KEPT: char = '~';

/// Long cursors with their hashes, the newest last.
#[derive(Debug, Default)]
pub(crate) struct Cursors(Mutex<VecDeque<(String, String)>>);

impl Cursors {
    pub(crate) fn write(&self, list: &str, position: &impl Serialize) -> String {
        self.write_json(list, &to_raw_value(position).expect("positions are numbers and strings"))
    }

    fn write_json(&self, list: &str, position: &RawValue) -> String {
        let cursor = URL_SAFE_NO_PAD.encode(serde_json::to_vec(&(list, position)).expect("both are JSON"));
        if cursor.len() <= CURSOR_BYTES_MAX {
            return cursor;
        }
        let short = format!("{KEPT}{}", URL_SAFE_NO_PAD.encode(digest(&SHA256, cursor.as_bytes())));
        let mut kept = lock(&self.0);
        if kept.len() == KEPT_MAX {
            kept.pop_front();
        }
        kept.push_back((short.clone(), cursor));
        short
    }

    /// A page of `list`, which goes on at `next`. All nodes that were needed for it have answered.
    pub(crate) fn page<T>(&self, list: &str, items: Vec<T>, next: Option<impl Serialize>) -> Page<T> {
        Page { items, next_cursor: next.map(|position| self.write(list, &position)), unanswered: Vec::new() }
    }

    /// The position in a cursor, which must be from the same `list`.
    pub(crate) fn read<P: DeserializeOwned>(&self, list: &str, cursor: Option<&str>) -> Answer<Option<P>> {
        let Some(position) = self.read_json(list, cursor)? else { return Ok(None) };
        serde_json::from_slice(position.get().as_bytes()).map(Some).map_err(|_| foreign())
    }

    fn read_json(&self, list: &str, cursor: Option<&str>) -> Answer<Option<Box<RawValue>>> {
        let Some(cursor) = cursor.filter(|cursor| !cursor.is_empty()) else { return Ok(None) };
        let kept = lock(&self.0);
        let whole = kept.iter().find(|(short, _)| short == cursor).map_or(cursor, |(_, whole)| whole);
        let read =
            URL_SAFE_NO_PAD.decode(whole).ok().and_then(|json| serde_json::from_slice::<(String, _)>(&json).ok());
        match read {
            Some((of, position)) if of == list => Ok(Some(position)),
            _ if whole.starts_with(KEPT) => {
                Err(Problem::invalid("cursor", "this cursor is from another node, or has expired: begin again"))
            }
            _ => Err(foreign()),
        }
    }
}

fn foreign() -> Problem {
    Problem::invalid("cursor", "this is not a `next_cursor` of this list: begin again without one")
}
