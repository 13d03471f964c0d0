//! What the control plane does for the requests of operators, with one module for each kind of thing. A module has the
//! operations, which keep a request to what its key may see and do, and the [calls](crate::calls) that they send.

pub mod backup;
mod backup_rounds;
pub mod bans;
pub mod blobs;
pub mod clients;
pub mod cluster;
mod connection_backup;
pub mod connectors;
pub mod delayed;
mod delayed_backup;
mod delayed_publishers;
mod delayed_walk;
mod entries;
pub mod history;
pub mod keys;
pub mod messages;
pub mod plans;
mod queue_backup;
pub mod queue_messages;
pub mod queues;
pub mod refresh;
pub mod request;
pub mod restore;
pub mod retained;
pub mod rule_edits;
pub mod rules;
pub mod sessions;
pub mod status;
pub mod subscriptions;
pub mod tenants;
pub mod top;
pub mod trial;
pub mod usage;
mod user_writer;
pub mod users;

pub(super) use backup::last_backup;
pub(super) use delayed::erase_delayed;
pub(super) use delayed_walk::can_delay;
pub(super) use queues::erase_queues;
pub(super) use refresh::Reviews;
pub(super) use retained::erase_retained;
pub(super) use sessions::{operate, scan_range};

use crate::calls::Served;
use bifro_api_types::Problem;

/// The outcome of an operation.
pub type Answer<T> = Result<T, Problem>;

pub(super) fn calls() -> Vec<Served> {
    let of_clients = [clients::calls, refresh::calls, sessions::calls, subscriptions::calls, top::calls];
    let of_data = [
        backup::calls,
        backup_rounds::calls,
        connection_backup::calls,
        connectors::calls,
        delayed_backup::calls,
        delayed_walk::calls,
        messages::calls,
        restore::calls,
        retained::calls,
    ];
    let of_cluster = [cluster::calls, history::calls, keys::calls, status::calls];
    let of_tenants = [rule_edits::calls, tenants::calls, user_writer::calls];
    of_clients.into_iter().chain(of_data).chain(of_cluster).chain(of_tenants).flat_map(|calls| calls()).collect()
}
