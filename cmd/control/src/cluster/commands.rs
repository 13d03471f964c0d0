//! The calls that act on one node of the cluster: its load, its drain and its replicas. Each is safe to repeat.
//!
//! They take no [detour](crate::calls::detours), because a node that cannot be reached directly must count as silent.

use super::{joined, v0_5};
use crate::Answer;
use crate::calls::{Call, Calling, Member, Peers};
use crate::local::Local;
use crate::local::tasks::join_all;
use bifro_api_types::Problem;
use bifro_api_types::cluster::LoadPage;
use bifro_core::ids::NodeId;
use bifro_core::metrics::ShardMetrics;
use bifro_core::ranges::{RangeAnswer, RangeCommand};
use bifro_core::timing::api::SHARD_TIMEOUT;
use bifro_core::timing::{ADMIN_COMMAND_RETRY, ADMIN_COMMAND_TIMEOUT, ADMIN_QUERY_TIMEOUT};
use serde::{Deserialize, Serialize};
use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{sleep, timeout};

calls! { Local: ReportLoad = "report_load", SetDraining = "set_draining", Leave = "leave", OnRanges = "on_ranges" }

/// What a node holds. A draining node adds one to its replicas until all others have its retained messages.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(super) struct Load {
    pub(super) page: LoadPage,
    pub(super) is_draining: bool,
}

pub(super) fn own_load(local: &Local) -> Load {
    let is_draining = local.state.cluster.is_draining();
    let sum = |count: fn(&ShardMetrics) -> u64| local.state.metrics.iter().map(|metrics| count(metrics)).sum::<u64>();
    let ranges = |count: u64| u16::try_from(count).unwrap_or(u16::MAX);
    let retained = sum(|metrics| metrics.retained_messages.read());
    // A drain ends when no replica is left. Retained messages that other nodes lack count as one.
    let has_retained = retained + sum(|metrics| metrics.retained_cleared_bytes.read()) > 0;
    let owes_retained = is_draining && has_retained && sum(|metrics| metrics.retained_unsynced_links.read()) > 0;
    let page = LoadPage {
        connections: u32::try_from(sum(|metrics| metrics.connections.read())).unwrap_or(u32::MAX),
        replicas: ranges(sum(|metrics| metrics.ranges_held.read()) + u64::from(owes_retained)),
        led: ranges(sum(|metrics| metrics.ranges_led.read())),
        listeners: u16::try_from(local.listener_count).unwrap_or(u16::MAX),
        retained: u32::try_from(retained).unwrap_or(u32::MAX),
    };
    Load { page, is_draining }
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct ReportLoad {}

impl Call for ReportLoad {
    const IS_SERVED_EARLY: bool = true;
    type Answer = Load;

    async fn run(self, local: &Arc<Local>) -> Answer<Load> {
        joined(&local.state.cluster).map(|_| own_load(local))
    }
}

/// Starts or ends a drain. A draining node takes nothing new, and gives away what it has.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct SetDraining(pub(super) bool);

impl Call for SetDraining {
    const IS_SERVED_EARLY: bool = true;
    type Answer = Load;

    async fn run(self, local: &Arc<Local>) -> Answer<Load> {
        let is_set = joined(&local.state.cluster)?.set_draining(self.0).await;
        if is_set { Ok(own_load(local)) } else { Err(Problem::unavailable("the node is stopping")) }
    }
}

/// Makes a draining node stop.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Leave {}

impl Call for Leave {
    const IS_SERVED_EARLY: bool = true;
    type Answer = ();

    async fn run(self, local: &Arc<Local>) -> Answer<()> {
        joined(&local.state.cluster)?.end_if_draining().await;
        Ok(())
    }
}

/// Gives a command to the replicas on all shards of a node.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct OnRanges(pub(super) RangeCommand);

impl Call for OnRanges {
    const IS_SERVED_EARLY: bool = true;
    type Answer = RangeAnswer;

    async fn run(self, local: &Arc<Local>) -> Answer<RangeAnswer> {
        let answer = timeout(SHARD_TIMEOUT, local.state.shards.ask(self.0)).await.ok().flatten();
        answer.ok_or_else(|| Problem::unavailable("a shard has not answered: try again"))
    }
}

/// Repeats a call until it is answered. `None` if the node runs an older release. The caller limits the time.
async fn repeat<'a, T>(call: &(dyn Fn() -> Calling<'a, T> + Sync)) -> Option<T> {
    loop {
        match call().await {
            Ok(answer) => return Some(answer),
            Err(problem) if problem.older_release => return None,
            Err(_) => {}
        }
        sleep(ADMIN_COMMAND_RETRY).await;
    }
}

async fn ask_within<C: v0_5::Command>(peers: &Peers, member: &Member, call: C, within: Duration) -> Option<C::Answer> {
    let asked = async {
        if let Some(answer) = repeat(&|| peers.call_directly(member, call.clone(), within)).await {
            return Some(answer);
        }
        v0_5::ask(peers, member.id, call).await
    };
    timeout(within, asked).await.ok()?
}

/// The answer of a running node, if it comes in time.
pub(super) async fn ask<C: v0_5::Command>(peers: &Peers, node: NodeId, call: C) -> Option<C::Answer> {
    let member = peers.running().into_iter().find(|member| member.id == node)?;
    ask_within(peers, &member, call, ADMIN_COMMAND_TIMEOUT).await
}

/// The answer of each running node, if it comes soon, in the order of their ids.
pub(super) async fn ask_all<C: v0_5::Command>(peers: &Peers, call: C) -> Vec<(NodeId, Option<C::Answer>)> {
    let mut members = peers.running();
    bifro_core::sort::by_key(&mut members, |member| member.id);
    let answers =
        join_all(members.iter().map(|member| ask_within(peers, member, call.clone(), ADMIN_QUERY_TIMEOUT))).await;
    members.iter().map(|member| member.id).zip(answers).collect()
}

/// The load of each node that answers soon.
pub(super) async fn loads(peers: &Peers) -> HashMap<NodeId, Load> {
    ask_all(peers, ReportLoad {}).await.into_iter().filter_map(|(node, load)| Some((node, load?))).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::local::tasks::{Restoring, erase};
    use std::sync::atomic::{AtomicU32, Ordering::Relaxed};

    #[tokio::test]
    async fn a_command_is_repeated_until_it_is_answered_or_meets_an_older_release() {
        let attempts = AtomicU32::new(0);
        let call = || -> Calling<'static, u32> {
            let attempt = attempts.fetch_add(1, Relaxed) + 1;
            let outcome = match attempt {
                1 | 3 => Err(Problem::unavailable("the node does not answer")),
                2 => Ok(erase(attempt)),
                _ => Err(Problem { older_release: true, ..Problem::unavailable("the node runs an older release") }),
            };
            Restoring::answer(Box::pin(async { outcome }))
        };
        assert_eq!(repeat(&call).await, Some(2));
        assert_eq!(repeat(&call).await, None);
        assert_eq!(attempts.load(Relaxed), 4);
    }
}
