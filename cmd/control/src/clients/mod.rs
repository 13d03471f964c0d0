//! What operators see of clients, and do to them.
//!
//! | module | job |
//! |---|---|
//! | [`connections`], [`sessions`], [`subscriptions`], [`top`] | the operations |
//! | `selector`, `locate` | select clients, and find the node of one client |
//! | `refusals` | tells why a client is not connected |

pub mod connections;
pub(crate) mod locate;
pub(crate) mod refusals;
pub(crate) mod selector;
pub mod sessions;
pub mod subscriptions;
pub mod top;
