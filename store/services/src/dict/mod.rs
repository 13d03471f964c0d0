//! The session dict, which ensures that only one connection uses a client id at a time.
//!
//! A new connection registers its client id. If another connection owns the id, the dict kicks that connection and
//! confirms the registration once it has closed or timed out. [`OwnerTable`] makes these decisions. This module carries
//! its requests and answers between shards and nodes.
//!
//! Each client id is managed by one node, which [`registrations`] chooses. On that node, it is managed by the shard
//! that hosts the client's inbox range. Messages between two shards keep their order, so that shard sees the old
//! owner's detach, then its unregistration, and only then the new owner's attach.

mod registrations;

use super::context::Context;
use super::leases::SyncState;
use super::links::Peer;
use super::wire::Remote;
use bifro_core::admin::{ConnectionPlace, SessionKey};
use bifro_core::client::{Client, split_id};
use bifro_core::ids::{ConnRef, NodeIdx, ReqId, Slot, TenantIdx};
use bifro_core::ports::{Completion, Via};
use bifro_core::settings::SessionOwner;
use bifro_core::tenant::TenantCtx;
use bifro_core::time::Instant;
use bifro_core::timing::{CLIENT_IDS_SYNCED_AFTER, STALE_INPUT_READ_WITHIN};
use bifro_range::dict::{DictEffect, OwnerTable};
use bifro_range::named_client;
use hashbrown::{HashMap, HashSet};
use litemap::LiteMap;
use registrations::Registration;
use std::collections::BTreeSet;
use std::sync::Arc;

/// A message between the session dicts of two shards.
#[derive(Clone, Debug)]
pub enum DictMessage {
    /// Requests ownership of the client id for `conn`. Answered by `Registered`.
    ///
    /// `req` is `None` if `conn` already owns the id and only repeats its registration, for example because the
    /// responsible node has changed. Such a request is not confirmed.
    Register { req: Option<ReqId>, conn: ConnRef, tenant: TenantIdx, client: Client },
    /// Releases the client id that `conn` owns or waits for.
    Unregister { conn: ConnRef, tenant: TenantIdx, client: Client },
    /// Confirms that `conn` owns its client id.
    ///
    /// Sent to the shard of `conn`. If `conn` is on another node, it is sent to the local shard that holds the link
    /// from there, which forwards it.
    Registered { conn: ConnRef, req: ReqId },
    /// Requests that `conn` close, because another connection takes over its client id. Routed like `Registered`.
    Kick { conn: ConnRef },
    /// A link from `peer` has come up or gone down. The shard where it arrives broadcasts this before it
    /// forwards a request from the link, so every request can be answered.
    Link { peer: Peer, is_up: bool },
    /// The peer has repeated all its registrations over that link, except those of its `kicked` connections.
    Synced { peer: Peer, kicked: Arc<[ConnRef]> },
}

/// A link from a peer. Unregistrations may have been lost before it came up.
struct Link {
    /// The peer's connections from that time, until they register again.
    doubted: HashSet<ConnRef>,
}

/// The time after a pause of this node. Other nodes may have granted its client ids meanwhile, so what they register
/// again is newer than what this shard has known, or reads from an old link.
struct Return {
    since: Instant,
    new_links: BTreeSet<Peer>,
    /// The connections that have surely registered since.
    current: HashSet<ConnRef>,
}

impl Return {
    fn until(&self) -> Instant {
        self.since + CLIENT_IDS_SYNCED_AFTER
    }

    /// An old link that has outlived the pause is as good as a new one, once what waited in it is read.
    fn is_current(&self, now: Instant, conn: ConnRef) -> bool {
        conn.node == NodeIdx::HERE
            || self.new_links.contains(&Peer { node: conn.node, shard: conn.shard })
            || now >= self.since + STALE_INPUT_READ_WITHIN
    }
}

/// One shard's part of the session dict.
#[derive(Default)]
pub(crate) struct DictService {
    /// The owners of the client ids that this shard manages.
    owners: OwnerTable,
    /// The registration of each connection of this shard, kept so that it can be resent. Empty outside a cluster.
    registrations: HashMap<Slot, Registration>,
    /// The links from peers to any shard of this node.
    links: LiteMap<Peer, Link>,
    /// Until then, `owners` may lack registrations that a membership change has moved here.
    incomplete_until: Instant,
    returned: Option<Return>,
}

impl DictService {
    pub(crate) fn set_tenant(&mut self, tenant: &TenantCtx) {
        self.owners.share(tenant.idx, tenant.settings.session_owner == SessionOwner::ClientId);
    }

    /// The connections that own a client id. `None` if some may be missing.
    pub(crate) fn find(&self, cx: &Context, now: Instant, key: &SessionKey) -> Option<Vec<ConnectionPlace>> {
        let nodes = cx.links.nodes();
        let place = |ConnRef { node, shard, slot }| {
            let node = if node == NodeIdx::HERE { nodes.me } else { nodes.get(node)?.id };
            Some(ConnectionPlace { node, shard, slot })
        };
        let owners = self.owners.owners_of(key.tenant.idx, &key.client_id);
        (self.incomplete_until <= now).then(|| owners.into_iter().filter_map(place).collect())
    }

    pub(crate) fn handle(&mut self, cx: &mut Context, now: Instant, message: DictMessage) {
        let mut effects = Vec::new();
        match message {
            DictMessage::Register { req: Some(req), conn, tenant, client } => {
                self.confirm(conn);
                self.owners.register(now, tenant, &client, conn, req, &mut effects);
                self.note_current(now, conn);
            }
            DictMessage::Register { req: None, conn, tenant, client } => {
                self.confirm(conn);
                match self
                    .returned
                    .as_ref()
                    .filter(|it| it.new_links.contains(&Peer { node: conn.node, shard: conn.shard }))
                {
                    Some(it) => self.owners.supersede(
                        now,
                        tenant,
                        &client,
                        conn,
                        |other| !it.current.contains(&other),
                        &mut effects,
                    ),
                    None => self.owners.reregister(tenant, &client, conn, &mut effects),
                }
                self.note_current(now, conn);
            }
            DictMessage::Unregister { conn, tenant, client } => {
                self.owners.unregister(now, tenant, &client, conn, &mut effects);
            }
            DictMessage::Registered { conn, req } if conn.node == NodeIdx::HERE => {
                self.mark_registered(conn.slot, req);
                cx.out.complete(Completion::Registered { req });
            }
            DictMessage::Kick { conn } if conn.node == NodeIdx::HERE => {
                self.mark_kicked(conn.slot);
                cx.out.complete(Completion::Kick { conn });
            }
            DictMessage::Registered { conn, req } => {
                let answer = Remote::Registered { conn: conn.into(), req: req.0 };
                cx.send_remote(Via::From(conn.node, conn.shard), None, &answer);
            }
            DictMessage::Kick { conn } => {
                cx.send_remote(Via::From(conn.node, conn.shard), None, &Remote::Kick { conn: conn.into() });
            }
            DictMessage::Link { peer, is_up: true } => {
                let doubted = self.owners.conns().filter(|conn| (conn.node, conn.shard) == (peer.node, peer.shard));
                self.links.insert(peer, Link { doubted: doubted.collect() });
                self.returned.iter_mut().for_each(|it| _ = it.new_links.insert(peer));
            }
            DictMessage::Link { peer, is_up: false } => {
                if self.links.remove(&peer).is_some() {
                    self.release_if_gone(cx, now, peer.node);
                }
            }
            DictMessage::Synced { peer, kicked } => {
                kicked.iter().for_each(|&conn| self.confirm(conn));
                // The peer has not registered these again.
                if let Some(gone) = self.links.get_mut(&peer).map(|link| std::mem::take(&mut link.doubted)) {
                    self.owners.remove_where(now, |conn| gone.contains(&conn), &mut effects);
                }
            }
        }
        self.send_effects(cx, effects);
    }

    pub(crate) fn handle_pause(&mut self, now: Instant) {
        self.returned = Some(Return { since: now, new_links: BTreeSet::new(), current: HashSet::new() });
    }

    fn note_current(&mut self, now: Instant, conn: ConnRef) {
        if let Some(it) = self.returned.as_mut().filter(|it| it.is_current(now, conn)) {
            it.current.insert(conn);
        }
    }

    fn confirm(&mut self, conn: ConnRef) {
        if let Some(link) = self.links.get_mut(&Peer { node: conn.node, shard: conn.shard }) {
            link.doubted.remove(&conn);
        }
    }

    fn send_effects(&self, cx: &mut Context, effects: Vec<DictEffect>) {
        for effect in effects {
            let (conn, message) = match effect {
                DictEffect::Registered { conn, req } => (conn, DictMessage::Registered { conn, req }),
                DictEffect::Kick { conn } => (conn, DictMessage::Kick { conn }),
            };
            if conn.node == NodeIdx::HERE {
                cx.out.send(conn.shard, message);
                continue;
            }
            // Reply over the peer's link, because this node may not have an outgoing one yet. If there is none,
            // the peer registers again over the next.
            let peer = Peer { node: conn.node, shard: conn.shard };
            if self.links.contains_key(&peer) {
                cx.out.send(cx.links.arrives_at(peer), message);
            }
        }
    }

    pub(crate) fn next_timeout(&self) -> Option<Instant> {
        bifro_core::time::earlier(self.owners.next_timeout(), self.returned.as_ref().map(Return::until))
    }

    pub(crate) fn handle_timeout(&mut self, cx: &mut Context, now: Instant) {
        let mut effects = Vec::new();
        self.returned.take_if(|it| it.until() <= now);
        self.owners.handle_timeout(now, &mut effects);
        self.send_effects(cx, effects);
    }

    /// A node has died or left, and its links to this shard have ended.
    pub(crate) fn remove_node(&mut self, cx: &mut Context, now: Instant, node: NodeIdx) {
        let was_here = |peer: &Peer| peer.node == node && cx.links.arrives_at(*peer) == cx.layout.shard;
        for peer in Vec::from_iter(self.links.keys().copied().filter(was_here)) {
            announce_link(cx, peer, false);
        }
        self.release_if_gone(cx, now, node);
    }

    /// Releases the client ids of a dead node's connections, once no shard has a link from it. If this shard learns
    /// late of the death, the node may be back, and have registered them again over a new link to another shard.
    fn release_if_gone(&mut self, cx: &mut Context, now: Instant, node: NodeIdx) {
        if cx.links.nodes().get(node).is_some() || self.links.keys().any(|peer| peer.node == node) {
            return;
        }
        let mut effects = Vec::new();
        self.owners.remove_node(now, node, &mut effects);
        self.send_effects(cx, effects);
    }

    /// Records whether `node` is synced. An expired lease is ignored: the link is still up, so no registration was
    /// lost.
    pub(crate) fn set_sync_state(&mut self, now: Instant, node: NodeIdx, state: SyncState) {
        if state != SyncState::Expired {
            self.owners.set_synced(now, node, state.has_lease());
        }
    }

    pub(crate) fn validate(&self, cx: &Context) {
        self.owners.validate();
        self.registrations.values().for_each(|registration| registration.validate(cx));
    }

    #[cfg(test)]
    pub(crate) fn is_empty(&self) -> bool {
        self.owners.is_empty()
    }
}

/// Forwards a message from another node to the local shard that handles it. Returns false if the message is invalid.
pub(crate) fn receive_remote(cx: &mut Context, via: Via, tenant: Option<TenantIdx>, message: Remote) -> bool {
    match (via, tenant, message) {
        (Via::From(node, _), Some(tenant), Remote::Register { req, conn, client_id }) => {
            let (req, conn, client) = (req.map(ReqId), conn.of(node), remote_client(cx, tenant, &client_id));
            send_to_table(cx, tenant, client, |client| DictMessage::Register { req, conn, tenant, client });
            true
        }
        (Via::From(node, _), Some(tenant), Remote::Unregister { conn, client_id }) => {
            let (conn, client) = (conn.of(node), remote_client(cx, tenant, &client_id));
            send_to_table(cx, tenant, client, |client| DictMessage::Unregister { conn, tenant, client });
            true
        }
        (Via::From(node, shard), None, Remote::ClientIdsSynced { kicked }) => {
            let kicked = kicked.into_iter().map(|conn| conn.of(node)).collect();
            cx.out.broadcast(DictMessage::Synced { peer: Peer { node, shard }, kicked });
            true
        }
        (Via::To(_), None, Remote::Registered { conn, req }) => {
            let conn = conn.of(NodeIdx::HERE);
            send_to_conn(cx, conn, DictMessage::Registered { conn, req: ReqId(req) })
        }
        (Via::To(_), None, Remote::Kick { conn }) => {
            let conn = conn.of(NodeIdx::HERE);
            send_to_conn(cx, conn, DictMessage::Kick { conn })
        }
        _ => false,
    }
}

/// Tells all shards that this one has got or lost the link from `peer`.
pub(crate) fn announce_link(cx: &mut Context, peer: Peer, is_up: bool) {
    cx.out.broadcast(DictMessage::Link { peer, is_up });
}

/// Sends `message` to the shard of `conn`. Returns false if that shard does not exist.
fn send_to_conn(cx: &mut Context, conn: ConnRef, message: DictMessage) -> bool {
    let exists = conn.shard.0 < cx.layout.shards;
    if exists {
        cx.out.send(conn.shard, message);
    }
    exists
}

/// Sends a message to the local shard that manages the client's id.
fn send_to_table(cx: &mut Context, tenant: TenantIdx, client: Client, message: impl FnOnce(Client) -> DictMessage) {
    if let Some(tenant) = cx.tenants.get(tenant) {
        cx.out.send_to_range(cx.layout.range_of(tenant, &client.client_id), message(client));
    }
}

/// Builds the [`Client`] for a connection on another node. The dict reads only the tenant, user and client id.
fn remote_client(cx: &Context, tenant: TenantIdx, id: &str) -> Client {
    let (client_id, user) = split_id(id).unwrap_or((id, ""));
    named_client(cx.tenants.get(tenant).map_or_else(|| "".into(), |tenant| tenant.name.clone()), user, client_id)
}
