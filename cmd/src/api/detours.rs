//! Takes [calls](super::calls) through a third node while the connection between two nodes is broken.
//!
//! A call is sent only once, because it may have had its effect. So its way is tested first. That happens only while
//! the shards of this node use a relay: they notice a broken connection long before a call would.

use super::calls::{Call, Listed, Peers};
use super::{Api, lock};
use bifro_api_types::Problem;
use bifro_core::ids::NodeId;
use bifro_swim::Announcement;
use futures_util::future::select_ok;
use serde::{Deserialize, Serialize};
use serde_json::value::{RawValue, to_raw_value};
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
        api.peers.send(&to, &self.name, &self.call, self.within).await
    }
}

/// The third node for each peer, or `None` for the direct way, with the time of the test.
#[derive(Debug, Default)]
pub(super) struct Detours(Mutex<HashMap<NodeId, (Instant, Option<Announcement>)>>);

/// Runs a call on another node.
pub(super) async fn call<C: Call>(api: &Api, to: &Announcement, call: C) -> Result<C::Answer, Problem> {
    send(&api.peers, third_node(api, to).await.as_ref(), to, call).await
}

async fn send<C: Call>(
    peers: &Peers,
    via: Option<&Announcement>,
    to: &Announcement,
    call: C,
) -> Result<C::Answer, Problem> {
    let call = to_raw_value(&call).expect("calls are JSON");
    let Some(via) = via else { return peers.send(to, C::NAME, &call, C::TIMEOUT).await };
    let forward = Forward { to: to.id.0, name: C::NAME.to_owned(), call, within: C::TIMEOUT };
    // The third node must give up first, so that the error names the right node.
    peers.send(via, Forward::NAME, &to_raw_value(&forward).expect("calls are JSON"), C::TIMEOUT + HEAD_START).await
}

/// `None` if the direct way answers first, or if no way answers.
async fn third_node(api: &Api, to: &Announcement) -> Option<Announcement> {
    if api.state().metrics.iter().all(|shard| shard.links_relayed.read() == 0) {
        return None;
    }
    lock(&api.detours.0).retain(|_, (tested_at, _)| tested_at.elapsed() < WAY_KEPT_FOR);
    if let Some((_, via)) = lock(&api.detours.0).get(&to.id) {
        return via.clone();
    }
    let thirds = api.peers.others().into_iter().filter(|member| member.id != to.id).map(|member| member.remote);
    let tests = select_ok((0..).zip([None].into_iter().chain(thirds)).map(|(nth, via)| {
        Box::pin(async move {
            tokio::time::sleep(HEAD_START * nth).await;
            send(&api.peers, via.as_ref(), to, Ping {}).await.map(|()| via)
        })
    }));
    let via = tokio::time::timeout(Ping::TIMEOUT, tests).await.ok().and_then(|first| first.ok()?.0);
    lock(&api.detours.0).insert(to.id, (Instant::now(), via.clone()));
    via
}
