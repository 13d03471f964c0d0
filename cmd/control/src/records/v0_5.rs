//! The calls with which release 0.5 replicates records. It has different ones for each shelf, and sends the whole
//! directory if the digests differ.
//!
//! The release after 0.6 deletes this module.

use super::RecordStore;
use super::replication::{Compare, Merge};
use crate::Answer;
use crate::calls::{Call, Member, Peers};
use bifro_access::directory::page;
use bifro_core::ids::keyed_hash;
use bifro_protocols::records::{Differences, Question, Record, Runs, Shelf, Table};
use serde::{Deserialize, Serialize};
use std::sync::Arc;
use std::time::Duration;

calls! {
    RecordStore:
    MergeRecords = "merge_records",
    FetchRecords = "fetch_records",
    MergeAccounts = "merge_accounts",
    DigestAccounts = "digest_accounts",
    CompareAccounts = "compare_accounts",
}

pub(super) async fn merge_on(peers: &Peers, member: &Member, Merge(shelf, records): Merge) -> Answer<bool> {
    match shelf {
        Shelf::Directory => peers.call(member, MergeRecords { records }).await.map(|()| true),
        Shelf::Accounts => peers.call(member, MergeAccounts(records)).await,
    }
}

pub(super) async fn compare_with(store: &RecordStore, member: &Member, compare: Compare) -> Answer<Differences> {
    let fetch = match compare {
        Compare(Shelf::Accounts, Question::Digest(own)) => {
            let digest = store.peers.call(member, DigestAccounts {}).await?;
            return Ok(Differences { entries: Vec::new(), next: (digest != own).then(String::new) });
        }
        Compare(Shelf::Accounts, Question::Runs(runs)) => return store.peers.call(member, CompareAccounts(runs)).await,
        Compare(Shelf::Directory, Question::Digest(_)) => {
            FetchRecords { digest: digest_of(&store.directory.table()), from: String::new() }
        }
        // Only an empty directory has this digest.
        Compare(Shelf::Directory, Question::Runs(runs)) => FetchRecords { digest: 0, from: runs.from },
    };
    let (entries, next) = store.peers.call(member, fetch).await?;
    Ok(Differences { entries, next })
}

/// The digest of a directory in 0.5, which leaves out the values.
fn digest_of(table: &Table) -> u64 {
    let of_record = |it: &Record| keyed_hash(it.version(), &[&it.writer().to_le_bytes(), it.key().as_bytes()]);
    table.below("", "").fold(0, |digest, record| digest ^ of_record(record))
}

#[derive(Clone, Debug, Serialize, Deserialize)]
struct MergeRecords {
    records: Vec<Record>,
}

impl Call for MergeRecords {
    const TIMEOUT: Duration = Merge::TIMEOUT;
    const IS_SERVED_EARLY: bool = true;
    type Answer = ();

    async fn run(self, store: &Arc<RecordStore>) -> Answer<()> {
        store.peers.call_here(Merge(Shelf::Directory, self.records)).await.map(drop)
    }
}

/// Asks a node for its directory from a key on, unless it has this digest.
#[derive(Clone, Debug, Serialize, Deserialize)]
struct FetchRecords {
    digest: u64,
    from: String,
}

impl Call for FetchRecords {
    const IS_SERVED_EARLY: bool = true;
    /// The records, and the key at which they go on.
    type Answer = (Vec<Record>, Option<String>);

    async fn run(self, store: &Arc<RecordStore>) -> Answer<Self::Answer> {
        let table = store.intact_table(Shelf::Directory)?;
        // The digest reads all records, so only the first page has it computed.
        let is_equal = self.from.is_empty() && digest_of(&table) == self.digest;
        Ok(if is_equal { (Vec::new(), None) } else { page(&mut table.below("", &self.from)) })
    }
}

#[derive(Clone, Debug, Serialize, Deserialize)]
struct MergeAccounts(Vec<Record>);

impl Call for MergeAccounts {
    const TIMEOUT: Duration = Merge::TIMEOUT;
    const IS_SERVED_EARLY: bool = true;
    type Answer = bool;

    async fn run(self, store: &Arc<RecordStore>) -> Answer<bool> {
        store.peers.call_here(Merge(Shelf::Accounts, self.0)).await
    }
}

#[derive(Clone, Debug, Serialize, Deserialize)]
struct DigestAccounts {}

impl Call for DigestAccounts {
    const IS_SERVED_EARLY: bool = true;
    type Answer = u64;

    async fn run(self, store: &Arc<RecordStore>) -> Answer<u64> {
        Ok(store.intact_table(Shelf::Accounts)?.digest())
    }
}

#[derive(Clone, Debug, Serialize, Deserialize)]
struct CompareAccounts(Runs);

impl Call for CompareAccounts {
    const IS_SERVED_EARLY: bool = true;
    type Answer = Differences;

    async fn run(self, store: &Arc<RecordStore>) -> Answer<Differences> {
        store.peers.call_here(Compare(Shelf::Accounts, Question::Runs(self.0))).await
    }
}
