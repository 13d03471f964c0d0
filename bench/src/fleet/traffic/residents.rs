//! Clients of both protocol versions and both kinds of session that stay on node 1, and use every QoS.

use super::Traffic;
use crate::fleet::ledger::Group;
use crate::fleet::peer::{Peer, Role};
use std::ops::Range;

/// Three quarters have persistent sessions, so that every node leads some of their ranges.
const RESIDENTS: usize = 64;

/// So many of them form a shared group.
const SHARING: usize = 8;

/// A broadcast goes to all of them, so it is sent only once in so many rounds.
pub(super) const BROADCAST_ROUNDS: usize = 40;

pub(super) const LEVELS: [Group; 3] = [Group::Qos0, Group::Qos1, Group::Qos2];

/// The topic that only this peer reads.
pub(super) fn topic_of(resident: usize) -> String {
    format!("residents/{resident}")
}

impl Traffic {
    /// Returns their places among the peers.
    pub(super) fn add_residents(&mut self) -> Range<usize> {
        let all = self.peers.len()..self.peers.len() + RESIDENTS;
        for (nth, from) in all.clone().enumerate() {
            let mut filters = vec![topic_of(from), "residents/all".to_owned()];
            filters.extend((nth < SHARING).then(|| "$share/residents/residents/any".to_owned()));
            let role = Role::Resident { clean: nth % 8 < 2, filters };
            self.peers.push(Peer::new(format!("fleet-resident-{nth}"), role).alternating(nth));
            // The distance varies, so that each kind of client sends to each kind.
            let to = all.start + (nth + 1 + nth / 8) % RESIDENTS;
            LEVELS.into_iter().for_each(|group| self.add_flow(group, &topic_of(to), from, to..to + 1));
            self.add_flow(Group::Retained, &topic_of(to), from, to..to + 1);
            self.add_flow(Group::Shared, "residents/any", from, all.start..all.start + SHARING);
        }
        self.add_flow(Group::Broadcasts, "residents/all", all.start, all.clone());
        for to in all.clone().skip(1) {
            self.add_route(Group::Broadcasts, "residents/all", all.start, to..to + 1);
        }
        all
    }
}
