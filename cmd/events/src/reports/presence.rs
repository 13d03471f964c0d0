//! Words the presence events for queues.

use super::Reporter;
use super::event;
use bifro_core::client::ClientInfo;
use bifro_core::ids::{ShardId, Slot};
use bifro_core::ports::ConnectionId;
use bifro_core::queue::PRESENCE_PREFIX;
use bifro_mqtt::session::Closed;
use bifro_process::QueueHooks;
use std::collections::BTreeSet;
use std::sync::Arc;

/// Bytes of a client id in the topic. The payload has all of it.
const LEVEL_BYTES_MAX: usize = 4_096;

/// With the tenants that have a queue for presence events.
#[derive(Debug)]
pub struct Hooks(pub Arc<Reporter>, pub BTreeSet<String>);

impl QueueHooks for Hooks {
    fn wants_presence(&self, tenant: &str) -> bool {
        self.1.contains(tenant)
    }

    fn presence(&self, client: &ClientInfo, (shard, slot): (ShardId, Slot), end: Option<Closed>) -> (String, Vec<u8>) {
        worded(client, &event::of_presence(&self.0, client, (shard.index(), slot), end))
    }

    fn loss(&self, client: &ClientInfo, connection: ConnectionId) -> (String, Vec<u8>) {
        worded(client, &event::of_loss(&self.0, client, connection))
    }
}

/// A client id must stay one level of a topic, or a client could choose whom a message seems to be about.
pub fn as_level(client_id: &str) -> String {
    client_id.replace('%', "%25").replace('/', "%2F").replace('+', "%2B").replace('#', "%23")
}

fn worded(client: &ClientInfo, event: &impl serde::Serialize) -> (String, Vec<u8>) {
    let level = as_level(&client.client_id[..client.client_id.floor_char_boundary(LEVEL_BYTES_MAX)]);
    (format!("{PRESENCE_PREFIX}{level}"), serde_json::to_vec(event).expect("an event is JSON"))
}
