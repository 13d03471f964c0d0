//! Remembers what was found out about the members of a shared group, so that a message needs no scan.

use super::seats::{self, SMALL_GROUP_MEMBERS, Seats};
use super::sweep::Sweep;
use bifro_core::ids::{NodeIdx, PublisherKey};
use bifro_core::ports::{ClusterView, GroupMatch, Receiver};
use bifro_core::time::Instant;
use hashbrown::HashMap;
use std::sync::{Arc, Weak};

/// The memory of an entry, counted in members.
const ENTRY_WEIGHT: usize = 8;
/// Up to this weight, entries of outdated groups may stay.
const PURGED_WEIGHT_MIN: usize = 4_096;
/// Seats cost about as much as this many scans. So a group that changes between its messages gets none.
const SCANS_MAX: u8 = 4;

#[derive(Debug, Default)]
struct Known {
    /// A group that changes is a new allocation. Keeping this one prevents that another gets its address.
    group: Weak<GroupMatch>,
    weight: usize,
    leads_version: u64,
    /// The positions of the connected members of this node.
    connected: Option<Vec<u32>>,
    /// What [`LocalMembers::of`] returns for a sender that has followed the leaderships up to this version.
    here: Option<(u64, Arc<GroupMatch>)>,
    /// Messages that have scanned the group for want of `seats`.
    scans: u8,
    seats: Option<Seats>,
    sweep: Option<Sweep>,
}

/// Empty until a group has a member on another node, or is large.
#[derive(Debug, Default)]
pub(super) struct LocalMembers {
    /// By the address of the group. Its name would not do, because many tenants use the same one.
    groups: HashMap<usize, Known>,
    weight: usize,
    /// The weight that the last purge has left.
    purged_weight: usize,
}

impl LocalMembers {
    /// The positions of a group's members that are on this node, and are not known to be disconnected.
    pub(super) fn connected(&mut self, group: &Arc<GroupMatch>, cluster: &ClusterView<'_>) -> &[u32] {
        self.known(group, cluster).connected.get_or_insert_with(|| {
            let is_here = |at: usize| cluster.node_of(&group.members[at]) == Some(NodeIdx::HERE);
            (0..group.members.len()).filter(|&at| is_here(at) && !group.is_away(at)).map(|at| at as u32).collect()
        })
    }

    /// The position of the member that gets a publisher's messages in an ordered group.
    pub(super) fn member_of(
        &mut self,
        publisher: PublisherKey,
        group: &Arc<GroupMatch>,
        cluster: &ClusterView<'_>,
    ) -> usize {
        let members = &group.members;
        if members.len() <= SMALL_GROUP_MEMBERS {
            return seats::scan(publisher, members);
        }
        let known = self.known(group, cluster);
        if known.scans < SCANS_MAX {
            known.scans += 1;
            return seats::scan(publisher, members);
        }
        known.seats.get_or_insert_with(|| Seats::of(members)).walk(publisher, members)
    }

    /// The search for room in a group, for a message that came at `since`.
    pub(super) fn sweep(
        &mut self,
        now: Instant,
        since: Instant,
        group: &Arc<GroupMatch>,
        cluster: &ClusterView<'_>,
    ) -> &mut Sweep {
        let sweep = &mut self.known(group, cluster).sweep;
        sweep.take_if(|sweep| sweep.is_outdated(since));
        sweep.get_or_insert_with(|| Sweep::begin(now, group.members.len()))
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
        if self.weight > PURGED_WEIGHT_MIN.max(2 * self.purged_weight) {
            self.groups.retain(|_, known| known.group.strong_count() > 0);
            self.weight = self.groups.values().map(|known| known.weight).sum();
            self.purged_weight = self.weight;
        }
        let leads_version = cluster.leads_version;
        let known = self.groups.entry(Arc::as_ptr(group).addr()).or_insert_with(|| {
            let weight = ENTRY_WEIGHT + group.members.len();
            self.weight += weight;
            Known { group: Arc::downgrade(group), weight, leads_version, ..Known::default() }
        });
        if known.leads_version != leads_version {
            (known.leads_version, known.connected, known.here) = (leads_version, None, None);
        }
        known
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

    #[test]
    fn thousands_of_groups_with_one_name_are_all_remembered_and_outdated_ones_are_forgotten() {
        let (mut known, cluster) = (LocalMembers::default(), view(&[], 1));
        let groups = Vec::from_iter((0..5_000).map(|_| group(&[0, 1])));
        let selected = Vec::from_iter(groups.iter().map(|group| known.of(group, 1, &cluster)));
        for _ in 0..100_000 {
            known.of(&group(&[0, 1]), 1, &cluster);
        }
        assert!(groups.iter().zip(&selected).all(|(group, first)| Arc::ptr_eq(first, &known.of(group, 1, &cluster))));
        assert!(known.groups.len() < 3 * groups.len(), "{} entries", known.groups.len());
    }
}
