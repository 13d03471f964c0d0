//! Times of a cluster that depend on each other. Their relations are asserted at the end.

pub mod api;

use core::time::Duration;

/// An idle link sends a keep-alive this often.
pub const LINK_KEEP_ALIVE: Duration = Duration::from_millis(500);

/// A link ends when nothing has arrived for this long.
pub const LINK_IDLE: Duration = Duration::from_secs(3);

/// After this time, both ends know that a link has ended. The second end notices within [`LINK_IDLE`], and its shard
/// may need as long again to react.
pub const LINK_LAPSE: Duration = Duration::from_secs(6);

/// After a QoS 2 publish is forgotten, copies from the publisher's earlier connection are refused for this long. They
/// can be in flight until the end of a link is noticed, which takes less than half of this.
pub const ORIGINS_FENCED_FOR: Duration = Duration::from_secs(2 * LINK_LAPSE.as_secs());

/// A lease on another shard's routes lasts this long from its request. Without a renewal, that node is unsynced.
pub const ROUTE_LEASE: Duration = Duration::from_millis(900);

/// A thread that runs this late has stood still. It is the least that a client's keep-alive may be late.
pub const PAUSE_MIN: Duration = Duration::from_millis(500);

/// When the monotonic clock has missed this much time, all leases are given up.
pub const HIDDEN_PAUSE_MIN: Duration = Duration::from_millis(50);

/// A full session expires early if its client has been away for this long. Otherwise a forgotten session would make
/// publishes fail until its expiry.
pub const ABANDONED_AFTER: Duration = Duration::from_secs(7 * 24 * 3600);

/// How long an MQTT 3 client stays connected without an answer, if it has resent a publish and a receiver is still
/// full. Each new connection would cost a handshake and a will, and would give the other receivers one more copy.
pub const RESENT_REFUSAL_WAIT_MAX: Duration = Duration::from_secs(300);

/// After a pause of more than [`ROUTE_LEASE`], what a shard reads for this long may have been sent during the pause.
pub const STALE_INPUT_READ_WITHIN: Duration = Duration::from_secs(1);

/// This long after its last grant, a shard knows that the lease is over, even if its clock is a tenth faster than the
/// holder's. Declaring a killed node dead takes longer, so nobody waits for the lease of such a node.
pub const ROUTE_LEASE_OVER: Duration = Duration::from_millis(1_000);

/// How often a lease is renewed. Two of three renewals may be late.
pub const ROUTE_LEASE_RENEWAL: Duration = Duration::from_millis(250);

/// A leader grants leases on its range for this long after its voters have confirmed its term. A node whose last grant
/// is this old asks the other nodes to attest to its routes.
pub const ROUTE_LEASE_STALE: Duration = Duration::from_millis(450);

/// This long after its election, a leader knows that all leases of earlier leaders are over.
pub const EARLIER_LEASES_OVER: Duration = Duration::from_millis(1_500);

/// A connection waits this long for its inbox to get a leader. Then it is closed, so that its client can try elsewhere.
pub const INBOX_ORPHANED_MAX: Duration = Duration::from_secs(10);

/// A leader waits this long for the owners of its sessions, after it is announced or their link has ended. Connections
/// that have not reattached by then count as broken: wills and expiry follow.
pub const REATTACH_WITHIN: Duration = Duration::from_secs(5);

/// The default of `cluster.connection_grace_s`. It outlasts a live migration, and is short beside a usual keep-alive.
pub const CONNECTION_GRACE: Duration = Duration::from_secs(10);

/// A node that was absent lets packets wait this long at most, until it knows what it has missed.
pub const CATCH_UP_AWAITED_MAX: Duration = Duration::from_secs(3);

/// A node that has been synced for this long has surely registered the client ids of all its connections.
pub const CLIENT_IDS_SYNCED_AFTER: Duration = Duration::from_secs(10);

/// After a membership change, registrations in the session dict may be on their way to other nodes for this long.
pub const REGISTRATIONS_MOVED_AFTER: Duration = Duration::from_secs(10);

/// After its start, a node that knows no other retain node lets searches wait this long for one.
pub const RETAIN_NODES_MET_WITHIN: Duration = Duration::from_secs(2);

/// A node that is behind stops waiting for the retained messages of a live retain node that sends nothing for this
/// long.
pub const RETAIN_NODE_SILENCE_MAX: Duration = Duration::from_secs(10);

/// The pause before each round of comparisons that follows the loss of a node with retained messages. It lets the
/// failover go first, and all nodes learn of the loss.
pub const COMPARISON_REPEAT_DELAY: Duration = Duration::from_secs(5);

/// A node that is not behind lets searches wait this long for the retained messages of a retain node that joins or
/// returns.
pub const RETURNING_RETAIN_NODE_WAIT: Duration = Duration::from_millis(100);

/// How long a publisher's later packets wait for a disk or another node, only to keep their order.
pub const FIFO_WAIT_MAX: Duration = Duration::from_millis(500);

/// How long the end of a connection waits for its next packet to take effect, and its client id for its will.
pub const ENDING_WAIT_MAX: Duration = Duration::from_secs(1);

/// How long a client id waits for the presence event of its last connection. This outlasts a failover.
pub const PRESENCE_WAIT_MAX: Duration = Duration::from_secs(4);

/// If its inbox pushes nothing for this long, although there is room, a session asks whether the backlog has ended.
pub const BACKLOG_SILENCE_MAX: Duration = Duration::from_secs(3);

/// How long a connection that is taken over may go on with its packets, even if they take effect steadily.
pub const TAKEN_OVER_WAIT_MAX: Duration = Duration::from_secs(4);

/// A CONNECT waits this long for the client's last will, while receivers of the will cannot be reached. Then they miss
/// it. This outlasts a failover, and ends before the usual time limit of a CONNECT.
pub const WILL_AWAITED_MAX: Duration = Duration::from_secs(7);

/// The note of a numbered message is deleted at this age, if its sender has failed to do so.
pub const NUMBERS_KEPT_FOR: Duration = Duration::from_secs(30 * 86_400);

/// How often a leader checks that the replicas of its ranges are where they belong.
pub const PLACEMENT_INTERVAL: Duration = Duration::from_secs(1);

/// A node's zone is known this long after the node itself.
pub const ZONE_KNOWN_WITHIN: Duration = Duration::from_secs(5);

/// Replicas begin to move when no node has joined for this long, so that nodes which join together cause one move.
pub const JOINS_GATHERED_FOR: Duration = Duration::from_secs(3);

/// A range gives up voters that it needs to survive a failure only when no node has changed for this long. By then a
/// node that died before the change is known to be dead.
pub const VOTERS_KEPT_FOR: Duration = Duration::from_secs(3);

/// After a step of the clock, a leader has learnt of it and has rewritten its dates within this time.
pub const DATES_REWRITTEN_WITHIN: Duration = Duration::from_secs(5);

/// Leaderships are balanced only when no node has come or gone for this long.
pub const LEADERS_BALANCED_AFTER: Duration = Duration::from_secs(30);

/// A leader tries for this long to finish what is open in a range that it wants to transfer.
pub const TRANSFER_PREPARED_WITHIN: Duration = Duration::from_secs(2);

/// A shard holds messages for a range in transfer this long at most, counted from the last word of its leader.
pub const TRANSFER_HOLD_MAX: Duration = Duration::from_secs(4);

/// How often a shard checks a transfer, and what waits for it, if nothing else wakes the shard.
pub const TRANSFER_CHECK_INTERVAL: Duration = Duration::from_millis(2);

/// How often a shard tells the others that broadcasts wait to be stored there.
pub const FANOUT_REPORT_INTERVAL: Duration = Duration::from_millis(500);

/// Leaders stay where they are for this long after such a report.
pub const FANOUT_REPORT_LASTS: Duration = Duration::from_secs(2);

/// The default of `store.ack_wait_ms`. A client in the same data centre is faster, and a sync takes about as long.
pub const ACK_WAIT: Duration = Duration::from_millis(2);

/// How long new entries wait at most for the earlier ones of their shard to be replicated.
pub const GATHERED_MAX: Duration = Duration::from_millis(2);

/// A follower that the majority does not need gets new entries after this time at the latest.
pub const SPARED_FOR: Duration = Duration::from_millis(250);

/// A message to another node that nobody waits for, such as the late acknowledgement of a device, waits this long at
/// most for a datagram that leaves anyway.
pub const LAZY_SEND_MAX: Duration = Duration::from_millis(50);

/// A change of a session that nobody waits for, such as the deletion of a consumed message, waits this long at most for
/// another write of its range.
pub const CHANGES_POSTPONED_MAX: Duration = Duration::from_millis(100);

/// The same for a retained message with QoS 0. More syncs would wear out the flash memory of a small machine.
pub const RETAINED_POSTPONED_MAX: Duration = Duration::from_secs(3);

/// An append that found no space, or a checkpoint that failed, is retried after this time.
pub const STORAGE_RETRY: Duration = Duration::from_millis(200);

/// A log that has not confirmed a batch for this long is stalled. A healthy one needs milliseconds, and a busy one
/// tenths of a second.
pub const LOG_STALLED_AFTER: Duration = Duration::from_secs(3);

/// How often a replica asks whether it has been removed, while it cannot be sure.
pub const REMOVAL_QUERY_INTERVAL: Duration = Duration::from_secs(1);

/// A replica that does not know whether it is a member removes itself when no leader has contacted it for this long.
pub const REMOVAL_SILENCE: Duration = Duration::from_secs(5);

/// An admin command to another node is repeated this often until it is answered.
pub const ADMIN_COMMAND_RETRY: Duration = Duration::from_millis(200);

/// How long a query to all nodes waits. It is short, because the operator wants to see the others if one is silent.
pub const ADMIN_QUERY_TIMEOUT: Duration = Duration::from_millis(700);

/// An admin command is given up after this time. The node may have to write to a slow disk first.
pub const ADMIN_COMMAND_TIMEOUT: Duration = Duration::from_secs(3);

/// A link that has had no acknowledgement for this long looks for a relay. A false alarm costs only a few probes.
pub const LINK_OVERDUE: Duration = Duration::from_millis(80);

/// Time between the probes of a search for a relay. The direct way may be this much slower than a relay, and still win.
pub const RELAY_SEARCH_ROUND: Duration = Duration::from_millis(40);

/// The longest delay before a link is dialled again.
pub const REDIAL_MAX: Duration = Duration::from_secs(1);

/// A node with this usual delay lets leases run out, which stops publishers on all nodes.
pub const DELAY_LATE: Duration = Duration::from_millis(500);

/// How long a connection that was kicked may take to close its session. Then the successor is admitted anyway, and the
/// inbox's epoch fences the old connection off.
pub const TAKEOVER_DEADLINE: Duration = Duration::from_secs(5);

/// How often members call a missing seed. If it has lost its disk, it must hear of them before it founds a cluster.
pub const SEED_CALL_INTERVAL: Duration = Duration::from_millis(250);

/// How long empty seeds wait for such a call.
pub const SEED_LISTENS_FOR: Duration = Duration::from_millis(1_500);

/// A replica that hears of no leader campaigns after this time at least, and after twice this time at most.
pub const ELECTION_TIMEOUT: Duration = Duration::from_secs(1);

/// A range that has a majority usually has a new leader after this time.
pub const FAILOVER: Duration = ELECTION_TIMEOUT.saturating_mul(2);

/// How long a node that stops waits for its sessions and wills to be stored, while most nodes with replicas run.
pub const DETACH_TIMEOUT_WITH_MAJORITY: Duration = Duration::from_secs(10);

/// A range that has had no leader for this long is reported as an outage.
pub const OUTAGE_AFTER: Duration = Duration::from_secs(5);

/// The longest pause that `store.move_mib_per_s` causes, even after a huge message.
pub const MOVE_PAUSE_MAX: Duration = Duration::from_secs(5);

/// The receiver of a snapshot gives up when neither a chunk nor a repeated offer has come for this long.
pub const SNAPSHOT_IDLE_TIMEOUT: Duration = Duration::from_secs(10);

/// An offered snapshot that is unused for this long is dropped, because it keeps old files alive. A later request gets
/// `NoSnapshot`, and Raft requests a new one.
pub const OFFER_IDLE_TIMEOUT: Duration = Duration::from_secs(60);

/// A transfer waits this long at most for a pause between other transfers.
pub const TRANSFER_QUEUED_MAX: Duration = Duration::from_secs(1);

const _: () = {
    assert!(LINK_KEEP_ALIVE.as_millis() * 3 <= LINK_IDLE.as_millis(), "two keep-alives may be lost");
    assert!(LINK_LAPSE.as_millis() >= 2 * LINK_IDLE.as_millis(), "both ends know by then");
    assert!(ROUTE_LEASE.as_millis() * 11 <= ROUTE_LEASE_OVER.as_millis() * 10, "clocks may differ by a tenth");
    assert!(ROUTE_LEASE.as_millis() + HIDDEN_PAUSE_MIN.as_millis() < ROUTE_LEASE_OVER.as_millis(), "less does no harm");
    assert!(
        ROUTE_LEASE_RENEWAL.as_millis() + PAUSE_MIN.as_millis() < ROUTE_LEASE.as_millis(),
        "no long pause is missed"
    );
    assert!(ROUTE_LEASE_RENEWAL.as_millis() * 3 < ROUTE_LEASE.as_millis(), "two renewals may be late");
    assert!(ROUTE_LEASE_RENEWAL.as_millis() < ROUTE_LEASE_STALE.as_millis(), "a healthy range needs no attestations");
    assert!(ROUTE_LEASE_STALE.as_millis() < 2 * ROUTE_LEASE_RENEWAL.as_millis(), "a lease outlasts two polls");
    assert!(
        (ROUTE_LEASE_STALE.as_millis() + ROUTE_LEASE.as_millis()) * 11 <= EARLIER_LEASES_OVER.as_millis() * 10,
        "the last lease of a replaced leader is over by then"
    );
    assert!(PRESENCE_WAIT_MAX.as_millis() < REATTACH_WITHIN.as_millis(), "an owner detaches before it counts as lost");
    assert!(LINK_LAPSE.as_millis() < CLIENT_IDS_SYNCED_AFTER.as_millis(), "a broken sync is noticed by then");
    assert!(LINK_LAPSE.as_millis() < RETAIN_NODE_SILENCE_MAX.as_millis(), "a broken link is replaced by then");
    assert!(PLACEMENT_INTERVAL.as_millis() < LEADERS_BALANCED_AFTER.as_millis(), "replicas move before leaders");
    assert!(FANOUT_REPORT_INTERVAL.as_millis() * 3 < FANOUT_REPORT_LASTS.as_millis(), "two reports may be late");
    assert!(
        TRANSFER_PREPARED_WITHIN.as_millis() + FAILOVER.as_millis() <= TRANSFER_HOLD_MAX.as_millis(),
        "a transfer that is prepared at the last moment still has time for its election"
    );
    assert!(STORAGE_RETRY.as_millis() < LOG_STALLED_AFTER.as_millis(), "one retry is not a stall");
    assert!(REMOVAL_QUERY_INTERVAL.as_millis() * 3 <= REMOVAL_SILENCE.as_millis(), "two queries may be lost");
    assert!(ADMIN_COMMAND_RETRY.as_millis() * 3 <= ADMIN_QUERY_TIMEOUT.as_millis(), "two datagrams may be lost");
    assert!(ADMIN_QUERY_TIMEOUT.as_millis() <= ADMIN_COMMAND_TIMEOUT.as_millis(), "a query is made of commands");
    assert!(
        3 * (LINK_OVERDUE.as_millis() + RELAY_SEARCH_ROUND.as_millis()) + 2 * ROUTE_LEASE_RENEWAL.as_millis()
            < ROUTE_LEASE.as_millis(),
        "a relay takes over before a lease ends, although QUIC doubles the time between its retransmissions"
    );
    assert!(
        DELAY_LATE.as_millis() + ROUTE_LEASE_RENEWAL.as_millis() < ROUTE_LEASE.as_millis(),
        "late before leases end"
    );
    assert!(
        LINK_IDLE.as_millis() + REDIAL_MAX.as_millis() < REATTACH_WITHIN.as_millis(),
        "an owner links again in time"
    );
    assert!(TAKEN_OVER_WAIT_MAX.as_millis() < TAKEOVER_DEADLINE.as_millis(), "the old connection ends first");
    assert!(SEED_CALL_INTERVAL.as_millis() + 1_200 < SEED_LISTENS_FOR.as_millis(), "QUIC may pause a call for 1.2 s");
    assert!(2 * SPARED_FOR.as_millis() <= ELECTION_TIMEOUT.as_millis(), "a spared follower is never taken for slow");
    assert!(FAILOVER.as_millis() < PRESENCE_WAIT_MAX.as_millis(), "a presence event outlasts a failover");
    assert!(FAILOVER.as_millis() < WILL_AWAITED_MAX.as_millis(), "a will outlasts a failover");
    assert!(FAILOVER.as_millis() < OUTAGE_AFTER.as_millis(), "a failover is not an outage");
    assert!(LINK_IDLE.as_millis() + FAILOVER.as_millis() < INBOX_ORPHANED_MAX.as_millis(), "clients stay connected");
    assert!(
        LINK_IDLE.as_millis() + FAILOVER.as_millis() < DETACH_TIMEOUT_WITH_MAJORITY.as_millis(),
        "a leader may fail"
    );
    assert!(2 * MOVE_PAUSE_MAX.as_millis() <= SNAPSHOT_IDLE_TIMEOUT.as_millis(), "a pause is not a silence");
    assert!(SNAPSHOT_IDLE_TIMEOUT.as_millis() < OFFER_IDLE_TIMEOUT.as_millis(), "the receiver gives up first");
};
