//! Takes [calls](super::calls) through a third node while the connection between two nodes is broken.
//!
//! A call is sent only once, because it may have had its effect. So its way is tested first. That happens only while
//! the shards of this node use a relay: they notice a broken connection long before a call would.

use super::calls::{Call, Encoded, Peers, read_answer};
use super::{Api, lock};
use bifro_api_types::Problem;
use bifro_core::ids::NodeId;
use bifro_swim::Announcement;
use futures_util::future::{BoxFuture, select_ok};
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;
use std::collections::HashMap;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

/// How long a way is used before it is tested again.
const WAY_KEPT_FOR: Duration = Duration::from_secs(2);

/// The direct way is tested first, and one more third node after each such time.
const HEAD_START: Duration = Duration::from_millis(50);

calls! { Ping = "ping", Forward = "forward" }

/// Tests a way.
#[derive(Clone, Debug, Serialize, Deserialize)]
struct Ping {}

impl Call for Ping {
    const TIMEOUT: Duration = Duration::from_millis(500);
    const IS_SERVED_EARLY: bool = true;
    type Answer = ();

    async fn run(self, _: &Arc<Api>) -> Result<(), Problem> {
        Ok(())
    }
}

/// Passes a call on. The second hop is always direct, so no call can go round in a circle.
#[derive(Clone, Debug, Serialize, Deserialize)]
struct Forward {
    to: u64,
    name: String,
    call: Box<RawValue>,
    within: Duration,
}

impl Call for Forward {
    type Answer = Box<RawValue>;

    async fn run(self, api: &Arc<Api>) -> Result<Self::Answer, Problem> {
        let id = NodeId(self.to);
        let to = api.peers.others().into_iter().find(|member| member.id == id).and_then(|member| member.remote);
        let to = to.ok_or_else(|| Problem::unavailable(format!("{id} is dead, or cut off")))?;
        read_answer(api.peers.send(&to, Encoded { name: self.name, call: self.call, within: self.within }).await)
    }
}

/// The third node for each peer, or `None` for the direct way, with the time of the test.
#[derive(Debug, Default)]
pub(super) struct Detours(Mutex<HashMap<NodeId, (Instant, Option<Announcement>)>>);

/// Runs a call on another node.
pub(super) fn call<'a>(
    peers: &'a Peers,
    to: &'a Announcement,
    call: Encoded,
) -> BoxFuture<'a, Result<Vec<u8>, Problem>> {
    Box::pin(async move { send(peers, third_node(peers, to).await.as_ref(), to, call).await })
}

async fn send(peers: &Peers, via: Option<&Announcement>, to: &Announcement, call: Encoded) -> Result<Vec<u8>, Problem> {
    let Some(via) = via else { return peers.send(to, call).await };
    let Encoded { name, call, within } = call;
    let forward = Encoded::of(Forward { to: to.id.0, name, call, within });
    // The third node must give up first, so that the error names the right node.
    peers.send(via, Encoded { within: within + HEAD_START, ..forward }).await
}

/// `None` if the direct way answers first, or if no way answers.
async fn third_node(peers: &Peers, to: &Announcement) -> Option<Announcement> {
    if peers.local.state.metrics.iter().all(|shard| shard.links_relayed.read() == 0) {
        return None;
    }
    lock(&peers.detours.0).retain(|_, (tested_at, _)| tested_at.elapsed() < WAY_KEPT_FOR);
    if let Some((_, via)) = lock(&peers.detours.0).get(&to.id) {
        return via.clone();
    }
    let thirds = peers.others().into_iter().filter(|member| member.id != to.id).map(|member| member.remote);
    let tests = select_ok((0..).zip([None].into_iter().chain(thirds)).map(|(nth, via)| {
        Box::pin(async move {
            tokio::time::sleep(HEAD_START * nth).await;
            read_answer(send(peers, via.as_ref(), to, Encoded::of(Ping {})).await).map(|()| via)
        })
    }));
    let via = tokio::time::timeout(Ping::TIMEOUT, tests).await.ok().and_then(|first| first.ok()?.0);
    lock(&peers.detours.0).insert(to.id, (Instant::now(), via.clone()));
    via
}
