//! The promise that leases depend on: a replica votes for no other node within an election timeout of its start or its
//! last contact with a leader, except in a leadership transfer (Raft section 6, dissertation 6.4.1).

use bifro_core::ids::NodeId;
use bifro_core::time::Instant;
use bifro_raft::{Batch, Body};
use std::time::Duration;

/// Whether a batch contains a vote request for a leadership transfer.
pub(crate) fn is_released_by(batch: &Batch) -> bool {
    batch.iter().any(|(_, message)| matches!(message.body, Body::Vote { transfer: true, .. }))
}

/// What one replica has promised.
#[derive(Clone, Copy, Debug)]
pub(crate) struct LeasePromise {
    /// Local time of the last contact with a leader, or of the replica's start.
    last_contact: Instant,
    /// This turn handles a vote request for a leadership transfer.
    released: bool,
}

impl LeasePromise {
    /// A replica that starts now.
    pub(crate) fn new(now: Instant) -> Self {
        Self { last_contact: now, released: false }
    }

    /// Records that the replica accepted a message from its leader.
    pub(crate) fn note_leader_contact(&mut self, now: Instant) {
        self.last_contact = now;
    }

    /// Starts a turn. `released` is the result of [`is_released_by`] for its input.
    pub(crate) fn begin_turn(&mut self, released: bool) {
        self.released = released;
    }

    /// Checks a vote for another node.
    pub(crate) fn check_vote(&self, node: NodeId, candidate: NodeId, now: Instant, election_timeout: Duration) {
        let since = now.since(self.last_contact);
        let free = self.released || since >= election_timeout;
        assert!(free, "lease promise: {node} votes for {candidate} {since:?} after it heard from a leader or started");
    }
}
