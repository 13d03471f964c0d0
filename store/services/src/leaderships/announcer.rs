//! Passes this node's leader announcements to the peers whose links arrive at this shard, and tracks their
//! acknowledgements.

use super::Announcement;
use crate::context::Context;
use crate::links::Peer;
use crate::wire::Remote;
use bifro_core::ids::RangeIdx;
use litemap::LiteMap;
use std::collections::VecDeque;

/// What the peers of this shard know about this node's leaderships.
#[derive(Debug, Default)]
pub(super) struct Announcer {
    /// Each peer, with the versions of the announcements that it has not acknowledged, in the order sent.
    peers: LiteMap<Peer, VecDeque<u64>>,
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
            cx.send_remote(peer.via(), None, &Remote::Announcement(Announcement::Leads { range, term }));
            open.push_back(version);
        }
    }

    pub(super) fn remove_peers(&mut self, is_gone: impl Fn(Peer) -> bool) {
        self.peers.retain(|&peer, _| !is_gone(peer));
    }

    pub(super) fn announce(&mut self, cx: &mut Context, version: u64, range: RangeIdx, term: u64) {
        for (peer, open) in &mut self.peers {
            cx.send_remote(peer.via(), None, &Remote::Announcement(Announcement::Leads { range, term }));
            open.push_back(version);
        }
    }

    pub(super) fn peers(&self) -> impl Iterator<Item = Peer> {
        self.peers.keys().copied()
    }

    pub(super) fn pass_on(&self, cx: &mut Context, announcement: Announcement) {
        self.peers().for_each(|peer| cx.send_remote(peer.via(), None, &Remote::Announcement(announcement)));
    }

    pub(super) fn handle_follows(&mut self, peer: Peer) {
        if let Some(open) = self.peers.get_mut(&peer) {
            open.pop_front();
        }
    }
}
