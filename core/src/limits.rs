//! Limits that are not settings: bounds of structures, each with its reason and what happens at it.

/// Levels the matchers accept at most, whatever the settings say: bounds recursion and the cost of one match.
pub const TOPIC_LEVELS_HARD_MAX: usize = 1_024;

/// Answers of the permission check one session remembers; at the limit the cache is emptied.
pub const PERMISSION_CACHE_ENTRIES_MAX: usize = 256;

/// Longest topic among them, in bytes; longer ones are asked about each time, or they would fill the memory.
pub const PERMISSION_CACHE_TOPIC_BYTES_MAX: usize = 256;

/// Bytes in which one shard remembers who gets which topic, some million topics; at the limit those that were added first are forgotten.
pub const MATCH_CACHE_BYTES_MAX: usize = 256 << 20;

/// The same as a part of the shard's memory budget, if that is less.
pub const MATCH_CACHE_BUDGET_PARTS: usize = 8;

/// Messages an inbox pushes to its live owner ahead of commits; beyond it they wait in the inbox.
pub const INBOX_PUSH_WINDOW: usize = 128;

/// What a persistent session counts as in the memory budget, without subscriptions and messages.
pub const INBOX_OVERHEAD_BYTES: u64 = 1_024;

/// Messages that wait for a connected subscriber at which it is behind, so that its publishers wait for it; less if its queue takes less than twice as many.
pub const BEHIND_MESSAGES_MAX: usize = 1_000;

/// Bytes one connection may have served per turn before the next one gets its share.
pub const TURN_BYTES_PER_CONN: usize = 64 << 10;

/// QoS 2 publishes of which one shard notes that its connections have them; beyond, the oldest is forgotten, and would be given again if it were repeated.
pub const DELIVERED_MAX: usize = if cfg!(test) { 4 } else { 65_536 };
