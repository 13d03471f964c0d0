//! What operators see of clients, and do to them.
//!
//! | module | job |
//! |---|---|
//! | [`connections`], [`sessions`], [`subscriptions`], [`top`] | the operations |
//! | `selector`, `locate` | select clients, and find the node of one client |
//! | `refusals` | tells why a client is not connected |

pub mod connections;
pub(crate) mod locate;
mod refusals;
pub(crate) mod selector;
pub mod sessions;
pub mod subscriptions;
pub mod top;

use crate::calls::{Served, joined};
use crate::records::RecordStore;
use std::sync::Arc;

pub(crate) fn calls(store: &Arc<RecordStore>) -> Vec<Served> {
    joined([
        connections::calls(&store.local),
        locate::calls(&store.local),
        refusals::calls(store),
        sessions::calls(&store.local),
        subscriptions::calls(&store.local),
    ])
}
