//! Finds the connections of one client id in the session dict, so that only their nodes are asked about them.
//!
//! If a node does not answer, or a part of the dict may be incomplete, all nodes scan their connections instead.

use super::selector::session_key;
use crate::Answer;
use crate::calls::{Answers, Call, Peers};
use crate::local::Local;
use crate::local::shards::Position;
use bifro_api_types::clients::ClientName;
use bifro_broker::AdminCommand;
use bifro_core::admin::{ConnectionPlace, StoreCommand};
use bifro_core::ids::NodeId;
use bifro_core::timing::api::SHARD_TIMEOUT;
use serde::{Deserialize, Serialize};
use std::sync::Arc;
use std::time::Duration;

calls! { Local: Locate = "locate_client" }

/// Asks a node what its part of the session dict has.
#[derive(Clone, Debug, Serialize, Deserialize)]
struct Locate(ClientName);

impl Call for Locate {
    const TIMEOUT: Duration = Duration::from_secs(1);
    /// The node and the position of each connection. `None` if some may be missing.
    type Answer = Option<Vec<(u64, Position)>>;

    async fn run(self, local: &Arc<Local>) -> Answer<Self::Answer> {
        let key = session_key(local, &self.0);
        let command = |reply| AdminCommand::Store(StoreCommand::Connections(key.clone(), reply));
        let places: Option<Vec<_>> = local.shards.ask_all(SHARD_TIMEOUT, command).await?.into_iter().collect();
        let position =
            |ConnectionPlace { node, shard, slot }| (node.0, Position { shard: shard.index(), at: slot.index });
        Ok(places.map(|places| places.into_iter().flatten().map(position).collect()))
    }
}

/// Where the connections of a client id are, if that is known.
#[derive(Debug)]
pub(crate) struct Located(Option<Vec<(u64, Position)>>);

impl Located {
    pub(crate) const UNKNOWN: Self = Self(None);

    pub(crate) async fn find(peers: &Peers, name: &ClientName) -> Self {
        let (parts, unanswered) = peers.call_all(Locate(name.clone())).await.split();
        let places = parts.collect::<Option<Vec<_>>>().filter(|_| unanswered.is_empty());
        peers.local.metrics.client_scans.add(places.is_none().into());
        Self(places.map(|places| places.concat()))
    }

    /// Runs a call on the nodes that may have a connection. `call` gets the positions there, if they are known.
    pub(crate) async fn call<C: Call>(
        &self,
        peers: &Peers,
        call: impl Fn(Option<Vec<Position>>) -> C,
    ) -> Answers<C::Answer> {
        let for_node = |id: NodeId| {
            let Some(places) = &self.0 else { return Some(call(None)) };
            let here: Vec<_> = places.iter().filter(|(node, _)| *node == id.0).map(|(_, position)| *position).collect();
            (!here.is_empty()).then(|| call(Some(here)))
        };
        peers.call_some(for_node).await
    }
}
