//! Takes [calls](crate::calls) through a third node while the connection between two nodes is broken.
//!
//! A call is sent only once, because it may have had its effect. So its way is tested first. That happens only while
//! the shards of this node use a relay: they notice a broken connection long before a call would.

use super::{Call, Encoded, Listed, Peers, answer_in};
use crate::Answer;
use crate::local::tasks::{erase, join_all};
use bifro_access::lock;
use bifro_api_types::Problem;
use bifro_core::ids::NodeId;
use bifro_swim::Announcement;
use futures_util::future::select_ok;
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;
use std::collections::HashMap;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

/// How long a way is used before it is tested again.
const WAY_KEPT_FOR: Duration = Duration::from_secs(2);

/// The direct way is tested first, and one more third node after each such time.
const HEAD_START: Duration = Duration::from_millis(50);

calls! { Peers: Ping = "ping", Forward = "forward", Unreached = "unreached" }

/// Tests a way.
#[derive(Clone, Debug, Serialize, Deserialize)]
struct Ping {}

impl Call for Ping {
    const TIMEOUT: Duration = Duration::from_millis(500);
    const IS_SERVED_EARLY: bool = true;
    type Answer = ();

    async fn run(self, _: &Arc<Peers>) -> Answer<()> {
        Ok(())
    }
}

fn ping(peers: &Peers) -> Encoded {
    peers.encode(Ping::NAME, erase(Ping {}))
}

/// Asks a node which live nodes it cannot reach directly. It tests them only while its shards miss a link.
#[derive(Clone, Debug, Serialize, Deserialize)]
struct Unreached {}

impl Call for Unreached {
    const TIMEOUT: Duration = Duration::from_secs(1);
    const IS_SERVED_EARLY: bool = true;
    type Answer = Vec<u64>;

    async fn run(self, peers: &Arc<Peers>) -> Answer<Vec<u64>> {
        let misses_link =
            peers.local.state.metrics.iter().any(|it| it.links_relayed.read() + it.nodes_unheard.read() > 0);
        let others = peers.others().into_iter().filter(|_| misses_link);
        let tests = others
            .filter_map(|member| Some((member.id.0, member.remote?)))
            .map(|(id, to)| async move { peers.send(&to, ping(peers)).await.is_err().then_some(id) });
        Ok(join_all(tests).await.into_iter().flatten().collect())
    }
}

/// The pairs of nodes that both answer this one, but not each other.
pub(crate) async fn apart(peers: &Peers) -> Vec<(String, String)> {
    let answers = peers.call_all(Unreached {}).await.answers;
    let answers: HashMap<_, _> = answers.into_iter().map(|(member, unreached)| (member.id.0, unreached)).collect();
    let pairs =
        answers.iter().flat_map(|(&one, others)| others.iter().map(move |&other| (one.min(other), one.max(other))));
    let mut pairs =
        Vec::from_iter(pairs.filter(|(one, other)| answers.contains_key(one) && answers.contains_key(other)));
    bifro_core::sort::ascending(&mut pairs);
    pairs.dedup();
    pairs.into_iter().map(|(one, other)| (NodeId(one).to_string(), NodeId(other).to_string())).collect()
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

    async fn run(self, peers: &Arc<Peers>) -> Answer<Self::Answer> {
        let id = NodeId(self.to);
        let to = peers.others().into_iter().find(|member| member.id == id).and_then(|member| member.remote);
        let to = to.ok_or_else(|| Problem::unavailable(format!("{id} is dead, or cut off")))?;
        let outcome = peers.send(&to, Encoded { name: self.name, call: self.call, within: self.within }).await?;
        answer_in(&outcome).map(RawValue::to_owned)
    }
}

/// The third node for each peer, or `None` for the direct way, with the time of the test.
#[derive(Debug, Default)]
pub(super) struct Detours(Mutex<HashMap<NodeId, (Instant, Option<Announcement>)>>);

/// Sends a call directly or through a third node, and returns the JSON of its outcome.
pub(super) async fn send(
    peers: &Peers,
    via: Option<&Announcement>,
    to: &Announcement,
    call: Encoded,
) -> Answer<Vec<u8>> {
    let Some(via) = via else { return peers.send(to, call).await };
    let Encoded { name, call, within } = call;
    let forward = peers.encode(Forward::NAME, erase(Forward { to: to.id.0, name, call, within }));
    // The third node must give up first, so that the error names the right node.
    peers.send(via, Encoded { within: within + HEAD_START, ..forward }).await
}

/// `None` if the direct way answers first, or if no way answers.
pub(super) async fn third_node(peers: &Peers, to: &Announcement) -> Option<Announcement> {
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
            let outcome = send(peers, via.as_ref(), to, ping(peers)).await?;
            answer_in(&outcome).map(|_| via)
        })
    }));
    let via = tokio::time::timeout(Ping::TIMEOUT, tests).await.ok().and_then(|first| first.ok()?.0);
    lock(&peers.detours.0).insert(to.id, (Instant::now(), via.clone()));
    via
}
