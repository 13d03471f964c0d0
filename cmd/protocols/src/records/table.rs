//! The records of one shelf at one moment. A copy costs nothing, and a change copies only a few nodes of the tree.

use super::{Key, Record};
use crate::mutation::Mutation;
use alloc::format;
use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;
use bifro_api_types::Timestamp;
use bifro_core::ids::NodeId;
use core::ops::Bound::{Included, Unbounded};
use immutable_chunkmap::set::Set;
use serde::Serialize;

/// Records in one node of the tree.
const CHUNK: usize = 128;
/// The search for records whose time has come reads all records. So it runs at most this often.
const SEARCH_INTERVAL_MS: u64 = 1_000;

/// A record has come, has gone, or has replaced another one.
#[derive(Clone, Debug)]
pub struct Change {
    /// The record that has gone.
    pub before: Option<Record>,
    /// The record that has come.
    pub after: Option<Record>,
}

/// The newest record of each key, deletions included.
#[derive(Clone, Debug, Default)]
pub struct Table {
    records: Set<Record, CHUNK>,
    /// The exclusive or of the digests of all records.
    digest: u64,
    /// No record is forgotten before this time.
    first_forget_at: Option<Timestamp>,
    searched_at_ms: u64,
}

impl Table {
    /// The number of records.
    pub fn count(&self) -> usize {
        self.records.len()
    }

    /// Equal on nodes that have the same records.
    pub const fn digest(&self) -> u64 {
        self.digest
    }

    /// A deletion is returned too.
    pub fn get(&self, key: &str) -> Option<&Record> {
        self.records.get(key)
    }

    /// The version of a record, or 0.
    pub fn version_of(&self, key: &str) -> u64 {
        self.get(key).map_or(0, Record::version)
    }

    /// The version of a deletion.
    pub fn deleted_at(&self, key: &str) -> Option<u64> {
        self.get(key).filter(|record| record.is_deleted()).map(Record::version)
    }

    /// The version at which a tenant was last deleted, or 0.
    pub fn gone_at(&self, tenant: &str) -> u64 {
        self.version_of(&Key::Gone(tenant).text())
    }

    /// The records whose keys begin with `prefix`, from the key `from` on.
    pub fn below<'a>(&'a self, prefix: &'a str, from: &'a str) -> impl Iterator<Item = &'a Record> {
        let records = self.records.range::<str, _>((Included(from.max(prefix)), Unbounded));
        records.take_while(move |record| record.key().starts_with(prefix))
    }

    /// The beginnings of the keys of a tenant's rules, usage and users, in order.
    pub fn prefixes_of(&self, tenant: &str) -> Vec<String> {
        let mut prefixes = Vec::from([Key::of_rules(tenant), Key::Total { tenant, node: "" }.text()]);
        // The days come from the records, because the clock of their writer may have shown any day.
        let day_at =
            |from: &str| self.below("usage/", from).find_map(|it| it.key().split('/').nth(1).map(String::from));
        let mut next = day_at("");
        while let Some(day) = next {
            prefixes.push(format!("usage/{day}/{tenant}/"));
            // The character 0 follows the slash.
            next = day_at(&format!("usage/{day}0"));
        }
        prefixes.push(Key::User { tenant, name: "" }.text());
        prefixes
    }

    fn accounts_of(&self, tenant: &str) -> Vec<Record> {
        let mut prefixes = self.prefixes_of(tenant);
        prefixes.push(Key::Logout { tenant, session: "" }.text());
        prefixes.iter().flat_map(|prefix| self.below(prefix, "").cloned()).collect()
    }

    /// An account whose version is above all that it is to replace.
    pub fn stamp(&self, key: Key<'_>, value: &impl Serialize, now: Timestamp) -> Record {
        let mut account = Record::of_account(key, 0, value);
        account.version = self.next_version(&account, now);
        account
    }

    /// Gives a record of the directory a version above that of the record that it replaces, and at least its lifetime.
    /// A node that is away may have the replaced record for that long.
    pub fn supersede(&self, record: &mut Record, writer: NodeId, now: Timestamp) {
        record.version = self.next_version(record, now);
        let replaced = self.get(record.key()).filter(|_| !Mutation::ForgetDeletionFirst.is_planted());
        let terms = Arc::make_mut(record.terms.as_mut().expect("it is no account"));
        terms.writer = writer.0;
        if let Some(replaced) = replaced {
            terms.forget_at = terms.forget_at.zip(replaced.forget_at()).map(|(own, other)| own.max(other));
        }
    }

    fn next_version(&self, record: &Record, now: Timestamp) -> u64 {
        let (replaced, key) = (self.version_of(record.key()), record.account());
        let next = replaced.max(key.map_or(0, |key| self.gone_at(key.tenant()))).saturating_add(1);
        match key {
            // Only one node writes a figure, so a counter is enough. Then a deletion that the node has missed voids it.
            Some(Key::Total { .. } | Key::Usage { .. }) => next,
            Some(Key::Gone(tenant)) => {
                let newest = self.accounts_of(tenant).iter().map(Record::version).max().unwrap_or(0);
                next.max(newest.saturating_add(1)).max(now.0)
            }
            _ if Mutation::StampByClock.is_planted() => now.0,
            _ => next.max(now.0),
        }
    }

    /// Drops the records whose time has come, and takes those of `records` that are news.
    pub fn merge(&mut self, records: Vec<Record>, now: Timestamp) -> Vec<Change> {
        let mut changes = self.forget(now);
        for record in records {
            if !self.is_news(&record, now) {
                continue;
            }
            changes.push(self.insert(record.clone()));
            if let Some(Key::Gone(tenant)) = record.account() {
                let void = self.accounts_of(tenant).into_iter().filter(|old| old.version <= record.version);
                changes.extend(void.map(|old| self.remove(old)));
            }
        }
        changes
    }

    fn is_news(&self, record: &Record, now: Timestamp) -> bool {
        let is_void = match record.account() {
            None | Some(Key::Gone(_)) => false,
            Some(key) => record.version <= self.gone_at(key.tenant()) && !Mutation::TakeVoidAccounts.is_planted(),
        };
        // A record whose time has come still replaces an older one.
        !is_void && self.get(record.key()).map_or(!record.is_forgotten(now), |known| record.is_newer_than(known))
    }

    fn forget(&mut self, now: Timestamp) -> Vec<Change> {
        if self.first_forget_at.is_none_or(|at| now < at) || now.0.abs_diff(self.searched_at_ms) < SEARCH_INTERVAL_MS {
            return Vec::new();
        }
        let forgotten = Vec::from_iter(self.below("", "").filter(|record| record.is_forgotten(now)).cloned());
        let changes = forgotten.into_iter().map(|record| self.remove(record)).collect();
        self.first_forget_at = self.below("", "").filter_map(Record::forget_at).min();
        self.searched_at_ms = now.0;
        changes
    }

    fn insert(&mut self, record: Record) -> Change {
        // The set would keep the record that it has, because the two are equal.
        let before = self.get(record.key()).cloned().and_then(|known| self.remove(known).before);
        self.digest ^= record.digest();
        self.first_forget_at = self.first_forget_at.into_iter().chain(record.forget_at()).min();
        self.records.insert_cow(record.clone());
        Change { before, after: Some(record) }
    }

    fn remove(&mut self, record: Record) -> Change {
        let was_there = self.records.remove_cow(&record);
        assert!(was_there, "only a record of the table is removed");
        self.digest ^= record.digest();
        Change { before: Some(record), after: None }
    }
}
