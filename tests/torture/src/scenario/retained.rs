//! Retained messages are replaced, cleared and expire on a node that restarts, while a peer is away most of the time.
//!
//! The node's table is stored in a range of the real storage. The peer's table is in memory, and the scenario carries
//! the replicas between the two.

use super::Checked;
use super::rig::{Rig, Site};
use crate::served::{client, tenant};
use bifro_core::ids::{NodeId, PublisherKey};
use bifro_core::message::{MessageView, QoS};
use bifro_core::rng::Prng;
use bifro_core::tenant::TenantCtx;
use bifro_core::time::Instant;
use bifro_range::retain::RetainTable;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

const TOPICS: u64 = 12;
const STARTS: usize = 6;
/// Publishes after each start.
const PUBLISHES: usize = 80;
/// The time between two publishes. Messages expire halfway between two, so the rounding of deadlines does not matter.
const TICK: Duration = Duration::from_secs(10);

/// The retained messages of one node.
struct RetainNode {
    table: RetainTable,
    tenant: Arc<TenantCtx>,
}

impl RetainNode {
    fn new(mut table: RetainTable, node: NodeId) -> Self {
        table.replicate(node);
        Self { table, tenant: tenant() }
    }

    /// Merges the other node's version of a topic, and returns the payload that is retained then.
    fn merge(&mut self, now: Instant, other: &Self, topic: &str) -> String {
        if let Some(replica) = other.table.replica(other.tenant.idx, topic) {
            self.table.merge(now, &self.tenant, replica);
        }
        let held = self.table.replica(self.tenant.idx, topic);
        held.map_or_default(|held| String::from_utf8_lossy(held.retained.message.payload()).into_owned())
    }
}

pub(super) fn run(site: &Site<'_>, rng: &mut Prng) -> Checked {
    let (mut peer, publisher) = (RetainNode::new(RetainTable::default(), NodeId(2)), client(0));
    let (mut now, mut newest) = (Instant::default(), BTreeMap::new());
    for start in 0..STARTS {
        let mut rig = Rig::start(site, site.shared.life.config(), 1)?;
        let mut node = RetainNode::new(RetainTable::durable(), NodeId(1));
        rig.values(0)?.iter().try_for_each(|record| node.table.load(record, |_| node.tenant.clone()))?;
        for publish in 0..PUBLISHES {
            now = now + TICK;
            node.table.handle_timeout(now, &mut Vec::new());
            peer.table.handle_timeout(now, &mut Vec::new());
            let topic = format!("topic/{}", rng.below(TOPICS));
            let payload = if rng.below(5) == 0 { String::new() } else { format!("message {start}.{publish}") };
            let expiry_at = (rng.below(2) == 0).then(|| now + TICK * rng.below(10) as u32 + TICK / 2);
            let view = MessageView {
                retain: true,
                expiry_at,
                ..MessageView::new(&topic, payload.as_bytes(), QoS::AtLeastOnce, PublisherKey(1))
            };
            node.table.set(now, &node.tenant, &publisher, &view.to_message()).map_err(|error| format!("{error:?}"))?;
            newest.insert(topic, (payload, expiry_at));
            if rng.below(20) == 0 {
                for (topic, (payload, expiry_at)) in &newest {
                    let expected = if expiry_at.is_some_and(|at| at <= now) { "" } else { payload };
                    let found = [node.merge(now, &peer, topic), peer.merge(now, &node, topic)];
                    if found != [expected; 2] {
                        return Err(format!("on {topic} node and peer retain {found:?}, not {expected:?}").into());
                    }
                }
            }
            rig.commit(0, node.table.changes().expect("the table is durable"))?;
        }
    }
    Ok(())
}
