//! The fan-out table: which connections of this shard subscribe to which filter.
//!
//! A filter has one entry and one route in dist, however many subscribers it has. The route names the entry's place
//! (its slot in this table). A shared subscription has one entry per member, because dist chooses among members.
//!
//! # Invariants
//! - An entry is removed with its last subscriber, and its slot's generation is incremented.
//! - `subscribers[p]` of entry `e` is listed by its connection as `subs[subscribers[p].listed] == SubRef { e, p }`, and
//!   nowhere else. So each side finds the other without scanning a long list.

use super::conn::{ConnTable, SubRef};
use bifro_core::ids::{PublisherKey, ReqId, Slot, TenantIdx};
use bifro_core::ports::{GroupName, SubOptions};
use bifro_mqtt::session::Token;
use hashbrown::{Equivalent, HashMap};
use smallvec::SmallVec;
use std::num::NonZeroU32;
use std::rc::Rc;

/// Estimated memory of a subscription here and in its session, excluding the filter.
const SUBSCRIPTION_BYTES: usize = 100;

/// One subscriber of an entry.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Subscriber {
    pub(crate) conn: Slot,
    pub(crate) options: SubOptions,
    /// The subscriber's own publisher key, for No Local.
    pub(crate) key: PublisherKey,
    /// Index in the connection's `subs`.
    listed: u32,
}

impl Subscriber {
    pub(crate) const fn new(conn: Slot, options: SubOptions, key: PublisherKey) -> Self {
        Self { conn, options, key, listed: 0 }
    }
}

/// The state of an entry's route.
#[derive(Debug)]
pub(crate) enum Route {
    /// Requested. These subscriptions wait for it.
    Adding(ReqId, Vec<(Slot, Token)>),
    /// Every publish on this node finds it.
    Added,
}

/// A filter with subscribers on this shard.
#[derive(Debug)]
pub(crate) struct LocalFilter {
    pub(crate) tenant: TenantIdx,
    /// Without share prefix.
    pub(crate) filter: Rc<str>,
    pub(crate) group: Option<Rc<GroupName>>,
    pub(crate) subscribers: Vec<Subscriber>,
    pub(crate) route: Route,
}

#[derive(Debug, Default)]
struct Place {
    generation: u32,
    entry: Option<LocalFilter>,
}

/// A delivery merged from several subscriptions of one connection.
#[derive(Debug)]
pub(crate) struct Merged {
    pub(crate) conn: Slot,
    pub(crate) options: SubOptions,
    pub(crate) ids: SmallVec<NonZeroU32, 2>,
}

/// The borrowed form of a key of [`FanoutTable::by_filter`], with the same hash.
#[derive(Hash)]
struct FilterRef<'a>(TenantIdx, &'a str);

impl Equivalent<(TenantIdx, Rc<str>)> for FilterRef<'_> {
    fn equivalent(&self, key: &(TenantIdx, Rc<str>)) -> bool {
        self.0 == key.0 && *self.1 == *key.1
    }
}

/// A member of a shared group: connection, filter without prefix, group.
type Member = (Slot, Rc<str>, Rc<GroupName>);

/// The borrowed form of a [`Member`], with the same hash.
#[derive(Hash)]
struct MemberRef<'a>(Slot, &'a str, &'a GroupName);

impl Equivalent<Member> for MemberRef<'_> {
    fn equivalent(&self, key: &Member) -> bool {
        self.0 == key.0 && *self.1 == *key.1 && *self.2 == *key.2
    }
}

/// The subscriptions of this shard's transient sessions.
#[derive(Debug, Default)]
pub(crate) struct FanoutTable {
    places: Vec<Place>,
    free: Vec<u32>,
    /// Entries of filters that are not shared.
    by_filter: HashMap<(TenantIdx, Rc<str>), u32>,
    /// Entries of shared subscriptions.
    by_member: HashMap<Member, u32>,
    subscriptions: usize,
    /// Estimated memory of all subscriptions, here and in their sessions.
    bytes: usize,
}

impl FanoutTable {
    /// Estimated memory of all subscriptions, excluding their routes.
    pub(crate) const fn bytes(&self) -> usize {
        self.bytes
    }

    /// Subscriptions of all connections.
    pub(crate) const fn subscriptions(&self) -> usize {
        self.subscriptions
    }

    pub(crate) fn entry(&self, slot: Slot) -> Option<&LocalFilter> {
        let place = self.places.get(slot.index as usize).filter(|place| place.generation == slot.generation)?;
        place.entry.as_ref()
    }

    pub(crate) fn entry_mut(&mut self, slot: Slot) -> Option<&mut LocalFilter> {
        let place = self.places.get_mut(slot.index as usize).filter(|place| place.generation == slot.generation)?;
        place.entry.as_mut()
    }

    /// The entry of a tenant's filter, or that of `conn` as a member of a group.
    pub(crate) fn find(&self, tenant: TenantIdx, conn: Slot, filter: &str, group: Option<&GroupName>) -> Option<Slot> {
        let index = match group {
            None => self.by_filter.get(&FilterRef(tenant, filter)),
            Some(group) => self.by_member.get(&MemberRef(conn, filter, group)),
        };
        index.map(|&index| self.slot(index))
    }

    /// The place of an entry that has subscribers.
    pub(crate) fn place(&self, index: u32) -> Option<Slot> {
        let place = self.places.get(index as usize)?;
        place.entry.as_ref().map(|_| Slot { index, generation: place.generation })
    }

    /// Creates an entry. The caller must add its first subscriber before any other use of the table.
    pub(crate) fn create(&mut self, entry: LocalFilter) -> Slot {
        let index = self.free.pop().unwrap_or_else(|| {
            self.places.push(Place::default());
            u32::try_from(self.places.len() - 1).expect("fewer than 2^32 filters fit in memory")
        });
        if entry.group.is_none() {
            self.by_filter.insert((entry.tenant, entry.filter.clone()), index);
        }
        self.places[index as usize].entry = Some(entry);
        self.slot(index)
    }

    /// Adds a subscriber and lists it at its connection.
    pub(crate) fn subscribe(&mut self, conns: &mut ConnTable, slot: Slot, subscriber: Subscriber) {
        let Some(conn) = conns.get_mut(subscriber.conn) else { return };
        let Some(entry) = self.entry_mut(slot) else { return };
        let position = place_of(entry.subscribers.len());
        entry.subscribers.push(Subscriber { listed: place_of(conn.subs.len()), ..subscriber });
        conn.subs.push(SubRef { entry: slot.index, position });
        let member = entry.group.clone().map(|group| (subscriber.conn, entry.filter.clone(), group));
        let bytes = SUBSCRIPTION_BYTES + entry.filter.len();
        self.by_member.extend(member.map(|member| (member, slot.index)));
        self.subscriptions += 1;
        self.bytes += bytes;
    }

    /// Replaces the options of a subscriber. Returns false if `conn` does not subscribe to the entry.
    pub(crate) fn replace(&mut self, conns: &ConnTable, slot: Slot, conn: Slot, options: SubOptions) -> bool {
        let Some((_, sub)) = self.listed(conns, slot, conn) else { return false };
        self.entry_mut(slot).expect("it lists the subscriber").subscribers[sub.position as usize].options = options;
        true
    }

    /// Removes `conn` from an entry. Returns the entry if that was its last subscriber: its route is to be removed.
    pub(crate) fn unsubscribe(&mut self, conns: &mut ConnTable, slot: Slot, conn: Slot) -> Option<LocalFilter> {
        let (at, _) = self.listed(conns, slot, conn)?;
        self.remove(conns, conn, at)
    }

    /// Finds the subscription of `conn` to an entry. Scans the shorter of the connection's list and the entry's. If
    /// both were long as a rule, the subscriptions would not fit in memory.
    fn listed(&self, conns: &ConnTable, slot: Slot, conn: Slot) -> Option<(usize, SubRef)> {
        let (entry, subs) = (self.entry(slot)?, &conns.get(conn)?.subs);
        let at = if subs.len() <= entry.subscribers.len() {
            subs.iter().position(|sub| sub.entry == slot.index)?
        } else {
            entry.subscribers.iter().find(|subscriber| subscriber.conn == conn)?.listed as usize
        };
        Some((at, subs[at]))
    }

    /// Removes the subscription of `conn` at index `at`, like [`FanoutTable::unsubscribe`].
    pub(crate) fn remove(&mut self, conns: &mut ConnTable, conn: Slot, at: usize) -> Option<LocalFilter> {
        let subs = &mut conns.get_mut(conn)?.subs;
        let SubRef { entry: index, position } = subs.swap_remove(at);
        let moved = subs.get(at).copied();
        if subs.is_empty() {
            subs.shrink_to_fit();
        }
        self.subscriptions -= 1;
        // `swap_remove` moved the last subscription to `at`.
        if let Some(entry) = moved.and_then(|moved| self.places[moved.entry as usize].entry.as_mut()) {
            let position = moved.map_or(0, |moved| moved.position as usize);
            entry.subscribers[position].listed = place_of(at);
        }
        let place = &mut self.places[index as usize];
        let entry = place.entry.as_mut()?;
        self.bytes -= SUBSCRIPTION_BYTES + entry.filter.len();
        let removed = entry.subscribers.swap_remove(position as usize);
        assert_eq!(removed.conn, conn, "a subscriber's place is listed by its connection");
        if let Some(moved) = entry.subscribers.get(position as usize)
            && let Some(conn) = conns.get_mut(moved.conn)
        {
            conn.subs[moved.listed as usize].position = position;
        }
        if !entry.subscribers.is_empty() {
            return None;
        }
        place.generation = place.generation.wrapping_add(1);
        let entry = place.entry.take()?;
        match &entry.group {
            None => self.by_filter.remove(&FilterRef(entry.tenant, &entry.filter)),
            Some(group) => self.by_member.remove(&MemberRef(conn, &entry.filter, group)),
        };
        self.free.push(index);
        Some(entry)
    }

    /// Merges the subscribers of several entries by connection: the highest QoS, every subscription id [MQTT-3.3.5-1]
    /// [MQTT5-3.3.4-3], Retain As Published if any asks for it. No Local applies to its own subscription only.
    pub(crate) fn merge(&self, slots: &[Slot], publisher: PublisherKey, merged: &mut Vec<Merged>) {
        merged.clear();
        let entries = slots.iter().filter_map(|&slot| self.entry(slot));
        for subscriber in entries.flat_map(|entry| &entry.subscribers) {
            if subscriber.options.no_local && subscriber.key == publisher {
                continue;
            }
            let ids = subscriber.options.subscription_id.into_iter().collect();
            merged.push(Merged { conn: subscriber.conn, options: subscriber.options, ids });
        }
        merged.sort_by_key(|delivery| delivery.conn);
        merged.dedup_by(|next, first| {
            let same = next.conn == first.conn;
            if same {
                first.options.qos = first.options.qos.max(next.options.qos);
                first.options.retain_as_published |= next.options.retain_as_published;
                // One subscription that is permitted as a whole is enough.
                first.options.check_deliveries &= next.options.check_deliveries;
                first.ids.extend_from_slice_copy(&next.ids);
            }
            same
        });
    }

    /// # Panics
    /// If an invariant of this module is broken.
    pub(crate) fn validate(&self, conns: &ConnTable) {
        let (mut subscriptions, mut bytes) = (0, 0);
        for index in 0..u32::try_from(self.places.len()).expect("fewer than 2^32") {
            let Some(slot) = self.place(index) else { continue };
            let entry = self.entry(slot).expect("the place is taken");
            assert!(!entry.subscribers.is_empty(), "an entry without subscribers does not exist");
            for (position, subscriber) in (0_u32..).zip(&entry.subscribers) {
                let conn = conns.get(subscriber.conn).expect("a subscriber is connected");
                let listed = conn.subs[subscriber.listed as usize];
                assert_eq!((listed.entry, listed.position), (index, position), "each side finds the other");
                assert_eq!(self.find(entry.tenant, subscriber.conn, &entry.filter, entry.group.as_deref()), Some(slot));
                subscriptions += 1;
                bytes += SUBSCRIPTION_BYTES + entry.filter.len();
            }
        }
        assert_eq!((subscriptions, bytes), (self.subscriptions, self.bytes));
        assert_eq!(subscriptions, conns.iter().map(|conn| conn.subs.len()).sum::<usize>());
    }

    fn slot(&self, index: u32) -> Slot {
        Slot { index, generation: self.places[index as usize].generation }
    }
}

/// Narrows an index into a list of subscriptions or subscribers.
fn place_of(index: usize) -> u32 {
    u32::try_from(index).expect("fewer than 2^32 subscriptions fit in memory")
}
