//! What the driver asks a service, and what it is answered. Each of these types is the same in the state machine, on
//! a shard, between shards and [on the wire](mod@crate::wire). So a new variant goes last.
#![allow(missing_docs, reason = "the comment of a request or an answer explains its fields")]

use super::{
    AttachTerms, Attached, DetachState, Flush, Given, InHand, InboxMessage, InboxPlaces, Origin, OwnerRef, PortError,
    RetainWrite, RetainedMessage, RetainedRest, SubOptions, Subscribed,
};
use crate::client::Client;
use crate::ids::{ConnRef, InboxSeq, RangeIdx, ReqId, Slot, TenantIdx};
use crate::message::Message;
use crate::round::Standing;
use crate::wire;
use alloc::boxed::Box;
use alloc::sync::Arc;
use alloc::vec::Vec;

wire!(
    /// A request to a range of persistent sessions.
    ///
    /// One with an id is sent again when the leader changes, so it must be safe to repeat. One with [`ReqId::NONE`] is
    /// sent once, and any answer goes to the session's owner.
    #[derive(Clone, Debug)]
    pub enum InboxRequest {
        /// Makes `conn` the owner of its client's session, which is created if need be. Answered by `Attached` or
        /// `AskAgain`.
        Attach { conn: ConnRef, tenant: TenantIdx, client: Client, terms: AttachTerms },
        /// Ends the client's session, if any, because a transient one begins. Answered by `Detached` or `AskAgain`, or
        /// by an `Attached` that has a refusal or only a will.
        Discard { tenant: TenantIdx, client: Client },
        /// The owner continues under a new leader. Without id: `Push` confirms it, and `Lost` refuses it.
        Reattach { conn: ConnRef, owner: OwnerRef, in_hand: InHand },
        /// The owner has disconnected. The session stays for its expiry interval. Answered by `Detached`.
        Detach { owner: OwnerRef, client: Client, state: Box<DetachState> },
        /// Adds or replaces a subscription to a filter as the client wrote it. Answered by `Subscribed`.
        Subscribe {
            owner: OwnerRef,
            filter: Box<str>,
            options: SubOptions,
            /// A durable inbox stores that retained messages are owed, for the next connection if this one vanishes.
            #[since(V0_6)]
            wants_retained: bool,
        },
        /// Removes a subscription. Answered by `Unsubscribed`.
        Unsubscribe { owner: OwnerRef, filter: Box<str> },
        /// The client has acknowledged these messages. The inbox removes them and pushes as many new ones. Without id.
        Commit { owner: OwnerRef, done: Vec<InboxSeq> },
        /// As `Commit`, for messages that the client may not read. Those of shared groups go to other members.
        /// Answered by `Done`.
        HandBack { owner: OwnerRef, seqs: Vec<InboxSeq> },
        /// The client has all retained messages that were owed. Without id.
        CommitRetained { owner: OwnerRef },
        /// The owner waits for the end of its backlog. Without id, and answered by `Backlog`.
        FindBacklog { owner: OwnerRef },
        /// All receivers have a QoS 2 publish of the inbox's client. A durable inbox keeps the packet identifier until
        /// `Release`, to recognise a duplicate [MQTT-4.3.3-2]. Answered by `Done`.
        Receive(Origin),
        /// PUBREL: the identifier is free again. PUBCOMP waits for `Done`.
        Release(Origin),
        /// PUBREC: the client has this QoS 2 message, and must get PUBREL whatever happens. PUBREL waits for `Done`.
        Hold { owner: OwnerRef, seq: InboxSeq },
        /// The range need not recognise the publish any longer, because `Receive` is done or the publish has failed.
        /// If `in_doubt`, a copy may still be in flight, and the range will refuse it. Answered by `Done`.
        Forget { origin: Origin, in_doubt: bool },
        /// As `Forget`, for the publishes of a session that is resumed.
        ForgetOrigins(Arc<[Origin]>),
        /// Asks for which groups the range has stored an earlier attempt of a publish. From then on it refuses earlier
        /// attempts that are still in flight. Answered by `Found`.
        Inquire(Origin),
        /// The process with `nonce` is about to give a publish to a member of `origin`'s group that has no inbox. The
        /// publisher's inbox keeps that fact until `Receive` or `Forget`. If `Done` has a refusal, the member must not
        /// get the publish.
        Give { origin: Origin, nonce: u64 },
    }
);

wire!(
    /// The answer to an [`InboxRequest`], or news for the owner of a session. What it confirms is durable.
    #[derive(Debug)]
    pub enum InboxAnswer {
        /// The session, for its new owner. Messages that were not in flight follow as `Push`.
        Attached(Result<Box<Attached>, PortError>),
        /// The request has waited for the will of the client's last connection, and is to be repeated.
        AskAgain,
        /// The session is detached or discarded.
        Detached,
        /// The subscription is made, route included, or it is refused.
        Subscribed(Result<Subscribed, PortError>),
        /// The subscription is gone, if it `existed`.
        Unsubscribed { existed: bool },
        /// [`PortError::NotOwner`] if another connection has the inbox by now. Nothing was done then.
        Done(Result<(), PortError>),
        /// The groups that have a publish, and the processes that were about to give it to a member. A live process
        /// can be asked whether it did.
        Found { groups: Vec<u64>, given: Vec<Given> },
        /// Messages for the owner, in order. The first push after `Reattach` confirms the ownership, and may be empty.
        Push(Vec<InboxMessage>),
        /// No message before `begins_at` waits in the inbox. This follows the pushes of those that still exist.
        Backlog { begins_at: InboxSeq },
        /// The connection no longer owns its session, or the range has no leader. The connection must close. Its
        /// client may attach again at once.
        Lost,
    }
);

wire!(
    /// Who gets an [`InboxAnswer`] on the asking shard.
    #[derive(Clone, Copy, Debug, PartialEq, Eq)]
    pub enum Asker {
        /// Whoever waits for this request.
        Request(ReqId),
        /// The connection that owns the session.
        Owner(Slot),
    }
);

/// Stores one message in some inboxes of one range, and pushes it to their connected owners. It never leaves its node.
#[derive(Debug)]
pub struct Insertion {
    pub range: RangeIdx,
    pub tenant: TenantIdx,
    pub places: InboxPlaces,
    pub message: Arc<Message>,
    /// A publish with an origin is stored only once until [`InboxRequest::Forget`], even across a crash.
    pub origin: Option<Origin>,
    /// Set for a member of a shared group. If its standing is worse, the answer is [`PortError::Declined`].
    pub worst: Option<Standing>,
}

/// The answer to an [`Insertion`].
#[derive(Debug)]
pub enum InsertAnswer {
    /// Every inbox has the message, or has dropped it by its overflow rule. After a refusal, the publisher must not be
    /// told that it has succeeded.
    Inserted { req: ReqId, result: Result<(), PortError> },
    /// These insertions wait behind others, which make progress. Repeated several times a second while that is so.
    Progress(Vec<ReqId>),
    /// Comes just before `Inserted` if a receiving client is behind. When the rest of the publish is done, the
    /// publisher must wait for `CaughtUp`.
    Behind(ReqId),
    /// These publishers need not wait any more.
    CaughtUp(Vec<ReqId>),
}

wire!(
    /// What the session dict tells a connection.
    #[derive(Clone, Copy, Debug, PartialEq, Eq)]
    pub enum DictAnswer {
        /// The connection is the only owner of its client id now. The old one is gone.
        Registered { conn: ConnRef, req: ReqId },
        /// The connection must close and unregister, because another one takes its client id over.
        Kick { conn: ConnRef },
    }
);

impl DictAnswer {
    /// The connection that it is for.
    pub const fn conn(self) -> ConnRef {
        let (Self::Registered { conn, .. } | Self::Kick { conn }) = self;
        conn
    }
}

wire!(
    /// A request about retained messages.
    #[derive(Clone, Debug)]
    pub enum RetainRequest {
        /// Stores a topic's message, or clears the topic if the payload is empty [MQTT-3.3.1-10]. Answered by `Set`.
        Set(RetainWrite),
        /// Finds the messages that match a filter without prefix, within the tenant's limits. Answered by `Found` or
        /// `Unavailable`.
        Find {
            filter: Box<str>,
            /// From the answer with the previous page. A topic that stays retained is found exactly once.
            #[since(V0_6)]
            rest: Option<Box<RetainedRest>>,
        },
    }
);

impl RetainRequest {
    /// Sets a message that must be on the disk before the answer.
    pub fn set(publisher: &Client, message: &Arc<Message>) -> Self {
        let retained = RetainedMessage { message: message.clone(), publisher: publisher.clone() };
        Self::Set(RetainWrite { retained, flush: Flush::Awaited, lost_at: None })
    }

    /// Finds the first page.
    pub fn find(filter: &str) -> Self {
        Self::Find { filter: filter.into(), rest: None }
    }
}

wire!(
    /// The answer to a [`RetainRequest`].
    #[derive(Debug)]
    pub enum RetainAnswer {
        /// May come before `Set`: every lookup finds the message now, though it is not durable yet.
        Visible,
        /// The message is stored and replicated, or it is refused.
        Set(Result<(), PortError>),
        /// A small result is sorted by topic. A large one comes in pages.
        Found {
            messages: Vec<RetainedMessage>,
            /// Where the next page begins, if there is one.
            #[since(V0_6)]
            rest: Option<Box<RetainedRest>>,
        },
        /// The search has failed, because no node with retained messages can be reached.
        Unavailable,
    }
);
