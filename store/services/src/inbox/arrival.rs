//! What a range must know of the cluster before it gives a session to a connection.

use crate::context::Context;
use crate::mutation::Mutation;
use bifro_core::client::Client;
use bifro_core::ids::{ConnRef, NodeIdx, TenantIdx};
use bifro_core::ports::{AttachTerms, ConnectionId, PortError};
use bifro_core::time::Instant;
use bifro_range::ReplyTo;
use bifro_range::inbox::{Applicant, Arrival, InboxEffect, InboxTable};

/// A request to attach, or to discard if it has no connection.
pub(super) struct Connect {
    pub(super) to: ReplyTo,
    pub(super) tenant: TenantIdx,
    pub(super) client: Client,
    pub(super) attach: Option<(ConnRef, AttachTerms)>,
}

impl Connect {
    pub(super) fn apply(self, table: &mut InboxTable, cx: &Context, now: Instant, effects: &mut Vec<InboxEffect>) {
        let Self { to, tenant, client, attach } = self;
        let (tenant, nodes) = (cx.tenants.get(tenant).map(AsRef::as_ref), cx.links.nodes());
        let own = cx.policy.as_ref().map(|policy| policy.nonce);
        let id = attach.as_ref().and_then(|&(ConnRef { node, shard, slot }, _)| {
            let nonce = if node == NodeIdx::HERE { own? } else { nodes.get(node)?.nonce };
            Some(ConnectionId { nonce, shard, slot })
        });
        let runs = &|nonce| own == Some(nonce) || nodes.others.iter().any(|node| node.nonce == nonce);
        let is_clean = attach.as_ref().is_none_or(|(_, terms)| terms.clean_start);
        if let Some(tenant) = tenant.filter(|_| !cx.is_planted(Mutation::AttachBeforeWill))
            && !table.admit(now, tenant, &client, &Arrival { to, connection: id, is_clean, runs }, effects)
        {
            return;
        }
        match (attach, tenant) {
            (None, _) => table.discard(now, to, tenant, &client, effects),
            (Some(_), None) => effects.push(InboxEffect::Attached { to, result: Err(PortError::Unavailable) }),
            (Some((conn, terms)), Some(tenant)) => {
                let is_reported = cx.policy.as_ref().is_some_and(|policy| (policy.wants_presence)(&tenant.name));
                table.attach(now, to, Applicant { conn, id, is_reported }, &client, tenant, terms, effects);
            }
        }
    }
}
