//! Fetches the records that a node has lost. Any of them may have been a ban, a key or a rule. So until then, the node
//! admits no client, refuses requests, and is no source for other nodes.

use crate::calls::Member;
use crate::cells::Phase;
use crate::local::Local;
use crate::tasks::join_all;
use crate::{Control, PATIENCE, accounts, replication};
use bifro_access::disk::SALVAGE;
use bifro_access::journal::Journaled;
use bifro_api_types::Problem;
use bifro_core::roles::Roles;
use bifro_store::host::StorageCells;
use std::sync::Arc;
use std::time::Duration;

const RETRY_PAUSE: Duration = Duration::from_millis(500);
const ATTEMPTS_PER_WARNING: u32 = 60;

/// Fails unless other nodes may rely on these records.
pub(crate) fn check_source(owner: &dyn Journaled) -> Result<(), Problem> {
    owner.damage().map_or(Ok(()), |damage| Err(Problem::storage(damage)))
}

/// What the other nodes with a disk have answered.
#[derive(Debug)]
struct Sources {
    intact: usize,
    damaged: usize,
    silent: usize,
}

impl Sources {
    /// One intact node is too few while another is silent: it may be new, or have been away.
    const fn are_enough(&self) -> bool {
        self.intact > 0 && self.silent == 0 || self.intact > self.damaged + self.silent + 1
    }
}

fn is_source(member: &Member) -> bool {
    member.remote.as_ref().is_some_and(|it| !it.duties.roles.has(Roles::VOLATILE))
}

async fn refill<F>(control: &Control, owner: Arc<dyn Journaled>, fetch: impl Fn(Member) -> F)
where
    F: Future<Output = Result<(), Problem>> + Send,
{
    if owner.damage().is_none() {
        return;
    }
    let (mut live, dead) = control.peers.members();
    live.retain(is_source);
    let mut sources = Sources { intact: 0, damaged: 0, silent: dead.len() };
    for answer in join_all(live.into_iter().map(fetch)).await {
        match answer {
            Ok(()) => sources.intact += 1,
            Err(problem) if problem.is_of_storage() => sources.damaged += 1,
            Err(_) => sources.silent += 1,
        }
    }
    let restore = move || owner.journal().map(|journal| journal.restore(&*owner));
    if sources.are_enough()
        && let Ok(Some(Err(error))) = tokio::task::spawn_blocking(restore).await
    {
        tracing::error!(%error, "the fetched records cannot be saved in node.data_dir");
    }
}

impl Control {
    /// Call it before the shards start.
    pub fn attach_storage(&self, cells: Arc<StorageCells>) {
        cells.set_lacks_settings(self.directory.damage().is_some());
        let _once = self.state().storage.set(cells);
    }

    /// Returns when the node may lead ranges. For that, the settings of one intact node are enough, because that node
    /// would lead with them too. To wait for all nodes would stop ranges that have a majority.
    pub async fn fetch_lost_settings(self: Arc<Self>) {
        if self.directory.damage().is_none() {
            return;
        }
        for attempt in (0..ATTEMPTS_PER_WARNING).cycle() {
            let sources = Vec::from_iter(self.peers.others().into_iter().filter(is_source));
            if join_all(sources.iter().map(|member| replication::fetch(&self, member))).await.iter().any(Result::is_ok)
            {
                break;
            }
            warn(&self, attempt);
            pause(&self.local).await;
        }
        self.state().storage.get().inspect(|cells| cells.set_lacks_settings(false));
    }
}

/// Returns when no journal lacks records, however long that takes.
pub(super) async fn run(control: &Arc<Control>) {
    for attempt in (0..ATTEMPTS_PER_WARNING).cycle() {
        warn(control, attempt);
        refill(control, control.directory.clone(), |member| async move { replication::fetch(control, &member).await })
            .await;
        refill(control, control.accounts.clone(), |member| async move { accounts::fetch(control, &member).await })
            .await;
        if control.files.damage().next().is_none() {
            return;
        }
        pause(&control.local).await;
    }
}

fn warn(control: &Control, attempt: u32) {
    for damage in control.files.damage().filter(|_| attempt == 0) {
        let is_shared = [control.directory.damage(), control.accounts.damage()].contains(&Some(damage));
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_nodes_must_answer_unless_most_are_intact() {
        let enough = |(intact, damaged, silent)| Sources { intact, damaged, silent }.are_enough();
        assert_eq!([(1, 0, 0), (1, 1, 0), (3, 0, 1)].map(enough), [true; 3]);
        assert_eq!([(0, 0, 0), (0, 2, 0), (1, 0, 1), (2, 1, 1)].map(enough), [false; 4]);
    }
}
