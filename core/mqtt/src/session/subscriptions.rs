//! The session's subscriptions: a vector of full filters and their options. Small tables, the common case, are scanned.
//! Large ones get a hash index, so that lookups take constant time.

use super::{Cx, Session, Token};
use crate::topic::{ParsedFilter, TopicLimits};
use alloc::boxed::Box;
use alloc::vec::Vec;
use bifro_core::id_table::{IdTable, fold};
use bifro_core::ports::{GroupName, SubOptions};
use bifro_core::settings::Resource;
use core::hash::BuildHasher;
use hashbrown::DefaultHashBuilder;

/// Larger tables get a hash index.
const SCANNED_MAX: usize = 16;

/// One subscription.
#[derive(Debug)]
pub(super) struct Subscription {
    /// Filter as the client wrote it.
    pub(super) full: Box<str>,
    pub(super) options: SubOptions,
    /// The token of the request that last set it; none if it was restored.
    pub(super) token: Option<Token>,
}

/// The table. Its order depends only on the sequence of subscribes and unsubscribes.
#[derive(Debug, Default)]
pub(super) struct Subscriptions {
    entries: Vec<Subscription>,
    /// The hash index, built when there are more than [`SCANNED_MAX`] entries.
    places: Option<Box<Places>>,
    /// Bytes of all filters.
    filter_bytes: usize,
}

/// Maps a filter's hash to its position in the table.
#[derive(Debug, Default)]
struct Places {
    hasher: DefaultHashBuilder,
    table: IdTable,
}

impl Places {
    fn hash(&self, full: &str) -> u32 {
        fold(self.hasher.hash_one(full))
    }

    fn insert(&mut self, full: &str, at: usize) {
        self.table.insert(self.hash(full), place_of(at));
    }

    fn remove(&mut self, full: &str, at: usize) {
        self.table.remove(self.hash(full), place_of(at));
    }
}

fn place_of(at: usize) -> u32 {
    u32::try_from(at).expect("fewer than 2^32 subscriptions fit in memory")
}

impl Subscriptions {
    pub(super) const fn len(&self) -> usize {
        self.entries.len()
    }

    pub(super) fn find(&self, full: &str) -> Option<&Subscription> {
        self.place(full).and_then(|at| self.entries.get(at))
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &Subscription> {
        self.entries.iter()
    }

    pub(super) fn iter_mut(&mut self) -> impl Iterator<Item = &mut Subscription> {
        self.entries.iter_mut()
    }

    fn place(&self, full: &str) -> Option<usize> {
        let Some(places) = &self.places else { return self.entries.iter().position(|entry| *entry.full == *full) };
        places.table.find(places.hash(full), |at| *self.entries[at as usize].full == *full).map(|at| at as usize)
    }

    /// Adds or replaces a subscription; returns the options it had.
    pub(super) fn set(&mut self, full: &str, options: SubOptions, token: Option<Token>) -> Option<SubOptions> {
        if let Some(at) = self.place(full) {
            let entry = &mut self.entries[at];
            entry.token = token;
            return Some(core::mem::replace(&mut entry.options, options));
        }
        if self.entries.capacity() == 0 {
            self.entries.reserve_exact(1); // most sessions have one
        }
        self.entries.push(Subscription { full: full.into(), options, token });
        self.filter_bytes += full.len();
        if let Some(places) = &mut self.places {
            places.insert(full, self.entries.len() - 1);
        } else if self.entries.len() > SCANNED_MAX {
            let places = self.places.insert(Box::default());
            self.entries.iter().enumerate().for_each(|(at, entry)| places.insert(&entry.full, at));
        }
        None
    }

    pub(super) fn remove(&mut self, full: &str) -> Option<Subscription> {
        let at = self.place(full)?;
        let removed = self.entries.swap_remove(at);
        self.filter_bytes -= full.len();
        if let Some(places) = &mut self.places {
            places.remove(full, at);
            if let Some(moved) = self.entries.get(at) {
                places.remove(&moved.full, self.entries.len());
                places.insert(&moved.full, at);
            }
        }
        if self.entries.is_empty() {
            *self = Self::default();
        }
        Some(removed)
    }

    /// Bytes on the heap.
    pub(super) fn memory_bytes(&self) -> usize {
        let places = self.places.as_ref().map_or(0, |places| size_of::<Places>() + places.table.len() * 16);
        size_of::<Self>() + self.entries.capacity() * size_of::<Subscription>() + self.filter_bytes + places
    }

    /// # Panics
    /// If the index is inconsistent, or a filter occurs twice.
    pub(super) fn validate(&self) {
        let mut filter_bytes = 0;
        for (at, entry) in self.entries.iter().enumerate() {
            assert_eq!(self.place(&entry.full), Some(at), "subscriptions are distinct and found");
            filter_bytes += entry.full.len();
        }
        assert_eq!(self.filter_bytes, filter_bytes);
        assert!(self.places.as_ref().is_none_or(|places| places.table.len() == self.entries.len()));
    }
}

/// Splits a full filter into the filter without prefix, and the group.
pub fn split_filter(full: &str) -> (&str, Option<GroupName>) {
    let parsed = parse_accepted(full);
    (parsed.filter, parsed.group.map(|(name, ordered)| GroupName { name: name.into(), ordered }))
}

/// Parses a full filter again. That cannot fail, because it was parsed at SUBSCRIBE.
pub(super) fn parse_accepted(full: &str) -> ParsedFilter<'_> {
    let unshared = ParsedFilter { group: None, filter: full, has_wildcard: false };
    ParsedFilter::parse(full, &TopicLimits::HARD).unwrap_or(unshared)
}

impl Session {
    /// The subscriptions of the session: full filter as the client wrote it, and options. They can still be read when
    /// the session has ended, so that the driver may take down the routes of a transient session.
    pub fn subscriptions(&self) -> impl Iterator<Item = (&str, &SubOptions)> {
        self.subscriptions.as_deref().into_iter().flat_map(Subscriptions::iter).map(|s| (&*s.full, &s.options))
    }

    /// Acquires quota for a transient subscription. The inbox accounts for persistent ones.
    pub(super) fn acquire_subscription(&self, cx: &Cx<'_>, shared: bool) -> bool {
        let quota = &cx.tenant.quota;
        if self.is_persistent() {
            return true;
        }
        if !quota.acquire(Resource::TotalTransientSubscriptions, 1) {
            return false;
        }
        if shared && !quota.acquire(Resource::TotalSharedSubscriptions, 1) {
            quota.release(Resource::TotalTransientSubscriptions, 1);
            return false;
        }
        true
    }

    /// Gives back what [`Session::acquire_subscription`] took.
    pub(super) fn release_subscription(&self, cx: &Cx<'_>, full: &str) {
        if self.is_persistent() {
            return;
        }
        cx.tenant.quota.release(Resource::TotalTransientSubscriptions, 1);
        if parse_accepted(full).group.is_some() {
            cx.tenant.quota.release(Resource::TotalSharedSubscriptions, 1);
        }
    }

    /// Removes a subscription with its share of the quota.
    pub(super) fn drop_subscription(&mut self, cx: &Cx<'_>, full: &str) -> Option<Subscription> {
        let removed = self.subscriptions.as_deref_mut()?.remove(full)?;
        self.release_subscription(cx, full);
        Some(removed)
    }
}
