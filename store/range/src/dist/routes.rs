//! The receivers of one filter.

use super::RouteFilter;
use alloc::boxed::Box;
use alloc::sync::Arc;
use alloc::vec;
use alloc::vec::Vec;
use bifro_core::absence::filter_id;
use bifro_core::ids::{NodeIdx, RangeIdx, ShardId};
use bifro_core::ports::{GroupMatch, GroupName, InboxPlaces, LivePlaces, Matches, PortError, Receiver};
use immutable_chunkmap::map::Map;
use immutable_chunkmap::set::Set;

/// The receivers of one filter. Most filters have one, which needs no allocation. A clone shares all others.
#[derive(Clone, Debug, Default)]
pub struct FilterRoutes {
    one: Option<Receiver>,
    more: Option<Box<More>>,
    /// No other filter of the node has had this number, and no other state of this filter.
    pub(super) version: u64,
    pub(super) first_version: u64,
}

/// Never empty.
#[derive(Clone, Debug, Default)]
struct More {
    others: Set<Receiver, 16>,
    /// No group is empty, and members are sorted.
    groups: Map<GroupName, Arc<GroupMatch>, 4>,
}

impl FilterRoutes {
    pub(super) const fn is_empty(&self) -> bool {
        self.one.is_none() && self.more.is_none()
    }

    pub(super) const fn set_version(&mut self, version: u64) {
        self.version = version;
        if self.first_version == 0 {
            self.first_version = version;
        }
    }

    /// The receivers that are in no group.
    fn direct(&self) -> impl Iterator<Item = Receiver> {
        self.one.iter().chain(self.more.iter().flat_map(|more| &more.others)).copied()
    }

    fn groups(&self) -> impl Iterator<Item = &Arc<GroupMatch>> {
        self.more.iter().flat_map(|more| &more.groups).map(|(_, group)| group)
    }

    /// A copy of the route's group, because snapshots and caches share the original.
    fn copy_group(&self, route: &RouteFilter) -> Option<GroupMatch> {
        self.more.as_ref()?.groups.get(route.group.as_ref()?).map(|group| GroupMatch::clone(group))
    }

    fn put_group(&mut self, group: GroupMatch) {
        self.change_more(|more| match group.members.is_empty() {
            true => more.groups.remove_cow(&group.group),
            false => more.groups.insert_cow(group.group.clone(), Arc::new(group)),
        });
    }

    fn change_more<R>(&mut self, change: impl FnOnce(&mut More) -> R) -> R {
        let result = change(self.more.get_or_insert_default());
        self.more.take_if(|more| more.others.len() + more.groups.len() == 0);
        result
    }

    pub(super) fn add(&mut self, route: &RouteFilter, receiver: Receiver, members_max: u32) -> Result<bool, PortError> {
        let Some(name) = &route.group else {
            return Ok(match self.is_empty() {
                true => self.one.replace(receiver).is_none(),
                false => self.one != Some(receiver) && !self.change_more(|more| more.others.insert_cow(receiver)),
            });
        };
        let new = || GroupMatch { group: name.clone(), filter: route.filter.clone(), members: vec![], away: vec![] };
        let mut group = self.copy_group(route).unwrap_or_else(new);
        let Err(vacancy) = group.members.binary_search(&receiver) else { return Ok(false) };
        // A member on another node has been admitted there.
        if group.members.len() >= members_max as usize && !matches!(receiver, Receiver::Remote { .. }) {
            return Err(PortError::QuotaExceeded);
        }
        group.members.insert(vacancy, receiver);
        group.away.iter_mut().filter(|away| **away as usize >= vacancy).for_each(|away| *away += 1);
        self.put_group(group);
        Ok(true)
    }

    pub(super) fn remove(&mut self, route: &RouteFilter, receiver: Receiver) -> bool {
        if route.group.is_none() {
            let is_the_one = self.one.take_if(|one| *one == receiver).is_some();
            return is_the_one || self.change_more(|more| more.others.remove_cow(&receiver));
        }
        let Some(mut group) = self.copy_group(route) else { return false };
        let Ok(member) = group.members.binary_search(&receiver) else { return false };
        group.members.remove(member);
        group.away.retain(|away| *away as usize != member);
        group.away.iter_mut().filter(|away| **away as usize > member).for_each(|away| *away -= 1);
        self.put_group(group);
        true
    }

    pub(super) fn mark(&mut self, route: &RouteFilter, member: Receiver, is_away: bool) -> bool {
        let Some(mut group) = self.copy_group(route) else { return false };
        let Ok(at) = group.members.binary_search(&member) else { return false };
        match (group.away.binary_search(&(at as u32)), is_away) {
            (Ok(known), false) => _ = group.away.remove(known),
            (Err(vacancy), true) => group.away.insert(vacancy, at as u32),
            _ => return false,
        }
        self.put_group(group);
        true
    }

    /// Returns the number of routes.
    pub(super) fn validate(&self, filter: &str) -> usize {
        for group in self.groups() {
            assert_eq!(*group.filter, *filter);
            assert!(!group.members.is_empty(), "{filter} has an empty group");
            assert!(group.members.is_sorted_by(|one, next| one < next));
            assert!(group.away.is_sorted_by(|one, next| one < next));
            assert!(group.away.iter().all(|&at| (at as usize) < group.members.len()), "only members are away");
        }
        let routes = self.direct().count() + self.groups().map(|group| group.members.len()).sum::<usize>();
        assert!(routes > 0, "{filter} has no receiver");
        routes
    }
}

/// What a shard knows of the nodes that routes lead to.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Peers {
    /// The routes of all other nodes only show what their subscribers miss.
    pub live: Vec<NodeIdx>,
    /// Some of their routes are missing, so they get every message.
    pub copying: Vec<NodeIdx>,
}

impl Peers {
    fn absent_node(&self, receiver: &Receiver) -> Option<NodeIdx> {
        match receiver {
            Receiver::Remote { node, .. } if !self.live.contains(node) => Some(*node),
            _ => None,
        }
    }

    /// The group without its members on absent nodes. None if it has no others.
    fn present(&self, group: &Arc<GroupMatch>) -> Option<Arc<GroupMatch>> {
        let mut group = group.clone();
        if group.nodes().any(|node| !self.live.contains(&node)) {
            // Members on other nodes come last, so the positions in `away` stay right.
            Arc::make_mut(&mut group).members.retain(|member| self.absent_node(member).is_none());
        }
        (!group.members.is_empty()).then_some(group)
    }
}

/// The receivers of these filters, each once.
pub(super) fn matches_of(filters: &[(&str, &FilterRoutes)], peers: &Peers) -> Matches {
    let (mut direct, mut groups, mut missed) = (Vec::new(), Vec::new(), Vec::new());
    for (filter, routes) in filters {
        for receiver in routes.direct() {
            match peers.absent_node(&receiver) {
                Some(node) => missed.push((node, filter_id(filter, None))),
                None => direct.push(receiver),
            }
        }
        for group in routes.groups() {
            match peers.present(group) {
                Some(group) => groups.push(group),
                None => missed.extend(group.nodes().map(|node| (node, filter_id(filter, Some(&group.group))))),
            }
        }
    }
    direct.extend(peers.copying.iter().map(|&node| Receiver::Remote { node, shard: ShardId(0), nth: 0 }));
    // Long runs are sorted already: the stable sort merges them.
    direct.sort();
    direct.dedup();
    missed.dedup();
    let (live, inboxes, nodes) = grouped(&direct);
    Matches { live, inboxes, nodes, groups, missed }
}

type Grouped = (Vec<(ShardId, LivePlaces)>, Vec<(RangeIdx, InboxPlaces)>, Vec<NodeIdx>);

/// Groups sorted receivers: live ones, which come first, by shard, inboxes by range, the others by node.
fn grouped(sorted: &[Receiver]) -> Grouped {
    let home = |receiver: &Receiver| match receiver {
        Receiver::Live { shard, .. } => shard.0,
        Receiver::Inbox { range, .. } => range.0,
        Receiver::Remote { node, .. } => node.0,
    };
    let first_inbox = sorted.partition_point(|receiver| matches!(receiver, Receiver::Live { .. }));
    let first_remote = sorted.partition_point(|receiver| !matches!(receiver, Receiver::Remote { .. }));
    let (live, inboxes) = (&sorted[..first_inbox], &sorted[first_inbox..first_remote]);
    let same_home = |one: &Receiver, other: &Receiver| home(one) == home(other);
    let live = live.chunk_by(same_home).map(|run| {
        let slots = run.iter().filter_map(|receiver| match receiver {
            Receiver::Live { slot, .. } => Some(*slot),
            Receiver::Inbox { .. } | Receiver::Remote { .. } => None,
        });
        (ShardId(home(&run[0])), slots.collect())
    });
    let inboxes = inboxes.chunk_by(same_home).map(|run| {
        let places = run.iter().filter_map(|receiver| match receiver {
            Receiver::Inbox { inbox, subscription, .. } => Some((*inbox, *subscription)),
            Receiver::Live { .. } | Receiver::Remote { .. } => None,
        });
        (RangeIdx(home(&run[0])), places.collect())
    });
    let nodes = sorted[first_remote..].chunk_by(same_home).map(|run| NodeIdx(home(&run[0])));
    (live.collect(), inboxes.collect(), nodes.collect())
}
