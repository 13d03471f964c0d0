//! One group's part in the [thrifty quorum](crate::partners): whom it spares, and what it withholds from them.

use super::output::Outgoing;
use super::progress::{Mode, Progress, Sparing};
use super::{Group, State};
use crate::message::Body;
use crate::mutation::Mutation;
use crate::partners::{Fate, Partners};
use crate::types::Index;
use bifro_core::ids::NodeId;
use bifro_core::timing::SPARED_FOR;
use smallvec::SmallVec;

impl Group {
    /// How many entries a peer has not confirmed. Those that it is spared do not count, because it is not behind.
    /// `None` unless this replica is the leader and the peer is a member.
    pub fn lag(&self, peer: NodeId) -> Option<u64> {
        let peer = self.progress(peer)?;
        let offered = if peer.is_spared() { peer.next.previous() } else { self.log.last().index };
        Some(offered.0.saturating_sub(peer.matched.0))
    }

    /// Decides from which peers the entries are withheld that they have not been sent.
    pub(super) fn choose_spared(&mut self, partners: &mut Partners) {
        let counts_spared = self.is_planted(Mutation::CountSparedPeer);
        let State::Leader(leader) = &mut self.state else { return };
        let (last, members) = (self.log.last().index, self.members.current());
        let is_settled = |peer: &Progress| match peer.sparing {
            Sparing::No | Sparing::Released(_) => peer.next > last,
            Sparing::Through(counted) => counted == last && self.log.committed() == last && leader.transfer.is_none(),
        };
        if leader.peers.values().all(is_settled) {
            return;
        }
        // An election, a transfer and a change of members should end soon, and reach everybody.
        let is_steady = leader.transfer.is_none()
            && !members.is_joint()
            && self.members.since().max(leader.first) <= self.log.committed();
        let is_fit = |node: &NodeId| {
            let keeps_up = |peer: &Progress| !peer.is_down && peer.keeps_up(self.now, SPARED_FOR);
            is_steady && members.is_voter(*node) && leader.peers.get(node).is_some_and(keeps_up)
        };
        let spared: SmallVec<NodeId, 4> = partners.candidates().filter(is_fit).skip(members.voters.len() / 2).collect();
        for (&node, peer) in &mut leader.peers {
            if !spared.contains(&node) || peer.next > last {
                peer.sparing = Sparing::No;
                continue;
            }
            let counted = match peer.sparing {
                Sparing::Through(counted) => counted,
                Sparing::Released(through) if peer.next <= through => continue,
                Sparing::No | Sparing::Released(_) => {
                    partners.begin_withholding(self.now, node, self.identity.range);
                    peer.next.previous()
                }
            };
            partners.count_withheld(node, self.log.cost_after(counted), self.config.spared_bytes_max);
            peer.sparing = Sparing::Through(last);
            if counts_spared {
                (peer.matched, peer.next) = (last, last.next());
            }
        }
    }

    /// Has the answers to this turn's appends timed, except for the pieces of a catch-up.
    pub(super) fn report_appends(&self, partners: &mut Partners) {
        for Outgoing { to, message, .. } in &self.outgoing {
            if let Body::Append { entries, .. } = &message.body
                && let Some(last) = entries.last().filter(|_| !self.is_behind(*to))
            {
                partners.note_sent(self.now, *to, self.identity.range, last.id.index);
            }
        }
    }

    /// The entries that are withheld from a peer leave at the end of this turn.
    pub(crate) fn release(&mut self, peer: NodeId) {
        if !self.is_planted(Mutation::SpareForEver)
            && let Some(peer) = self.leader_state().and_then(|leader| leader.peers.get_mut(&peer))
            && let Sparing::Through(counted) = peer.sparing
        {
            peer.sparing = Sparing::Released(counted);
        }
    }

    /// What has become of the append to `peer` that ends with `last`.
    pub(crate) fn fate(&self, peer: NodeId, last: Index) -> Fate {
        match self.progress(peer) {
            Some(peer) if peer.matched >= last => Fate::Confirmed,
            Some(peer) if peer.mode == Mode::Stream && peer.next > last => Fate::InFlight,
            _ => Fate::Void,
        }
    }

    /// The last entry that every spared peer has been sent. Without the later ones, it would need a snapshot.
    pub(super) fn sent_to_spared(&self) -> Option<Index> {
        let State::Leader(leader) = &self.state else { return None };
        let spared = leader.peers.values().filter(|peer| match peer.sparing {
            Sparing::No => false,
            Sparing::Through(_) => true,
            Sparing::Released(through) => peer.next <= through,
        });
        spared.map(|peer| peer.next.previous()).min()
    }
}
