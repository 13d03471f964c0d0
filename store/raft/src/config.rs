//! The settings of a group, and the relations between them that safety depends on.

use bifro_core::timing::ELECTION_TIMEOUT;
use core::time::Duration;

/// Settings of a group. All replicas of a group must agree on `election_timeout` and `clock_drift_percent`. The others
/// may differ.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Config {
    /// After this long without a message from the leader, a replica may vote for another candidate. It campaigns itself
    /// after one to two times this. A leader checks this often that a quorum has answered within this time, and
    /// steps down if none does within three more heartbeats.
    pub election_timeout: Duration,
    /// The interval between a leader's heartbeats while a peer needs attention. See also [`Self::steady_heartbeat`].
    pub heartbeat: Duration,
    /// The idle time after which a leader quiesces the group. `None` disables quiescence.
    pub quiesce_after: Option<Duration>,
    /// The assumed bound on clock drift: over one election timeout, the monotonic clocks of any two replicas advance by
    /// amounts that differ by at most this many percent. Only the leader's lease depends on it.
    pub clock_drift_percent: u32,
    /// The largest proposal, in bytes of data. Larger ones are refused.
    pub proposal_bytes_max: usize,
    /// The maximum number of unapplied entries on a leader. At the limit, proposals are refused as busy.
    pub pending_entries_max: u64,
    /// The maximum bytes of unapplied entries. A proposal is always accepted if none is pending. A follower drops
    /// appends while this many bytes are not durable.
    pub pending_bytes_max: usize,
    /// The maximum number of appends in flight to one peer. At the limit, replication pauses until the peer replies.
    pub inflight_messages_max: usize,
    /// The maximum bytes in flight to one peer.
    pub inflight_bytes_max: usize,
    /// The maximum bytes of entries in one append. A larger entry is sent alone.
    pub message_bytes_max: usize,
    /// A peer that has missed more bytes of committed entries gets them at the pace of the host. Up to this size, all
    /// groups may send at the same moment.
    pub missed_bytes_max: usize,
    /// The bytes that all groups of a shard together withhold from a node that their majorities do not need.
    pub spared_bytes_max: usize,
    /// Bytes of entries kept in memory for slow peers, beyond those that are not durable or not applied yet. Older ones
    /// are fetched back from the log.
    pub tail_bytes_max: usize,
    /// Bytes of committed entries handed out to be applied before the first of them is reported applied.
    pub apply_bytes_max: usize,
    /// The longest log from which an empty learner is filled. Beyond it, it gets a snapshot.
    pub replayed_entries_max: u64,
}

impl Config {
    /// The broker's defaults. A dead leader is detected within 2 s.
    pub const DEFAULT: Self = Self {
        election_timeout: ELECTION_TIMEOUT,
        heartbeat: Duration::from_millis(100),
        quiesce_after: Some(Duration::from_secs(5)),
        clock_drift_percent: 10,
        proposal_bytes_max: 8 << 20,
        pending_entries_max: 16_384,
        pending_bytes_max: 16 << 20,
        inflight_messages_max: 64,
        inflight_bytes_max: 4 << 20,
        message_bytes_max: 512 << 10,
        missed_bytes_max: 2 << 10,
        spared_bytes_max: 128 << 10,
        tail_bytes_max: 1 << 20,
        apply_bytes_max: 4 << 20,
        replayed_entries_max: 32,
    };

    /// The duration of a lease on the leader's clock, from when its heartbeat was sent. It is the time for which voters
    /// refuse other candidates, minus the clock drift.
    pub fn lease(&self) -> Duration {
        self.election_timeout * (100 - self.clock_drift_percent) / 100
    }

    /// The interval between a leader's heartbeats while all peers keep up. By default, that is the interval at which
    /// the links renew their leases. So a shard wakes up once for both, however many groups it leads.
    pub fn steady_heartbeat(&self) -> Duration {
        self.heartbeat.max(self.election_timeout / 4)
    }

    /// How long a replica listens after it has noticed a silence, before it acts on it.
    pub(crate) fn grace(&self) -> Duration {
        self.heartbeat * 3
    }

    /// # Panics
    /// If the values are inconsistent. That is a bug, because operators' values are checked when they are loaded.
    pub fn validate(&self) {
        assert!(!self.heartbeat.is_zero(), "heartbeats must have a distance");
        assert!(self.heartbeat * 3 <= self.election_timeout, "two heartbeats may be lost without an election");
        assert!(self.clock_drift_percent < 100, "a lease must have a length");
        assert!(self.proposal_bytes_max > 0, "something must fit into a proposal");
        assert!(self.pending_entries_max > 0, "something must be proposable");
        assert!(self.inflight_messages_max > 0, "one message must be sendable");
        assert!(self.message_bytes_max > 0, "a message must carry something");
    }
}
