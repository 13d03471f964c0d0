//! Registers the connections of this shard at the nodes that are responsible for their client ids.
//!
//! The responsible node can change when nodes join or leave. Each shard then registers its connections at the new node.
//! After a network split, or while nodes disagree about membership, two connections can have the same id. Both
//! register at the responsible node, which kicks one of them.

use super::{Claimant, DictRequest, DictService};
use crate::context::Context;
use crate::links::Peer;
use crate::wire::Remote;
use bifro_core::client::Client;
use bifro_core::ids::{ConnRef, NodeIdx, ReqId, Slot, TenantIdx};
use bifro_core::ports::Via;
use bifro_core::time::Instant;
use bifro_core::timing::REGISTRATIONS_MOVED_AFTER;

/// A connection of this shard that owns its client id or has requested it.
#[derive(Debug)]
pub(super) struct Registration {
    client: Client,
    tenant: TenantIdx,
    /// The node at which the connection is registered.
    node: NodeIdx,
    /// Another connection takes the client id. This one is closing and never registers again.
    is_kicked: bool,
    /// The request, until it is answered.
    req: Option<ReqId>,
}

impl Registration {
    /// Sends the registration. Does nothing while the link is down, because the sync over the next link sends it.
    fn send(&self, cx: &mut Context, slot: Slot) {
        if self.is_kicked {
            return;
        }
        let Self { tenant, node, req, .. } = *self;
        let (conn, client) = (cx.layout.conn(slot), Claimant(self.client.clone()));
        send_to(cx, node, tenant, DictRequest::Register { req, conn, tenant, client });
    }

    pub(super) fn validate(&self, cx: &Context) {
        assert_eq!(self.node, responsible(cx, &self.client), "a client id is registered at the responsible node");
    }
}

impl DictService {
    pub(crate) fn register(&mut self, cx: &mut Context, req: ReqId, conn: ConnRef, client: &Client, tenant: TenantIdx) {
        let (client, req) = (client.clone(), Some(req));
        if !cx.links.is_clustered() {
            return DictRequest::Register { req, conn, tenant, client: Claimant(client) }.send(cx);
        }
        let registration = Registration { node: responsible(cx, &client), client, tenant, is_kicked: false, req };
        registration.send(cx, conn.slot);
        self.registrations.insert(conn.slot, registration);
    }

    pub(crate) fn unregister(&mut self, cx: &mut Context, conn: ConnRef, client: &Client, tenant: TenantIdx) {
        let node = self.registrations.remove(&conn.slot).map_or(NodeIdx::HERE, |registration| registration.node);
        unregister_at(cx, node, conn, client, tenant);
    }

    /// Marks the request as answered. If the registration moves later, it is sent as that of an existing owner.
    pub(super) fn mark_registered(&mut self, conn: Slot, req: ReqId) {
        if let Some(registration) = self.registrations.get_mut(&conn) {
            registration.req.take_if(|open| *open == req);
        }
    }

    pub(crate) fn client(&self, conn: Slot) -> Option<&Client> {
        self.registrations.get(&conn).map(|registration| &registration.client)
    }

    pub(super) fn mark_kicked(&mut self, conn: Slot) {
        if let Some(registration) = self.registrations.get_mut(&conn) {
            registration.is_kicked = true;
        }
    }

    /// The connections of this shard that a node is responsible for.
    pub(crate) fn registered_at(&self, node: NodeIdx) -> Vec<Slot> {
        self.conns_where(|registration| registration.node == node)
    }

    /// Sends a registration again, if the node is still responsible for it.
    pub(crate) fn resend(&self, cx: &mut Context, node: NodeIdx, conn: Slot) {
        if let Some(registration) = self.registrations.get(&conn).filter(|registration| registration.node == node) {
            registration.send(cx, conn);
        }
    }

    /// Tells a node that all registrations have been sent again.
    pub(crate) fn finish_sync(&self, cx: &mut Context, node: NodeIdx) {
        let kicked = self.conns_where(|registration| registration.node == node && registration.is_kicked);
        let kicked = kicked.into_iter().map(|slot| cx.layout.conn(slot)).collect();
        let peer = Peer { node: NodeIdx::HERE, shard: cx.layout.shard };
        cx.send_remote(Via::To(node), None, &Remote::DictRequest(DictRequest::Synced { peer, kicked }));
    }

    /// Moves registrations to the nodes that are responsible after a membership change.
    pub(crate) fn nodes_changed(&mut self, cx: &mut Context, now: Instant) {
        self.incomplete_until = now + REGISTRATIONS_MOVED_AFTER;
        for slot in self.conns_where(|registration| registration.node != responsible(cx, &registration.client)) {
            let registration = self.registrations.get_mut(&slot).expect("it was just listed");
            unregister_at(cx, registration.node, cx.layout.conn(slot), &registration.client, registration.tenant);
            registration.node = responsible(cx, &registration.client);
            registration.send(cx, slot);
        }
    }

    fn conns_where(&self, is_wanted: impl Fn(&Registration) -> bool) -> Vec<Slot> {
        let wanted = self.registrations.iter().filter(|(_, registration)| is_wanted(registration));
        let mut conns: Vec<_> = wanted.map(|(&slot, _)| slot).collect();
        conns.sort_unstable();
        conns
    }
}

fn unregister_at(cx: &mut Context, node: NodeIdx, conn: ConnRef, client: &Client, tenant: TenantIdx) {
    send_to(cx, node, tenant, DictRequest::Unregister { conn, tenant, client: Claimant(client.clone()) });
}

fn send_to(cx: &mut Context, node: NodeIdx, tenant: TenantIdx, request: DictRequest) {
    if node == NodeIdx::HERE {
        request.send(cx);
    } else if cx.links.is_up(node) {
        cx.send_remote(Via::To(node), Some(tenant), &Remote::DictRequest(request));
    }
}

fn responsible(cx: &Context, client: &Client) -> NodeIdx {
    cx.links.nodes().responsible(&[client.tenant.as_bytes(), client.client_id.as_bytes()])
}
