//! The session dict: one owning connection for each client id.
//!
//! The owner of a client id is kept on the shard of the client's range. So a detach, the unregistration after it and
//! the next owner's attach arrive there in that order. [`registrations`] chooses the node.

mod registrations;

use super::context::Context;
use super::leases::SyncState;
use super::links::Peer;
use super::wire::Remote;
use bifro_core::client::{Client, ClientInfo, Transport, UNKNOWN_USER, Version, split_id};
use bifro_core::ids::{ConnRef, NodeIdx, ReqId, Slot, TenantIdx};
use bifro_core::ports::{Completion, Via};
use bifro_core::settings::SessionOwner;
use bifro_core::tenant::TenantCtx;
use bifro_core::time::Instant;
use bifro_range::dict::{DictEffect, OwnerTable};
use hashbrown::HashMap;
use registrations::Registration;
use std::sync::Arc;

/// Between the session dicts of two shards.
#[derive(Debug)]
pub enum DictMessage {
    /// Makes `conn` the owner. Without `req`, it was the owner on another node and needs no answer.
    Register { req: Option<ReqId>, conn: ConnRef, tenant: TenantIdx, client: Client },
    /// `conn` gives up the client id.
    Unregister { conn: ConnRef, tenant: TenantIdx, client: Client },
    /// `conn` is the owner now. Goes to its shard, or to the shard where the link from its shard arrives.
    Registered { conn: ConnRef, req: ReqId },
    /// `conn` must close. Travels like `Registered`.
    Kick { conn: ConnRef },
}

/// One shard's part of the session dict.
pub(crate) struct DictService {
    /// The client ids that this shard is responsible for.
    owners: OwnerTable,
    /// Where the connections of this shard are registered. Empty outside a cluster.
    registrations: HashMap<Slot, Registration>,
}

impl DictService {
    pub(crate) fn new() -> Self {
        Self { owners: OwnerTable::new(), registrations: HashMap::new() }
    }

    pub(crate) fn set_tenant(&mut self, tenant: &TenantCtx) {
        self.owners.share(tenant.idx, tenant.settings.session_owner == SessionOwner::ClientId);
    }

    pub(crate) fn handle(&mut self, cx: &mut Context, now: Instant, message: DictMessage) {
        let mut effects = Vec::new();
        match message {
            DictMessage::Register { req: Some(req), conn, tenant, client } => {
                self.owners.register(now, tenant, &client, conn, req, &mut effects);
            }
            DictMessage::Register { req: None, conn, tenant, client } => {
                self.owners.reregister(tenant, &client, conn, &mut effects);
            }
            DictMessage::Unregister { conn, tenant, client } => {
                self.owners.unregister(now, tenant, &client, conn, &mut effects);
            }
            DictMessage::Registered { conn, req } if conn.node == NodeIdx::HERE => {
                self.note_registered(conn.slot, req);
                cx.out.complete(Completion::Registered { req });
            }
            DictMessage::Kick { conn } if conn.node == NodeIdx::HERE => {
                self.note_kicked(conn.slot);
                cx.out.complete(Completion::Kick { conn });
            }
            DictMessage::Registered { conn, req } => {
                let answer = Remote::Registered { conn: conn.into(), req: req.0 };
                cx.out.send_remote(Via::From(conn.node, conn.shard), None, &answer);
            }
            DictMessage::Kick { conn } => {
                cx.out.send_remote(Via::From(conn.node, conn.shard), None, &Remote::Kick { conn: conn.into() });
            }
        }
        carry_out(cx, effects);
    }

    pub(crate) fn next_timeout(&self) -> Option<Instant> {
        self.owners.next_timeout()
    }

    pub(crate) fn handle_timeout(&mut self, cx: &mut Context, now: Instant) {
        let mut effects = Vec::new();
        self.owners.handle_timeout(now, &mut effects);
        carry_out(cx, effects);
    }

    /// A node has died or left, and its connections with it.
    pub(crate) fn remove_node(&mut self, cx: &mut Context, now: Instant, node: NodeIdx) {
        let mut effects = Vec::new();
        self.owners.remove_node(now, node, &mut effects);
        carry_out(cx, effects);
    }

    /// An expired lease does not matter here: the link is still up, so no registration was lost.
    pub(crate) fn set_sync_state(&mut self, now: Instant, node: NodeIdx, state: SyncState) {
        if state != SyncState::Expired {
            self.owners.set_synced(now, node, state == SyncState::Synced);
        }
    }

    #[cfg(any(test, feature = "simulation"))]
    pub(crate) fn validate(&self, cx: &Context) {
        self.owners.validate();
        self.registrations.values().for_each(|registration| registration.validate(cx));
    }

    #[cfg(test)]
    pub(crate) fn is_empty(&self) -> bool {
        self.owners.is_empty()
    }
}

/// Passes a message from another node to the shard that it is for. Returns false if it is invalid.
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

fn carry_out(cx: &mut Context, effects: Vec<DictEffect>) {
    for effect in effects {
        let (ConnRef { node, shard, .. }, message) = match effect {
            DictEffect::Registered { conn, req } => (conn, DictMessage::Registered { conn, req }),
            DictEffect::Kick { conn } => (conn, DictMessage::Kick { conn }),
        };
        // The answer takes the link of the request. This node may have no link of its own to that node yet.
        let to = if node == NodeIdx::HERE { shard } else { cx.links.arrives_at(Peer { node, shard }) };
        cx.out.send(to, message);
    }
}

/// Returns false if the connection's shard does not exist.
fn send_to_conn(cx: &mut Context, conn: ConnRef, message: DictMessage) -> bool {
    let exists = conn.shard.0 < cx.layout.shards;
    if exists {
        cx.out.send(conn.shard, message);
    }
    exists
}

/// Sends to the shard of this node that keeps the owner of the client's id.
fn send_to_table(cx: &mut Context, tenant: TenantIdx, client: Client, message: impl FnOnce(Client) -> DictMessage) {
    if let Some(tenant) = cx.tenants.get(tenant) {
        cx.out.send_to_range(cx.layout.range_of(tenant, &client.client_id), message(client));
    }
}

/// A client of another node. Only its names matter here.
fn remote_client(cx: &Context, tenant: TenantIdx, id: &str) -> Client {
    let (client_id, user) = split_id(id).unwrap_or((id, UNKNOWN_USER));
    Arc::new(ClientInfo {
        tenant: cx.tenants.get(tenant).map_or_else(|| "".into(), |tenant| tenant.name.clone()),
        user: user.into(),
        client_id: client_id.into(),
        version: Version::V5,
        transport: Transport::Tcp,
        peer: None,
        rules: [].into(),
        expires_at: None,
    })
}
