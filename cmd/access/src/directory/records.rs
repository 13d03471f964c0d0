//! Versioned records. The newest version of a record wins, so nodes agree whatever the order of writes.

use bifro_api_types::Timestamp;
use bifro_core::ids::keyed_hash;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use std::collections::BTreeMap;
use std::ops::Bound::{Included, Unbounded};
use std::time::Duration;

/// Bytes of records on one page, roughly.
const PAGE_BYTES: usize = 1 << 20;
/// How long a deletion is remembered at least. It also outlives the record that it has deleted.
pub const REMEMBERED_FOR: Duration = Duration::from_secs(30 * 24 * 3_600);

/// One thing that an operator has set.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Record {
    pub key: String,
    /// Milliseconds of the wall clock, raised above the version before; then the writer's node id.
    pub(super) version: (u64, u64),
    /// Null if it is deleted.
    pub value: Value,
    /// When all nodes drop it.
    pub forget_at: Option<Timestamp>,
    /// The tenant whose key has written it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) owner: Option<String>,
}

impl Record {
    /// A record to write, which gives it its version.
    pub fn new(key: String, value: &impl Serialize, forget_at: Option<Timestamp>) -> Self {
        let value = serde_json::to_value(value).expect("records are JSON");
        Self { key, version: (0, 0), value, forget_at, owner: None }
    }

    /// Counts it towards the share of a tenant, if that tenant's key writes it.
    pub fn by(self, owner: Option<String>) -> Self {
        Self { owner, ..self }
    }

    /// A deletion is a record too, so that an old copy cannot revive what was deleted.
    pub fn deletion(key: String, now: Timestamp) -> Self {
        Self::new(key, &Value::Null, Some(now.after(REMEMBERED_FOR)))
    }

    /// Keeps this record as long as a node that is away can still have the one that it replaces.
    pub(super) fn outlive(&mut self, replaced: &Self) {
        self.forget_at = self.forget_at.zip(replaced.forget_at).map(|(own, other)| own.max(other));
    }

    /// Moves the time in its version back. Only the first record of a key may do that.
    pub const fn date_before(&mut self, written_at: u64) {
        self.version.0 = written_at.saturating_sub(1);
    }

    /// The time in its version.
    pub const fn written_at(&self) -> u64 {
        self.version.0
    }

    pub fn digest(&self) -> u64 {
        keyed_hash(self.version.0, &[&self.version.1.to_le_bytes(), self.key.as_bytes()])
    }

    pub(super) fn is_forgotten(&self, now: Timestamp) -> bool {
        self.forget_at.is_some_and(|at| at <= now)
    }
}

/// The records in memory.
#[derive(Debug, Default)]
pub(super) struct Records {
    by_key: BTreeMap<String, Record>,
    /// The exclusive or of all records' digests.
    digest: u64,
    /// No record is forgotten before this time.
    first_forget_at: Option<Timestamp>,
    /// The number of records that each owner has, and the sum of these.
    owned: BTreeMap<String, u64>,
    all_owned: u64,
}

impl Records {
    pub(super) fn len(&self) -> usize {
        self.by_key.len()
    }

    pub(super) const fn digest(&self) -> u64 {
        self.digest
    }

    pub(super) fn get(&self, key: &str) -> Option<&Record> {
        self.by_key.get(key)
    }

    /// The number of records that a tenant owns, and that all tenants own.
    pub(super) fn owned_by(&self, tenant: &str) -> (u64, u64) {
        (self.owned.get(tenant).copied().unwrap_or(0), self.all_owned)
    }

    /// Counts a record that comes or goes.
    fn count(&mut self, record: &Record, op: fn(u64, u64) -> u64) {
        self.digest ^= record.digest();
        if let Some(owner) = &record.owner {
            let own = self.owned.entry(owner.clone()).or_default();
            (*own, self.all_owned) = (op(*own, 1), op(self.all_owned, 1));
        }
    }

    pub(super) fn is_news(&self, record: &Record, now: Timestamp) -> bool {
        self.get(&record.key).map_or(!record.is_forgotten(now), |known| known.version < record.version)
    }

    /// Returns the record that it replaces.
    pub(super) fn insert(&mut self, record: Record) -> Option<Record> {
        self.first_forget_at = self.first_forget_at.into_iter().chain(record.forget_at).min();
        self.count(&record, u64::wrapping_add);
        self.by_key.insert(record.key.clone(), record).inspect(|replaced| self.count(replaced, u64::wrapping_sub))
    }

    /// Removes the records whose time has come, and returns them.
    pub(super) fn forget(&mut self, now: Timestamp) -> Vec<Record> {
        if self.first_forget_at.is_none_or(|at| now < at) {
            return Vec::new();
        }
        let forgotten: Vec<_> =
            self.by_key.extract_if(.., |_, record| record.is_forgotten(now)).map(|of| of.1).collect();
        forgotten.iter().for_each(|record| self.count(record, u64::wrapping_sub));
        self.first_forget_at = self.by_key.values().filter_map(|record| record.forget_at).min();
        forgotten
    }

    pub(super) fn starting_at(&self, key: &str) -> impl Iterator<Item = &Record> + use<'_> {
        self.by_key.range::<str, _>((Included(key), Unbounded)).map(|(_, record)| record)
    }
}

/// As many records as are sent at once, and the key of the next.
pub fn page(records: &mut dyn Iterator<Item = &Record>) -> (Vec<Record>, Option<String>) {
    let (mut page, mut bytes) = (Vec::new(), 0);
    for record in records {
        if bytes >= PAGE_BYTES {
            return (page, Some(record.key.clone()));
        }
        bytes += 2 * record.key.len() + 256;
        page.push(record.clone());
    }
    (page, None)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn record(key: &str, version: (u64, u64), value: Value, forget_at: Option<u64>) -> Record {
        Record { version, ..Record::new(key.to_owned(), &value, forget_at.map(Timestamp)) }
    }

    impl Records {
        fn merge(&mut self, record: &Record, now: Timestamp) -> bool {
            self.is_news(record, now).then(|| self.insert(record.clone())).is_some()
        }
    }

    #[test]
    fn nodes_agree_whatever_the_order_of_writes_and_a_deletion_stays() {
        let writes = [
            record("a", (5, 1), 1.into(), None),
            record("a", (5, 2), 2.into(), None),
            record("b", (3, 1), 3.into(), None),
            record("b", (4, 1), Value::Null, Some(100)),
        ];
        let (mut one, mut other, now) = (Records::default(), Records::default(), Timestamp(50));
        writes.iter().for_each(|write| assert!(one.merge(write, now)));
        assert_eq!(
            writes.iter().rev().map(|write| other.merge(write, now)).collect::<Vec<_>>(),
            [true, false, true, false]
        );
        assert_eq!(
            (one.digest, &one.by_key["a"].value, &one.by_key["b"].value),
            (other.digest, &2.into(), &Value::Null)
        );
        one.forget(Timestamp(100));
        assert_eq!(one.digest, writes[1].digest());
        assert!(!one.merge(&writes[3], Timestamp(100)), "a slower node does not bring it back");
    }
}
