//! The subscriptions of one session, each with the state of its route.

use crate::dist::RouteFilter;
use crate::key::ReplyTo;
use alloc::sync::Arc;
use alloc::vec::Vec;
use bifro_core::ports::{PortError, SubOptions};
use hashbrown::HashMap;
use smallvec::SmallVec;

/// The subscribe requests that wait for a route, each with whether the subscription existed before it.
pub(super) type Waiting = SmallVec<[(ReplyTo, bool); 1]>;

#[derive(Debug)]
pub(super) enum Route {
    /// The route is being added, and these requests wait for it.
    Pending(Waiting),
    /// In place: every publish finds it.
    Added,
}

#[derive(Debug)]
pub(super) struct Subscription {
    /// Filter as the client wrote it.
    pub(super) full: Arc<str>,
    pub(super) target: Arc<RouteFilter>,
    pub(super) options: SubOptions,
    pub(super) route: Route,
}

/// A session's subscriptions, ordered by *place*, an increasing number that is never reused. A removal leaves a gap.
/// Gaps are compacted when they outnumber the subscriptions, so a removal need not shift the vector.
#[derive(Debug, Default)]
pub(super) struct Subscriptions {
    ordered: Vec<(u32, Option<Subscription>)>,
    places: HashMap<Arc<str>, u32>,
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
        let place = *self.places.get(full)?;
        Some((place, self.at(place)?))
    }

    /// Appends a loaded subscription, whose `place` must be the highest. Its route is pending.
    pub(super) fn restore(&mut self, place: u32, full: &str, target: Arc<RouteFilter>, options: SubOptions) {
        let full: Arc<str> = full.into();
        self.next = place.saturating_add(1);
        self.places.insert(full.clone(), place);
        let route = Route::Pending(SmallVec::new());
        self.ordered.push((place, Some(Subscription { full, target, options, route })));
    }

    /// The subscription to `full`, if there is one.
    pub(super) fn find_mut(&mut self, full: &str) -> Option<&mut Subscription> {
        let place = *self.places.get(full)?;
        self.at_mut(place)
    }

    /// Adds a subscription to a filter that has none, its route pending, and returns its place.
    ///
    /// # Errors
    /// After 2^32 subscriptions the session has no places left.
    pub(super) fn add(
        &mut self,
        full: &str,
        target: Arc<RouteFilter>,
        options: SubOptions,
        to: ReplyTo,
    ) -> Result<u32, PortError> {
        let place = self.next;
        self.next = place.checked_add(1).ok_or(PortError::QuotaExceeded)?;
        let full: Arc<str> = full.into();
        let route = Route::Pending(SmallVec::from_iter([(to, false)]));
        self.places.insert(full.clone(), place);
        self.ordered.push((place, Some(Subscription { full, target, options, route })));
        Ok(place)
    }

    pub(super) fn remove(&mut self, full: &str) -> Option<(u32, Subscription)> {
        let place = self.places.remove(full)?;
        let removed = self.index(place).and_then(|index| self.ordered[index].1.take())?;
        if self.ordered.len() > 2 * self.places.len() {
            self.ordered.retain(|(_, subscription)| subscription.is_some());
        }
        Some((place, removed))
    }

    pub(super) fn len(&self) -> usize {
        self.places.len()
    }

    /// Removes up to `most` of the newest subscriptions.
    pub(super) fn take_last(&mut self, most: usize) -> Vec<(u32, Subscription)> {
        let last = self.ordered.drain(self.ordered.len().saturating_sub(most)..);
        let taken: Vec<_> = last.filter_map(|(place, subscription)| Some((place, subscription?))).collect();
        for (_, subscription) in &taken {
            self.places.remove(&subscription.full);
        }
        taken
    }

    fn index(&self, place: u32) -> Option<usize> {
        self.ordered.binary_search_by_key(&place, |&(place, _)| place).ok()
    }
}
