//! Writes records on all nodes, and fetches those that this node lacks. [`bifro_protocols::records`] has the rules.

use super::{RecordStore, accounts, pauses, v0_5};
use crate::Answer;
use crate::calls::{Call, Member, Peers};
use crate::cells::Phase;
use crate::local::tasks::join_all;
use bifro_api_types::{Problem, Timestamp, Unanswered};
use bifro_events::clock;
use bifro_protocols::records::{Copies, Differences, Question, Record, Shelf};
use futures_util::future::join;
use serde::{Deserialize, Serialize};
use std::sync::Arc;
use std::time::Duration;

calls! { RecordStore: Merge = "merge_shelf", Compare = "compare_shelf" }

/// Gives a node records. It answers when they are in force and saved, and tells whether they are on a disk.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Merge(pub(crate) Shelf, pub(crate) Vec<Record>);

impl Call for Merge {
    const TIMEOUT: Duration = Duration::from_secs(6);
    const IS_SERVED_EARLY: bool = true;
    type Answer = bool;

    async fn run(self, store: &Arc<RecordStore>) -> Answer<bool> {
        let Self(shelf, records) = self;
        pauses::count(store);
        let contents = match shelf {
            Shelf::Directory => {
                enforce(store, records).await;
                "keys, bans and settings of tenants"
            }
            Shelf::Accounts => {
                accounts::enforce(store, records).await?;
                "users, rules and usage"
            }
        };
        store.shelf(shelf).save().await.map_err(|error| {
            tracing::error!(%error, "{contents} cannot be saved in node.data_dir");
            let node = store.local.node();
            Problem::storage(format!(
                "this is in force, but {node} could not save it ({error}) and forgets it at a restart"
            ))
        })
    }
}

/// Puts records of the directory in force, and drops those whose time has come.
pub(super) async fn enforce(store: &RecordStore, records: Vec<Record>) {
    let new = store.directory.merge(records, clock::now());
    store.local.metrics.records.set(store.directory.table().count() as u64);
    if !new.is_empty() {
        store.enforcer.apply(&new).await;
        store.followers().iter().for_each(|follower| follower.note_records(&new));
    }
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Compare(pub(super) Shelf, pub(super) Question);

impl Call for Compare {
    const IS_SERVED_EARLY: bool = true;
    type Answer = Differences;

    async fn run(self, store: &Arc<RecordStore>) -> Answer<Differences> {
        Ok(store.intact_table(self.0)?.answer(&self.1))
    }
}

/// Writes records of the directory on all live nodes. The others, which it returns, get them later.
pub async fn write(store: &RecordStore, mut records: Vec<Record>) -> Answer<Vec<Unanswered>> {
    stamp(store, &mut records, clock::now())?;
    send(&store.peers, Shelf::Directory, records).await
}

/// The first half of [`write()`]: gives records their versions.
pub(crate) fn stamp(store: &RecordStore, records: &mut [Record], date: Timestamp) -> Answer<()> {
    store.directory.stamp(records, store.local.node(), date).map_err(|full| {
        store.local.metrics.records_refused.add(1);
        Problem::conflict(full.to_string())
    })
}

/// The second half of [`write()`], for either shelf.
pub(crate) async fn send(peers: &Peers, shelf: Shelf, records: Vec<Record>) -> Answer<Vec<Unanswered>> {
    // A node that has left its cluster would save the records only on its own disk.
    if peers.local.state.readiness.phase() == Phase::Draining {
        return Err(Problem::unavailable("the node is stopping: use another node"));
    }
    let merge = Merge(shelf, records);
    let (saved, copies) = match shelf {
        // This node merges before the task yields, so the next request sees the records.
        Shelf::Directory => join(peers.call_here(merge.clone()), spread(peers, &merge)).await,
        Shelf::Accounts => {
            let copies = spread(peers, &merge).await;
            copies.check()?;
            (peers.call_here(merge).await, copies)
        }
    };
    copies.conclude(peers.local.node(), saved)
}

/// Gives records to the other live nodes.
pub(crate) async fn spread(peers: &Peers, merge: &Merge) -> Copies {
    let (mut others, absent) = peers.members_in_any_state();
    others.retain(|member| member.remote.is_some());
    let merge_on = async |member: &Member| match peers.call(member, merge.clone()).await {
        Err(problem) if problem.older_release => v0_5::merge_on(peers, member, merge.clone()).await,
        answer => answer,
    };
    let answers = join_all(others.iter().map(merge_on)).await;
    let mut copies = Copies::new(merge.0, absent, peers.is_alone());
    others.iter().zip(answers).for_each(|(member, saved)| copies.handle_answer(member.id, saved));
    copies
}

/// Fetches what another node has.
pub(crate) async fn fetch(store: &RecordStore, member: &Member, shelf: Shelf) -> Answer<()> {
    let mut question = Question::Digest(store.shelf(shelf).table().digest());
    loop {
        let compare = Compare(shelf, question);
        let Differences { entries, next } = match store.peers.call(member, compare.clone()).await {
            Err(problem) if problem.older_release => v0_5::compare_with(store, member, compare).await,
            answer => answer,
        }?;
        if !entries.is_empty() {
            // A failure to save is logged, and the next write saves all.
            let _ = store.peers.call_here(Merge(shelf, entries)).await;
        }
        let Some(from) = next else { return Ok(()) };
        question = store.shelf(shelf).table().question(from);
    }
}
