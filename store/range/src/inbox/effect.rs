//! The effects of an inbox table.

use crate::dist::RouteFilter;
use crate::key::ReplyTo;
use crate::span::{Priority, Span};
use alloc::boxed::Box;
use alloc::sync::Arc;
use alloc::vec::Vec;
use bifro_core::client::Client;
use bifro_core::delayed::{DelayedOutcome, DueMessage};
use bifro_core::event::Event;
use bifro_core::ids::{ConnRef, InboxSeq, TenantIdx};
use bifro_core::message::Message;
use bifro_core::ports::{Attached, ConnectionId, Given, InboxMessage, PortError, Receiver, StoredPublish, Subscribed};

/// An effect of an [`InboxTable`](super::InboxTable), to be carried out in order.
#[derive(Debug)]
pub enum InboxEffect {
    /// Answer to an attach.
    Attached {
        /// The requester.
        to: ReplyTo,
        /// The inbox, or why there is none.
        result: Result<Box<Attached>, PortError>,
    },
    /// Like [`InboxEffect::Attached`], but first every range must delete the origins of the publishes in
    /// [`Attached::received_qos2`]. The previous owner may not have finished that. Pushes must wait, too.
    Resume {
        /// The requester.
        to: ReplyTo,
        /// The new owner.
        conn: ConnRef,
        /// The inbox.
        attached: Box<Attached>,
    },
    /// Answer to [`InboxTable::forget_origins`](super::InboxTable::forget_origins).
    OriginsForgotten {
        /// The requester.
        to: ReplyTo,
    },
    /// Answer to a step of a QoS 2 exchange.
    Done {
        /// The requester.
        to: ReplyTo,
        /// [`PortError::NotOwner`] if another connection owns the inbox now.
        result: Result<(), PortError>,
    },
    /// Answer to [`InboxTable::inquire`](super::InboxTable::inquire).
    Found {
        /// The requester.
        to: ReplyTo,
        /// Groups that have the publish.
        groups: Vec<u64>,
        /// Processes that were about to give it to a connection without an inbox.
        given: Vec<Given>,
    },
    /// Answer to a detach or discard.
    Detached {
        /// The requester.
        to: ReplyTo,
    },
    /// Answer to a subscribe, once the route is there.
    Subscribed {
        /// The requester.
        to: ReplyTo,
        /// The subscription, or the refusal.
        result: Result<Subscribed, PortError>,
    },
    /// Answer to an unsubscribe.
    Unsubscribed {
        /// The requester.
        to: ReplyTo,
        /// Whether there was such a subscription.
        existed: bool,
    },
    /// Answer to an insertion.
    Inserted {
        /// The requester.
        to: ReplyTo,
        /// Refusal of the whole insertion, if any.
        result: Result<(), PortError>,
    },
    /// The publisher must wait for a slow subscriber. Precedes the answer to its insertion.
    Behind {
        /// The requester.
        to: ReplyTo,
    },
    /// These publishers may continue.
    CaughtUp {
        /// The requesters.
        to: Vec<ReplyTo>,
    },
    /// Messages for the connected owner. The first push after a reattach confirms the ownership, and may be empty.
    Push {
        /// The owner.
        conn: ConnRef,
        /// From the owner's latest attach or reattach; see [`ReplyTo::announcement`].
        announcement: u32,
        /// The messages, in order.
        messages: Vec<InboxMessage>,
    },
    /// Tells the owner which messages it need not wait for. It keeps its order with the pushes.
    Backlog {
        /// The owner.
        conn: ConnRef,
        /// As in [`InboxEffect::Push`].
        announcement: u32,
        /// The messages before this one are pushed, or gone.
        begins_at: InboxSeq,
    },
    /// Read the records of a span and those that they [refer to](super::referenced_by), and pass them to
    /// [`InboxTable::fetched`](super::InboxTable::fetched). [`Allowance::page`](super::Allowance::page) has the limits.
    Fetch {
        /// Names the fetch within its table.
        id: u64,
        /// The keys.
        span: Span,
        /// How soon it is needed.
        priority: Priority,
        /// The receiver's window, which sets the size of the page.
        window: usize,
    },
    /// The pushes that a fetch has caused lie before this. The table's owner adds it, to learn when they go out.
    PagePushed {
        /// The fetch.
        id: u64,
    },
    /// Read the chunks of a queue's log in `first..end`, limited by
    /// [`BATCH_CHUNKS_MAX`](crate::limits::BATCH_CHUNKS_MAX) and [`BATCH_BYTES_MAX`](crate::limits::BATCH_BYTES_MAX),
    /// and pass them to [`InboxTable::chunks_read`](super::InboxTable::chunks_read).
    ReadChunks {
        /// The requester.
        to: ReplyTo,
        /// First key.
        first: Vec<u8>,
        /// The exclusive end key.
        end: Vec<u8>,
    },
    /// A connection no longer owns its session, because it is considered lost with its node or was taken over. It must
    /// close if it is still open.
    Lost {
        /// The connection.
        conn: ConnRef,
        /// As in [`InboxEffect::Push`].
        announcement: u32,
    },
    /// Add a route, then call [`InboxTable::route_added`](super::InboxTable::route_added).
    AddRoute {
        /// Tenant.
        tenant: TenantIdx,
        /// Filter and group.
        route: Arc<RouteFilter>,
        /// The subscription.
        receiver: Receiver,
    },
    /// Remove a route. No answer is expected.
    RemoveRoute {
        /// Tenant.
        tenant: TenantIdx,
        /// Filter and group.
        route: Arc<RouteFilter>,
        /// The subscription.
        receiver: Receiver,
    },
    /// The client of a group member has connected or disconnected.
    Mark {
        /// Tenant.
        tenant: TenantIdx,
        /// Filter and group.
        route: Arc<RouteFilter>,
        /// The subscription.
        member: Receiver,
        /// Not connected.
        is_away: bool,
    },
    /// Publish a will on behalf of the client.
    WillDue {
        /// The client that set the will.
        client: Client,
        /// The will.
        will: Arc<Message>,
        /// Set if the session keeps it until [`InboxTable::finish_internal`](super::InboxTable::finish_internal).
        stored: Option<StoredPublish>,
    },
    /// Publish that a connection has ended without detaching.
    OwnerLost {
        /// Its client.
        client: Client,
        /// The connection.
        connection: ConnectionId,
        /// As for a will.
        stored: StoredPublish,
    },
    /// A request that [`InboxTable::admit`](super::InboxTable::admit) has kept waiting is to be repeated.
    AskAgain {
        /// The requester.
        to: ReplyTo,
    },
    /// Give a message to another member of its shared group.
    Redeliver {
        /// Tenant.
        tenant: TenantIdx,
        /// Filter and group.
        route: Arc<RouteFilter>,
        /// The message.
        message: Arc<Message>,
        /// As for a will.
        stored: StoredPublish,
    },
    /// Publish a delayed message. The table keeps it like a will.
    DelayedDue(Box<DueMessage>),
    /// Read records, and pass them to [`InboxTable::delayed_read`](super::InboxTable::delayed_read).
    ReadDelayed {
        /// Names the read within its table.
        schedule: u32,
        /// The keys, in order.
        spans: Vec<Span>,
        /// The number of records at which the page ends.
        limit: usize,
    },
    /// Answer to [`InboxTable::operate_on_delayed`](super::InboxTable::operate_on_delayed).
    DelayedDone {
        /// Names the operation.
        token: u32,
        /// Its outcome.
        outcome: DelayedOutcome,
    },
    /// Report an event to operators.
    Event(Event),
}
