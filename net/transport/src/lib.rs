//! Moves bytes: the [`ring`] of a shard, the [`mesh`] between shards, the [`links`] between nodes, and the [`stage`]s
//! of a listener. It knows neither sessions nor storage.

pub mod any_server;
pub mod clock;
pub mod cores;
pub mod files;
pub mod limiter;
pub mod links;
pub mod mesh;
#[cfg(test)]
#[path = "../../../tests/fixtures/recorded.rs"]
mod recorded;
pub mod ring;
pub mod stage;
pub mod wheel;

/// A shard allocates and frees millions of small objects in any order. glibc's allocator spent half of a shard's time
/// searching and merging free lists while ten million messages were queued.
///
/// Every allocation runs code of the crate that declares the allocator, so that crate must be optimised.
#[global_allocator]
static HEAP: mimalloc::MiMalloc = mimalloc::MiMalloc;
