//! One tenant's routes in one section.

use super::RouteFilter;
use super::spread::prefix_of;
use super::summaries::Summary;
use crate::limits::{FILTER_RECEIVERS_CROWDED, SUMMARY_BYTES_MAX};
use alloc::boxed::Box;
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::format;
use alloc::sync::Arc;
use alloc::vec;
use alloc::vec::Vec;
use bifro_core::ids::{NodeIdx, RangeIdx, ShardId};
use bifro_core::ports::{GroupMatch, GroupName, InboxPlaces, LivePlaces, Matches, PortError, Receiver};
use bifro_core::sparse::{Empty, Sparse};
use bifro_mqtt::topic::FilterIndex;

/// The memory of a filter in a summary, without its text and its receivers.
const SUMMARY_FILTER_BYTES: usize = 160;

/// The maximum memory of a receiver in a summary.
const SUMMARY_RECEIVER_BYTES: usize = 32;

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
    /// For each overflow shard, the routes that it was handed and has not released. Never zero.
    overflows: BTreeMap<ShardId, u64>,
}

impl Empty for More {
    const EMPTY: &Self = &Self { others: BTreeSet::new(), groups: Vec::new(), overflows: BTreeMap::new() };

    fn is_empty(&self) -> bool {
        self.others.is_empty() && self.groups.is_empty() && self.overflows.is_empty()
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

    fn direct_len(&self) -> usize {
        usize::from(self.one.is_some()) + self.more.others.len()
    }

    fn group(&self, name: &GroupName) -> Result<usize, usize> {
        self.more.groups.binary_search_by(|group| order(&group.group).cmp(&order(name)))
    }
}

fn order(group: &GroupName) -> (&str, bool) {
    (&group.name, group.ordered)
}

/// A set of routes. Adding and removing are idempotent.
#[derive(Debug)]
pub(super) struct RouteTable {
    index: FilterIndex<FilterRoutes>,
    /// The filters that have a prefix, each after the length of it, so that those of one prefix are adjacent. None if
    /// nobody asks for summaries.
    by_prefix: Option<BTreeSet<(usize, Box<str>)>>,
    len: u64,
}

impl RouteTable {
    pub(super) fn new(has_summaries: bool) -> Self {
        Self { index: FilterIndex::new(), by_prefix: has_summaries.then(BTreeSet::new), len: 0 }
    }

    /// Whether there is neither a route nor an overflow shard.
    pub(super) const fn is_empty(&self) -> bool {
        self.index.is_empty()
    }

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
            if let Some(by_prefix) = &mut self.by_prefix
                && let Some(prefix) = prefix_of(&route.filter)
            {
                by_prefix.insert((prefix.len(), route.filter.clone()));
            }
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
            self.remove_filter(&route.filter);
        }
        self.len -= u64::from(removed);
        removed
    }

    fn remove_filter(&mut self, filter: &str) {
        self.index.remove(filter, |_| true);
        if let Some(by_prefix) = &mut self.by_prefix
            && let Some(prefix) = prefix_of(filter)
        {
            by_prefix.remove(&(prefix.len(), filter.into()));
        }
    }

    /// Counts a receiver as handed to `overflow`, if its filter is crowded. Returns false if it belongs here.
    pub(super) fn hand_over(&mut self, filter: &str, receiver: Receiver, overflow: ShardId) -> bool {
        let Some(routes) = self.index.get_mut(filter).first_mut() else { return false };
        // An overflow shard may have this receiver already, so it gets it even if the crowd here has left.
        let is_crowded =
            routes.direct_len() >= FILTER_RECEIVERS_CROWDED || routes.more.overflows.contains_key(&overflow);
        if !is_crowded || routes.one == Some(receiver) || routes.more.others.contains(&receiver) {
            return false;
        }
        *routes.more.to_mut().overflows.entry(overflow).or_default() += 1;
        true
    }

    /// Whether `overflow` may have receivers of a filter.
    pub(super) fn has_overflow(&self, filter: &str, overflow: ShardId) -> bool {
        self.index.get(filter).first().is_some_and(|routes| routes.more.overflows.contains_key(&overflow))
    }

    /// Undoes one [`Self::hand_over`].
    pub(super) fn release(&mut self, filter: &str, overflow: ShardId) {
        let Some(routes) = self.index.get_mut(filter).first_mut() else { return };
        let overflows = &mut routes.more.to_mut().overflows;
        match overflows.get_mut(&overflow) {
            Some(handed) if *handed > 1 => *handed -= 1,
            _ => drop(overflows.remove(&overflow)),
        }
        routes.more.trim();
        if routes.is_empty() {
            self.remove_filter(filter);
        }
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

    /// All receivers of `topic` that are here, and the overflow shards of the others.
    pub(super) fn matches(&self, topic: &str, with_leading_wildcards: bool) -> (Matches, Vec<ShardId>, usize) {
        let (mut direct, mut groups, mut overflows) = (Vec::new(), Vec::new(), Vec::new());
        let found = |routes: &FilterRoutes| {
            direct.extend(routes.direct());
            groups.extend(routes.more.groups.iter().cloned());
            overflows.extend(routes.more.overflows.keys());
        };
        let steps = if with_leading_wildcards {
            self.index.for_each_match(topic, found)
        } else {
            self.index.for_each_prefixed_match(topic, found)
        };
        (matches_of(direct, groups), overflows, steps)
    }

    /// The filters that have this prefix.
    pub(super) fn summary(&self, prefix: &str) -> Summary {
        let Some(by_prefix) = &self.by_prefix else { return Summary::TooLarge };
        let first = (prefix.len(), format!("{prefix}/").into_boxed_str());
        let has_prefix = |(length, filter): &&(usize, Box<str>)| *length == first.0 && filter.starts_with(&*first.1);
        let (mut filters, mut bytes) = (Vec::new(), 0);
        for (_, filter) in by_prefix.range(&first..).take_while(has_prefix) {
            let routes = &self.index.get(filter)[0];
            let members: usize = routes.more.groups.iter().map(|group| group.members.len()).sum();
            bytes += SUMMARY_FILTER_BYTES + filter.len() + (routes.direct_len() + members) * SUMMARY_RECEIVER_BYTES;
            if bytes > SUMMARY_BYTES_MAX || !routes.more.overflows.is_empty() {
                return Summary::TooLarge;
            }
            filters.push((filter.clone(), matches_of(routes.direct().collect(), routes.more.groups.clone())));
        }
        Summary::Complete { filters, bytes }
    }

    /// The members of one group.
    #[cfg(test)]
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
        if let Some(by_prefix) = &self.by_prefix {
            let entries = self.index.iter().filter_map(|(filter, _)| Some((prefix_of(&filter)?.len(), filter.into())));
            assert_eq!(*by_prefix, entries.collect());
        }
    }
}

fn matches_of(mut direct: Vec<Receiver>, groups: Vec<Arc<GroupMatch>>) -> Matches {
    // Long runs are sorted already: the stable sort merges them.
    direct.sort();
    direct.dedup();
    let (live, inboxes, nodes) = grouped(&direct);
    Matches { live, inboxes, nodes, groups }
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
