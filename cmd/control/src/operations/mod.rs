//! What the control plane does for the requests of operators, with one module for each kind of thing. A module has the
//! [calls](crate::calls) that run on each node, and the code that sends them.

pub mod backup;
pub mod blobs;
pub mod clients;
pub mod cluster;
pub mod connectors;
mod delayed;
mod delayed_backup;
pub mod delayed_walk;
pub mod entries;
pub mod history;
pub mod keys;
pub mod last_backup;
pub mod messages;
pub mod plans;
mod queue_backup;
pub mod queue_messages;
pub mod queues;
mod refresh;
pub mod request;
pub mod restore;
pub mod retained;
pub mod rules;
pub mod sessions;
pub mod status;
pub mod subscriptions;
pub mod tenants;
mod top;
pub mod user_writer;
pub mod users;

pub(super) use delayed::erase_delayed;
pub use delayed_walk::can_delay;
pub(super) use last_backup::last_backup;
pub(super) use queues::erase_queues;
pub(super) use refresh::Reviews;
pub(super) use retained::erase_retained;
pub(super) use sessions::{operate, scan_range};
pub(super) use tenants::setting_records;

use crate::calls::Served;
use bifro_api_types::Problem;

/// The outcome of an operation.
pub type Answer<T> = Result<T, Problem>;

pub(super) fn calls() -> Vec<Served> {
    let of_clients = [clients::calls, refresh::calls, sessions::calls, subscriptions::calls, top::calls];
    let of_data = [
        backup::calls,
        connectors::calls,
        delayed_backup::calls,
        delayed_walk::calls,
        messages::calls,
        restore::calls,
        retained::calls,
    ];
    let of_cluster = [cluster::calls, history::calls, keys::calls, status::calls, tenants::calls, user_writer::calls];
    of_clients.into_iter().chain(of_data).chain(of_cluster).flat_map(|calls| calls()).collect()
}
