//! One versioned value, and its two spellings in JSON. Files and calls use the same.
//!
//! | shelf | spelling |
//! |---|---|
//! | directory | `{"key": KEY, "version": [VERSION, WRITER], "value": VALUE, "forget_at": TIME, "owner": TENANT}` |
//! | accounts | `[KEY, VERSION, VALUE]` |

use super::key::{DAY_MS, Key, USAGE_DAYS};
use crate::mutation::Mutation;
use alloc::boxed::Box;
use alloc::string::{String, ToString};
use alloc::sync::Arc;
use bifro_api_types::Timestamp;
use bifro_core::ids::keyed_hash;
use core::borrow::Borrow;
use core::cmp::Ordering;
use core::fmt;
use core::time::Duration;
use serde::de::value::{MapAccessDeserializer, SeqAccessDeserializer};
use serde::de::{DeserializeOwned, MapAccess, SeqAccess, Visitor};
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use serde_json::value::RawValue;

/// How long a deletion is remembered at least. It also outlives the record that it has deleted.
pub const REMEMBERED_FOR: Duration = Duration::from_secs(30 * 24 * 3_600);

/// A key, a version and a value. The value null is a deletion. Records compare by their keys alone.
#[derive(Clone)]
pub struct Record {
    /// The key, followed by the value in JSON.
    text: Arc<str>,
    key_bytes: usize,
    pub(super) version: u64,
    /// `None` for an account. There may be millions of them.
    pub(super) terms: Option<Arc<Terms>>,
}

#[derive(Clone)]
pub(super) struct Terms {
    pub(super) writer: u64,
    pub(super) forget_at: Option<Timestamp>,
    owner: Option<String>,
}

impl Record {
    fn of_json(key: &str, version: u64, json: &str, terms: Option<Terms>) -> Self {
        Self { text: [key, json].concat().into(), key_bytes: key.len(), version, terms: terms.map(Arc::new) }
    }

    /// A record for the directory. Writing it gives it its version.
    pub fn new(key: String, value: &impl Serialize, forget_at: Option<Timestamp>) -> Self {
        // A `Value` sorts its fields, so all releases spell it in the same way.
        let json = serde_json::to_value(value).expect("values are JSON").to_string();
        Self::of_json(&key, 0, &json, Some(Terms { writer: 0, forget_at, owner: None }))
    }

    /// A deletion in the directory. It is a record too, so that an old copy cannot revive what was deleted.
    pub fn deletion(key: String, now: Timestamp) -> Self {
        Self::new(key, &(), Some(now.after(REMEMBERED_FOR)))
    }

    /// An account with this version. Its deletion is never forgotten.
    pub fn of_account(key: Key<'_>, version: u64, value: &impl Serialize) -> Self {
        Self::of_json(&key.text(), version, &serde_json::to_string(value).expect("values are JSON"), None)
    }

    /// Counts a record of the directory towards the share of a tenant, if that tenant's key writes it.
    pub fn by(mut self, owner: Option<String>) -> Self {
        Arc::make_mut(self.terms.as_mut().expect("it is no account")).owner = owner;
        self
    }

    /// See [`Self::by`].
    pub fn owner(&self) -> Option<&str> {
        self.terms.as_ref()?.owner.as_deref()
    }

    /// The key as text.
    #[inline]
    pub fn key(&self) -> &str {
        &self.text[..self.key_bytes]
    }

    /// What the key means, if the record is an account.
    pub fn account(&self) -> Option<Key<'_>> {
        Key::parse(self.key())
    }

    /// Milliseconds of the wall clock, raised above the version before. For usage it is a counter.
    pub const fn version(&self) -> u64 {
        self.version
    }

    /// The node that has written a record of the directory. 0 for an account.
    pub fn writer(&self) -> u64 {
        self.terms.as_ref().map_or(0, |terms| terms.writer)
    }

    /// Moves the version back. Only the first record of a key may do that.
    pub const fn date_before(&mut self, version: u64) {
        self.version = version.saturating_sub(1);
    }

    fn json(&self) -> &str {
        &self.text[self.key_bytes..]
    }

    /// `None` if it is deleted, or if this release cannot read it.
    pub fn value<T: DeserializeOwned>(&self) -> Option<T> {
        serde_json::from_slice(self.json().as_bytes()).ok()
    }

    /// Whether the value is null.
    pub fn is_deleted(&self) -> bool {
        self.json() == "null"
    }

    /// The size of the key and the value.
    pub fn bytes(&self) -> usize {
        self.text.len()
    }

    /// When all nodes drop it.
    pub fn forget_at(&self) -> Option<Timestamp> {
        match self.account() {
            Some(Key::Usage { day, .. }) => Some(Timestamp((u64::from(day) + u64::from(USAGE_DAYS)) * DAY_MS)),
            _ => self.terms.as_ref()?.forget_at,
        }
    }

    /// Whether its time has come.
    pub fn is_forgotten(&self, now: Timestamp) -> bool {
        self.forget_at().is_some_and(|at| at <= now)
    }

    /// Nodes compare digests, so all releases must compute the same.
    pub fn digest(&self) -> u64 {
        if Mutation::CompareKeysOnly.is_planted() {
            return keyed_hash(0, &[self.key().as_bytes()]);
        }
        let (version, key_bytes) = (self.version.to_le_bytes(), (self.key_bytes as u16).to_le_bytes());
        keyed_hash(self.writer(), &[&[&version[..], &key_bytes, self.text.as_bytes()].concat()])
    }

    /// Of two writes in the same millisecond, all nodes choose the same.
    pub fn is_newer_than(&self, other: &Self) -> bool {
        (self.version, self.writer(), self.json()) > (other.version, other.writer(), other.json())
    }
}

impl Borrow<str> for Record {
    #[inline]
    fn borrow(&self) -> &str {
        self.key()
    }
}

impl Ord for Record {
    fn cmp(&self, other: &Self) -> Ordering {
        self.key().cmp(other.key())
    }
}

impl PartialOrd for Record {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for Record {
    fn eq(&self, other: &Self) -> bool {
        self.key() == other.key()
    }
}

impl Eq for Record {}

/// Without the value, which may be a hash.
impl fmt::Debug for Record {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?}@{}", self.key(), self.version)
    }
}

/// The spelling of the directory.
#[derive(Serialize, Deserialize)]
struct Fields<Text, Json> {
    key: Text,
    version: (u64, u64),
    value: Json,
    forget_at: Option<Timestamp>,
    #[serde(skip_serializing_if = "Option::is_none")]
    owner: Option<Text>,
}

impl Serialize for Record {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let (key, value): (_, &RawValue) = (self.key(), serde_json::from_str(self.json()).expect("values are JSON"));
        let Some(Terms { writer, forget_at, owner }) = self.terms.as_deref() else {
            return (key, self.version, value).serialize(serializer);
        };
        let version = (self.version, *writer);
        Fields { key, version, value, forget_at: *forget_at, owner: owner.as_deref() }.serialize(serializer)
    }
}

impl<'de> Deserialize<'de> for Record {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_any(EitherSpelling)
    }
}

struct EitherSpelling;

impl<'de> Visitor<'de> for EitherSpelling {
    type Value = Record;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a record")
    }

    fn visit_seq<A: SeqAccess<'de>>(self, items: A) -> Result<Record, A::Error> {
        let (key, version, value) = <(String, u64, Box<RawValue>)>::deserialize(SeqAccessDeserializer::new(items))?;
        Ok(Record::of_json(&key, version, value.get(), None))
    }

    fn visit_map<A: MapAccess<'de>>(self, fields: A) -> Result<Record, A::Error> {
        let Fields { key, version: (version, writer), value, forget_at, owner } =
            Fields::<String, Box<RawValue>>::deserialize(MapAccessDeserializer::new(fields))?;
        Ok(Record::of_json(&key, version, value.get(), Some(Terms { writer, forget_at, owner })))
    }
}
