//! The deletion of a tenant with everything that it has.
//!
//! ```text
//! mark it, which suspends it ─► sessions, messages, queues ─► users, rules, usage ─► keys, bans, settings, the mark
//! ```
//! The name stays suspended until the tenant is created again. Otherwise its tokens and certificates would log in,
//! without the deleted rules.
//!
//! Every step can be repeated, and the mark goes last. So any node can go on with a deletion that was interrupted.
//!
//! Another node may finish first, and then the name may have a new owner. So before each step, a node asks a majority
//! whether the deletion is still the same. Its own records may be old, because it may have been frozen. And a
//! name gets a new owner only when a majority has saved the end of its deletion. Any two majorities share a node.

use crate::mutation::Mutation;
use crate::records::{Key, Record, Shelf, Table};
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use bifro_api_types::backup::BAN_RECORDS;
use bifro_api_types::{Problem, Timestamp, Unanswered};
use bifro_core::ids::NodeId;
use core::time::Duration;

/// The beginning of the keys of tenants' settings. The tenant and the key of the setting follow.
pub const SETTINGS: &str = "tenant/";
/// The setting that is the mark.
pub const DELETING: &str = "deleting";
/// The setting that keeps the name closed.
pub const SUSPENDED: &str = "suspended";
/// The setting that says that a deletion has left [`SUSPENDED`].
pub const DELETED: &str = "deleted";

/// The pause after a step has failed.
pub const RETRY_PAUSE: Duration = Duration::from_secs(1);
/// The pause before the check that nothing has come late.
pub const SETTLE_PAUSE: Duration = Duration::from_millis(100);

/// The key of a tenant's mark.
pub fn mark_of(tenant: &str) -> String {
    format!("{SETTINGS}{tenant}/{DELETING}")
}

/// The record that begins a deletion. With its value, a node of release 0.5 leaves the name suspended too.
pub fn mark(tenant: &str) -> Record {
    Record::new(mark_of(tenant), &"keep_closed", None)
}

/// The keys of the records that keep the name of a deleted tenant closed.
pub fn closure_of(tenant: &str) -> [String; 2] {
    [SUSPENDED, DELETED].map(|key| format!("{SETTINGS}{tenant}/{key}"))
}

/// Whether the deletion whose mark has this version goes on. Each answer is a node's [`Table::deleted_at`] of the mark.
///
/// # Errors
/// If too few nodes have answered.
pub fn goes_on(mark: u64, answers: &[Option<u64>], unanswered: &[Unanswered]) -> Result<bool, Problem> {
    // The versions are equal if another node had finished before this one began.
    if answers.iter().any(|deleted_at| deleted_at.is_some_and(|at| at >= mark)) {
        return Ok(false);
    }
    match unanswered.first().filter(|_| !Mutation::DeleteWithoutMajority.is_planted()) {
        Some(silent) if unanswered.len() >= answers.len() => Err(Problem::unavailable(&silent.reason)),
        _ => Ok(true),
    }
}

/// The record that has ended a tenant's deletion. Write it again before the name gets a new owner, and then call
/// [`check_end`]: it may have reached only a few nodes.
pub fn end_of(directory: &Table, tenant: &str) -> Option<Record> {
    directory.get(&mark_of(tenant)).filter(|mark| mark.is_deleted()).cloned()
}

/// Checks that a majority of the `nodes` has saved the end of a deletion.
///
/// # Errors
/// If too many have `missed` it. They could go on with the deletion, and delete the new owner.
pub fn check_end(nodes: usize, missed: &[Unanswered]) -> Result<(), Problem> {
    if 2 * missed.len() < nodes || Mutation::ReopenWithoutMajority.is_planted() {
        return Ok(());
    }
    let reasons = Vec::from_iter(missed.iter().map(|node| &*node.reason)).join("; ");
    Err(Problem::unavailable(format!(
        "a deleted tenant can be created again only with a majority of the nodes ({reasons}): repeat this when they \
         are back"
    )))
}

/// What the driver does next. If that fails, it calls [`Deletion::handle_failure`].
#[derive(Debug)]
pub enum Step {
    /// Wait for this long. Then erase the sessions, messages and queues while the deletion [`goes_on`].
    Erase(Duration),
    /// Call [`Deletion::handle_tables`].
    ReadTables,
    /// Ask all nodes whether the deletion [`goes_on`].
    Ask,
    /// Write these records, which have their versions.
    Write(Shelf, Vec<Record>),
    /// This node, or another one, has finished the deletion.
    Done,
}

/// One node's work on a deletion. Its first step is to erase.
#[derive(Debug)]
pub struct Deletion {
    tenant: String,
    passes: u32,
    /// The writes that are left, in reverse order.
    writes: Vec<Step>,
}

impl Deletion {
    /// The deletion of a tenant that has its mark.
    pub const fn new(tenant: String) -> Self {
        Self { tenant, passes: 0, writes: Vec::new() }
    }

    /// A pass has erased `count` items. What the last clients have sent may still be on its way, so the last pass must
    /// be a second one that finds nothing.
    pub fn handle_erased(&mut self, count: usize) -> Step {
        self.passes += 1;
        let is_empty = count == 0 && self.passes > 1 || Mutation::EraseOnlyOnce.is_planted();
        if is_empty { Step::ReadTables } else { Step::Erase(SETTLE_PAUSE) }
    }

    /// Makes the last writes. They get their versions before the question, so that they cannot hit what a new owner
    /// writes after it. `revocations` end the tenant's API keys.
    pub fn handle_tables(
        &mut self,
        [directory, accounts]: [&Table; 2],
        revocations: Vec<Record>,
        me: NodeId,
        now: Timestamp,
    ) -> Step {
        let (tenant, closure) = (&*self.tenant, closure_of(&self.tenant));
        // The closure comes first, because it must be in force before the mark goes.
        let mut records = Vec::from_iter(closure.iter().map(|key| Record::new(key.clone(), &true, None)));
        records.extend(revocations);
        for prefix in [BAN_RECORDS, SETTINGS].map(|kind| format!("{kind}{tenant}/")) {
            let keys = directory.below(&prefix, "").filter(|record| !record.is_deleted()).map(|it| it.key().into());
            records.extend(keys.filter(|key| !closure.contains(key)).map(|key| Record::deletion(key, now)));
        }
        records.iter_mut().for_each(|record| directory.supersede(record, me, now));
        let gone = accounts.stamp(Key::Gone(tenant), &true, now);
        self.writes = [Step::Write(Shelf::Directory, records), Step::Write(Shelf::Accounts, [gone].into())].into();
        Step::Ask
    }

    /// Takes the answer to [`Step::Ask`].
    pub fn handle_answer(&mut self, goes_on: bool) -> Step {
        if goes_on { self.writes.pop().expect("the writes are made before the question") } else { Step::Done }
    }

    /// A write has succeeded.
    pub fn handle_written(&mut self) -> Step {
        self.writes.pop().unwrap_or(Step::Done)
    }

    /// A step has failed, so the deletion begins again.
    pub fn handle_failure(&mut self) -> Step {
        self.passes = 0;
        Step::Erase(RETRY_PAUSE)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_deletion_goes_on_only_if_a_majority_knows_of_no_end() {
        let silent = [Unanswered::of(NodeId(3), "it is dead")];
        assert_eq!(goes_on(5, &[None, Some(4)], &silent), Ok(true), "that is the end of an earlier deletion");
        assert_eq!(goes_on(5, &[None], &silent), Err(Problem::unavailable("it is dead")));
        assert_eq!(goes_on(5, &[Some(6)], &silent), Ok(false));
    }

    #[test]
    fn a_name_opens_only_if_a_majority_has_the_end() {
        let missed = [2, 3].map(|node| Unanswered::of(NodeId(node), "it is dead"));
        assert_eq!([1, 2, 3].map(|nodes| check_end(nodes, &missed[..nodes / 2]).is_ok()), [true, false, true]);
        assert_eq!([3, 4, 5].map(|nodes| check_end(nodes, &missed).is_ok()), [false, false, true]);
    }

    #[test]
    fn a_node_that_begins_after_the_end_leaves_the_name_alone() {
        let (mut directory, key, now) = (Table::default(), mark_of("t"), Timestamp(7));
        let mut end = Record::deletion(key.clone(), now);
        directory.supersede(&mut end, NodeId(1), now);
        directory.merge([end].into(), now);
        assert_eq!(goes_on(directory.version_of(&key), &[directory.deleted_at(&key)], &[]), Ok(false));
    }
}
