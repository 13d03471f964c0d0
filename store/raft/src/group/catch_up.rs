//! Peers that are far behind. A node that returns is behind in all groups at once, so no group may send as if it were
//! alone. It reports [`Effect::Behind`](crate::Effect::Behind), and its host asks for one piece after the other.
//!
//! The host may send pieces on a slower lane than other appends. A peer would reject appends that overtake each other.
//! So a catch-up begins and ends only while nothing is in flight.

use super::{Group, State};
use crate::types::Index;
use bifro_core::ids::NodeId;
use bifro_core::time::Instant;

/// What the host needs to know of a peer that catches up from the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Backlog {
    /// The last entry that the peer has missed. Later entries are new writes, which all peers get.
    pub missed: Index,
    /// The last entry that was sent. It goes back if pieces must be sent again.
    pub sent: Index,
    /// [`Group::send_piece`] has something to send.
    pub is_ready: bool,
    /// A piece is being read from the log.
    pub is_fetching: bool,
}

impl Group {
    /// `None` unless this replica leads, and the peer catches up from the log.
    pub fn backlog(&self, peer: NodeId) -> Option<Backlog> {
        let peer = self.progress(peer)?;
        let (catch_up, is_fetching) = (peer.catch_up?, peer.fetching.is_some());
        let waits = is_fetching
            || peer.fetch_after.is_some_and(|at| at > self.now)
            || peer.is_full(self.config.inflight_messages_max, self.config.inflight_bytes_max);
        let is_ready = !waits && !catch_up.is_ending && peer.next <= self.log.last().index;
        Some(Backlog { missed: catch_up.missed, sent: peer.next.previous(), is_ready, is_fetching })
    }

    /// Whether a peer catches up, from the log or from a snapshot.
    pub fn is_behind(&self, peer: NodeId) -> bool {
        self.progress(peer).is_some_and(|peer| peer.is_behind())
    }

    /// Whether a commit or a transfer of the leadership waits for a peer that is behind. The host should hurry then.
    pub fn awaits(&self, peer: NodeId) -> bool {
        self.progress(peer).is_some_and(|peer| peer.is_behind() && peer.is_awaited)
    }

    /// Sends up to `bytes_max` of a backlog that is ready, but at least one entry.
    pub fn send_piece(&mut self, now: Instant, to: NodeId, bytes_max: usize) {
        self.advance(now);
        if self.backlog(to).is_some_and(|backlog| backlog.is_ready)
            && let Some((mut sender, leader)) = self.sender()
            && let Some(peer) = leader.peers.get_mut(&to)
        {
            sender.piece(to, peer, bytes_max);
        }
    }

    /// Decides for which peers the group waits.
    pub(super) fn review_awaited(&mut self) {
        let State::Leader(leader) = &mut self.state else { return };
        if !leader.peers.values().any(|peer| peer.is_behind()) {
            return;
        }
        let keeps_up = |node| {
            let patience = self.config.election_timeout / 2;
            leader.peers.get(&node).is_none_or(|peer| !peer.is_down && peer.keeps_up(self.now, patience))
        };
        let members = self.members.current();
        let lacks_quorum = self.log.committed() < self.log.last().index && !members.reached_by_quorum(keeps_up);
        let heir = leader.transfer.map(|transfer| transfer.to);
        for (&node, peer) in &mut leader.peers {
            peer.set_awaited(lacks_quorum && members.is_voter(node) || heir == Some(node));
        }
    }
}
