//! Passes this node's leader announcements to the peers whose links arrive at this shard, and tracks their
//! acknowledgements.

use super::LeadershipMessage;
use crate::services::context::Context;
use crate::services::links::Peer;
use crate::services::wire::Remote;
use bifro_core::ids::RangeIdx;
use std::collections::{BTreeMap, BTreeSet, VecDeque};

/// What the peers of this shard know about this node's leaderships.
#[derive(Debug, Default)]
pub(super) struct Announcer {
    /// Each peer, with the versions of the announcements that it has not acknowledged, in the order sent.
    peers: BTreeMap<Peer, VecDeque<u64>>,
    /// Ended leaderships by range and term, with the peers that have not acknowledged the end.
    ends: BTreeMap<(RangeIdx, u64), BTreeSet<Peer>>,
}

impl Announcer {
    pub(super) fn first_unacknowledged(&self, peer: Peer) -> Option<u64> {
        self.peers.get(&peer)?.front().copied()
    }

    pub(super) fn has_peer(&self, peer: Peer) -> bool {
        self.peers.contains_key(&peer)
    }

    /// Announces these leaderships to a peer, which may be new.
    pub(super) fn add_peer(&mut self, cx: &mut Context, peer: Peer, led: Vec<(u64, RangeIdx, u64)>) {
        let open = self.peers.entry(peer).or_default();
        for (version, range, term) in led {
            cx.out.send_remote(peer.via(), None, &Remote::Leads { range: range.0, term });
            open.push_back(version);
        }
    }

    pub(super) fn remove_peers(&mut self, cx: &mut Context, is_gone: impl Fn(Peer) -> bool) {
        self.peers.retain(|&peer, _| !is_gone(peer));
        self.ends.values_mut().for_each(|peers| peers.retain(|&peer| !is_gone(peer)));
        self.confirm_ends(cx);
    }

    pub(super) fn announce(&mut self, cx: &mut Context, version: u64, range: RangeIdx, term: u64) {
        for (peer, open) in &mut self.peers {
            cx.out.send_remote(peer.via(), None, &Remote::Leads { range: range.0, term });
            open.push_back(version);
        }
    }

    pub(super) fn peers(&self) -> impl Iterator<Item = Peer> {
        self.peers.keys().copied()
    }

    pub(super) fn pass_on(&self, cx: &mut Context, message: &Remote) {
        self.peers().for_each(|peer| cx.out.send_remote(peer.via(), None, message));
    }

    pub(super) fn announce_end(&mut self, cx: &mut Context, range: RangeIdx, term: u64) {
        self.pass_on(cx, &Remote::Ends { range: range.0, term });
        self.ends.insert((range, term), self.peers().collect());
        self.confirm_ends(cx);
    }

    pub(super) fn handle_follows(&mut self, peer: Peer) {
        if let Some(open) = self.peers.get_mut(&peer) {
            open.pop_front();
        }
    }

    pub(super) fn handle_ended(&mut self, cx: &mut Context, peer: Peer, range: RangeIdx, term: u64) {
        if let Some(peers) = self.ends.get_mut(&(range, term)) {
            peers.remove(&peer);
        }
        self.confirm_ends(cx);
    }

    /// Reports the ends that all peers have acknowledged.
    fn confirm_ends(&mut self, cx: &mut Context) {
        for ((range, term), _) in self.ends.extract_if(.., |_, peers| peers.is_empty()) {
            cx.out.send_to_range(range, LeadershipMessage::Confirmed { range, term });
        }
    }

    #[cfg(any(test, feature = "simulation"))]
    pub(super) fn validate(&self) {
        for peers in self.ends.values() {
            assert!(!peers.is_empty(), "an end that all peers have acknowledged is confirmed");
            assert!(peers.iter().all(|&peer| self.has_peer(peer)), "an end waits only for linked peers");
        }
    }
}
