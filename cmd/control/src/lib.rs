//! The control plane: the records that all nodes share, users, quotas, the deletion of tenants, the readers of queues,
//! and the operations on a cluster. It runs on the admin thread, and any node answers for the whole cluster. It serves
//! no HTTP: the routes are in bifro-node.
//!
//! ```text
//! an operation ─► calls to this node and the others ─► commands to their shards
//! ```
//! A *part* is a type that owns some state, and holds the other parts that it uses. An operation, a call or a task gets
//! one part. [`Control`] assembles, starts and stops the parts, and they do not know it.
//!
//! Each folder may use only those below it in this table.
//!
//! | folder | parts | job |
//! |---|---|---|
//! | [`backup`] | `Restorer`, `Waivers` | reads and restores backups |
//! | [`cluster`] | `Maintenance`, `Rebalancer`, `Examiner` | drains, stops, upgrades, ranges, and the status |
//! | [`files`] | `Files` | checks and repairs the small files of the data directory |
//! | `webhooks` | `Webhooks` | the operator's web service: events, permissions, settings |
//! | [`streams`] | `Streams`, `Sys` | live events, and `$SYS` topics |
//! | [`history`] | `History` | the last hour |
//! | [`rights`] | `Users`, `Reviews` | users, access rules and bans |
//! | [`tenants`] | `Meter`, `Quotas`, `Backlogs`, `Deletions` | the life of a tenant, and what it uses |
//! | [`clients`] | `Rankings` | connections, sessions and subscriptions |
//! | [`messages`] | | published, retained and delayed messages |
//! | [`queues`] | `Queues` | declares partitions, and runs the readers of connectors |
//! | [`keys`] | `ApiKeys` | who may use the API |
//! | [`records`] | `RecordStore` | keeps the records of all nodes equal, and puts them in force |
//! | [`calls`] | `Peers` | the other nodes, and calls to them |
//! | [`local`] | `Local` | this node and its shards |
//! | [`policies`] | `Policies` | the settings of tenants from all sources |
//! | [`cells`] | | what the other threads show of themselves |

#![allow(missing_docs, reason = "most items are public only for bifro-node")]

#[macro_use]
pub mod calls;

pub mod backup;
pub mod cells;
pub mod clients;
pub mod cluster;
mod control;
pub mod files;
pub mod history;
pub mod keys;
pub mod local;
pub mod messages;
pub mod policies;
pub mod queues;
pub mod records;
pub mod rights;
pub mod streams;
pub mod tenants;
mod webhooks;

pub use control::{Control, Part};
pub use files::spares::raise_format;
pub use local::Process;
pub use local::metrics::ApiMetrics;
pub use queues::status::Status as PartitionStatus;

/// The outcome of an operation or a call.
pub type Answer<T> = Result<T, bifro_api_types::Problem>;

/// As `collect`, for a `BTreeMap` or a `BTreeSet`. Their own `collect` compiles a sort and a second way to build the
/// tree for each type.
fn inserted<T, C: Default + Extend<T>>(items: impl IntoIterator<Item = T>) -> C {
    let mut collection = C::default();
    collection.extend(items);
    collection
}
