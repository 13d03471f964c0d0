//! Executes a request on the table of its range, with what the table cannot know: the tenants, the cluster and the
//! disk.

use super::ahead::may_go_ahead;
use crate::context::Context;
use crate::mutation::Mutation;
use bifro_core::client::Client;
use bifro_core::ids::{ConnRef, NodeIdx, TenantIdx};
use bifro_core::ports::{AttachTerms, ConnectionId, InboxAnswer, InboxRequest, PortError};
use bifro_core::time::Instant;
use bifro_range::ReplyTo;
use bifro_range::inbox::{Applicant, Arrival, InboxEffect, InboxTable};

pub(super) fn execute(
    table: &mut InboxTable,
    cx: &Context,
    now: Instant,
    to: ReplyTo,
    request: InboxRequest,
    effects: &mut Vec<InboxEffect>,
) {
    match request {
        InboxRequest::Attach { conn, tenant, client, terms } => {
            Connect { to, tenant, client, attach: Some((conn, terms)) }.apply(table, cx, now, effects);
        }
        InboxRequest::Discard { tenant, client } => {
            Connect { to, tenant, client, attach: None }.apply(table, cx, now, effects);
        }
        InboxRequest::Reattach { conn, owner, in_hand } => {
            table.reattach(now, (conn, to.announcement), owner, &in_hand, effects);
        }
        InboxRequest::Detach { owner, client, state } if cx.is_stopping => {
            table.detach(now, to, owner, &client, *state, effects);
        }
        InboxRequest::Detach { owner, client, state } => {
            let will_qos_max = may_go_ahead(cx, now, table.range()).then(|| cx.repeatable_will_qos());
            table.detach_lazily(now, to, owner, &client, *state, will_qos_max, effects);
        }
        InboxRequest::Subscribe { .. } if cx.is_short_of_space() => {
            effects.push(InboxEffect::Answer(to, InboxAnswer::Subscribed(Err(PortError::QuotaExceeded))));
        }
        InboxRequest::Subscribe { owner, filter, options, wants_retained } => {
            table.subscribe(to, owner, &filter, options, wants_retained, effects);
        }
        InboxRequest::Unsubscribe { owner, filter } => table.unsubscribe(to, owner, &filter, effects),
        InboxRequest::Commit { owner, done } => {
            // The process may have stood still between reading the clock and pushing. This turn is a later one.
            if !may_go_ahead(cx, now, table.range()) {
                table.give_up_waiting(owner.inbox, effects);
            }
            let spared = table.commit(now, &cx.ack_wait, owner, &done, effects);
            cx.metrics.inbox_writes_spared.add(spared as u64);
        }
        InboxRequest::HandBack { owner, seqs } => {
            table.hand_back(now, owner, &seqs, effects);
            effects.push(InboxEffect::Answer(to, InboxAnswer::Done(Ok(()))));
        }
        InboxRequest::CommitRetained { owner } => table.commit_retained(now, owner),
        InboxRequest::FindBacklog { owner } => table.find_backlog(owner, effects),
        InboxRequest::Receive(origin) => table.receive(to, origin, effects),
        InboxRequest::Release(origin) => table.release(to, origin, effects),
        InboxRequest::Hold { owner, seq } => table.hold(to, owner, seq, effects),
        InboxRequest::Forget { origin, in_doubt } => table.forget(now, to, origin, in_doubt, effects),
        InboxRequest::ForgetOrigins(origins) => table.forget_origins(now, to, &origins, effects),
        InboxRequest::Inquire(origin) => table.inquire(now, to, origin, effects),
        InboxRequest::Give { origin, nonce } => table.note_given(now, to, origin, nonce, effects),
    }
}

/// A request to attach, or to discard if it has no connection.
struct Connect {
    to: ReplyTo,
    tenant: TenantIdx,
    client: Client,
    attach: Option<(ConnRef, AttachTerms)>,
}

impl Connect {
    fn apply(self, table: &mut InboxTable, cx: &Context, now: Instant, effects: &mut Vec<InboxEffect>) {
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
            (Some(_), None) => {
                effects.push(InboxEffect::Answer(to, InboxAnswer::Attached(Err(PortError::Unavailable))))
            }
            (Some((conn, terms)), Some(tenant)) => {
                let is_reported = cx.policy.as_ref().is_some_and(|policy| (policy.wants_presence)(&tenant.name));
                table.attach(now, to, Applicant { conn, id, is_reported }, &client, tenant, terms, effects);
            }
        }
    }
}
