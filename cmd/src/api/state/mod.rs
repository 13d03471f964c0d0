//! What operators set: bans, keys, and settings of tenants. Every node has all of it, as versioned records.
//!
//! The newest version of a record wins, so a node can take a write while it is cut off. A write goes to all live nodes
//! before it is answered. A node that has missed one finds out by comparing a digest with another node, at its start
//! and every few seconds. A deletion is a record too, so that an old copy cannot revive what was deleted.

mod journal;

use super::calls::{Call, Unanswered};
use super::routes::bans;
use super::timestamp::Timestamp;
use super::{Api, Problem, lock};
use crate::auth::LoadError;
use axum::http::StatusCode;
use bifro_core::ids::keyed_hash;
use journal::{Change, Journal};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use std::collections::BTreeMap;
use std::ops::Bound::{Included, Unbounded};
use std::path::Path;
use std::sync::{Arc, Mutex};
use std::time::Duration;

/// Records at most, deleted ones included. At the limit operators cannot add any; other nodes still can.
const RECORDS_MAX: usize = 500_000;
/// Bytes of records that one call fetches, roughly.
const FETCHED_BYTES: usize = 1 << 20;
/// How often a node compares its records with another one.
const COMPARE_INTERVAL: Duration = Duration::from_secs(3);
/// How long a deletion is remembered, except that of a key. A node that is away for longer may revive the record.
pub(super) const REMEMBERED_FOR: Duration = Duration::from_secs(30 * 24 * 3_600);

/// One thing that an operator has set.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Record {
    pub(super) key: String,
    /// Milliseconds of the wall clock, raised above the version before; then the writer's node id.
    version: (u64, u64),
    /// Null if it is deleted.
    pub(super) value: Value,
    /// When all nodes drop it.
    pub(super) forget_at: Option<Timestamp>,
}

impl Record {
    /// A record to write, which gives it its version.
    pub(super) fn new(key: String, value: &impl Serialize, forget_at: Option<Timestamp>) -> Self {
        Self { key, version: (0, 0), value: serde_json::to_value(value).expect("records are JSON"), forget_at }
    }

    pub(super) fn deletion(key: String) -> Self {
        Self::new(key, &Value::Null, Some(Timestamp::now().after(REMEMBERED_FOR)))
    }

    fn digest(&self) -> u64 {
        keyed_hash(self.version.0, &[&self.version.1.to_le_bytes(), self.key.as_bytes()])
    }

    fn is_forgotten(&self, now: Timestamp) -> bool {
        self.forget_at.is_some_and(|at| at <= now)
    }
}

/// The records in memory.
#[derive(Debug, Default)]
struct Records {
    by_key: BTreeMap<String, Record>,
    /// The exclusive or of all records' digests.
    digest: u64,
}

impl Records {
    /// Returns whether the record was new.
    fn merge(&mut self, record: &Record, now: Timestamp) -> bool {
        let known = self.by_key.get(&record.key);
        if known.map_or(record.is_forgotten(now), |known| known.version >= record.version) {
            return false;
        }
        self.digest ^= known.map_or(0, Record::digest) ^ record.digest();
        self.by_key.insert(record.key.clone(), record.clone());
        true
    }

    fn forget(&mut self, now: Timestamp) {
        let forgotten = self.by_key.extract_if(.., |_, record| record.is_forgotten(now));
        self.digest = forgotten.fold(self.digest, |digest, (_, record)| digest ^ record.digest());
    }

    fn starting_at(&self, key: &str) -> impl Iterator<Item = &Record> + use<'_> {
        self.by_key.range::<str, _>((Included(key), Unbounded)).map(|(_, record)| record)
    }
}

/// The records, and their file.
#[derive(Debug)]
pub(super) struct State {
    records: Mutex<Records>,
    /// None on a node without a disk.
    journal: Option<Arc<tokio::sync::Mutex<Journal>>>,
    /// When the next ban ends.
    pub(super) bans_change_at: Mutex<Option<Timestamp>>,
}

impl State {
    pub(super) fn open(directory: Option<&Path>) -> Result<Self, LoadError> {
        let (journal, stored) = directory.map(Journal::open).transpose()?.unzip();
        let (mut records, now) = (Records::default(), Timestamp::now());
        stored.iter().flatten().for_each(|record| _ = records.merge(record, now));
        let journal = journal.map(|journal| Arc::new(tokio::sync::Mutex::new(journal)));
        Ok(Self { records: Mutex::new(records), journal, bans_change_at: Mutex::default() })
    }

    /// A value that this release cannot read counts as absent.
    pub(super) fn get<T: DeserializeOwned>(&self, key: &str) -> Option<T> {
        T::deserialize(&lock(&self.records).by_key.get(key)?.value).ok()
    }

    /// Passes the records below `prefix` that are not deleted to `read`, in the order of their keys, from `from` on.
    pub(super) fn read<R>(
        &self,
        prefix: &str,
        from: &str,
        read: impl FnOnce(&mut dyn Iterator<Item = &Record>) -> R,
    ) -> R {
        let records = lock(&self.records);
        let below = records.starting_at(from.max(prefix)).take_while(|record| record.key.starts_with(prefix));
        read(&mut below.filter(|record| !record.value.is_null()))
    }

    pub(super) fn has_any(&self, prefix: &str) -> bool {
        self.read(prefix, "", |records| records.next().is_some())
    }

    async fn save(&self, new: Vec<Record>) -> Result<(), Problem> {
        let Some(journal) = self.journal.clone() else { return Ok(()) };
        let mut journal = journal.lock_owned().await;
        let change = match lock(&self.records) {
            records if journal.needs_all(records.by_key.len()) => {
                Change::Replace(records.by_key.values().cloned().collect())
            }
            _ => Change::Append(new),
        };
        let written = tokio::task::spawn_blocking(move || journal.write(&change)).await;
        written.unwrap_or_else(|error| Err(error.into())).map_err(|error| {
            tracing::error!(%error, "keys, bans and settings of tenants cannot be saved in node.data_dir");
            let detail =
                format!("this is in force, but the node could not save it ({error}) and forgets it at a restart");
            Problem::new(StatusCode::INSUFFICIENT_STORAGE, detail)
        })
    }
}

/// Gives a node records. It answers when they are in force and saved.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Merge {
    records: Vec<Record>,
}

impl Call for Merge {
    const NAME: &str = "merge_records";
    const TIMEOUT: Duration = Duration::from_secs(5);
    type Answer = ();

    async fn run(self, api: &Arc<Api>) -> Result<(), Problem> {
        let (mut new, now) = (self.records, Timestamp::now());
        new.retain(|record| lock(&api.state.records).merge(record, now));
        if new.is_empty() {
            return Ok(());
        }
        api.metrics.records.set(lock(&api.state.records).by_key.len() as u64);
        // First in force, so that a stalled disk cannot delay a ban.
        api.apply_tenants(&new).await;
        if new.iter().any(|record| record.key.starts_with(bans::RECORDS)) {
            api.enforce_bans().await;
        }
        api.state.save(new).await
    }
}

/// Asks a node for its records from a key on, unless it has this digest.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Fetch {
    digest: u64,
    from: String,
}

impl Call for Fetch {
    const NAME: &str = "fetch_records";
    /// The records, and the key at which they go on.
    type Answer = (Vec<Record>, Option<String>);

    async fn run(self, api: &Arc<Api>) -> Result<Self::Answer, Problem> {
        let records = lock(&api.state.records);
        Ok(if records.digest == self.digest { (Vec::new(), None) } else { page(&mut records.starting_at(&self.from)) })
    }
}

/// As many records as are sent at once, and the key of the next.
pub(super) fn page(records: &mut dyn Iterator<Item = &Record>) -> (Vec<Record>, Option<String>) {
    let (mut page, mut bytes) = (Vec::new(), 0);
    for record in records {
        if bytes >= FETCHED_BYTES {
            return (page, Some(record.key.clone()));
        }
        bytes += 2 * record.key.len() + 256;
        page.push(record.clone());
    }
    (page, None)
}

impl Api {
    /// Writes records on all live nodes. The others, which it returns, get them later.
    pub(super) async fn write(self: &Arc<Self>, mut records: Vec<Record>) -> Result<Vec<Unanswered>, Problem> {
        {
            let (known, now) = (lock(&self.state.records), Timestamp::now());
            let added = records.iter().filter(|record| !known.by_key.contains_key(&record.key)).count();
            if added > 0 && known.by_key.len() + added > RECORDS_MAX {
                let detail = format!(
                    "{RECORDS_MAX} bans, keys and settings are kept at most, and deleted ones count for 30 days"
                );
                return Err(Problem::conflict(detail));
            }
            for record in &mut records {
                let before = known.by_key.get(&record.key).map_or(0, |known| known.version.0);
                record.version = (now.0.max(before + 1), self.node().0);
            }
        }
        let (saved, unanswered) = self.call_all(Merge { records }).await.split();
        match unanswered.iter().find(|of| of.node == Some(self.node().to_string())) {
            Some(own) if saved.count() == 0 => Err(Problem::new(StatusCode::INSUFFICIENT_STORAGE, &own.reason)),
            _ => Ok(unanswered),
        }
    }

    /// Fetches what the other nodes have.
    pub(super) async fn catch_up(self: Arc<Self>) {
        let others: Vec<_> = self.members().0.into_iter().filter(|member| member.remote.is_some()).collect();
        super::join::join_all(others.iter().map(|member| self.compare_with(member)).collect()).await;
    }

    async fn compare_with(self: &Arc<Self>, member: &super::calls::Member) {
        let mut from = Some(String::new());
        while let Some(key) = from {
            let digest = lock(&self.state.records).digest;
            let Ok((records, next)) = self.call(member, Fetch { digest, from: key }).await else { return };
            // A failure to save is logged, and the next write saves all.
            let _ = Merge { records }.run(self).await;
            from = next;
        }
    }

    /// Ends bans when their time is over, and compares the records with one node after the other.
    pub(super) async fn maintain_state(self: Arc<Self>) {
        for round in 0_usize.. {
            let now = Timestamp::now();
            let bans_change_in = lock(&self.state.bans_change_at).map(|at| at.since(now));
            if bans_change_in == Some(Duration::ZERO) {
                self.enforce_bans().await;
                continue;
            }
            tokio::time::sleep(bans_change_in.map_or(COMPARE_INTERVAL, |soon| soon.min(COMPARE_INTERVAL))).await;
            {
                let mut records = lock(&self.state.records);
                records.forget(now);
                self.metrics.records.set(records.by_key.len() as u64);
            }
            let others: Vec<_> = self.members().0.into_iter().filter(|member| member.remote.is_some()).collect();
            if let Some(other) = round.checked_rem(others.len()) {
                self.compare_with(&others[other]).await;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn record(key: &str, version: (u64, u64), value: Value, forget_at: Option<u64>) -> Record {
        Record { version, ..Record::new(key.to_owned(), &value, forget_at.map(Timestamp)) }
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
