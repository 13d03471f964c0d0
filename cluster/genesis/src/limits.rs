//! Size limits.

/// Most seeds, and therefore founders, of a cluster. A message with more founders is malformed.
pub const SEEDS: usize = 1_024;
/// Largest request or reply, in bytes: two values with the most founders, plus overhead.
pub const MESSAGE_BYTES: usize = 2 * (SEEDS * 8 + 64) + 256;
