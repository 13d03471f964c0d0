//! Limits of the service machines, each with its reason and what happens at it.

use bifro_core::limits::{BEHIND_MESSAGES_MAX, INBOX_PUSH_WINDOW};
use core::time::Duration;

/// Connections that may wait for one client id. At the limit, the oldest waiter is kicked without becoming the owner.
/// Its successors would have kicked it immediately anyway.
pub const TAKEOVERS_WAITING_MAX: usize = 1_024;

/// How long after the loss of a node new owners of client ids are tracked, at about 20 bytes each. If the node returns
/// later, the connection that registers last loses a conflict, even if it is the client's live one.
pub const LOSS_REMEMBERED_FOR: Duration = Duration::from_secs(3_600);

/// Sessions ended by expiry in one call of the timer; the others follow in the next one, which is due at once. Bounds
/// the time a turn spends on a tenant whose sessions all expire together.
pub const SESSIONS_EXPIRED_PER_CALL_MAX: usize = 256;

/// Subscriptions, and messages, that one step deletes from an ended session.
pub const REMOVED_PER_STEP_MAX: usize = if cfg!(test) { 16 } else { 1_024 };

/// Sessions, subscriptions and messages that one step frees of the table of a past leadership.
pub const RETIRED_PER_STEP_MAX: usize = if cfg!(test) { 4 } else { 8_192 };

/// QoS 2 messages that an ended session offers to its shared groups at one time. A batch costs several disk writes in
/// a row, whatever its size. After a crash, each of its messages costs an inquiry.
pub const HANDED_BACK_QOS2_MAX: usize = if cfg!(test) { 2 } else { 128 };

/// The pause between deletion steps. Without it, many steps would wait for one disk write and be applied in one turn.
pub const REMOVAL_PAUSE: Duration = Duration::from_millis(2);

/// The pause between expiry scans of a full queue, per queued message. A few hundred times the cost of the scan.
pub const EXPIRY_SEARCH_PAUSE: Duration = Duration::from_micros(10);

/// The same on disk: the pause between two sweeps of a queue, for each message that the first has read and kept.
pub const EXPIRY_SWEEP_PAUSE: Duration = Duration::from_millis(1);

/// How long an expired message may stay in the queue of an absent session. Such a queue is scanned at most this often.
pub const EXPIRED_KEPT_MAX: Duration = Duration::from_secs(60);

/// In a cluster, a step of the clock up to this size shortens no session. At worst one lives that much longer.
pub const CLOCK_STEP_FORGIVEN_MAX: Duration = Duration::from_secs(24 * 3600);

/// Session records rewritten per timer call after a clock change. The rest follow in the next call, which is due at
/// once.
pub const SESSIONS_REDATED_PER_CALL_MAX: usize = if cfg!(test) { 4 } else { 1_000 };

/// Records of expiring retained messages rewritten per timer call after a clock change.
pub const RETAINED_REDATED_PER_CALL_MAX: usize = if cfg!(test) { 4 } else { 1_000 };

/// Retained messages removed by expiry in one call of the timer; the others follow in the next one, which is due at
/// once.
pub const RETAINED_EXPIRED_PER_CALL_MAX: usize = 1_024;

/// The granularity of the expiry timer for retained messages, so that a million messages do not cause a million
/// wake-ups. Reads are exact, because they skip expired messages.
pub const RETAINED_EXPIRY_GRAIN: Duration = Duration::from_secs(1);

/// A late will gets a version from before the death of its node. So a newer value wins even if it is still on its way
/// here. The leaders see that death at different times, and one will must not count as a newer value for another.
pub const LATE_WILL_BACKDATED_BY: Duration = Duration::from_secs(3);

/// Bytes a queued message costs beyond the message itself, which it may share with other inboxes: its entry in the
/// queue.
pub const QUEUED_OVERHEAD_BYTES: u64 = 128;

/// Bytes of memory that a session needs for all its paged-out messages.
pub const PAGED_OUT_OVERHEAD_BYTES: u64 = 640;

/// Messages of one session that may wait in memory. Further ones are paged out. Backpressure on publishers usually
/// keeps a queue below this.
pub const INBOX_RESIDENT_MAX: usize = if cfg!(test) { 2 } else { BEHIND_MESSAGES_MAX + 2 * INBOX_PUSH_WINDOW };

/// Bytes of one session's messages in memory, including pushed ones. Beyond this, messages are paged out, and are paged
/// in only to be pushed.
pub const INBOX_RESIDENT_BYTES_MAX: u64 = if cfg!(test) { 40_000 } else { 1 << 20 };

/// The backlogs that sessions are receiving may use the memory budget divided by this. Their connections hold copies.
pub const PAGED_IN_BUDGET_PARTS: u64 = 16;

/// While the queues in memory use more than the budget divided by this, absent clients lose QoS 0 messages. Otherwise
/// these could fill the budget, and the node would refuse everybody.
pub const OFFLINE_QOS0_BUDGET_PARTS: u64 = 3;

/// The smallest [allowance](crate::inbox::Allowance) of a session. It holds a first page of small messages.
pub const INBOX_ALLOWANCE_BYTES_MIN: u64 = if cfg!(test) { 500 } else { 8 << 10 };

/// Sessions of one range that are reported as filling up. Further ones are reported when these have ended or shrunk.
pub const FILLING_LISTED_MAX: usize = 16;

/// A session stops refusing when it has room for its backlog divided by this.
pub const REFUSING_HEADROOM_PARTS: u8 = 16;

/// Paged-out messages read by one fetch.
pub const INBOX_FETCH_MESSAGES_MAX: usize = if cfg!(test) { 3 } else { 2 * INBOX_PUSH_WINDOW };
/// The same for a client that has no message yet. If a whole fleet returns, each of its devices is served soon.
pub const INBOX_FIRST_FETCH_MESSAGES_MAX: usize = if cfg!(test) { 3 } else { 8 };

/// Bytes read by one fetch, beside [`INBOX_FETCH_MESSAGES_MAX`]. A larger message is fetched alone.
pub const INBOX_FETCH_BYTES_MAX: usize = 256 << 10;
/// Both grow with a window above [`INBOX_PUSH_WINDOW`], but a page of more bytes would hold up its shard.
pub const WIDE_FETCH_BYTES_MAX: usize = 1 << 20;

/// A shorter backlog never waits for room on a link. So a device that wakes up for a few messages needs no receipt.
pub const INBOX_PACED_BYTES_MIN: u64 = 4 << 10;

/// A client that is this far behind may wait for a full link. The age of a message is up to 1 s too high.
pub const INBOX_PACED_AFTER: Duration = Duration::from_millis(1_250);

/// The size at which a chunk of a queue's log ends before the end of its turn.
pub const CHUNK_BYTES: usize = if cfg!(test) { 200 } else { 64 << 10 };

/// Chunks that one read of a queue's log returns at most.
pub const BATCH_CHUNKS_MAX: usize = 2_048;

/// Bytes at which that read ends.
pub const BATCH_BYTES_MAX: usize = 1 << 20;

/// Consumed chunks of one log that are deleted in one step.
pub const CHUNKS_REMOVED_PER_STEP_MAX: u64 = if cfg!(test) { 4 } else { BATCH_CHUNKS_MAX as u64 };

/// How far a backlog that drops its oldest entries may exceed its bound, because it must read them first. Above the
/// limit it refuses publishers.
pub const DROPPING_EXCESS_BYTES_MAX: u64 = 64 << 20;

/// This fraction of a queue's room is reserved for new messages, whatever is kept or other partitions hold.
pub const RESERVE_DIVISOR: u64 = 8;

/// Kept entries end in steps of this fraction of their time or their room.
pub const KEPT_SEGMENTS: u64 = 32;

/// Such steps that a partition stores. At the limit, the last step grows.
pub const KEPT_SEGMENTS_MAX: usize = 256;

/// How often the kept entries of an idle partition are checked for their age and their room.
pub const KEPT_REVIEW_INTERVAL: Duration = Duration::from_secs(1);

/// Unfinished replays of a partition, of which each begins behind the one before. One more is refused.
pub const REPLAYS_MAX: usize = 16;

/// Partitions of other queues whose last copied entry a partition remembers. If the copy from a forgotten one is
/// repeated, its entries come again with the same ids.
pub const COPIES_REMEMBERED_MAX: usize = 128;

const _: () = assert!(TAKEOVERS_WAITING_MAX > 0, "somebody must be able to wait");
const _: () =
    assert!(SESSIONS_EXPIRED_PER_CALL_MAX > 0 && RETAINED_EXPIRED_PER_CALL_MAX > 0, "timers must make progress");
const _: () = assert!(!RETAINED_EXPIRY_GRAIN.is_zero(), "it divides");

/// Topics that a retained search visits per call. It then continues in the next timer call, which is due at once. A
/// visit takes well under a microsecond, so turns stay short for any filter.
pub const RETAINED_FIND_STEPS_MAX: usize = 4_096;

/// The levels of a tenant's retained topics that get an index. A search by another level visits all topics that match
/// the levels before its first wildcard.
pub const RETAINED_LEVELS_INDEXED_MAX: usize = 4;

const _: () = assert!(RETAINED_FIND_STEPS_MAX > 0, "a search must make progress");

/// Bytes of retained messages in one page of results, unless a single message is larger. The next page is read when
/// this one has been sent.
pub const RETAINED_PART_BYTES: usize = if cfg!(test) { 4 << 20 } else { 256 << 10 };

/// A retained payload of up to this size stays in memory. Paging it out would save too little.
pub const RETAINED_PINNED_BYTES_MAX: usize = 64;

/// From this size of properties and payload on, a start reads only the head of a retained message. For a smaller one,
/// the second record would cost more than it saves. Never raise it: the stored bodies below it would not be deleted.
pub const RETAINED_SPLIT_BYTES_MIN: usize = 512;

/// Bytes of retained messages that one step converts to data format 2.
pub const RETAINED_CONVERTED_BYTES_MAX: u64 = if cfg!(test) { 8_000 } else { 256 << 10 };

/// Bytes of the topics in a match cache, about 10,000 of them. At the limit, all are dropped.
pub const CACHE_TOPICS_BYTES_MAX: usize = 1 << 20;

/// Sets of receivers up to this size are quick to make again, so a match cache drops them with its topics.
pub const CACHE_SMALL_SET_BYTES: usize = 4 << 10;

/// Bytes of one encoded command or record. A packet is under 256 MiB, and its metadata (identity, topic, rules) is far
/// smaller. Longer input is rejected unread.
pub const RECORD_BYTES_MAX: usize = 512 << 20;

/// How long the tombstone of a cleared retained message is kept.
pub const RETAINED_CLEARED_FOR: Duration = Duration::from_secs(7 * 24 * 3_600);

/// A table that is in step with another node surely has that node's messages of this age. Younger ones may be on their
/// way, or be dated by a clock that is behind.
pub const RETAINED_IN_STEP_MARGIN: Duration = Duration::from_secs(45);

/// Nodes for which a table remembers when it was in step with them. Beyond this, it forgets the longest absent one.
pub const RETAINED_IN_STEP_NODES_MAX: usize = 256;

/// Tombstones per range. Beyond this, the oldest is dropped. Otherwise a client could fill the memory by clearing
/// topics that never had a message.
pub const RETAINED_CLEARED_MAX: usize = 65_536;

/// Bytes of tombstones per range, which matters for long topics.
pub const RETAINED_CLEARED_BYTES_MAX: u64 = if cfg!(test) { 64 << 20 } else { 16 << 20 };

/// The tombstones of all ranges together are also limited to the memory budget divided by this.
pub const RETAINED_CLEARED_BUDGET_PARTS: u64 = 32;

/// Bytes of the queued QoS 0 messages that a range passes to its next leader. Publishers wait while they are written.
/// The rest is dropped, and counted in `bifro_transfers_dropped_qos0_total`.
pub const TRANSFERRED_QOS0_BYTES_MAX: u64 = 8 << 20;

/// A delayed message is read from the disk this long before it is due.
pub const DELAYED_READ_AHEAD: Duration = Duration::from_secs(1);

/// Due messages that a shard has on their way, from all its schedules together. More would delay other publishers.
pub const DELAYED_SENDING_MAX: u64 = 2_048;

/// The same for one schedule: at least, however many are busy, and at most.
pub const DELAYED_WINDOW: (u64, u64) = if cfg!(test) { (2, 2) } else { (4, 128) };

/// Bytes of due messages that one schedule has on their way, and that it has read ahead. A larger message goes alone.
pub const DELAYED_WINDOW_BYTES: u64 = if cfg!(test) { 1_000 } else { 128 << 10 };

/// Such a message waits while the shard has this many bytes of due messages on their way.
pub const DELAYED_SENDING_BYTES_MAX: u64 = 32 << 20;

/// The time until it tries again.
pub const DELAYED_LARGE_PAUSE: Duration = Duration::from_millis(20);

/// How often a schedule with due messages looks whether it must still hold them.
pub const DELAYED_HELD_PAUSE: Duration = Duration::from_secs(1);

/// Schedules that one call of the timer serves. The others follow in the next call, which is due at once.
pub const SCHEDULES_SERVED_PER_CALL_MAX: usize = 4;

/// After a start, a retained message that seems expired is hidden but kept for at most this long, because the clock may
/// be ahead. Meanwhile it counts for the tenant's quota.
pub const RETAINED_DOUBTED_FOR_MAX: core::time::Duration = core::time::Duration::from_secs(7 * 24 * 3_600);
