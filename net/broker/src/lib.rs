//! The MQTT broker of one shard.
//!
//! # Map
//! A module uses only those below it in this table. `tests/tests/style.rs` checks that.
//!
//! | module | job |
//! |---|---|
//! | `shard` | The event loop, with all I/O: the ring, the mesh, the links and the clock. |
//! | `broker` | [`Broker`] owns the parts below. It runs the turn, and dispatches input, effects and completions. |
//! | `admin` | Commands of operators. |
//! | `connect` | A connection from its CONNECT to its CONNACK. |
//! | `disconnect` | Its end: the last packets, the will, the detach. Also drains and shutdowns. |
//! | `session` | The time between: the order of packets, subscriptions, inboxes, workers. |
//! | `announce` | What the broker publishes for a client: wills, presence events, delayed messages. |
//! | `cluster` | Frames from other nodes, their clocks, and what follows a pause or a split. |
//! | `hub` | Connects the router with clients, services, other shards and other nodes. |
//! | `clients` | The table of connections, with their subscriptions, output and timers. |
//! | `publish` | The router, which takes a publish to its receivers and answers its publisher. |
//! | `frames` | The wire format between nodes. |
//! | `mutation` | Mistakes that the simulator plants. |
//!
//! A [`Broker`] does no I/O and reads no clock, so tests and the simulator run the code that ships.
//!
//! # A CONNECT
//! `shard/mod.rs` accepts the socket. `broker/sockets.rs` takes its bytes, and `broker/packets.rs` passes the packet to
//! the connection's [session](bifro_mqtt::session). The session asks for each further step with an effect, which
//! `broker/effects.rs` dispatches. The services answer through `broker/completions.rs`.
//!
//! 1. `connect/admission.rs` authenticates the client, and takes its client id.
//! 2. `disconnect/ending.rs` ends an older connection with that id.
//! 3. `connect/arrivals.rs` lets the client wait if too many connect at once.
//! 4. `hub/port.rs` asks the range's leader to attach it to its stored session. `connect/attach.rs` takes the answer,
//!    and the session writes CONNACK.
//! 5. `clients/flush.rs` sends it at the end of the turn.
//!
//! # A PUBLISH for a persistent session
//! 1. `broker/packets.rs` passes the packet to its session, and the message to the router.
//! 2. `publish/fifo.rs` looks up the receivers, and `publish/routing.rs` hands the message out.
//! 3. If another node leads the inbox's range, `publish/nodes.rs` and `hub/remotes.rs` forward the message. There,
//!    `cluster/receiving.rs` gives it to the router, which looks up the receivers again.
//! 4. On the leader, `publish/storing.rs` asks the [services](bifro_services) to store it, through `hub/driver.rs`.
//!    `broker/completions.rs` gets the answer when the message is durable.
//! 5. `publish/event.rs` passes each answer to `publish/pending.rs`, which counts them. The leader replies to the
//!    publisher's node, where `publish/nodes.rs` takes the reply. After the last answer, the publisher's session writes
//!    PUBACK.
//!
//! If the subscriber is connected, or when it returns, `session/inbox.rs` on its shard passes the message to its
//! session. This can happen before PUBACK.
//!
//! # Invariants
//! - A connection lives and dies on the shard that accepted it.
//! - Effects of a session are carried out in order and before the next packet of that session is decoded.
//! - Nothing here blocks. What other shards need travels over the mesh, except for the types of [`bifro_process`].
//! - A turn is bounded in bytes received and messages delivered. It exceeds the bounds by at most one publish.

mod admin;
mod announce;
mod broker;
mod clients;
mod cluster;
mod connect;
mod disconnect;
mod frames;
mod hub;
mod mutation;
mod publish;
#[cfg(test)]
#[path = "../../../tests/fixtures/recorded.rs"]
mod recorded;
mod session;
mod shard;
#[cfg(test)]
mod tests;

pub use admin::AdminCommand;
pub use admin::connections::{ClientAction, ClientReport, Disconnection, SubscriptionChange};
pub use admin::messages::Receivers;
pub use bifro_process::{
    Bans, BrokerSettings, ConnectionTerms, EventSink, LargeWindow, ListenerSettings, Observed, Observer, Observers,
    QueueHooks, RevokedUsers, StoredMemory, TenantPolicy, TenantRegistry,
};
pub use broker::commands::{Command, RangeReply, Reload};
pub use broker::{Broker, BrokerParts};
pub use clients::conn::{RingOp, Traffic};
pub use clients::replies::{ExpectedReply, IdPlace};
pub use hub::peers::ShardMessage;
#[doc(hidden)]
pub use mutation::Mutation;
pub use publish::PeerMessage;
pub use session::decisions::{Decisions, TopicService};
pub use shard::opening::Gate;
pub use shard::uplinks::Uplinks;
pub use shard::{HEARTBEAT, Shard, ShardParts};
