//! Words the presence events for queues.

use super::catalog::Catalog;
use crate::api::local::Local;
use crate::api::{streams, sys};
use bifro_core::client::ClientInfo;
use bifro_core::ids::{ShardId, Slot};
use bifro_core::ports::ConnectionId;
use bifro_core::queue::PRESENCE_PREFIX;
use bifro_mqtt::session::Closed;
use bifro_net::broker::QueueHooks;
use std::collections::BTreeSet;
use std::sync::Arc;

/// Bytes of a client id in the topic. The payload has all of it.
const LEVEL_BYTES_MAX: usize = 4_096;

/// The tenants that have a queue for presence events. `None` if there is no queue at all.
pub(super) fn tenants(catalog: &Catalog) -> Option<BTreeSet<String>> {
    let wants = |filters: &[String]| filters.iter().any(|filter| filter.starts_with(PRESENCE_PREFIX));
    let wanting = catalog.declared().filter(|(_, declared)| wants(&declared.shape.terms.filters));
    catalog.declared().next().map(|_| wanting.map(|(key, _)| key.tenant.clone()).collect())
}

#[derive(Debug)]
pub(super) struct Hooks(pub(super) Arc<Local>, pub(super) BTreeSet<String>);

impl QueueHooks for Hooks {
    fn wants_presence(&self, tenant: &str) -> bool {
        self.1.contains(tenant)
    }

    fn presence(&self, client: &ClientInfo, (shard, slot): (ShardId, Slot), end: Option<Closed>) -> (String, Vec<u8>) {
        worded(client, &streams::of_presence(&self.0, client, (shard.index(), slot), end))
    }

    fn loss(&self, client: &ClientInfo, connection: ConnectionId) -> (String, Vec<u8>) {
        worded(client, &streams::of_loss(&self.0, client, connection))
    }
}

fn worded(client: &ClientInfo, event: &impl serde::Serialize) -> (String, Vec<u8>) {
    let level = sys::as_level(&client.client_id[..client.client_id.floor_char_boundary(LEVEL_BYTES_MAX)]);
    (format!("{PRESENCE_PREFIX}{level}"), serde_json::to_vec(event).expect("an event is JSON"))
}
