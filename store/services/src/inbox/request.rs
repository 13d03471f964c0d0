//! The requests to an inbox range, with their execution and their wire format.
//!
//! Every request must be safe to repeat, because it is sent again when the leader changes.

use super::Caller;
use super::ahead::may_go_ahead;
use super::arrival::Connect;
use crate::context::Context;
use crate::wire::parts::{Exchange, Lookup, Options, Owner, Source, State, Terms};
use crate::wire::{Conn, is_filter};
use bifro_core::client::Client;
use bifro_core::ids::{ConnRef, InboxSeq, NodeIdx, RangeIdx, ReqId, TenantIdx};
use bifro_core::ports::{AttachTerms, DetachState, InHand, Origin, PortError, SubOptions};
use bifro_core::tenant::TenantCtx;
use bifro_core::time::Instant;
use bifro_range::inbox::{InboxEffect, InboxTable, OwnerRef};
use bifro_range::record::{decode_client, encode_client, encode_login};
use serde::{Deserialize, Serialize};
use std::sync::Arc;

/// A request to an inbox range. [`RangeServices`](crate::RangeServices) describes the operations.
#[derive(Clone, Debug)]
pub enum InboxRequest {
    /// Makes `conn` the owner of its client's session. Answered by `Attached`.
    Attach { req: ReqId, conn: ConnRef, tenant: TenantIdx, client: Client, terms: AttachTerms },
    /// Ends the client's session. Answered by `Detached`.
    Discard { req: ReqId, tenant: TenantIdx, client: Client },
    /// The owner continues under a new leader. `Push` confirms that, and `Lost` refuses it.
    Reattach { conn: ConnRef, owner: OwnerRef, in_hand: InHand },
    /// The owner has disconnected. Answered by `Detached`.
    Detach { req: ReqId, owner: OwnerRef, client: Client, state: Box<DetachState> },
    /// Adds a subscription. Answered by `Subscribed`.
    Subscribe { req: ReqId, owner: OwnerRef, filter: Box<str>, options: SubOptions, wants_retained: bool },
    /// Removes a subscription. Answered by `Unsubscribed`.
    Unsubscribe { req: ReqId, owner: OwnerRef, filter: Box<str> },
    /// A step of a QoS 2 exchange. Answered by `Done`, or by `Found` if it is an inquiry.
    Step { req: ReqId, step: ExchangeStep },
    /// Forgets the origins of a resumed session's publishes. Answered by `OriginsForgotten`.
    ForgetOrigins { token: u32, origins: Arc<[Origin]> },
    /// The client has acknowledged these messages. Not answered.
    Commit { owner: OwnerRef, done: Vec<InboxSeq> },
    /// The client may not read these messages. Answered by `Done`.
    HandBack { req: ReqId, owner: OwnerRef, seqs: Vec<InboxSeq> },
    /// The client has all its retained messages. Not answered.
    CommitRetained { owner: OwnerRef },
    /// The owner waits for the end of its backlog. Answered by `Backlog`, but not repeated for a new leader.
    FindBacklog { owner: OwnerRef },
}

/// A step of a QoS 2 exchange.
#[derive(Clone, Copy, Debug)]
pub enum ExchangeStep {
    /// All receivers have the publish.
    Receive(Origin),
    /// PUBREL has arrived.
    Release(Origin),
    /// The publisher's inbox knows the publish, or it has failed. True if a copy may still be in flight.
    Forget(Origin, bool),
    /// Asks which groups have the publish.
    Inquire(Origin),
    /// The process with this nonce is about to give the publish to a connection without an inbox.
    Give(Origin, u64),
    /// PUBREC has arrived.
    Hold(OwnerRef, InboxSeq),
}

/// The key that pairs an answer with its request.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum RequestKey {
    /// A request of the driver.
    Driver(ReqId),
    /// A request of a resumption, which asks every range with the same token.
    Resumption(u32, RangeIdx),
}

impl InboxRequest {
    /// The key of the expected answer. `None` if the request expects none.
    pub(crate) const fn key(&self, range: RangeIdx) -> Option<RequestKey> {
        match self {
            Self::Attach { req, .. }
            | Self::Discard { req, .. }
            | Self::Detach { req, .. }
            | Self::Subscribe { req, .. }
            | Self::Unsubscribe { req, .. }
            | Self::HandBack { req, .. }
            | Self::Step { req, .. } => Some(RequestKey::Driver(*req)),
            Self::ForgetOrigins { token, .. } => Some(RequestKey::Resumption(*token, range)),
            Self::Reattach { .. } | Self::Commit { .. } | Self::CommitRetained { .. } | Self::FindBacklog { .. } => {
                None
            }
        }
    }

    /// The tenant, if the range cannot find it from the session.
    pub(super) const fn tenant(&self) -> Option<TenantIdx> {
        match self {
            Self::Attach { tenant, .. } | Self::Discard { tenant, .. } => Some(*tenant),
            _ => None,
        }
    }

    /// The request's id, if a CONNECT waits for it.
    pub(super) const fn connect_req(&self) -> Option<ReqId> {
        match self {
            Self::Attach { req, .. } | Self::Discard { req, .. } => Some(*req),
            _ => None,
        }
    }

    /// The request's id, if it must not wait for a later leader. A leader refuses a stale [`ExchangeStep::Give`] by
    /// fences that are only in its memory, and only for a short time.
    pub(super) const fn perishable_req(&self) -> Option<ReqId> {
        match self {
            Self::Step { req, step: ExchangeStep::Give(..) } => Some(*req),
            _ => None,
        }
    }

    /// Whether it waits while its range is in transfer, because a second execution could have another result. The
    /// other requests go on, since open work needs them to finish.
    pub(super) const fn waits_for_transfer(&self) -> bool {
        !matches!(
            self,
            Self::Step { .. }
                | Self::ForgetOrigins { .. }
                | Self::Reattach { .. }
                | Self::Commit { .. }
                | Self::CommitRetained { .. }
                | Self::FindBacklog { .. }
        )
    }

    /// Executes the request.
    pub(super) fn apply(
        self,
        table: &mut InboxTable,
        cx: &Context,
        now: Instant,
        caller: Caller,
        effects: &mut Vec<InboxEffect>,
    ) {
        let to = |req| caller.reply_to(req);
        match self {
            Self::Attach { req, conn, tenant, client, terms } => {
                Connect { to: to(req), tenant, client, attach: Some((conn, terms)) }.apply(table, cx, now, effects);
            }
            Self::Discard { req, tenant, client } => {
                Connect { to: to(req), tenant, client, attach: None }.apply(table, cx, now, effects);
            }
            Self::HandBack { req, owner, seqs } => {
                table.hand_back(now, owner, &seqs, effects);
                effects.push(InboxEffect::Done { to: to(req), result: Ok(()) });
            }
            Self::Reattach { conn, owner, in_hand } => {
                table.reattach(now, (conn, caller.announcement), owner, &in_hand, effects);
            }
            Self::Detach { req, owner, client, state } if cx.is_stopping => {
                table.detach(now, to(req), owner, &client, *state, effects);
            }
            Self::Detach { req, owner, client, state } => {
                let will_qos_max = may_go_ahead(cx, now, table.range()).then(|| cx.repeatable_will_qos());
                table.detach_lazily(now, to(req), owner, &client, *state, will_qos_max, effects);
            }
            Self::Subscribe { req, .. } if cx.is_short_of_space() => {
                effects.push(InboxEffect::Subscribed { to: to(req), result: Err(PortError::QuotaExceeded) });
            }
            Self::Subscribe { req, owner, filter, options, wants_retained } => {
                table.subscribe_with(to(req), owner, &filter, options, wants_retained, effects);
            }
            Self::Unsubscribe { req, owner, filter } => table.unsubscribe(to(req), owner, &filter, effects),
            Self::Step { req, step } => match step {
                ExchangeStep::Receive(origin) => table.receive(to(req), origin, effects),
                ExchangeStep::Release(origin) => table.release(to(req), origin, effects),
                ExchangeStep::Forget(origin, in_doubt) => table.forget(now, to(req), origin, in_doubt, effects),
                ExchangeStep::Inquire(origin) => table.inquire(now, to(req), origin, effects),
                ExchangeStep::Give(origin, nonce) => table.note_given(now, to(req), origin, nonce, effects),
                ExchangeStep::Hold(owner, seq) => table.hold(to(req), owner, seq, effects),
            },
            Self::ForgetOrigins { token, origins } => {
                table.forget_origins(now, to(ReqId(token.into())), &origins, effects);
            }
            Self::CommitRetained { owner } => table.commit_retained(now, owner),
            Self::FindBacklog { owner } => table.find_backlog(owner, effects),
            Self::Commit { owner, done } => {
                // The process may have stood still between reading the clock and pushing. This turn is a later one.
                if !may_go_ahead(cx, now, table.range()) {
                    table.give_up_waiting(owner.inbox, effects);
                }
                let spared = table.commit(now, &cx.ack_wait, owner, &done, effects);
                cx.metrics.inbox_writes_spared.add(spared as u64);
            }
        }
    }

    pub(crate) fn to_wire(&self, now: Instant) -> WireRequest {
        let numbers = |seqs: &[InboxSeq]| seqs.iter().map(|seq| seq.0).collect();
        match self {
            Self::Attach { req, conn, tenant: _, client, terms } => WireRequest::Attach {
                req: req.0,
                conn: (*conn).into(),
                client: encode_login(client),
                terms: Terms::of(terms, now),
            },
            Self::Discard { req, tenant: _, client } => {
                WireRequest::Discard { req: req.0, client: encode_client(client) }
            }
            Self::Reattach { conn, owner, in_hand } => WireRequest::Reattach {
                conn: (*conn).into(),
                owner: (*owner).into(),
                seqs: numbers(&in_hand.seqs),
                next: in_hand.next.0,
            },
            Self::Detach { req, owner, client, state } if !state.lookups.is_empty() => WireRequest::DetachLooking {
                req: req.0,
                owner: (*owner).into(),
                client: encode_client(client),
                state: Box::new(State::of(state, now)),
                lookups: Lookup::of_all(&state.lookups),
            },
            Self::Detach { req, owner, client, state } => WireRequest::Detach {
                req: req.0,
                owner: (*owner).into(),
                client: encode_client(client),
                state: State::of(state, now),
            },
            Self::Subscribe { req, owner, filter, options, wants_retained } => {
                let (req, owner, filter, options) = (req.0, (*owner).into(), filter.to_string(), (*options).into());
                if *wants_retained {
                    WireRequest::SubscribeRetained { req, owner, filter, options }
                } else {
                    WireRequest::Subscribe { req, owner, filter, options }
                }
            }
            Self::CommitRetained { owner } => WireRequest::CommitRetained { owner: (*owner).into() },
            Self::FindBacklog { owner } => WireRequest::FindBacklog { owner: (*owner).into() },
            Self::Unsubscribe { req, owner, filter } => {
                WireRequest::Unsubscribe { req: req.0, owner: (*owner).into(), filter: filter.to_string() }
            }
            Self::Step { req, step } => WireRequest::Step { req: req.0, step: (*step).into() },
            Self::ForgetOrigins { token, origins } => WireRequest::ForgetOrigins {
                token: *token,
                origins: origins.iter().map(|&origin| origin.into()).collect(),
            },
            Self::Commit { owner, done } => WireRequest::Commit { owner: (*owner).into(), done: numbers(done) },
            Self::HandBack { req, owner, seqs } => {
                WireRequest::HandBack { req: req.0, owner: (*owner).into(), seqs: numbers(seqs) }
            }
        }
    }
}

/// The wire form of an [`InboxRequest`]. The variant order is part of the format: add new variants at the end.
///
/// The box of `DetachLooking` keeps the size of the others.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum WireRequest {
    Attach {
        req: u64,
        conn: Conn,
        #[serde(with = "serde_bytes")]
        client: Vec<u8>,
        terms: Terms,
    },
    Discard {
        req: u64,
        #[serde(with = "serde_bytes")]
        client: Vec<u8>,
    },
    Reattach {
        conn: Conn,
        owner: Owner,
        seqs: Vec<u64>,
        next: u64,
    },
    Detach {
        req: u64,
        owner: Owner,
        #[serde(with = "serde_bytes")]
        client: Vec<u8>,
        state: State,
    },
    Subscribe {
        req: u64,
        owner: Owner,
        filter: String,
        options: Options,
    },
    Unsubscribe {
        req: u64,
        owner: Owner,
        filter: String,
    },
    Step {
        req: u64,
        step: Exchange,
    },
    ForgetOrigins {
        token: u32,
        origins: Vec<Source>,
    },
    Commit {
        owner: Owner,
        done: Vec<u64>,
    },
    DetachLooking {
        req: u64,
        owner: Owner,
        #[serde(with = "serde_bytes")]
        client: Vec<u8>,
        state: Box<State>,
        lookups: Vec<Lookup>,
    },
    HandBack {
        req: u64,
        owner: Owner,
        seqs: Vec<u64>,
    },
    SubscribeRetained {
        req: u64,
        owner: Owner,
        filter: String,
        options: Options,
    },
    CommitRetained {
        owner: Owner,
    },
    FindBacklog {
        owner: Owner,
    },
}

impl WireRequest {
    /// Converts a request that `node` has sent for `tenant`. `None` if it is invalid.
    pub(crate) fn read(
        self,
        node: NodeIdx,
        tenant: Option<&TenantCtx>,
        range: RangeIdx,
        now: Instant,
    ) -> Option<InboxRequest> {
        let wants_retained = matches!(self, Self::SubscribeRetained { .. });
        Some(match self {
            Self::Attach { req, conn, client, terms } => InboxRequest::Attach {
                req: ReqId(req),
                conn: conn.of(node),
                tenant: tenant?.idx,
                client: read_client(&client, tenant)?,
                terms: terms.read(now)?,
            },
            Self::Discard { req, client } => {
                InboxRequest::Discard { req: ReqId(req), tenant: tenant?.idx, client: read_client(&client, tenant)? }
            }
            Self::Reattach { conn, owner, seqs, next } => {
                let in_hand = InHand { seqs: seqs.into_iter().map(InboxSeq).collect(), next: InboxSeq(next) };
                InboxRequest::Reattach { conn: conn.of(node), owner: owner.into(), in_hand }
            }
            Self::Detach { req, owner, client, state } => InboxRequest::Detach {
                req: ReqId(req),
                owner: owner.into(),
                client: read_client(&client, tenant)?,
                state: Box::new(state.read(now)?),
            },
            Self::DetachLooking { req, owner, client, state, lookups } => InboxRequest::Detach {
                req: ReqId(req),
                owner: owner.into(),
                client: read_client(&client, tenant)?,
                state: Box::new(DetachState { lookups: Lookup::read_all(lookups)?, ..state.read(now)? }),
            },
            Self::CommitRetained { owner } => InboxRequest::CommitRetained { owner: owner.into() },
            Self::FindBacklog { owner } => InboxRequest::FindBacklog { owner: owner.into() },
            Self::Subscribe { req, owner, filter, options }
            | Self::SubscribeRetained { req, owner, filter, options } => {
                let (filter, options) = (is_filter(&filter).then(|| filter.into())?, options.read()?);
                InboxRequest::Subscribe { req: ReqId(req), owner: owner.into(), filter, options, wants_retained }
            }
            Self::Unsubscribe { req, owner, filter } => {
                InboxRequest::Unsubscribe { req: ReqId(req), owner: owner.into(), filter: filter.into() }
            }
            Self::HandBack { req, owner, seqs } => {
                let seqs = seqs.into_iter().map(InboxSeq).collect();
                InboxRequest::HandBack { req: ReqId(req), owner: owner.into(), seqs }
            }
            Self::Step { req, step } => InboxRequest::Step { req: ReqId(req), step: step.read(range)? },
            Self::ForgetOrigins { token, origins } => {
                InboxRequest::ForgetOrigins { token, origins: origins.into_iter().map(Into::into).collect() }
            }
            Self::Commit { owner, done } => {
                InboxRequest::Commit { owner: owner.into(), done: done.into_iter().map(InboxSeq).collect() }
            }
        })
    }
}

/// None if the record is invalid, or names another tenant than the request does.
fn read_client(bytes: &[u8], tenant: Option<&TenantCtx>) -> Option<Client> {
    let client = decode_client(bytes).ok()?;
    tenant.is_none_or(|tenant| *tenant.name == *client.tenant).then_some(client)
}
