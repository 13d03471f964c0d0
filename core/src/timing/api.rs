//! Times of the management API that depend on each other. An inner wait ends before the outer one, so that the
//! operator learns the real cause.

use super::{FAILOVER, TRANSFER_PREPARED_WITHIN, TRANSFER_QUEUED_MAX};
use core::time::Duration;

/// How long `bifroctl` lets a node be silent.
pub const CTL_TIMEOUT: Duration = Duration::from_secs(20);

/// Time limit for a whole request, including the response.
pub const REQUEST_DEADLINE: Duration = Duration::from_secs(15);

/// How long a command waits for its reply by default, and at most. This comes on top of the limits above.
pub const REPLY_TIMEOUT: Duration = Duration::from_secs(10);
/// See [`REPLY_TIMEOUT`].
pub const REPLY_TIMEOUT_MAX: Duration = Duration::from_secs(60);

/// How long a request waits for its turn, or for room for its body.
pub const TURN_WAIT_MAX: Duration = Duration::from_secs(10);

/// How long a node waits for a call that changes many items on another node.
pub const LONG_CALL_TIMEOUT: Duration = Duration::from_secs(12);

/// How long it waits for a usual call.
pub const CALL_TIMEOUT: Duration = Duration::from_secs(3);

/// How long a shard may take for a command that needs no disk and no other node.
pub const SHARD_TIMEOUT: Duration = Duration::from_secs(2);

/// How long a request waits for slow work: a write, a deletion, a recovery, or a connector's target.
pub const WORK_TIMEOUT: Duration = Duration::from_secs(8);

/// How long a request waits for the change of leader that it has asked for.
pub const TRANSFER_TIMEOUT: Duration = Duration::from_secs(5);

/// How long the intent to drain a node lasts.
pub const DRAIN_STARTED_WITHIN: Duration = Duration::from_secs(20);

/// A stream without events gets a comment this often, so that both ends notice a dead connection.
pub const STREAM_HEARTBEAT: Duration = Duration::from_secs(5);

/// The longest rest between two rounds over the partitions that a node leads.
pub const QUEUE_REST_MAX: Duration = Duration::from_secs(4);

/// How long a reader goes on after another node has last chosen it.
pub const READER_CHOSEN_FOR: Duration = Duration::from_secs(10);

const _: () = {
    assert!(REQUEST_DEADLINE.as_millis() < CTL_TIMEOUT.as_millis(), "the node gives up first");
    assert!(TURN_WAIT_MAX.as_millis() < REQUEST_DEADLINE.as_millis(), "a busy node can say so");
    assert!(LONG_CALL_TIMEOUT.as_millis() < REQUEST_DEADLINE.as_millis(), "a call ends before its request");
    assert!(
        FAILOVER.as_millis() + WORK_TIMEOUT.as_millis() < LONG_CALL_TIMEOUT.as_millis(),
        "work may need a new leader"
    );
    assert!(SHARD_TIMEOUT.as_millis() < CALL_TIMEOUT.as_millis(), "a node can report its stalled shard");
    assert!(
        TRANSFER_QUEUED_MAX.as_millis() + TRANSFER_PREPARED_WITHIN.as_millis() < TRANSFER_TIMEOUT.as_millis(),
        "the leader gives up first"
    );
    assert!(REQUEST_DEADLINE.as_millis() < DRAIN_STARTED_WITHIN.as_millis(), "an intent outlasts its request");
    assert!(2 * STREAM_HEARTBEAT.as_millis() < CTL_TIMEOUT.as_millis(), "a heartbeat may be late");
    assert!(2 * QUEUE_REST_MAX.as_millis() < READER_CHOSEN_FOR.as_millis(), "a round may fail");
};
