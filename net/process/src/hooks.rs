//! What a shard asks of the rest of the process, and where it reports.

use bifro_core::client::ClientInfo;
use bifro_core::event::Event;
use bifro_core::ids::{ShardId, Slot};
use bifro_core::ports::ConnectionId;
use bifro_core::tenant::TenantName;
use bifro_mqtt::session::Closed;
use hashbrown::{HashMap, HashSet};
use std::net::IpAddr;
use std::sync::Arc;

/// Where typed events go.
pub type EventSink = Arc<dyn Fn(&Event) + Send + Sync>;

/// Users by tenant.
pub type RevokedUsers = HashMap<TenantName, HashSet<Box<str>>>;

/// Who may not connect. It answers from memory, on the shards.
pub trait Bans: Send + Sync + std::fmt::Debug {
    /// Why a connection is banned in every tenant. Its tenant and user are not known yet.
    fn before_authentication(&self, client_id: &str, address: Option<IpAddr>) -> Option<&str>;

    /// Why an authenticated client is banned.
    fn of_client(&self, client: &ClientInfo) -> Option<&str>;
}

/// Words the presence events that queues want. It runs on the shards, so it must neither block nor lock.
pub trait QueueHooks: Send + Sync + std::fmt::Debug {
    /// Whether a queue of the tenant takes presence events.
    fn wants_presence(&self, tenant: &str) -> bool;

    /// The topic and the payload that say that a connection has begun, or how it has ended.
    fn presence(&self, client: &ClientInfo, conn: (ShardId, Slot), end: Option<Closed>) -> (String, Vec<u8>);

    /// The same for a connection that was lost with its node.
    fn loss(&self, client: &ClientInfo, connection: ConnectionId) -> (String, Vec<u8>);
}
