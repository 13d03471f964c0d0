//! The step that finishes an upgrade: every node changes to the newest data format, which older releases refuse.
//!
//! The format concerns only a node's own disk. So the nodes need not agree, and the step can be repeated.

use crate::api::Api;
use crate::api::calls::{Answers, Call};
use crate::api::local::Local;
use crate::spares;
use bifro_api_types::Problem;
use bifro_core::ids::NodeId;
use bifro_store::data_dir::FORMAT;
use bifro_swim::Status;
use serde::{Deserialize, Serialize};
use std::sync::Arc;
use std::time::Duration;

calls! { ReportFormat = "report_format", RaiseFormat = "raise_format" }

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

    async fn run(self, api: &Arc<Api>) -> Result<Self::Answer, Problem> {
        let storage = api.state().storage.get();
        Ok(storage
            .map(|cells| Progress { format: cells.format().number(), ranges_unconverted: cells.ranges_unconverted() }))
    }
}

#[derive(Clone, Debug, Serialize, Deserialize)]
struct RaiseFormat {}

impl Call for RaiseFormat {
    type Answer = ();

    async fn run(self, api: &Arc<Api>) -> Result<(), Problem> {
        let older = api.state().storage.get().filter(|cells| cells.format().number() < FORMAT);
        let (Some(cells), Some(dir)) = (older.cloned(), api.files.dir.clone()) else { return Ok(()) };
        let raised = tokio::task::spawn_blocking(move || spares::raise_format(&dir, cells.format())).await;
        raised.unwrap_or_else(|panic| Err(panic.into())).map_err(|error| {
            Problem::unavailable(format!("{} cannot write its file FORMAT: {error}", api.local.node()))
        })?;
        tracing::info!("the upgrade is finished: the data directory has format {FORMAT}, which 0.3 cannot open");
        Ok(())
    }
}

/// The members that run 0.3, or have last run it.
pub(in crate::api) fn older_members(local: &Local) -> Vec<(NodeId, Status)> {
    let view = local.state.cluster.view();
    let members = view.iter().flat_map(|view| &view.members).filter(|member| member.status != Status::Removed);
    let older = members.filter(|member| !member.announcement.duties.has_health_monitor());
    older.map(|member| (member.announcement.id, member.status)).collect()
}

/// Names a member that runs 0.3, or that may come back with it.
pub(in crate::api) fn older_member(api: &Api) -> Option<String> {
    let view = api.state().cluster.view()?;
    if let Some((id, status)) = older_members(&api.local).first() {
        let state = if status.is_present() { "runs" } else { "is down, and last ran" };
        return Some(format!("{id} {state} an older release"));
    }
    let is_unfinished = api.state().storage.get().is_some_and(|cells| cells.format().number() < FORMAT);
    let unseen = view.unseen.first().filter(|_| is_unfinished)?;
    Some(format!("{} has not been reached, and may run an older release", unseen.id))
}

/// Refuses a feature while a member has 0.3, even one that is down.
pub(in crate::api) fn require_upgrade(api: &Api, feature: &str) -> Result<(), Problem> {
    older_member(api).map_or(Ok(()), |why| Err(Problem::conflict(format!("{feature} needs 0.4 on all nodes: {why}"))))
}

/// What is left of an upgrade, for people.
pub(super) async fn status(api: &Arc<Api>) -> Option<String> {
    if let Some(older) = older_member(api) {
        return Some(format!("the upgrade is in progress: {older}"));
    }
    let nodes = Vec::from_iter(api.call_all(ReportFormat {}).await.split().0.flatten());
    if nodes.iter().any(|node| node.format < FORMAT) {
        let due = "the upgrade is not finished: when you no longer need the way back to 0.3, run `bifroctl cluster \
                   finish-upgrade`";
        return Some(due.to_owned());
    }
    let ranges: u64 = nodes.iter().map(|node| node.ranges_unconverted).sum();
    (ranges > 0).then(|| format!("the nodes are converting their data to format {FORMAT}; ranges left: {ranges}"))
}

pub(in crate::api) async fn finish(api: &Arc<Api>) -> Result<String, Problem> {
    let unanswered = failures(api.call_all(ReportFormat {}).await);
    if let Some(why) = older_member(api).or(unanswered) {
        return Err(Problem::conflict(format!("{why}. Nothing was changed. All nodes must run this release first")));
    }
    if let Some(why) = failures(api.call_all(RaiseFormat {}).await) {
        return Err(Problem::unavailable(format!("{why}. Other nodes may have finished the upgrade: try again")));
    }
    Ok(format!(
        "the upgrade is finished: the running nodes use data format {FORMAT}, and convert older data in the background"
    ))
}

fn failures<T>(Answers { unanswered, .. }: Answers<T>) -> Option<String> {
    unanswered.into_iter().map(|node| node.reason).reduce(|all, one| format!("{all}; {one}"))
}
