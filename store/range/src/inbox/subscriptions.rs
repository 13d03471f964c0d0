//! The subscriptions of one session, each with the state of its route.

use crate::dist::RouteFilter;
use crate::key::ReplyTo;
use alloc::boxed::Box;
use alloc::sync::Arc;
use alloc::vec;
use alloc::vec::Vec;
use bifro_core::plugin::Manner;
use bifro_core::ports::{PortError, SubOptions, Subscribed};
use bifro_core::queue::Share;
use hashbrown::HashMap;

/// Up to this many subscriptions are searched one by one. Most sessions have few, and an index takes 200 bytes.
const UNINDEXED_MAX: usize = 8;

/// The subscribe requests that wait for a route, each with its answer.
pub(super) type Waiting = Vec<(ReplyTo, Subscribed)>;

#[derive(Debug)]
pub(super) enum RouteState {
    /// The route is being added, and these requests wait for it.
    Pending(Box<Waiting>),
    /// In place: every publish finds it.
    Added,
}

#[derive(Debug)]
pub(super) struct Subscription {
    /// Filter as the client wrote it.
    pub(super) full: Arc<str>,
    /// The parsed form of a shared filter. That of any other would be a mere copy.
    shared: Option<Arc<RouteFilter>>,
    pub(super) options: SubOptions,
    pub(super) route: RouteState,
}

impl Subscription {
    /// A subscription whose route is pending.
    fn new(full: &str, target: Arc<RouteFilter>, options: SubOptions, waiting: Waiting) -> Self {
        let shared = target.group.is_some().then_some(target);
        Self { full: full.into(), shared, options, route: RouteState::Pending(Box::new(waiting)) }
    }

    pub(super) fn manner(&self) -> Manner<'_> {
        Manner::member(self.options.qos, self.shared.as_ref().and_then(|target| target.group.as_ref()))
    }

    pub(super) const fn is_shared(&self) -> bool {
        self.shared.is_some()
    }

    /// The filter without its share prefix, and the group's name and order.
    pub(super) fn filter_and_group(&self) -> (&str, Option<(&str, bool)>) {
        match self.shared.as_deref() {
            Some(RouteFilter { filter, group }) => (filter, group.as_ref().map(|group| (&*group.name, group.ordered))),
            None => (&self.full, None),
        }
    }

    /// What its route listens to.
    pub(super) fn target(&self) -> Arc<RouteFilter> {
        self.shared.clone().unwrap_or_else(|| Arc::new(RouteFilter::new(&self.full, None)))
    }
}

/// A session's subscriptions, ordered by *place*, an increasing number that is never reused. A removal leaves a gap.
/// Gaps are compacted when they outnumber the subscriptions, so a removal need not shift the vector.
#[derive(Debug, Default)]
pub(super) struct Subscriptions {
    ordered: Vec<(u32, Option<Subscription>)>,
    /// The place of each filter. Set once there have been more than [`UNINDEXED_MAX`].
    places: Option<Box<HashMap<Arc<str>, u32>>>,
    len: u32,
    next: u32,
}

impl Subscriptions {
    pub(super) fn iter(&self) -> impl Iterator<Item = (u32, &Subscription)> {
        self.ordered.iter().filter_map(|(place, subscription)| Some((*place, subscription.as_ref()?)))
    }

    pub(super) fn at(&self, place: u32) -> Option<&Subscription> {
        self.index(place).and_then(|index| self.ordered[index].1.as_ref())
    }

    pub(super) fn at_mut(&mut self, place: u32) -> Option<&mut Subscription> {
        self.index(place).and_then(|index| self.ordered[index].1.as_mut())
    }

    /// The subscription to `full` with its place, if there is one.
    pub(super) fn find(&self, full: &str) -> Option<(u32, &Subscription)> {
        let place = self.place(full)?;
        Some((place, self.at(place)?))
    }

    /// Appends a loaded subscription, whose `place` must be the highest. Its route is pending.
    pub(super) fn restore(&mut self, place: u32, full: &str, target: Arc<RouteFilter>, options: SubOptions) {
        self.next = place.saturating_add(1);
        self.push(place, Subscription::new(full, target, options, Vec::new()));
    }

    /// The next place is at least `first`.
    pub(super) fn number_from(&mut self, first: u32) {
        self.next = self.next.max(first);
    }

    pub(super) fn are_all_added(&self) -> bool {
        self.iter().all(|(_, subscription)| matches!(subscription.route, RouteState::Added))
    }

    /// No route is pending any more.
    pub(super) fn set_all_added(&mut self) {
        self.ordered.iter_mut().filter_map(|(_, one)| one.as_mut()).for_each(|one| one.route = RouteState::Added);
    }

    /// The subscription to `full`, if there is one.
    pub(super) fn find_mut(&mut self, full: &str) -> Option<&mut Subscription> {
        let place = self.place(full)?;
        self.at_mut(place)
    }

    /// Adds a subscription to a filter that has none, its route pending, and returns its place.
    ///
    /// # Errors
    /// The session has no places left: the next would belong to a partition, or to another one.
    pub(super) fn add(
        &mut self,
        full: &str,
        target: Arc<RouteFilter>,
        options: SubOptions,
        request: (ReplyTo, Subscribed),
    ) -> Result<u32, PortError> {
        let place = self.next;
        let is_own = |next: &u32| Share::of_subscription(*next) == Share::of_subscription(place);
        self.next = place.checked_add(1).filter(is_own).ok_or(PortError::QuotaExceeded)?;
        self.push(place, Subscription::new(full, target, options, vec![request]));
        Ok(place)
    }

    pub(super) fn remove(&mut self, full: &str) -> Option<(u32, Subscription)> {
        let place = self.place(full)?;
        let removed = self.index(place).and_then(|index| self.ordered[index].1.take())?;
        self.forget(&removed);
        if self.ordered.len() > 2 * self.len() {
            self.ordered.retain(|(_, subscription)| subscription.is_some());
        }
        Some((place, removed))
    }

    pub(super) const fn len(&self) -> usize {
        self.len as usize
    }

    /// Removes up to `most` of the newest subscriptions.
    pub(super) fn take_last(&mut self, most: usize) -> Vec<(u32, Subscription)> {
        let last = self.ordered.drain(self.ordered.len().saturating_sub(most)..);
        let taken: Vec<_> = last.filter_map(|(place, subscription)| Some((place, subscription?))).collect();
        for (_, subscription) in &taken {
            self.forget(subscription);
        }
        taken
    }

    /// Removes the newest subscription.
    pub(super) fn pop(&mut self) -> Option<Subscription> {
        let newest = core::iter::from_fn(|| self.ordered.pop()).find_map(|(_, subscription)| subscription)?;
        self.forget(&newest);
        Some(newest)
    }

    fn push(&mut self, place: u32, subscription: Subscription) {
        self.len += 1;
        if let Some(places) = &mut self.places {
            places.insert(subscription.full.clone(), place);
        } else {
            self.ordered.reserve_exact(1);
        }
        self.ordered.push((place, Some(subscription)));
        if self.places.is_none() && self.len() > UNINDEXED_MAX {
            self.places = Some(Box::new(self.iter().map(|(place, one)| (one.full.clone(), place)).collect()));
        }
    }

    fn forget(&mut self, removed: &Subscription) {
        self.len -= 1;
        if let Some(places) = &mut self.places {
            places.remove(&removed.full);
        }
    }

    fn place(&self, full: &str) -> Option<u32> {
        match &self.places {
            Some(places) => places.get(full).copied(),
            None => self.iter().find(|(_, one)| *one.full == *full).map(|(place, _)| place),
        }
    }

    fn index(&self, place: u32) -> Option<usize> {
        self.ordered.binary_search_by_key(&place, |&(place, _)| place).ok()
    }
}
