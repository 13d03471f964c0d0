//! Limits of the service machines, each with its reason and what happens at it.

use bifro_core::limits::{BEHIND_MESSAGES_MAX, INBOX_PUSH_WINDOW};
use core::time::Duration;

/// How long a connection that was kicked may take to close its session. At the limit the successor is admitted anyway; the
/// inbox's epoch fences the old one off.
pub const TAKEOVER_DEADLINE: Duration = Duration::from_secs(5);

/// Connections that may wait for one client id. At the limit the one that has waited longest is kicked unserved: its
/// successors are waiting already, so it could only have been kicked at once.
pub const TAKEOVERS_WAITING_MAX: usize = 1_024;

/// How long it is remembered, after a node was lost, which connections have come to own their client ids since: some 20 bytes each. If the node comes back later than
/// that, of two connections with one id the one that is named last is kicked, though its client may be the one that lives.
pub const LOSS_REMEMBERED_FOR: Duration = Duration::from_secs(3_600);

/// Sessions ended by expiry in one call of the timer; the others follow in the next one, which is due at once. Bounds the
/// time a turn spends on a tenant whose sessions all expire together.
pub const SESSIONS_EXPIRED_PER_CALL_MAX: usize = 256;

/// Subscriptions, and as many messages, that are removed of an ended session in one step.
pub const REMOVED_PER_STEP_MAX: usize = if cfg!(test) { 16 } else { 1_024 };

/// Between two such steps. Without it many would wait for one write to the disk, and be applied in one turn.
pub const REMOVAL_PAUSE: Duration = Duration::from_millis(2);

/// For each of its messages, the time between two searches of a full queue for expired ones: some hundred times what a search takes.
pub const EXPIRY_SEARCH_PAUSE: Duration = Duration::from_micros(10);

/// Records of sessions written anew in one call of the timer after the clock was set; the others follow in the next one, which is due at once.
pub const SESSIONS_REDATED_PER_CALL_MAX: usize = if cfg!(test) { 4 } else { 1_000 };

/// The same of retained messages that expire.
pub const RETAINED_REDATED_PER_CALL_MAX: usize = if cfg!(test) { 4 } else { 1_000 };

/// Retained messages removed by expiry in one call of the timer; the others follow in the next one, which is due at once.
pub const RETAINED_EXPIRED_PER_CALL_MAX: usize = 1_024;

/// Retained messages expire in the timer at whole multiples of this, so that a million of them do not mean a million wakes.
/// Reads are exact: they skip what has expired and is still there.
pub const RETAINED_EXPIRY_GRAIN: Duration = Duration::from_secs(1);

/// Bytes a queued message costs beyond the message itself, which it may share with other inboxes: its entry in the queue.
pub const QUEUED_OVERHEAD_BYTES: u64 = 128;

/// Messages of one session that wait in memory for its owner; beyond, they rest in the range's records until their turn comes near. More than there are as a rule while
/// publishers wait for the owner.
pub const INBOX_CARRIED_MAX: usize = if cfg!(test) { 2 } else { BEHIND_MESSAGES_MAX + 2 * INBOX_PUSH_WINDOW };

/// The same in bytes, with those that the owner has: beyond, messages rest, and none is fetched before it is the next.
pub const INBOX_CARRIED_BYTES_MAX: u64 = if cfg!(test) { 40_000 } else { 1 << 20 };

/// Messages and bytes that are fetched at a time from among those that rest.
pub const INBOX_FETCH_MESSAGES_MAX: usize = if cfg!(test) { 3 } else { 2 * INBOX_PUSH_WINDOW };
/// See [`INBOX_FETCH_MESSAGES_MAX`]; a message larger than this is fetched alone.
pub const INBOX_FETCH_BYTES_MAX: usize = 256 << 10;

/// Bytes a retained message costs beyond the message itself: its entry and its place in the index.
pub const RETAINED_OVERHEAD_BYTES: u64 = 128;

const _: () = assert!(TAKEOVERS_WAITING_MAX > 0, "somebody must be able to wait");
const _: () =
    assert!(SESSIONS_EXPIRED_PER_CALL_MAX > 0 && RETAINED_EXPIRED_PER_CALL_MAX > 0, "timers must make progress");
const _: () = assert!(!RETAINED_EXPIRY_GRAIN.is_zero(), "it divides");

/// Stored topics one search for retained messages looks at per call; beyond it the search goes on in the next call of the
/// timer, which is due at once. At well under a microsecond each this keeps a turn short whatever the filter.
pub const RETAINED_FIND_STEPS_MAX: usize = 4_096;

const _: () = assert!(RETAINED_FIND_STEPS_MAX > 0, "a search must make progress");

/// Bytes of retained messages that are found at a time, unless a single one is larger; the next ones are looked up when these have gone out.
pub const RETAINED_PART_BYTES: usize = if cfg!(test) { 4 << 20 } else { 256 << 10 };

/// Topics the match cache looks at when a filter has it forget some; with more to look at it forgets all of the tenant's.
pub const CACHE_FORGET_STEPS_MAX: usize = if cfg!(test) { 8 } else { 4_096 };

/// Topics that are forgotten already and that the match cache removes with each answer it takes in.
pub const CACHE_DISMANTLED_PER_ANSWER: usize = 4;

const _: () = assert!(CACHE_DISMANTLED_PER_ANSWER > 1, "more must go than come");

/// Bytes of one encoded command or record. A packet is shorter than 256 MiB, and what is written beside it (identity, topic,
/// rules) is smaller by far. What is longer is refused unread.
pub const RECORD_BYTES_MAX: usize = 512 << 20;

/// How long it is remembered that a retained message was cleared. A node that was away for longer may bring it back.
pub const RETAINED_CLEARED_FOR: Duration = Duration::from_secs(7 * 24 * 3_600);

/// Clearings that one range remembers; beyond, the oldest is forgotten. Without it a client that clears topics which never had a message
/// would fill the memory.
pub const RETAINED_CLEARED_MAX: usize = 65_536;

/// The same in bytes, for topics that are long.
pub const RETAINED_CLEARED_BYTES_MAX: u64 = if cfg!(test) { 64 << 20 } else { 16 << 20 };
