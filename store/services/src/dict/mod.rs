//! The session dict, which ensures that only one connection uses a client id at a time.
//!
//! A new connection registers its client id. If another connection owns the id, the dict kicks that connection and
//! confirms the registration once it has closed or timed out. [`OwnerTable`] makes these decisions. This module carries
//! its requests and answers between shards and nodes.
//!
//! Each client id is managed by one node, which [`registrations`] chooses. On that node, it is managed by the shard
//! that hosts the client's inbox range. That node need not lead the range. The old owner unregisters only after its
//! detach is answered. So the new owner attaches after that, unless the takeover times out.

mod registrations;

use super::context::Context;
use super::leases::SyncState;
use super::links::Peer;
use super::wire::Remote;
use crate::small::SmallSet;
use bifro_core::admin::{ConnectionPlace, SessionKey};
use bifro_core::client::{Client, split_id};
use bifro_core::ids::{ConnRef, NodeIdx, ReqId, Slot, TenantIdx};
use bifro_core::ports::{Completion, DictAnswer, Via};
use bifro_core::settings::SessionOwner;
use bifro_core::tenant::TenantCtx;
use bifro_core::time::Instant;
use bifro_core::timing::{CLIENT_IDS_SYNCED_AFTER, STALE_INPUT_READ_WITHIN};
use bifro_core::wire;
use bifro_core::wire::{Sink, Source, Wire};
use bifro_range::dict::OwnerTable;
use bifro_range::named_client;
use hashbrown::{HashMap, HashSet};
use litemap::LiteMap;
use registrations::Registration;
use std::sync::Arc;

wire!(
    /// A request to the shard that manages a client id, on this node or on another one.
    #[derive(Clone, Debug)]
    pub enum DictRequest {
        /// Requests ownership of the client id for `conn`. Answered by [`DictAnswer::Registered`].
        ///
        /// `req` is `None` if `conn` already owns the id and only repeats its registration, for example because the
        /// responsible node has changed. Such a request is not confirmed.
        Register { req: Option<ReqId>, conn: ConnRef, tenant: TenantIdx, client: Claimant },
        /// Releases the client id that `conn` owns or waits for.
        Unregister { conn: ConnRef, tenant: TenantIdx, client: Claimant },
        /// For all shards: the peer has repeated all its registrations over its link, except those of its `kicked`
        /// connections.
        Synced { peer: Peer, kicked: Arc<[ConnRef]> },
    }
);

impl DictRequest {
    /// Sends it to the shards of this node that it is for.
    pub(crate) fn send(self, cx: &mut Context) {
        match &self {
            Self::Register { tenant, client, .. } | Self::Unregister { tenant, client, .. } => {
                if let Some(tenant) = cx.tenants.get(*tenant) {
                    cx.out.send_to_range(cx.layout.range_of(tenant, &client.0.client_id), DictMessage::Request(self));
                }
            }
            Self::Synced { .. } => cx.out.broadcast(DictMessage::Request(self)),
        }
    }
}

/// A client, of which the dict reads only the tenant, the user and the client id. So nothing else travels.
#[derive(Clone, Debug)]
pub struct Claimant(pub(crate) Client);

impl Wire for Claimant {
    fn put(&self, out: &mut impl Sink) {
        self.0.id_of_user().put(out);
    }

    fn take(from: &mut impl Source) -> Option<Self> {
        let tenant = from.tenant_name().map_or_else(|| "".into(), Clone::clone);
        let id = str::from_utf8(from.byte_list()?).ok()?;
        let (client_id, user) = split_id(id).unwrap_or((id, ""));
        Some(Self(named_client(tenant, user, client_id)))
    }
}

/// A message between the session dicts of two shards.
#[derive(Clone, Debug)]
pub enum DictMessage {
    Request(DictRequest),
    /// Goes to the shard of its connection. If that is on another node, it goes to the shard here where the link from
    /// there arrives, which forwards it.
    Answer(DictAnswer),
    /// A link from `peer` has come up or gone down. The shard where it arrives broadcasts this before it
    /// forwards a request from the link, so every request can be answered.
    Link {
        peer: Peer,
        is_up: bool,
    },
}

/// The time after a pause of this node. Other nodes may have granted its client ids meanwhile, so what they register
/// again is newer than what this shard has known, or reads from an old link.
struct Return {
    since: Instant,
    new_links: SmallSet<Peer>,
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
    /// The links from peers to any shard of this node. Unregistrations may have been lost before a link came up. So
    /// the peer's connections from that time are doubted, until they register again.
    links: LiteMap<Peer, HashSet<ConnRef>>,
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
        match message {
            DictMessage::Request(request) => self.execute(cx, now, request),
            DictMessage::Answer(answer) => self.deliver(cx, answer),
            DictMessage::Link { peer, is_up: true } => {
                let doubted = self.owners.conns().filter(|conn| (conn.node, conn.shard) == (peer.node, peer.shard));
                self.links.insert(peer, doubted.collect());
                if let Some(returned) = &mut self.returned {
                    returned.new_links.insert(peer);
                }
            }
            DictMessage::Link { peer, is_up: false } => {
                if self.links.remove(&peer).is_some() {
                    self.release_if_gone(cx, now, peer.node);
                }
            }
        }
    }

    fn execute(&mut self, cx: &mut Context, now: Instant, request: DictRequest) {
        let mut answers = Vec::new();
        match request {
            DictRequest::Register { req, conn, tenant, client: Claimant(client) } => {
                self.confirm(conn);
                let peer = Peer { node: conn.node, shard: conn.shard };
                match (req, &self.returned) {
                    (Some(req), _) => self.owners.register(now, tenant, &client, conn, req, &mut answers),
                    (None, Some(returned)) if returned.new_links.contains(&peer) => {
                        let is_outdated = |other| !returned.current.contains(&other);
                        self.owners.supersede(now, tenant, &client, conn, is_outdated, &mut answers);
                    }
                    (None, _) => self.owners.reregister(tenant, &client, conn, &mut answers),
                }
                self.note_current(now, conn);
            }
            DictRequest::Unregister { conn, tenant, client: Claimant(client) } => {
                self.owners.unregister(now, tenant, &client, conn, &mut answers);
            }
            DictRequest::Synced { peer, kicked } => {
                kicked.iter().for_each(|&conn| self.confirm(conn));
                // The peer has not registered these again.
                if let Some(gone) = self.links.get_mut(&peer).map(std::mem::take) {
                    self.owners.remove_where(now, |conn| gone.contains(&conn), &mut answers);
                }
            }
        }
        self.send_answers(cx, answers);
    }

    /// Gives an answer to the driver, or forwards it to the node of its connection.
    fn deliver(&mut self, cx: &mut Context, answer: DictAnswer) {
        let ConnRef { node, shard, slot } = answer.conn();
        if node != NodeIdx::HERE {
            return cx.send_remote(Via::From(node, shard), None, &Remote::DictAnswer(answer));
        }
        match answer {
            DictAnswer::Registered { req, .. } => self.mark_registered(slot, req),
            DictAnswer::Kick { .. } => self.mark_kicked(slot),
        }
        cx.out.complete(Completion::Dict(answer));
    }

    pub(crate) fn handle_pause(&mut self, now: Instant) {
        self.returned = Some(Return { since: now, new_links: SmallSet::default(), current: HashSet::new() });
    }

    fn note_current(&mut self, now: Instant, conn: ConnRef) {
        if let Some(it) = self.returned.as_mut().filter(|it| it.is_current(now, conn)) {
            it.current.insert(conn);
        }
    }

    fn confirm(&mut self, conn: ConnRef) {
        if let Some(doubted) = self.links.get_mut(&Peer { node: conn.node, shard: conn.shard }) {
            doubted.remove(&conn);
        }
    }

    fn send_answers(&self, cx: &mut Context, answers: Vec<DictAnswer>) {
        for answer in answers {
            let (conn, message) = (answer.conn(), DictMessage::Answer(answer));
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
        let mut answers = Vec::new();
        self.returned.take_if(|it| it.until() <= now);
        self.owners.handle_timeout(now, &mut answers);
        self.send_answers(cx, answers);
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
        let mut answers = Vec::new();
        self.owners.remove_node(now, node, &mut answers);
        self.send_answers(cx, answers);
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

/// Passes another node's answer to the shard of its connection. Returns false if that shard does not exist.
pub(crate) fn receive_answer(cx: &mut Context, answer: DictAnswer) -> bool {
    let shard = answer.conn().shard;
    let exists = shard.0 < cx.layout.shards;
    if exists {
        cx.out.send(shard, DictMessage::Answer(answer));
    }
    exists
}

/// Tells all shards that this one has got or lost the link from `peer`.
pub(crate) fn announce_link(cx: &mut Context, peer: Peer, is_up: bool) {
    cx.out.broadcast(DictMessage::Link { peer, is_up });
}
