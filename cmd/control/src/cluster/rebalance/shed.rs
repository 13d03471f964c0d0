//! A node's part in a round of a rebalance: it closes the connections that it has too many.

use super::Rebalancer;
use crate::Answer;
use crate::calls::Call;
use crate::local::shards::DISCONNECTED_PER_TURN;
use bifro_broker::{ClientAction, Disconnection};
use bifro_core::admin::{Scan, Selection};
use bifro_core::client::{ClientInfo, Transport};
use bifro_core::ids::keyed_hash;
use bifro_mqtt::reason::Reason;
use serde::{Deserialize, Serialize};
use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

/// How often one node sends the same client away. It may have no other address.
const MOVES_MAX: u8 = 3;
/// Connections that a node closes in one round, whatever its rate. Their names must fit into a call.
const ROUND_MAX: u64 = 10_000;

/// The clients that this rebalance has moved, each with how often this node has done so.
pub(super) type Moves = Arc<HashMap<u64, u8>>;

fn name(client: &ClientInfo) -> u64 {
    keyed_hash(0, &[client.tenant.as_bytes(), b"\0", client.client_id.as_bytes()])
}

/// Either the clients that have been moved, or the others.
#[derive(Debug)]
struct Movable {
    moves: Moves,
    were_moved: bool,
}

impl Selection for Movable {
    fn has_client(&self, client: &ClientInfo) -> bool {
        let is_wanted = self.moves.get(&name(client)).map_or(!self.were_moved, |&n| self.were_moved && n < MOVES_MAX);
        is_wanted && client.transport != Transport::Unix
    }

    /// Many programs take a refusal for final.
    fn has_connecting(&self) -> bool {
        false
    }
}

/// The default only counts, and forgets the moves of a rebalance.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct Shed {
    /// The connections that a node may keep.
    pub(super) keep: Option<u64>,
    /// The clients that all nodes have moved in the round before.
    pub(super) moved: Vec<u64>,
    /// Where clients of MQTT 5 should go.
    pub(super) reference: Option<String>,
}

#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Shedding {
    /// Before this round.
    pub(super) connections: u64,
    pub(super) moved: Vec<u64>,
}

impl Call for Shed {
    const TIMEOUT: Duration = Duration::from_secs(8);
    type Answer = Shedding;

    async fn run(self, rebalancer: &Arc<Rebalancer>) -> Answer<Shedding> {
        let mut moves = rebalancer.moves.lock().await;
        let connections = rebalancer.local.state.metrics.iter().map(|shard| shard.connections.read()).sum::<u64>();
        let Some(keep) = self.keep else {
            *moves = Moves::default();
            return Ok(Shedding { connections, moved: Vec::new() });
        };
        self.moved.iter().for_each(|&client| _ = Arc::make_mut(&mut moves).entry(client).or_default());
        let wanted = connections.saturating_sub(keep).min(rebalancer.per_round.min(ROUND_MAX)) as usize;
        let how = Arc::new(Disconnection {
            reason: Reason::USE_ANOTHER_SERVER,
            detail: "this node has more clients than others: connect again".into(),
            server_reference: self.reference.map(Box::from),
            publishes_will: false,
        });
        let mut moved = Vec::new();
        // A load balancer sends many back to a full node. They go first, so that as few as possible are disturbed.
        for were_moved in [true, false] {
            let (selection, shards) =
                (Arc::new(Movable { moves: moves.clone(), were_moved }), rebalancer.local.shards.all());
            for shard in shards.clone() {
                let sharers = if were_moved { 1 } else { shards.end - shard };
                let (until, mut next) = (moved.len() + (wanted - moved.len()).div_ceil(sharers), Some(0));
                while let Some(from) = next.filter(|_| moved.len() < until) {
                    let limit = DISCONNECTED_PER_TURN.min(until - moved.len());
                    let scan = Scan { selection: selection.clone(), from, limit, lists_subscriptions: false };
                    let slice =
                        rebalancer.local.shards.clients(shard, scan, ClientAction::Disconnect(how.clone())).await?;
                    moved.extend(slice.items.iter().map(|report| name(&report.client)));
                    next = slice.next;
                }
            }
        }
        moved.iter().for_each(|&client| *Arc::make_mut(&mut moves).entry(client).or_default() += 1);
        rebalancer.local.metrics.clients_rebalanced.add(moved.len() as u64);
        Ok(Shedding { connections, moved })
    }
}
