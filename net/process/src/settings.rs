//! The part of the configuration that the broker needs.

use super::counters::{LargeWindow, StoredMemory};
use bifro_core::client::Transport;
use bifro_transport::limiter::ConnLimiter;
use bifro_transport::stage::ListenerStages;
use std::sync::Arc;
use std::time::Duration;

/// Settings of the driver, the same on every shard.
#[derive(Debug)]
pub struct BrokerSettings {
    /// Number of shards.
    pub shards: u16,
    /// Listeners; their index is the listener id.
    pub listeners: Vec<ListenerSettings>,
    /// Bytes waiting for one connection beyond which QoS 0 is dropped and QoS 1 and 2 wait.
    pub write_high_water_bytes: usize,
    /// A connection that stays over its high-water mark for this long is closed; zero = never.
    pub stall_deadline: Duration,
    /// QoS 1 and 2 publishes not accepted by then fail with 0x83.
    pub publish_deadline: Duration,
    /// Memory budget of one shard in bytes.
    pub shard_budget_bytes: u64,
    /// Lets a shard store more than its part of the budget.
    pub stored: StoredMemory,
    /// Limits the large messages that are on their way to other nodes.
    pub large: Arc<LargeWindow>,
    /// Bytes one connection may have served per turn before others get their share.
    pub turn_bytes_per_conn: usize,
    /// Clients redirected per second, over all shards, while the node is being drained.
    pub drain_per_s: u32,
    /// Key for hashing client identifiers.
    pub seed: u64,
    /// A random number that identifies this process to other nodes ([`Node::nonce`](bifro_core::nodes::Node::nonce)).
    /// It makes generated values such as client identifiers differ between nodes, which all share `seed`.
    pub nonce: u64,
}

/// One listener as the driver sees it.
#[derive(Debug)]
pub struct ListenerSettings {
    /// Name for logs: protocol and address.
    pub name: String,
    /// Transport of its connections.
    pub transport: Transport,
    /// Stages before MQTT.
    pub stages: ListenerStages,
    /// Admission limits, shared by all shards.
    pub limiter: Arc<ConnLimiter>,
    /// CONNECT must have been accepted by then.
    pub connect_deadline: Duration,
    /// Largest packet before authentication.
    pub pre_auth_packet_bytes_max: u32,
}
