//! Backups of a running cluster.
//!
//! | module | job |
//! |---|---|
//! | [`export`], `rounds` | read a backup page by page, in an order that misses no message |
//! | [`restore`], `waivers` | write it back, without the storage quotas |
//! | `connections`, `delayed`, `queues` | both directions for one kind of entry |

mod connections;
mod delayed;
pub mod export;
mod queues;
pub mod restore;
mod rounds;
pub(crate) mod waivers;

use crate::calls::{Served, joined};
use crate::records::RecordStore;
use std::sync::Arc;

pub(crate) fn calls(store: &Arc<RecordStore>) -> Vec<Served> {
    joined([
        connections::calls(&store.local),
        delayed::calls(store),
        export::calls(&store.local),
        restore::calls(store),
        rounds::calls(&store.local),
    ])
}
