//! Limits that are not settings: bounds of structures, each with its reason and what happens at it.

/// Levels the matchers accept at most, whatever the settings say: bounds recursion and the cost of one match.
pub const TOPIC_LEVELS_HARD_MAX: usize = 1_024;

/// Bytes of the largest payload that goes to other nodes. A node of a cluster accepts no larger one.
pub const FORWARDED_PAYLOAD_MAX: u32 = 15 << 20;

/// Permission results cached per session. At the limit the cache is cleared.
pub const PERMISSION_CACHE_ENTRIES_MAX: usize = 256;

/// Longest topic in the permission cache, in bytes. Longer topics are checked every time, to bound memory.
pub const PERMISSION_CACHE_TOPIC_BYTES_MAX: usize = 256;

/// The size of a shard's match cache, enough for 16 million receivers. At the limit, the cache is emptied.
pub const MATCH_CACHE_BYTES_MAX: usize = 256 << 20;

/// The match cache is also limited to the shard's memory budget divided by this.
pub const MATCH_CACHE_BUDGET_PARTS: usize = 8;

/// Messages an inbox pushes to its live owner ahead of commits, unless `send_maximum` is higher. Others wait in the
/// inbox.
pub const INBOX_PUSH_WINDOW: usize = 128;

/// A connection above its high-water mark queues QoS 0 until that many bytes are queued. One large message takes even a
/// fast client above the mark, and the next ones should not be lost for it.
pub const CONGESTED_QOS0_BYTES_MAX: usize = 64 << 10;

/// Bytes of live messages that wait behind the retained messages of a new subscription. With that many, they go ahead.
pub const HELD_BEHIND_RETAINED_BYTES_MAX: usize = 2 << 20;
/// The same in messages that an inbox has stored. It is less than [`INBOX_PUSH_WINDOW`], so that its inbox never stops
/// pushing and overflows.
pub const HELD_FROM_INBOX_MAX: usize = INBOX_PUSH_WINDOW / 2;

/// What a persistent session counts as in the memory budget, without subscriptions and messages.
pub const INBOX_OVERHEAD_BYTES: u64 = 1_024;

/// A connected subscriber with this many waiting messages is behind, and its publishers wait for it. The limit is lower
/// if its queue holds fewer than twice as many, and rises with a `send_maximum` above [`INBOX_PUSH_WINDOW`].
pub const BEHIND_MESSAGES_MAX: usize = 1_000;

/// Bytes one connection may have served per turn before the next one gets its share.
pub const TURN_BYTES_PER_CONN: usize = 64 << 10;

/// Delivered QoS 2 publishes that a shard remembers. Beyond this the oldest is forgotten, and a duplicate of it would
/// be delivered again.
pub const DELIVERED_MAX: usize = if cfg!(test) { 4 } else { 65_536 };

/// A rate of a quota slows clients down. If it is exceeded by this much all the same, requests that cannot be slowed
/// down are refused.
pub const RATE_DEBT_MAX: core::time::Duration = core::time::Duration::from_secs(10);

/// Bytes a retained message costs beyond the message itself: its entry and its place in the index.
pub const RETAINED_OVERHEAD_BYTES: u64 = 128;

/// Filters, or client ids, that a shard notes for one absent node. Beyond that, all its clients count as affected.
pub const MISSED_NAMES_MAX: usize = 32_768;

/// Messages that a session may queue in memory, unless `inbox_messages_max` is set.
pub const MEMORY_QUEUE_MESSAGES_MAX: u32 = 100_000;
/// Their bytes, unless `inbox_bytes_max` is set.
pub const MEMORY_QUEUE_BYTES_MAX: u64 = 64 << 20;

/// The share of the disk that an absent client's session has, however much the other sessions hold. So a device that
/// sleeps still gets its commands.
pub const ABSENT_SHARE_BYTES_MIN: u64 = 64 << 10;
/// The same for a connected client, whose publishers are slowed down long before this size.
pub const CONNECTED_SHARE_BYTES_MIN: u64 = MEMORY_QUEUE_BYTES_MAX;
