//! Fetches the records that a node has lost. Any of them may have been a ban, a key or a rule. So until then, the node
//! admits no client, refuses requests, and is no source for other nodes.

use super::Files;
use crate::calls::Member;
use crate::cells::Phase;
use crate::local::tasks::join_all;
use crate::local::{Local, PATIENCE};
use crate::records::{RecordStore, replication};
use bifro_access::disk::SALVAGE;
use bifro_access::journal::Journaled;
use bifro_core::roles::Roles;
use bifro_protocols::records::{Shelf, Sources};
use bifro_store::host::StorageCells;
use std::sync::Arc;
use std::time::Duration;

const RETRY_PAUSE: Duration = Duration::from_millis(500);
const ATTEMPTS_PER_WARNING: u32 = 60;

fn is_source(member: &Member) -> bool {
    member.remote.as_ref().is_some_and(|it| !it.duties.roles.has(Roles::VOLATILE))
}

async fn refill(store: &RecordStore, shelf: Shelf) {
    let owner = store.shelf(shelf).clone();
    if owner.damage().is_none() {
        return;
    }
    let (mut live, dead) = store.peers.members();
    live.retain(is_source);
    let mut sources = Sources::new(dead.len());
    for fetched in join_all(live.iter().map(|member| replication::fetch(store, member, shelf))).await {
        sources.count(fetched);
    }
    let restore = move || owner.journal().map(|journal| journal.restore(&*owner));
    if sources.are_enough()
        && let Ok(Some(Err(error))) = tokio::task::spawn_blocking(restore).await
    {
        tracing::error!(%error, "the fetched records cannot be saved in node.data_dir");
    }
}

/// Call it before the shards start.
pub(crate) fn attach_storage(store: &RecordStore, cells: Arc<StorageCells>) {
    cells.set_lacks_settings(store.directory.store.damage().is_some());
    let outcome = store.local.state.storage.set(cells);
    assert!(outcome.is_ok(), "a node opens its storage once");
}

/// Returns when the node may lead ranges. For that, the settings of one intact node are enough, because that node
/// would lead with them too. To wait for all nodes would stop ranges that have a majority.
pub(crate) async fn fetch_lost_settings(files: &Files) {
    if files.store.directory.store.damage().is_none() {
        return;
    }
    for attempt in (0..ATTEMPTS_PER_WARNING).cycle() {
        let sources = Vec::from_iter(files.store.peers.others().into_iter().filter(is_source));
        let fetches = sources.iter().map(|member| replication::fetch(&files.store, member, Shelf::Directory));
        if join_all(fetches).await.iter().any(Result::is_ok) {
            break;
        }
        warn(files, attempt);
        pause(&files.store.local).await;
    }
    files.store.local.state.storage.get().inspect(|cells| cells.set_lacks_settings(false));
}

/// Returns when no journal lacks records, however long that takes.
pub(super) async fn run(files: &Files) {
    for attempt in (0..ATTEMPTS_PER_WARNING).cycle() {
        warn(files, attempt);
        refill(&files.store, Shelf::Directory).await;
        refill(&files.store, Shelf::Accounts).await;
        if files.damage().next().is_none() {
            return;
        }
        pause(&files.store.local).await;
    }
}

fn warn(files: &Files, attempt: u32) {
    for damage in files.damage().filter(|_| attempt == 0) {
        let is_shared =
            [files.store.directory.store.damage(), files.store.accounts.store.damage()].contains(&Some(damage));
        let source = if is_shared { "the other nodes" } else { "admin.tenants_url" };
        tracing::warn!(
            "{damage}. This node serves no clients until it has the records from {source} again. If no intact \
             copy is left, stop the node and run {SALVAGE}"
        );
    }
}

/// Waits for the next attempt, or ends the process if it was told to stop.
async fn pause(local: &Local) {
    if local.state.readiness.phase() == Phase::Draining {
        tracing::info!("told to end before the node was ready");
        // The shards hand over their ranges meanwhile. To return would admit clients.
        tokio::time::sleep(PATIENCE).await;
        std::process::exit(0);
    }
    tokio::time::sleep(RETRY_PAUSE).await;
}
