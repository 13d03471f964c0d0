//! The session dictionary of one shard: one owner per tenant, client id and user [MQTT-3.1.4-2] [MQTT5-3.1.4-3].
//!
//! ```text
//!             register                     register (other)
//!   (nobody) ──────────► owned by A ───────────────────────► A kicked, B waits ──┐ register: C waits too
//!       ▲                  │    ▲                                │       ▲───────┘
//!       └──────────────────┘    └────────────────────────────────┘
//!            A unregisters        A unregisters, or times out: B owns, and is kicked at once if C waits
//! ```
//! Two separated nodes may both grant the same client id. When they reconnect, the newer connection keeps it, as far
//! as the order is known (`loss.rs`).
//!
//! The first user of a client id is keyed by that id. Any other user is keyed by [`ClientInfo::id_of_user`], which the
//! rest of this module treats as a separate client id. This does not apply to tenants whose users share client ids.
//!
//! Invariants: an id has at most one owner; waiters are served in arrival order; an owner with waiters has been kicked
//! and has a deadline.

mod loss;

use self::loss::Losses;
use crate::deadlines::Deadlines;
use crate::key::{TenantKey, TenantKeyRef};
use crate::limits::TAKEOVERS_WAITING_MAX;
use alloc::collections::{BTreeSet, VecDeque};
use alloc::sync::Arc;
use alloc::vec::Vec;
use bifro_core::client::{Client, ClientInfo};
use bifro_core::ids::{ConnRef, NodeIdx, ReqId, TenantIdx};
use bifro_core::ports::DictAnswer;
use bifro_core::time::{Instant, earlier};
use bifro_core::timing::TAKEOVER_DEADLINE;
use core::hash::{Hash, Hasher};
use hashbrown::{Equivalent, HashMap, HashSet};

/// The owner of a client id. Keep it small: there is one per connection, in a hash table that may be half empty.
#[derive(Debug)]
struct Owned {
    client: Client,
    tenant: TenantIdx,
    conn: ConnRef,
}

const _: () = assert!(size_of::<Owned>() <= 24);

impl Owned {
    fn key(&self) -> TenantKeyRef<'_> {
        TenantKeyRef { tenant: self.tenant, name: &self.client.client_id }
    }
}

impl PartialEq for Owned {
    fn eq(&self, other: &Self) -> bool {
        self.key() == other.key()
    }
}

impl Eq for Owned {}

impl Hash for Owned {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.key().hash(state);
    }
}

impl Equivalent<Owned> for TenantKeyRef<'_> {
    fn equivalent(&self, owned: &Owned) -> bool {
        *self == owned.key()
    }
}

/// A connection that waits to become the owner.
#[derive(Debug)]
struct Waiter {
    client: Client,
    conn: ConnRef,
    req: ReqId,
}

/// A takeover in progress.
#[derive(Debug)]
struct Takeover {
    /// When the kicked owner must have unregistered.
    deadline: Instant,
    waiting: VecDeque<Waiter>,
}

/// The owners of client ids, and the connections that wait for them.
#[derive(Debug, Default)]
pub struct OwnerTable {
    owners: HashSet<Owned>,
    takeovers: HashMap<TenantKey, Takeover>,
    deadlines: Deadlines<TenantKey>,
    losses: Losses,
    /// Tenants whose users share client ids.
    shared: HashSet<TenantIdx>,
    /// The per-user keys among `owners`. Usually there are none, and lookups need not build one.
    per_user_keys: BTreeSet<TenantKey>,
}

impl OwnerTable {
    /// Client ids that have an owner.
    pub fn len(&self) -> usize {
        self.owners.len()
    }

    /// No client id has an owner.
    pub fn is_empty(&self) -> bool {
        self.owners.is_empty()
    }

    /// The owner of a client id.
    pub fn owner(&self, client: TenantKeyRef<'_>) -> Option<ConnRef> {
        self.owners.get(&client).map(|owned| owned.conn)
    }

    /// The owners of a client id, one for each user that has it.
    pub fn owners_of(&self, tenant: TenantIdx, client_id: &str) -> Vec<ConnRef> {
        let bound = |end| TenantKeyRef { tenant, name: &[client_id, end].concat() }.to_key();
        let names = self.per_user_keys.range(bound("\0")..bound("\u{1}")).map(|key| &*key.name);
        [client_id].into_iter().chain(names).filter_map(|name| self.owner(TenantKeyRef { tenant, name })).collect()
    }

    /// Sets whether a tenant's users share client ids. If so, a connection takes over its id from any user.
    pub fn share(&mut self, tenant: TenantIdx, is_shared: bool) {
        if is_shared {
            self.shared.insert(tenant);
        } else {
            self.shared.remove(&tenant);
        }
    }

    /// The client with the id to key it by: the per-user id if that is in use already, or if another user has the plain
    /// id.
    fn keyed_client(&mut self, tenant: TenantIdx, client: &Client) -> Client {
        let is_entered = || {
            !self.per_user_keys.is_empty() && self.owners.contains(&TenantKeyRef { tenant, name: &client.id_of_user() })
        };
        let owned = self.owners.get(&TenantKeyRef { tenant, name: &client.client_id });
        let is_apart = !self.shared.contains(&tenant)
            && (is_entered() || owned.is_some_and(|owned| owned.client.user != client.user));
        if !is_apart {
            return client.clone();
        }
        let name = client.id_of_user();
        self.per_user_keys.insert(TenantKeyRef { tenant, name: &name }.to_key());
        Arc::new(client.entered_as(&name))
    }

    /// Makes `conn` the owner of `client`'s id, immediately or after the owner and all earlier waiters have left.
    pub fn register(
        &mut self,
        now: Instant,
        tenant: TenantIdx,
        client: &Client,
        conn: ConnRef,
        req: ReqId,
        effects: &mut Vec<DictAnswer>,
    ) {
        let client = self.keyed_client(tenant, client);
        let id = client.clone();
        let key = TenantKeyRef { tenant, name: &id.client_id };
        let Some(owner) = self.owner(key) else {
            self.owners.insert(Owned { client, tenant, conn });
            self.losses.begin(conn);
            effects.push(DictAnswer::Registered { conn, req });
            return;
        };
        if owner == conn {
            effects.push(DictAnswer::Registered { conn, req });
            return self.repeat_kick(key, conn, effects);
        }
        let waiter = Waiter { client, conn, req };
        let Some(takeover) = self.takeovers.get_mut(&key) else {
            self.begin_takeover(now, key, owner, VecDeque::from([waiter]), effects);
            return;
        };
        if takeover.waiting.iter().any(|waiting| waiting.conn == conn) {
            // An unanswered registration is repeated over a new link. It keeps its place.
            return;
        }
        takeover.waiting.push_back(waiter);
        if takeover.waiting.len() > TAKEOVERS_WAITING_MAX
            && let Some(unserved) = takeover.waiting.pop_front()
        {
            effects.push(DictAnswer::Kick { conn: unserved.conn });
        }
    }

    /// Registers `conn`, which owned its client id on another node. If the id has an owner or waiters here, they count
    /// as newer and `conn` is kicked. The exception is an uncontested owner from before the node of `conn` was lost.
    pub fn reregister(&mut self, tenant: TenantIdx, client: &Client, conn: ConnRef, effects: &mut Vec<DictAnswer>) {
        let client = self.keyed_client(tenant, client);
        let key = TenantKeyRef { tenant, name: &client.client_id };
        let owned = Owned { client: client.clone(), tenant, conn };
        match self.owner(key) {
            None => drop(self.owners.insert(owned)),
            Some(owner) if owner == conn => self.repeat_kick(key, conn, effects),
            Some(owner) if self.losses.is_older(owner, conn) && !self.takeovers.contains_key(&key) => {
                self.owners.replace(owned);
                self.losses.end(owner);
                self.losses.begin(conn);
                effects.push(DictAnswer::Kick { conn: owner });
            }
            Some(_) => effects.push(DictAnswer::Kick { conn }),
        }
    }

    /// As [`Self::reregister`], but `conn` replaces the owner and the waiters for which `is_outdated` holds.
    pub fn supersede(
        &mut self,
        now: Instant,
        tenant: TenantIdx,
        client: &Client,
        conn: ConnRef,
        is_outdated: impl Fn(ConnRef) -> bool,
        effects: &mut Vec<DictAnswer>,
    ) {
        let keyed = self.keyed_client(tenant, client);
        let key = TenantKeyRef { tenant, name: &keyed.client_id };
        let waiters =
            self.takeovers.get(&key).into_iter().flat_map(|takeover| &takeover.waiting).map(|waiter| waiter.conn);
        // The owner goes last, so that no outdated waiter follows it.
        for outdated in Vec::from_iter(waiters.chain(self.owner(key)).filter(|&other| is_outdated(other))) {
            self.release(now, key, outdated, effects);
            effects.extend((outdated != conn).then_some(DictAnswer::Kick { conn: outdated }));
        }
        self.reregister(tenant, client, conn, effects);
    }

    /// An owner registers again only over a new link. Its kick, if it had one, was lost with the old link.
    fn repeat_kick(&self, client: TenantKeyRef<'_>, owner: ConnRef, effects: &mut Vec<DictAnswer>) {
        if self.takeovers.contains_key(&client) {
            effects.push(DictAnswer::Kick { conn: owner });
        }
    }

    /// A node has become synced or unsynced. An unsynced node may still be alive.
    pub fn set_synced(&mut self, now: Instant, node: NodeIdx, is_synced: bool) {
        if is_synced { self.losses.mark_synced(now, node) } else { self.losses.mark_lost(now, node) }
    }

    /// Removes all connections of a dead node.
    pub fn remove_node(&mut self, now: Instant, node: NodeIdx, effects: &mut Vec<DictAnswer>) {
        self.losses.mark_lost(now, node);
        self.remove_where(now, |conn| conn.node == node, effects);
    }

    /// All owners and waiters.
    pub fn conns(&self) -> impl Iterator<Item = ConnRef> {
        let waiters = self.takeovers.values().flat_map(|takeover| &takeover.waiting);
        self.owners.iter().map(|owned| owned.conn).chain(waiters.map(|waiter| waiter.conn))
    }

    /// Removes connections that will never unregister.
    pub fn remove_where(&mut self, now: Instant, is_gone: impl Fn(ConnRef) -> bool, effects: &mut Vec<DictAnswer>) {
        for takeover in self.takeovers.values_mut() {
            takeover.waiting.retain(|waiter| !is_gone(waiter.conn));
        }
        let gone = self.owners.iter().filter(|owned| is_gone(owned.conn));
        let mut gone: Vec<_> = gone.map(|owned| (owned.key().to_key(), owned.conn)).collect();
        // Any order is correct, but it must be deterministic.
        gone.sort_unstable_by_key(|(_, conn)| *conn);
        for (key, conn) in gone {
            self.release(now, TenantKeyRef { tenant: key.tenant, name: &key.name }, conn, effects);
        }
    }

    /// Removes `conn` as owner or waiter. Does nothing if it is neither, because it was replaced at its deadline.
    pub fn unregister(
        &mut self,
        now: Instant,
        tenant: TenantIdx,
        client: &ClientInfo,
        conn: ConnRef,
        effects: &mut Vec<DictAnswer>,
    ) {
        self.release(now, TenantKeyRef { tenant, name: &client.client_id }, conn, effects);
        if !self.per_user_keys.is_empty() {
            self.release(now, TenantKeyRef { tenant, name: &client.id_of_user() }, conn, effects);
        }
    }

    fn release(&mut self, now: Instant, client: TenantKeyRef<'_>, conn: ConnRef, effects: &mut Vec<DictAnswer>) {
        if self.owner(client) == Some(conn) {
            self.promote_waiter(now, client, effects);
        } else if let Some(takeover) = self.takeovers.get_mut(&client) {
            takeover.waiting.retain(|waiter| waiter.conn != conn);
        }
    }

    /// When [`OwnerTable::handle_timeout`] must be called next.
    #[inline]
    pub fn next_timeout(&self) -> Option<Instant> {
        earlier(self.deadlines.next(), self.losses.forgotten_at())
    }

    /// Replaces kicked owners that have not unregistered in time.
    pub fn handle_timeout(&mut self, now: Instant, effects: &mut Vec<DictAnswer>) {
        self.losses.forget(now);
        while let Some(key) = self.deadlines.pop_due(now) {
            let client = TenantKeyRef { tenant: key.tenant, name: &key.name };
            if self.takeovers.get(&client).is_some_and(|takeover| takeover.waiting.is_empty()) {
                // No waiter is left, so the owner stays.
                self.takeovers.remove(&client);
            } else {
                self.promote_waiter(now, client, effects);
            }
        }
    }

    /// Makes the oldest waiter the owner, and kicks it in turn if there are more waiters.
    fn promote_waiter(&mut self, now: Instant, client: TenantKeyRef<'_>, effects: &mut Vec<DictAnswer>) {
        if let Some(owner) = self.owners.get(&client) {
            self.losses.end(owner.conn);
        }
        let mut waiting = VecDeque::new();
        if let Some((key, takeover)) = self.takeovers.remove_entry(&client) {
            self.deadlines.clear(takeover.deadline, key);
            waiting = takeover.waiting;
        }
        let Some(next) = waiting.pop_front() else {
            self.owners.remove(&client);
            if !self.per_user_keys.is_empty() {
                self.per_user_keys.remove(&client.to_key());
            }
            return;
        };
        self.losses.begin(next.conn);
        effects.push(DictAnswer::Registered { conn: next.conn, req: next.req });
        self.owners.replace(Owned { client: next.client, tenant: client.tenant, conn: next.conn });
        if !waiting.is_empty() {
            self.begin_takeover(now, client, next.conn, waiting, effects);
        }
    }

    /// Kicks `owner` and sets its deadline.
    fn begin_takeover(
        &mut self,
        now: Instant,
        client: TenantKeyRef<'_>,
        owner: ConnRef,
        waiting: VecDeque<Waiter>,
        effects: &mut Vec<DictAnswer>,
    ) {
        let (key, deadline) = (client.to_key(), now + TAKEOVER_DEADLINE);
        self.deadlines.set(deadline, key.clone());
        self.takeovers.insert(key, Takeover { deadline, waiting });
        // The server must disconnect the existing client [MQTT-3.1.4-2] [MQTT5-3.1.4-3].
        effects.push(DictAnswer::Kick { conn: owner });
    }

    /// Checks the invariants.
    ///
    /// # Panics
    /// If one does not hold.
    pub fn validate(&self) {
        for (key, takeover) in &self.takeovers {
            let owner = self.owner(TenantKeyRef { tenant: key.tenant, name: &key.name });
            let owner = owner.unwrap_or_else(|| panic!("{key:?}: a contest for what nobody owns"));
            assert!(takeover.waiting.len() <= TAKEOVERS_WAITING_MAX, "{key:?}: too many wait");
            assert!(takeover.waiting.iter().all(|waiter| waiter.conn != owner), "{key:?}: waits for itself");
        }
    }
}

#[cfg(test)]
mod tests;
