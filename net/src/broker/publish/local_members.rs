//! Remembers which members of a shared group are on this node, so that a message needs no scan.

use bifro_core::ids::{NodeIdx, keyed_hash};
use bifro_core::ports::{ClusterView, GroupMatch, Receiver};
use std::sync::Arc;

/// Groups that are remembered at most. Groups that share a place replace each other, which costs only time.
const PLACES: usize = 256;

#[derive(Clone, Debug)]
struct Known {
    /// A group that changes is a new allocation. Keeping this one prevents that another gets its address.
    group: Arc<GroupMatch>,
    leads_version: u64,
    /// The positions of the connected members of this node.
    connected: Vec<u32>,
    /// What [`LocalMembers::of`] returns for a sender that has followed the leaderships up to this version.
    here: Option<(u64, Arc<GroupMatch>)>,
}

/// Empty until a group has a member on another node.
#[derive(Debug, Default)]
pub(super) struct LocalMembers(Vec<Option<Known>>);

impl LocalMembers {
    /// The positions of a group's members that are on this node, and are not known to be disconnected.
    pub(super) fn connected(&mut self, group: &Arc<GroupMatch>, cluster: &ClusterView<'_>) -> &[u32] {
        &self.known(group, cluster).connected
    }

    /// The members of a group that are on this node, as far as the sender has `followed` its leaderships.
    pub(super) fn of(&mut self, group: &Arc<GroupMatch>, followed: u64, cluster: &ClusterView<'_>) -> Arc<GroupMatch> {
        let (announced, here) = self.known(group, cluster).here.get_or_insert_with(|| {
            let announced = group.members.iter().filter_map(|member| match member {
                Receiver::Inbox { range, .. } => cluster.lead(*range).announced_here,
                _ => None,
            });
            (announced.max().unwrap_or(0), select(group, u64::MAX, cluster))
        });
        if *announced <= followed { here.clone() } else { select(group, followed, cluster) }
    }

    fn known(&mut self, group: &Arc<GroupMatch>, cluster: &ClusterView<'_>) -> &mut Known {
        self.0.resize(PLACES, None);
        let place = keyed_hash(0, &[group.group.name.as_bytes(), group.filter.as_bytes()]) as usize % PLACES;
        let place = &mut self.0[place];
        place.take_if(|known| !Arc::ptr_eq(&known.group, group) || known.leads_version != cluster.leads_version);
        place.get_or_insert_with(|| {
            let is_here = |at: usize| cluster.node_of(&group.members[at]) == Some(NodeIdx::HERE);
            let connected = (0..group.members.len()).filter(|&at| is_here(at) && !group.is_away(at));
            let connected = connected.map(|at| at as u32).collect();
            Known { group: group.clone(), leads_version: cluster.leads_version, connected, here: None }
        })
    }
}

fn select(group: &GroupMatch, followed: u64, cluster: &ClusterView<'_>) -> Arc<GroupMatch> {
    let is_here = |member: &Receiver| match *member {
        Receiver::Inbox { range, .. } if !cluster.lead(range).is_followed(followed) => false,
        _ => cluster.node_of(member) == Some(NodeIdx::HERE),
    };
    let (mut members, mut away) = (Vec::new(), Vec::new());
    for (at, member) in group.members.iter().enumerate().filter(|(_, member)| is_here(member)) {
        away.extend(group.is_away(at).then_some(members.len() as u32));
        members.push(*member);
    }
    Arc::new(GroupMatch { group: group.group.clone(), filter: group.filter.clone(), members, away })
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;
    use bifro_core::ids::{RangeIdx, Slot};
    use bifro_core::ports::{GroupName, Lead};

    fn member(range: u16) -> Receiver {
        Receiver::Inbox { range: RangeIdx(range), inbox: Slot { index: 0, generation: 0 }, subscription: 0 }
    }

    pub(in super::super) fn group(ranges: &[u16]) -> Arc<GroupMatch> {
        let (group, members) = (GroupName { name: "g".into(), ordered: false }, ranges.iter().copied().map(member));
        Arc::new(GroupMatch { group, filter: "t".into(), members: members.collect(), away: Vec::new() })
    }

    pub(in super::super) fn view(leads: &[Lead], leads_version: u64) -> ClusterView<'_> {
        ClusterView {
            is_replicated: true,
            are_ranges_led: true,
            are_ranges_known: true,
            leads,
            leads_version,
            transfers: &[],
            unsynced: &[],
            copying: &[],
            inbox_ranges: 3,
        }
    }

    #[test]
    fn the_members_are_selected_again_only_if_the_group_or_a_leader_has_changed() {
        let here = |version| Lead { node: Some(NodeIdx::HERE), announced_here: Some(version) };
        let leads = [here(1), Lead { node: Some(NodeIdx(1)), ..Lead::default() }, here(3)];
        let (mut known, all) = (LocalMembers::default(), group(&[0, 1, 2]));
        let first = known.of(&all, 3, &view(&leads, 4));
        assert_eq!(first.members, [member(0), member(2)]);
        assert_eq!(known.of(&all, 2, &view(&leads, 4)).members, [member(0)], "this sender knows less");
        assert!(Arc::ptr_eq(&first, &known.of(&all, 4, &view(&leads, 4))));
        let moved = [leads[0], here(5), leads[2]];
        assert_eq!(known.of(&all, 5, &view(&moved, 5)).members, all.members);
        assert_eq!(known.of(&group(&[1]), 5, &view(&moved, 5)).members, [member(1)]);
    }
}
