//! The answers of an inbox range, with their conversions to driver completions and to the wire format.

use super::Caller;
use super::request::RequestKey;
use crate::wire::parts::{Inheritance, Queued, Session, WirePortError};
use crate::wire::{Conn, RemoteInbox};
use bifro_core::ids::{ConnRef, InboxSeq, NodeIdx, RangeIdx, ReqId};
use bifro_core::ports::{Attached, Completion, Cut, Given, InboxMessage, PortError, Subscribed};
use bifro_core::time::Instant;
use serde::{Deserialize, Serialize};

/// The answer to an [`InboxRequest`](super::InboxRequest), or a notification for the owner of a session.
#[derive(Debug)]
pub enum InboxAnswer {
    /// The session, for its new owner.
    Attached { req: ReqId, result: Result<Box<Attached>, PortError> },
    /// The attach or discard has waited for a will, and is to be repeated.
    AskAgain { req: ReqId },
    /// The session is detached or discarded.
    Detached { req: ReqId },
    /// The subscription is made, or refused.
    Subscribed { req: ReqId, result: Result<Subscribed, PortError> },
    /// The subscription is gone.
    Unsubscribed { req: ReqId, existed: bool },
    /// The request is done and durable, or refused.
    Done { req: ReqId, result: Result<(), PortError> },
    /// The groups that have a publish, and the processes that were about to give it to a member.
    Found { req: ReqId, groups: Vec<u64>, given: Vec<Given> },
    /// One range has forgotten the origins.
    OriginsForgotten { token: u32, range: RangeIdx },
    /// Messages for the owner. An empty push confirms the ownership.
    Push { conn: ConnRef, messages: Vec<InboxMessage> },
    /// No message before `begins_at` waits to be pushed.
    Backlog { conn: ConnRef, begins_at: InboxSeq },
    /// The connection no longer owns its session.
    Lost { conn: ConnRef },
}

impl InboxAnswer {
    /// The request that it answers, if any.
    pub(crate) const fn key(&self) -> Option<RequestKey> {
        match self {
            Self::Attached { req, .. }
            | Self::AskAgain { req }
            | Self::Detached { req }
            | Self::Subscribed { req, .. }
            | Self::Unsubscribed { req, .. }
            | Self::Done { req, .. }
            | Self::Found { req, .. } => Some(RequestKey::Driver(*req)),
            Self::OriginsForgotten { token, range } => Some(RequestKey::Resumption(*token, *range)),
            Self::Push { .. } | Self::Backlog { .. } | Self::Lost { .. } => None,
        }
    }

    /// Converts the answer for the driver. `None` if the driver does not need it.
    #[inline]
    pub(super) fn into_completion(self) -> Option<Completion> {
        Some(match self {
            Self::Attached { req, result } => Completion::Attached { req, result },
            Self::AskAgain { req } => Completion::AskAgain { req },
            Self::Detached { req } => Completion::Detached { req },
            Self::Subscribed { req, result } => Completion::InboxSubscribed { req, result },
            Self::Unsubscribed { req, existed } => Completion::InboxUnsubscribed { req, existed },
            Self::Done { req, result } => Completion::InboxDone { req, result },
            Self::Found { req, groups, given } => Completion::Found { req, groups, given },
            Self::Lost { conn } => Completion::InboxLost { conn },
            Self::Push { conn, messages } => Completion::InboxPush { conn, messages },
            Self::Backlog { conn, begins_at } => Completion::InboxBacklog { conn, begins_at },
            Self::OriginsForgotten { .. } => return None,
        })
    }

    pub(crate) fn to_wire(&self, Caller { shard, announcement, .. }: Caller, now: Instant) -> RemoteInbox {
        let answer = match self {
            Self::Attached { req, result: Ok(attached) } if attached.will.is_some() || !attached.lookups.is_empty() => {
                WireAnswer::Inherited { req: req.0, inheritance: Box::new(Inheritance::of(attached, now)) }
            }
            Self::Attached { req, result: Ok(attached) } if attached.is_apart => {
                WireAnswer::AttachedApart { req: req.0, session: Session::of(attached, now) }
            }
            Self::Attached { req, result } => {
                let result = result.as_ref().map(|attached| Session::of(attached, now));
                WireAnswer::Attached { req: req.0, result: result.map_err(|&error| error.into()) }
            }
            Self::AskAgain { req } => WireAnswer::AskAgain { req: req.0 },
            Self::Detached { req } => WireAnswer::Detached { req: req.0 },
            &Self::Subscribed {
                req,
                result: Ok(Subscribed { existed, cut: Some(Cut { seq, has_backlog, has_qos0 }) }),
            } => WireAnswer::SubscribedAt { req: req.0, existed, seq: seq.0, has_backlog, has_qos0 },
            Self::Subscribed { req, result } => {
                WireAnswer::Subscribed { req: req.0, result: result.map(|answer| answer.existed).map_err(Into::into) }
            }
            Self::Unsubscribed { req, existed } => WireAnswer::Unsubscribed { req: req.0, existed: *existed },
            Self::Done { req, result } => WireAnswer::Done { req: req.0, result: result.map_err(Into::into) },
            Self::Found { req, groups, given } => {
                let given = given.iter().map(|&Given { group, nonce }| (group, nonce)).collect();
                WireAnswer::Found { req: req.0, groups: groups.clone(), given }
            }
            Self::OriginsForgotten { token, range } => WireAnswer::OriginsForgotten { token: *token, range: range.0 },
            Self::Lost { conn } => WireAnswer::Lost { conn: (*conn).into() },
            Self::Backlog { conn, begins_at } => WireAnswer::Backlog { conn: (*conn).into(), begins_at: begins_at.0 },
            Self::Push { conn, messages } => {
                let messages = Queued::of_all(messages, now);
                return RemoteInbox::Push { conn: (*conn).into(), announcement, messages };
            }
        };
        RemoteInbox::Answer { shard: shard.0, announcement, answer }
    }
}

/// The wire form of an [`InboxAnswer`]. The variant order is part of the format: add new variants at the end.
///
/// `AttachedApart` is `Attached` with [`Attached::is_apart`] set. The box keeps the size of the other variants.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum WireAnswer {
    Attached { req: u64, result: Result<Session, WirePortError> },
    Detached { req: u64 },
    Subscribed { req: u64, result: Result<bool, WirePortError> },
    Unsubscribed { req: u64, existed: bool },
    Done { req: u64, result: Result<(), WirePortError> },
    Found { req: u64, groups: Vec<u64>, given: Vec<(u64, u64)> },
    OriginsForgotten { token: u32, range: u16 },
    Lost { conn: Conn },
    AttachedApart { req: u64, session: Session },
    Inherited { req: u64, inheritance: Box<Inheritance> },
    SubscribedAt { req: u64, existed: bool, seq: u64, has_backlog: bool, has_qos0: bool },
    AskAgain { req: u64 },
    Backlog { conn: Conn, begins_at: u64 },
}

impl WireAnswer {
    /// Converts from the wire form. `None` if the answer is invalid.
    pub(crate) fn read(self, now: Instant) -> Option<InboxAnswer> {
        Some(match self {
            Self::Attached { req, result: Ok(session) } => {
                InboxAnswer::Attached { req: ReqId(req), result: Ok(Box::new(session.read(now)?)) }
            }
            Self::Attached { req, result: Err(refusal) } => {
                InboxAnswer::Attached { req: ReqId(req), result: Err(refusal.into()) }
            }
            Self::AttachedApart { req, session } => {
                let attached = Attached { is_apart: true, ..session.read(now)? };
                InboxAnswer::Attached { req: ReqId(req), result: Ok(Box::new(attached)) }
            }
            Self::Inherited { req, inheritance } => {
                InboxAnswer::Attached { req: ReqId(req), result: Ok(Box::new(inheritance.read(now)?)) }
            }
            Self::AskAgain { req } => InboxAnswer::AskAgain { req: ReqId(req) },
            Self::Detached { req } => InboxAnswer::Detached { req: ReqId(req) },
            Self::Subscribed { req, result } => {
                let result = result.map(|existed| Subscribed { existed, cut: None });
                InboxAnswer::Subscribed { req: ReqId(req), result: result.map_err(Into::into) }
            }
            Self::SubscribedAt { req, existed, seq, has_backlog, has_qos0 } => {
                let cut = Some(Cut { seq: InboxSeq(seq), has_backlog, has_qos0 });
                InboxAnswer::Subscribed { req: ReqId(req), result: Ok(Subscribed { existed, cut }) }
            }
            Self::Unsubscribed { req, existed } => InboxAnswer::Unsubscribed { req: ReqId(req), existed },
            Self::Done { req, result } => InboxAnswer::Done { req: ReqId(req), result: result.map_err(Into::into) },
            Self::Found { req, groups, given } => {
                let given = given.into_iter().map(|(group, nonce)| Given { group, nonce }).collect();
                InboxAnswer::Found { req: ReqId(req), groups, given }
            }
            Self::OriginsForgotten { token, range } => InboxAnswer::OriginsForgotten { token, range: RangeIdx(range) },
            Self::Lost { conn } => InboxAnswer::Lost { conn: conn.of(NodeIdx::HERE) },
            Self::Backlog { conn, begins_at } => {
                InboxAnswer::Backlog { conn: conn.of(NodeIdx::HERE), begins_at: InboxSeq(begins_at) }
            }
        })
    }
}
