//! Keeps nodes of releases before 0.4 out of the cluster, and this node out of their clusters.
//!
//! Releases 0.2 and 0.3 have our handshake, and only their announcement differs. Such a node gets no answers. Otherwise
//! it would count this node as alive, and its publishers would wait for a link that never comes.

use crate::error::ClaimError;
use crate::repeats::Repeats;
use bifro_core::ids::NodeId;
use bifro_swim::{Announcement, Body, Message, Report, Rumour};
use std::collections::HashSet;

/// Looks in a member's table for a reason not to join. The row of this node describes its previous process.
pub(crate) fn find_old_member(message: &Message, me: NodeId) -> Option<ClaimError> {
    let Body::Table { reports, .. } = &message.body else { return None };
    reports.iter().find_map(|Report { announcement: node, status }| {
        let is_old = node.id != me && !node.duties.is_supported() && node.remains(*status);
        is_old.then_some(ClaimError::OldMember {
            node: node.id,
            address: node.address,
            is_running: status.is_present(),
        })
    })
}

/// The nodes that have announced an old release themselves. What others say of a node may be stale.
#[derive(Default)]
pub(crate) struct OldReleases {
    refused: HashSet<NodeId>,
    repeats: Repeats<NodeId>,
}

impl OldReleases {
    /// Returns the message without the announcements of old releases, or `None` if its sender is refused.
    pub(crate) fn filter(&mut self, me: NodeId, mut message: Message) -> Option<Message> {
        let from = message.from;
        let mut admits = |node: &Announcement| node.id == me || self.admits(from, node);
        message.rumours.retain(|rumour| !matches!(rumour, Rumour::Alive(node) if !admits(node)));
        match &mut message.body {
            // A starting process claims its identity in this way. It may have been upgraded.
            Body::Table { reports, .. } if reports.is_empty() => return Some(message),
            Body::Table { reports, .. } => reports.retain(|row| !row.status.is_present() || admits(&row.announcement)),
            _ => {}
        }
        (!self.refused.contains(&from)).then_some(message)
    }

    fn admits(&mut self, from: NodeId, node: &Announcement) -> bool {
        if node.duties.is_supported() {
            self.refused.remove(&node.id);
            return true;
        }
        if node.id == from && self.refused.len() < bifro_swim::limits::MEMBERS {
            self.refused.insert(from);
        }
        if let Some(times) = self.repeats.count(node.id) {
            tracing::error!(
                node = %node.id, address = %node.address, times,
                "a node of release 0.3 or earlier was refused: upgrade it to 0.4 first (see docs/compatibility.md)"
            );
        }
        false
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use bifro_core::roles::{Duties, Roles};
    use bifro_swim::{Health, Incarnation};

    #[test]
    fn a_node_is_refused_on_its_own_word_until_it_is_upgraded() {
        let (mut releases, address) = (OldReleases::default(), ([127, 0, 0, 1], 1).into());
        let (id, incarnation, health) = (NodeId(2), Incarnation::default(), Health::Well);
        let alive =
            |duties| Rumour::Alive(Announcement { id, incarnation, nonce: 0, address, shards: 1, health, duties });
        let mut passed = |from, duties: Option<Duties>| {
            let rumours = Vec::from_iter(duties.map(alive));
            let message = Message { from: NodeId(from), address, to: None, body: Body::Gossip, rumours };
            releases.filter(NodeId(1), message).map(|message| message.rumours.len())
        };
        let old = Some(Duties { roles: Roles::ALL, is_draining: false });
        assert_eq!([passed(3, old), passed(2, None)], [Some(0), Some(0)]);
        assert_eq!([passed(2, old), passed(2, None)], [None, None]);
        assert_eq!([passed(3, Some(Duties::default())), passed(2, None)], [Some(1), Some(0)]);
    }
}
