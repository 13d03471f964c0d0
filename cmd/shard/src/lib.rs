//! The event loop of a shard, compiled for the real services.
//!
//! Generic code is compiled in the crate that names its types. That happens here, so that the data path is optimised
//! for speed while the far larger `bifro-node` is not, and both compile side by side. The allocator is here for
//! the same reason.

use bifro_net::broker::{Shard, ShardParts};
use bifro_store::services::RangeServices;
use std::pin::Pin;

/// A shard allocates and frees millions of small objects in any order. glibc's allocator spent half of a shard's time
/// searching and merging free lists while ten million messages were queued.
#[global_allocator]
static HEAP: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// Runs a shard until it has been drained. The future is boxed, because an `impl Future` is compiled by its caller.
///
/// # Panics
/// If the shard cannot use its network.
pub fn run(parts: ShardParts<RangeServices>) -> Pin<Box<dyn Future<Output = ()>>> {
    Box::pin(async move {
        let shard = Shard::new(parts).unwrap_or_else(|error| panic!("the shard cannot watch its links: {error}"));
        if let Err(error) = shard.run().await {
            panic!("the network ring failed: {error}");
        }
    })
}
