//! What a shard knows of other nodes.

pub(crate) mod clocks;
pub(crate) mod gaps;
pub(crate) mod receiving;
pub(crate) mod stale;
