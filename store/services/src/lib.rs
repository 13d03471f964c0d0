//! The services of a shard: bifro-range's state machines, spread over shards and nodes, with or without storage.
//!
//! Each shard owns one [`RangeServices`]. It routes port calls, messages and timers to the parts below. Each part owns
//! its state, takes the shard's `Context` as an argument, and calls only parts further down in this table.
//!
//! | module | owns |
//! |---|---|
//! | `leaderships` | who leads which inbox range; the start and the end of this node's leaderships |
//! | `sync` | what is still to be sent over links that have just come up |
//! | `absences` | what nodes miss while they are declared dead |
//! | `jobs` | the workers of queues, and the dispatchers of the partitions here |
//! | `inbox` | persistent sessions, and open requests to their leaders |
//! | `retain` | retained messages, their replication, and searches |
//! | `dict` | the owners of client ids |
//! | `dist` | routes and the match cache |
//! | `blobs` | large payloads: their cache, their transfers and their files |
//! | `leases` | until when the routes of other nodes are valid |
//! | `links` | the other nodes and the links to them |
//!
//! `router` has the entry points and the turn. `ranges` holds effects until their changes are durable. `wire` encodes
//! the messages between nodes.
//!
//! # Where state lives
//! | state | place | stored |
//! |---|---|---|
//! | inbox | range hash(tenant, client id) | in the range's log and key-value space |
//! | retained message | range hash(tenant, topic) | likewise |
//! | owner of a client id | the shard of the client's range, on the responsible node | no: it ends with the process |
//! | route | shard hash(tenant, first levels); see [`bifro_range::dist`] | no: rebuilt from subscriptions |
//! | blob | shard hash(id), on each node that needs it | in a file |
//! | cached match | the publisher's shard | no |
//!
//! A shard sends a [`Message`] to itself as it does to any other shard, and handles it before the call returns. So
//! both cases run the same code in the same order. With one shard and no storage, every request completes within its
//! call. With storage, an answer waits until the changes it depends on are committed, durable and applied.

mod absences;
mod blobs;
mod context;
mod counts;
mod dict;
mod dist;
mod inbox;
mod jobs;
mod leaderships;
mod leases;
mod links;
mod message;
mod mutation;
mod ranges;
#[cfg(test)]
#[path = "../../../tests/fixtures/recorded.rs"]
mod recorded;
mod retain;
mod router;
mod small;
mod sync;
#[cfg(test)]
mod tests;
mod wire;

#[cfg(feature = "mutations")]
pub use bifro_range::inbox::Mutation as QueueMutation;
pub use bifro_range::record::DelayEnvelope;
pub use leaderships::FindTenant;
pub use message::Message;
#[cfg(feature = "mutations")]
pub use mutation::Mutation;
pub use router::{Cells, Placement};

/// All services of one shard.
///
/// # Contract
/// One call at a time with a monotonic `now`, and `drain` after each.
/// The mesh delivers messages between two shards once and in order. Every shard knows a tenant (`set_tenant`) before
/// any shard admits a client of it.
pub struct RangeServices {
    cx: context::Context,
    dict: dict::DictService,
    dist: dist::DistService,
    inbox: inbox::InboxService,
    jobs: jobs::JobService,
    retain: retain::RetainService,
    blobs: blobs::BlobService,
    leases: leases::Leases,
    syncs: sync::Syncs,
    absences: absences::Absences,
    copies: absences::Copies,
    /// None if inboxes are not replicated: then this node leads all ranges, always.
    leaderships: Option<Box<leaderships::Leaderships>>,
    turn: router::Turn,
}

/// The key of an open operation in its slab, as messages carry it.
fn token_of(key: usize) -> u32 {
    u32::try_from(key).expect("fewer than 2^32 operations are open")
}
