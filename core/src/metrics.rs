//! Metric cells: each shard owns one [`ShardMetrics`], writes it without contention and lets the admin thread read it.

use core::sync::atomic::{AtomicU64, Ordering};
use core::time::Duration;

/// A counter or gauge with one writer: the owning shard adds by plain load and store, any thread may read.
#[derive(Debug, Default)]
pub struct Cell(AtomicU64);

impl Cell {
    /// Adds `n`; only the owning shard may call this.
    #[inline]
    pub fn add(&self, n: u64) {
        self.0.store(self.0.load(Ordering::Relaxed).wrapping_add(n), Ordering::Relaxed);
    }

    /// Adds `n` to a cell that has several writers. All of them must use this.
    pub fn add_shared(&self, n: u64) {
        self.0.fetch_add(n, Ordering::Relaxed);
    }

    /// Subtracts `n`; only the owning shard may call this.
    #[inline]
    pub fn sub(&self, n: u64) {
        self.0.store(self.0.load(Ordering::Relaxed).wrapping_sub(n), Ordering::Relaxed);
    }

    /// Sets the value; only the owning shard may call this.
    #[inline]
    pub fn set(&self, n: u64) {
        self.0.store(n, Ordering::Relaxed);
    }

    /// A recent value.
    #[inline]
    pub fn read(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }
}

/// Upper bounds of the buckets of a [`Histogram`], in microseconds. One more bucket takes the rest.
pub const BUCKETS_US: [u64; 14] =
    [100, 250, 500, 1_000, 2_500, 5_000, 10_000, 25_000, 50_000, 100_000, 250_000, 1_000_000, 2_500_000, 10_000_000];

/// A distribution of durations, with one writer like a [`Cell`].
#[derive(Debug, Default)]
pub struct Histogram {
    /// Observations in each bucket; not cumulative.
    pub buckets: [Cell; BUCKETS_US.len() + 1],
    /// Their sum in microseconds.
    pub sum_us: Cell,
}

impl Histogram {
    /// Counts a duration.
    #[inline]
    pub fn observe(&self, duration: Duration) {
        let us = duration.as_micros() as u64;
        self.buckets[BUCKETS_US.iter().position(|&bound| us <= bound).unwrap_or(BUCKETS_US.len())].add(1);
        if us > 0 {
            self.sum_us.add(us);
        }
    }
}

/// What the clients of one tenant have sent and received on one shard.
#[derive(Debug, Default)]
pub struct TenantTraffic {
    /// Connected clients that have a persistent session.
    pub sessions_connected: Cell,
    /// Messages that the broker has accepted from clients and from the API.
    pub messages_received: Cell,
    /// PUBLISH packets sent.
    pub messages_sent: Cell,
    /// Bytes received.
    pub bytes_received: Cell,
    /// Bytes sent.
    pub bytes_sent: Cell,
}

/// The Prometheus metric type.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// Only grows.
    Counter,
    /// Goes up and down.
    Gauge,
}

/// Declares a struct of cells, with the name, kind and help text of each, and optionally of histograms.
#[macro_export]
macro_rules! metric_cells {
    (
        $(#[$attribute:meta])* $table:ident { $($field:ident: $kind:ident, $help:literal;)* }
        $(histograms { $($histogram:ident, $about:literal;)* })?
    ) => {
        $(#[$attribute])*
        #[derive(Debug, Default)]
        #[repr(align(128))]
        pub struct $table {
            $(#[doc = $help] pub $field: $crate::metrics::Cell,)*
            $($(#[doc = $about] pub $histogram: $crate::metrics::Histogram,)*)?
        }

        impl $table {
            /// Name, kind, help and value of every cell.
            pub fn each(&self, mut visit: impl FnMut(&'static str, $crate::metrics::Kind, &'static str, u64)) {
                $(visit(stringify!($field), $crate::metrics::Kind::$kind, $help, self.$field.read());)*
            }

            $(
                /// Name and help of every histogram.
                pub fn histograms(&self) -> impl Iterator<Item = (&'static str, &'static str, &$crate::metrics::Histogram)> {
                    [$((stringify!($histogram), $about, &self.$histogram)),*].into_iter()
                }
            )?
        }
    };
}

metric_cells! {
    /// The cells of one shard. Exported names get the prefix `bifro_` and, for counters, the suffix `_total`.
    ShardMetrics {
        connections: Gauge, "Open network connections.";
        sessions: Gauge, "Connected MQTT sessions.";
        connections_accepted: Counter, "Connections accepted.";
        connections_refused: Counter, "Connections closed by a listener limit before any byte was read.";
        connects_accepted: Counter, "CONNECT packets answered with success.";
        connects_refused: Counter, "CONNECT packets answered with a refusal.";
        connects_waiting: Gauge, "Clients that have logged in, and wait for their turn because many connect at once.";
        disconnects: Counter, "Sessions ended, for whatever reason.";
        protocol_violations: Counter, "Connections closed because the peer broke the protocol.";
        received_bytes: Counter, "Bytes received from clients.";
        sent_bytes: Counter, "Bytes sent to clients.";
        packets_received: Counter, "MQTT packets received.";
        publishes_deferred: Counter, "Times that a publish has waited for the answer to an earlier one of its client, because the shard has too many under way.";
        large_publishes_deferred: Counter, "Messages of at least 16 KiB that have waited, because the links to other nodes were busy with earlier ones.";
        backlog_pages_deferred: Counter, "Parts of backlogs that have waited, because the link to their client's node was busy with earlier ones.";
        publishes_received: Counter, "PUBLISH packets received.";
        publishes_sent: Counter, "PUBLISH packets sent.";
        publishes_unmatched: Counter, "Messages published that nobody had subscribed to.";
        publishes_unled: Counter, "QoS 0 messages that may have missed persistent sessions, because their range had no leader or its routes were not known.";
        blobs_published: Counter, "Large payloads that were published here as blobs, which go to each node only once.";
        blob_files: Gauge, "Blobs on this node's disk.";
        blob_file_bytes: Gauge, "Their size.";
        blob_written_bytes: Counter, "Bytes of blobs that this node has written.";
        blob_fetched_bytes: Counter, "Bytes of blobs that this node has fetched from other nodes.";
        blob_cache_bytes: Gauge, "Bytes of blobs that stay in memory although no message uses them.";
        blobs_fetching: Gauge, "Blobs that this node is fetching from other nodes.";
        blobs_missing: Gauge, "Blobs that this node should have on its disk, but lacks. It fetches them from other nodes.";
        fanouts_waiting: Gauge, "Messages for several sessions of a range that wait until earlier ones are stored. A broadcast counts once for each range.";
        publishes_held: Gauge, "QoS 1 and 2 publishes that all receivers have accepted, but whose acknowledgement waits for a slow \
             subscriber.";
        publish_timeouts: Counter, "QoS 1 and 2 publishes that their receivers did not accept in time.";
        order_timeouts: Counter, "Times that a packet or a new connection stopped waiting for an earlier packet, because a disk or another node was too slow.";
        publish_rate_exceeded: Counter, "Publishes beyond a client's publish rate.";
        clients_slowed: Counter, "Pauses in reading from a client, because its tenant has used up a rate.";
        dropped_qos0_slow: Counter, "QoS 0 messages dropped because the subscriber's connection was over its high-water mark.";
        dropped_queue_full: Counter, "Messages dropped because a session's queue was full: with QoS 0, or because of inbox_when_full.";
        dropped_session_ended: Counter, "Queued messages that were deleted because their persistent session has ended.";
        inbox_refused: Counter, "Times that a full persistent session has refused a message with QoS 1 or 2.";
        inboxes_abandoned: Counter, "Full persistent sessions that have expired early, because their client was away for a week.";
        dropped_payload_lost: Counter, "Messages not sent because no node has their large payload any more.";
        dropped_taken_over: Counter, "QoS 0 messages that still waited for a full link when the next connection of their publisher took over.";
        dropped_oversize: Counter, "Messages not sent because they exceed the client's Maximum Packet Size.";
        dropped_expired: Counter, "Messages that expired before delivery.";
        dropped_permission: Counter, "Messages not delivered because permission was refused or revoked.";
        slow_disconnects: Counter, "Connections closed because their peer stopped reading.";
        write_buffer_bytes: Gauge, "Bytes waiting in write buffers.";
        memory_budget_bytes: Gauge, "The shard's part of the memory budget.";
        memory_used_bytes: Gauge, "Memory of the shard that counts against the budget.";
        receive_paused: Gauge, "Connections whose reading is paused by back-pressure.";
        match_cache_hits: Counter, "Publishes matched from the cache.";
        match_cache_misses: Counter, "Publishes whose topic was not in the match cache.";
        match_cache_bytes: Gauge, "Memory of the shard's match cache.";
        mesh_sent: Counter, "Messages sent to other shards.";
        mesh_overflow: Gauge, "Messages waiting for room in a queue to another shard.";
        turns: Counter, "Turns of the shard's loop that found work.";
        parks: Counter, "Times the shard went to sleep.";
        ring_enters: Counter, "io_uring_enter system calls of the network ring.";
        subscriptions: Gauge, "Subscriptions of live transient sessions.";
        subscription_bytes: Gauge, "Memory of the subscriptions of transient sessions, without their routes.";
        inboxes: Gauge, "Persistent sessions held.";
        inbox_messages: Gauge, "Messages queued in persistent sessions.";
        inbox_writes_spared: Counter, "QoS 1 messages for persistent sessions that were not written, because their client acknowledged them first.";
        inbox_bytes: Gauge, "Bytes of messages queued in persistent sessions.";
        inbox_resident_bytes: Gauge, "Bytes of queued messages that are in memory. Messages for offline sessions are only on disk.";
        awaited_log_entries: Counter, "Log entries that an answer or a delivery has waited for, once for each voter of their range.";
        inboxes_receiving: Gauge, "Connected sessions with more than 8 KiB of queued messages. They share a sixteenth of the memory budget for their backlogs.";
        store_held_bytes: Gauge, "Bytes of changes in memory that are not in the key-value base yet.";
        store_stalled: Gauge, "Shards whose writes the log has not confirmed for 3 s: its disk stalls.";
        retained_messages: Gauge, "Retained messages held.";
        ranges_recounted: Counter, "Loads of a range that had to read and count its backlogs, as after release 0.3 has led it.";
        retained_bytes: Gauge, "Bytes of retained messages held.";
        retained_resident_bytes: Gauge, "Bytes of retained messages that are in memory. Payloads that are not in use may be only on disk.";
        retained_disk_reads: Counter, "Retained payloads that were read from the disk because they were not in memory.";
        retained_cleared_bytes: Gauge, "Memory for the records of deleted retained messages.";
        retained_unsynced_links: Gauge, "Links over which this node has not finished giving its retained messages to a live node.";
        routes: Gauge, "Routes held.";
        route_bytes: Gauge, "Memory of routes, including the subscriptions of persistent sessions.";
        routes_fetched: Counter, "Routes of persistent sessions that this node lacked, and has fetched from another.";
        delayed_messages: Gauge, "Delayed messages that wait in the ranges that this node leads.";
        delayed_bytes: Gauge, "Their size, as it counts against quotas.";
        delayed_held: Gauge, "Delayed messages that are due but wait, counted once for each tenant and range: the tenant is suspended, or the quota or the disk has no room.";
        delayed_published: Counter, "Delayed messages that were published because they were due.";
        delayed_refused: Counter, "Delayed messages that were not stored: their delay is invalid, or the quota or the disk has no room.";
        dropped_delayed: Counter, "Delayed messages that were dropped when they were due, for example because the permission had ended. The log has the reason.";
        dropped_wills: Counter, "Wills that some receiver has missed: it had no leader, or the permission had ended.";
        dropped_late_wills: Counter, "Retained wills that were dropped, because their topic has got a newer value since their node died.";
        publishes_awaiting_rights: Gauge, "Wills and delayed messages that are due, but wait until this node has fetched the changes of rights that it has missed.";
        dropped_presence: Counter, "Presence events that some receiver has missed, because it had no room or no leader.";
        dropped_handed_back: Counter, "Messages that a member of a shared group has left behind, and no other member has taken.";
        outbox_messages: Gauge, "Messages that wait for a leader or a link.";
        jobs_sent: Counter, "Jobs given to the workers of queues.";
        jobs_retried: Counter, "Those of them that a worker had been given before, and had not finished.";
        jobs_crowded: Counter, "Times that a partition had a free worker, but could read no further because too many jobs wait for their keys.";
        wills_published: Counter, "Wills published.";
        takeovers: Counter, "Sessions kicked by another connection with their client id.";
        links: Gauge, "Links of this shard to other nodes.";
        links_older: Gauge, "Links that use an older protocol version, because the peer is not upgraded yet.";
        links_relayed: Gauge, "Shards of other nodes that this shard reaches only through a third node.";
        link_forwarded_bytes: Counter, "Bytes that this node has relayed between two other nodes.";
        pauses: Counter, "Times that a shard has stood still for half a second, or may have because the wall clock has jumped ahead.";
        connections_stale: Counter, "Connections that were closed after a freeze of this node, because their CONNECT or \
            retained message may have been outdated.";
        subscribers_bypassed: Counter, "Subscribers without a persistent session that were disconnected, because other nodes may \
             have acknowledged messages without this node.";
        missed_overflows: Counter, "Times that an absent node has missed too many filters or client ids to note them one by one.";
        routes_copied: Counter, "Routes that were fetched from other nodes, because a new link has shown a difference.";
        clock_steps: Counter, "Times the wall clock was set while this node ran, by a second or more.";
        clock_difference_ms: Gauge, "Milliseconds between this node's clock and that of the node whose clock differs most.";
        delivered_dropped: Counter, "Records of delivered QoS 2 publishes that a shard has discarded, because it had too many.";
        publishes_inquired: Counter, "Publishes of QoS 2 that may have been tried before, so that all nodes were asked which groups have them.";
        publishes_retried: Counter, "Publishes sent again to some receivers, because a leader or a link has failed.";
        inboxes_lost: Counter, "Connections closed because the range of their session had no leader for too long, or its leader had \
             detached them.";
        inboxes_moved: Counter, "Connections that continued with their session under another leader.";
        ranges_led: Gauge, "Ranges of persistent sessions that this node leads.";
        ranges_held: Gauge, "Ranges of persistent sessions of which this node has a replica.";
        ranges_moving: Gauge, "Ranges led by this node whose replicas are incomplete, or on the wrong nodes.";
        transfers_overdue: Counter, "Planned changes of leader that could not finish the open work of their range in time.";
        transfers_declined: Counter, "Planned changes of leader that were given up, because the range had too many queued QoS 0 messages to pass on.";
        transfer_holds_expired: Counter, "Times that a shard stopped holding messages for a planned change of leader, because the change took too long.";
        transfers_dropped_qos0: Counter, "Queued QoS 0 messages that were dropped at a planned change of leader, because their range had too many.";
        ranges_degraded: Gauge, "Ranges led by this node that have a dead voter. If another voter fails, they may become unavailable.";
        ranges_distant: Gauge, "Ranges that prefer another leader, because this node is far from most of their replicas.";
        ranges_critical: Gauge, "Ranges led by this node that would have no majority if one more node failed.";
        ranges_fragile: Gauge, "Ranges led by this node that would have no majority if one more node failed, or one zone.";
        ranges_unled: Gauge, "Ranges without a known leader: publishes for their sessions wait.";
        routes_unknown: Gauge, "Shards that may lack routes of persistent sessions, because the node is starting or cut off: their publishers of QoS 1 and 2 wait.";
        nodes_unheard: Gauge, "Live nodes whose subscriptions this node does not know yet. They get all QoS 0 messages, and publishers \
             of QoS 1 and 2 wait.";
        forwarded: Counter, "Messages handed to other nodes.";
        forwards_received: Counter, "Messages received from other nodes.";
        forwards_failed: Counter, "Messages that could not be handed to another node, or whose node did not answer.";
        link_sent_bytes: Counter, "Bytes sent to other nodes.";
        link_received_bytes: Counter, "Bytes received from other nodes.";
        link_sent_datagrams: Counter, "UDP datagrams that the links have sent to other nodes.";
        link_sent_datagram_bytes: Counter, "Bytes of these datagrams, without the headers of IP and UDP.";
        drained: Counter, "Sessions told to go to another node, because this one is being drained.";
        redirected: Counter, "Clients sent to another node, because of a traffic rule of their tenant.";
        auth_failures: Counter, "Authentications refused.";
        handshakes_waiting: Gauge, "TLS handshakes that wait for their turn because many clients connect at once.";
        handshake_failures: Counter, "Connections closed during a PROXY, TLS or WebSocket handshake.";
    }
    histograms {
        connect_seconds, "Time from accepting a connection to its successful CONNACK.";
        publish_ack_seconds, "Time from reading a PUBLISH of QoS 1 or 2 to its acknowledgement; 0 if both are in one turn.";
        link_request_seconds, "Time from forwarding a message to another node to its reply; sampled.";
    }
}
