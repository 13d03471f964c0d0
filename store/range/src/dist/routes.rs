//! One tenant's routes in one partition.

use super::RouteFilter;
use alloc::collections::BTreeSet;
use alloc::sync::Arc;
use alloc::vec;
use alloc::vec::Vec;
use bifro_core::ids::{NodeIdx, RangeIdx, ShardId};
use bifro_core::ports::{GroupMatch, GroupName, InboxPlaces, LivePlaces, Matches, PortError, Receiver};
use bifro_core::sparse::{Empty, Sparse};
use bifro_mqtt::topic::FilterIndex;

/// The receivers of one filter. Never empty. Most filters have one, which needs no allocation.
#[derive(Debug, Default)]
struct FilterRoutes {
    one: Option<Receiver>,
    more: Sparse<More>,
}

const _: () = assert!(size_of::<FilterRoutes>() <= 24);

/// See [`FilterRoutes`].
#[derive(Debug, Default)]
struct More {
    others: BTreeSet<Receiver>,
    /// By name; no group is empty, members are sorted.
    groups: Vec<Arc<GroupMatch>>,
}

impl Empty for More {
    const EMPTY: &Self = &Self { others: BTreeSet::new(), groups: Vec::new() };

    fn is_empty(&self) -> bool {
        self.others.is_empty() && self.groups.is_empty()
    }
}

impl FilterRoutes {
    /// Adds a receiver that is in no group. Returns false if it was there.
    fn insert(&mut self, receiver: Receiver) -> bool {
        match self.one {
            None if !self.more.others.contains(&receiver) => self.one.replace(receiver).is_none(),
            one => one != Some(receiver) && self.more.to_mut().others.insert(receiver),
        }
    }

    fn remove(&mut self, receiver: Receiver) -> bool {
        self.one.take_if(|one| *one == receiver).is_some() || self.more.to_mut().others.remove(&receiver)
    }

    fn is_empty(&self) -> bool {
        self.one.is_none() && self.more.is_empty()
    }

    /// The receivers that are in no group.
    fn direct(&self) -> impl Iterator<Item = Receiver> {
        self.one.iter().chain(&self.more.others).copied()
    }

    fn group(&self, name: &GroupName) -> Result<usize, usize> {
        self.more.groups.binary_search_by(|group| order(&group.group).cmp(&order(name)))
    }
}

fn order(group: &GroupName) -> (&str, bool) {
    (&group.name, group.ordered)
}

/// A set of routes. Adding and removing are idempotent.
#[derive(Debug, Default)]
pub(super) struct RouteTable {
    index: FilterIndex<FilterRoutes>,
    len: u64,
}

impl RouteTable {
    /// Number of routes.
    pub(super) const fn len(&self) -> u64 {
        self.len
    }

    /// # Errors
    /// `QuotaExceeded` if the group has `members_max` members already.
    pub(super) fn add(&mut self, route: &RouteFilter, receiver: Receiver, members_max: u32) -> Result<(), PortError> {
        let Some(routes) = self.index.get_mut(&route.filter).first_mut() else {
            let mut routes = FilterRoutes::default();
            let added = add_to(&mut routes, route, receiver, members_max)?;
            self.index.insert(&route.filter, routes);
            self.len += u64::from(added);
            return Ok(());
        };
        let added = add_to(routes, route, receiver, members_max)?;
        self.len += u64::from(added);
        Ok(())
    }

    /// Removes a route. Returns whether it existed.
    pub(super) fn remove(&mut self, route: &RouteFilter, receiver: Receiver) -> bool {
        let Some(routes) = self.index.get_mut(&route.filter).first_mut() else { return false };
        let removed = match &route.group {
            None => routes.remove(receiver),
            Some(name) => remove_member(routes, name, receiver),
        };
        routes.more.trim();
        if routes.is_empty() {
            self.index.remove(&route.filter, |_| true);
        }
        self.len -= u64::from(removed);
        removed
    }

    /// Records whether a group member is disconnected. Returns false if nothing changes or there is no such member.
    pub(super) fn mark(&mut self, route: &RouteFilter, member: Receiver, is_away: bool) -> bool {
        let Some(routes) = self.index.get_mut(&route.filter).first_mut() else { return false };
        let Some(Ok(place)) = route.group.as_ref().map(|name| routes.group(name)) else { return false };
        let Ok(at) = routes.more.groups[place].members.binary_search(&member) else { return false };
        if routes.more.groups[place].is_away(at) == is_away {
            return false;
        }
        let (mut group, at) = (clone_of(&routes.more.groups[place]), at as u32);
        match group.away.binary_search(&at) {
            Ok(known) => drop(group.away.remove(known)),
            Err(vacancy) => group.away.insert(vacancy, at),
        }
        routes.more.to_mut().groups[place] = Arc::new(group);
        true
    }

    /// All receivers of `topic`.
    pub(super) fn matches(&self, topic: &str) -> Matches {
        let (mut direct, mut groups) = (Vec::new(), Vec::new());
        self.index.for_each_match(topic, |routes| {
            direct.extend(routes.direct());
            groups.extend(routes.more.groups.iter().cloned());
        });
        // Long runs are sorted already: the stable sort merges them.
        direct.sort();
        direct.dedup();
        let (live, inboxes, nodes) = grouped(&direct);
        Matches { live, inboxes, nodes, groups }
    }

    /// The members of one group.
    pub(super) fn group(&self, route: &RouteFilter) -> Option<Arc<GroupMatch>> {
        let routes = self.index.get(&route.filter).first()?;
        let place = routes.group(route.group.as_ref()?).ok()?;
        Some(routes.more.groups[place].clone())
    }

    pub(super) fn validate(&self) {
        let mut len = 0;
        for (filter, entries) in self.index.iter() {
            let [routes] = entries else { panic!("{filter} has {} entries", entries.len()) };
            assert!(!routes.is_empty(), "{filter} has no receiver");
            assert!(routes.more.groups.is_sorted_by(|one, next| order(&one.group) < order(&next.group)));
            len += routes.direct().count();
            for group in &routes.more.groups {
                assert_eq!(*group.filter, *filter);
                assert!(!group.members.is_empty(), "{filter} has an empty group");
                assert!(group.members.is_sorted_by(|one, next| one < next));
                assert!(group.away.is_sorted_by(|one, next| one < next));
                assert!(group.away.iter().all(|&at| (at as usize) < group.members.len()), "only members are away");
                len += group.members.len();
            }
        }
        assert_eq!(self.len, len as u64);
    }
}

fn add_to(
    routes: &mut FilterRoutes,
    route: &RouteFilter,
    receiver: Receiver,
    members_max: u32,
) -> Result<bool, PortError> {
    let Some(name) = &route.group else { return Ok(routes.insert(receiver)) };
    let place = routes.group(name);
    let mut group = match place {
        Ok(place) => clone_of(&routes.more.groups[place]),
        Err(_) => GroupMatch { group: name.clone(), filter: route.filter.clone(), members: vec![], away: vec![] },
    };
    let Err(vacancy) = group.members.binary_search(&receiver) else { return Ok(false) };
    // A member on another node has been admitted there.
    if group.members.len() >= members_max as usize && !matches!(receiver, Receiver::Remote { .. }) {
        return Err(PortError::QuotaExceeded);
    }
    group.members.insert(vacancy, receiver);
    group.away.iter_mut().filter(|away| **away as usize >= vacancy).for_each(|away| *away += 1);
    let group = Arc::new(group);
    match place {
        Ok(place) => routes.more.to_mut().groups[place] = group,
        Err(place) => routes.more.to_mut().groups.insert(place, group),
    }
    Ok(true)
}

fn remove_member(routes: &mut FilterRoutes, name: &GroupName, receiver: Receiver) -> bool {
    let Ok(place) = routes.group(name) else { return false };
    let Ok(member) = routes.more.groups[place].members.binary_search(&receiver) else { return false };
    let mut group = clone_of(&routes.more.groups[place]);
    group.members.remove(member);
    group.away.retain(|away| *away as usize != member);
    group.away.iter_mut().filter(|away| **away as usize > member).for_each(|away| *away -= 1);
    if group.members.is_empty() {
        routes.more.to_mut().groups.remove(place);
    } else {
        routes.more.to_mut().groups[place] = Arc::new(group);
    }
    true
}

/// Copies a group in order to change it, because caches share the original.
fn clone_of(group: &GroupMatch) -> GroupMatch {
    let GroupMatch { group, filter, members, away } = group;
    GroupMatch { group: group.clone(), filter: filter.clone(), members: members.clone(), away: away.clone() }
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
