//! Damaged disks: a node crashes, and its replicas lose their votes with the end of their logs, or with everything.
//! They start again as the broker's repair leaves them.
//!
//! A group is hit only if its other voters are a majority. More damage needs an operator, and no run could end well.

use crate::disk::Stored;
use crate::simulation::Simulation;
use bifro_core::ids::{NodeId, RangeId};
use bifro_raft::{EntryKind, Membership, Poll};

impl Simulation {
    pub(crate) fn damage(&mut self, at: usize) {
        self.crash(at);
        for range in (0..self.world.settings.groups).map(RangeId) {
            if !self.is_refilling(range) && self.can_spare(range, self.nodes[at].id()) {
                self.world.report.damaged += 1;
                self.world.narrate(|| format!("n{at} {range}: is damaged"));
                self.nodes[at].disk.damage(range, &mut self.world.rng);
            }
        }
    }

    pub(crate) fn is_refilling(&self, range: RangeId) -> bool {
        self.nodes.iter().filter_map(|node| node.disk.stored(range)).any(Stored::is_refilling)
    }

    /// Whether all members agree on a membership in which `victim` votes, but is not needed.
    fn can_spare(&self, range: RangeId, victim: NodeId) -> bool {
        let stored = |node: NodeId| self.nodes[node.0 as usize].disk.stored(range).map(latest_members);
        let Some(members) = stored(victim).filter(|members| members.is_voter(victim) && !members.is_joint()) else {
            return false;
        };
        let running = |node: NodeId| self.nodes[node.0 as usize].replica(range).map(|(group, _)| group.membership());
        let agrees = |node| stored(node) == Some(members) && running(node).is_none_or(|known| known == members);
        members.members().into_iter().all(agrees) && members.poll(|voter| Some(voter != victim)) == Poll::Won
    }
}

fn latest_members(stored: &Stored) -> &Membership {
    let later = stored.log.entries().rev().take_while(|entry| entry.id.index > stored.checkpoint.meta.last.index);
    let mut changes = later
        .filter_map(|entry| if let EntryKind::Membership(members) = &entry.kind { Some(&**members) } else { None });
    changes.next().unwrap_or(&stored.checkpoint.meta.membership)
}
