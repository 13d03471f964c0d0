//! The last step of an upgrade: every node changes to the newest data format, and the previous release is refused.
//!
//! Each node raises its own format to [`FORMAT`], and with it its feature level. Then the cluster stops accepting nodes
//! of the previous release. The step can be repeated.

use crate::Answer;
use crate::calls::{Answers, Call, Peers, remedy};
use crate::files::spares;
use crate::local::Local;
use bifro_api_types::Problem;
use bifro_api_types::cluster::Done;
use bifro_api_types::keys::Principal;
use bifro_api_types::request::Nothing;
use bifro_core::version::FeatureLevel;
use bifro_store::data_dir::FORMAT;
use serde::{Deserialize, Serialize};
use std::sync::Arc;
use std::time::Duration;

calls! { Peers: ReportFormat = "report_format", RaiseFormat = "raise_format" }

#[derive(Clone, Debug, Serialize, Deserialize)]
struct ReportFormat {}

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
struct Progress {
    format: u32,
    ranges_unconverted: u64,
}

impl Call for ReportFormat {
    const TIMEOUT: Duration = Duration::from_secs(2);
    type Answer = Option<Progress>;

    async fn run(self, peers: &Arc<Peers>) -> Answer<Self::Answer> {
        let storage = peers.local.state.storage.get();
        Ok(storage
            .map(|cells| Progress { format: cells.format().number(), ranges_unconverted: cells.ranges_unconverted() }))
    }
}

#[derive(Clone, Debug, Serialize, Deserialize)]
struct RaiseFormat {}

impl Call for RaiseFormat {
    type Answer = ();

    async fn run(self, peers: &Arc<Peers>) -> Answer<()> {
        let older = peers.local.state.storage.get().filter(|cells| cells.format().number() < FORMAT);
        let (Some(cells), Some(dir)) = (older.cloned(), peers.local.data_dir.clone()) else { return Ok(()) };
        // The caller may run the previous release, and mean its format.
        require_this_release(peers)?;
        let raised = tokio::task::spawn_blocking(move || spares::raise_format(&dir, cells.format(), FORMAT)).await;
        raised.unwrap_or_else(|panic| Err(panic.into())).map_err(|error| {
            Problem::unavailable(format!("{} cannot write its file FORMAT: {error}", peers.local.node()))
        })?;
        if let Some(handle) = peers.local.state.cluster.handle() {
            handle.set_level(FeatureLevel::NEWEST).await;
        }
        tracing::info!("the upgrade is finished: the data directory has format {FORMAT}");
        Ok(())
    }
}

/// Names a member that was down when the others raised their format.
fn unfinished_member(local: &Local) -> Option<String> {
    let view = local.state.cluster.view()?;
    let (id, _) = view.levels().behind().find(|(id, _)| view.running().all(|node| node.id != *id))?;
    Some(format!("{id} is down, and has an older data format{}", remedy(id)))
}

fn require_this_release(peers: &Peers) -> Answer<()> {
    peers.older_members().map_or(Ok(()), |why| Err(too_early(&why)))
}

fn too_early(why: &str) -> Problem {
    Problem::conflict(format!("{why}. Nothing was changed. All nodes must be up, and run 0.6"))
}

/// What is left of an upgrade, for people.
pub(super) async fn status(peers: &Peers) -> Option<String> {
    if let Some(older) = peers.older_members() {
        return Some(format!("the upgrade is in progress: {older}"));
    }
    let nodes = Vec::from_iter(peers.call_all(ReportFormat {}).await.split().0.flatten());
    let has_older_format = nodes.iter().any(|node| node.format < FORMAT);
    if let Some(absent) = unfinished_member(&peers.local).filter(|_| !has_older_format) {
        return Some(format!("the upgrade is not finished: {absent}"));
    }
    // Nodes that are all volatile have founded no cluster, and have nothing to finish.
    let view = peers.local.state.cluster.view().filter(|view| view.cluster.is_some());
    if has_older_format || view.is_some_and(|view| view.levels().lowest() < FeatureLevel::NEWEST) {
        let due = "the upgrade is not finished: when you no longer need the way back to 0.5, run `bifroctl cluster \
                   finish-upgrade`";
        return Some(due.to_owned());
    }
    let ranges: u64 = nodes.iter().map(|node| node.ranges_unconverted).sum();
    (ranges > 0).then(|| format!("the nodes are converting their data to format {FORMAT}; ranges left: {ranges}"))
}

pub async fn finish_upgrade(peers: Arc<Peers>, _: Principal, _: Nothing) -> Answer<Done> {
    Ok(Done { detail: finish(&peers).await? })
}

async fn finish(peers: &Peers) -> Answer<String> {
    require_this_release(peers)?;
    if let Some(why) = failures(peers.call_all(ReportFormat {}).await) {
        return Err(too_early(&why));
    }
    if let Some(why) = failures(peers.call_all(RaiseFormat {}).await) {
        return Err(Problem::unavailable(format!("{why}. Other nodes may have finished the upgrade: try again")));
    }
    if let Some(handle) = peers.local.state.cluster.handle()
        && !handle.finish_upgrade().await
    {
        return Err(Problem::unavailable("the cluster has no room to record the upgrade: delete a traffic rule"));
    }
    if let Some(absent) = unfinished_member(&peers.local) {
        return Ok(format!("the running nodes use data format {FORMAT}, but {absent}. Repeat this when it is back"));
    }
    Ok(format!("the upgrade is finished: the running nodes use data format {FORMAT}, and no node of 0.5 can join"))
}

fn failures<T>(Answers { unanswered, .. }: Answers<T>) -> Option<String> {
    unanswered.into_iter().map(|node| node.reason).reduce(|all, one| format!("{all}; {one}"))
}
