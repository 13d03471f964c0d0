//! Backups of a running cluster.
//!
//! | module | job |
//! |---|---|
//! | [`export`], `rounds` | read a backup page by page, in an order that misses no message |
//! | [`restore`], `waivers` | write it back, without the storage quotas |
//! | `connections`, `delayed`, `queues` | both directions for one kind of entry |

pub(crate) mod connections;
pub(crate) mod delayed;
pub mod export;
mod queues;
pub mod restore;
pub(crate) mod rounds;
pub(crate) mod waivers;

/// The entries of a page, and the position at which their part of the backup goes on.
type Page<P> = (Vec<bifro_api_types::backup::BackupEntry>, Option<P>);
