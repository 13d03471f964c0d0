//! The effects of an inbox table.

use crate::dist::Route;
use crate::key::ReplyTo;
use alloc::boxed::Box;
use alloc::sync::Arc;
use alloc::vec::Vec;
use bifro_core::client::Client;
use bifro_core::delayed::DelayedOutcome;
use bifro_core::event::Event;
use bifro_core::ids::ConnRef;
use bifro_core::message::Message;
use bifro_core::ports::{Attached, DuePublish, InboxAnswer, PortError, StoredPublish};
use bifro_core::span::{Priority, Span};

/// An effect of an [`InboxTable`](super::InboxTable), to be carried out in order.
#[derive(Debug)]
pub enum InboxEffect {
    /// Answer a request.
    Answer(ReplyTo, InboxAnswer),
    /// Tell a connection that owns a session, or has owned it. The number is the [`ReplyTo::announcement`] of its
    /// latest attach or reattach.
    Tell(ConnRef, u32, InboxAnswer),
    /// Answer with [`InboxAnswer::Attached`], but first every range must delete the origins of the publishes in
    /// [`Attached::received_qos2`]. The previous owner may not have finished that. Pushes must wait, too.
    Resume {
        /// The requester.
        to: ReplyTo,
        /// The new owner.
        conn: ConnRef,
        /// The inbox.
        attached: Box<Attached>,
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
    /// Read the chunks of a queue's log in a span, limited by
    /// [`BATCH_CHUNKS_MAX`](crate::limits::BATCH_CHUNKS_MAX) and [`BATCH_BYTES_MAX`](crate::limits::BATCH_BYTES_MAX),
    /// and pass them to [`InboxTable::chunks_read`](super::InboxTable::chunks_read).
    ReadChunks {
        /// The requester.
        to: ReplyTo,
        /// The keys.
        span: Span,
    },
    /// Add a route, then call [`InboxTable::route_added`](super::InboxTable::route_added).
    AddRoute(Route),
    /// Remove a route. No answer is expected.
    RemoveRoute(Route),
    /// The client of a group member has connected or disconnected.
    Mark {
        /// The member's route.
        route: Route,
        /// Not connected.
        is_away: bool,
    },
    /// Publish a message, and then call [`InboxTable::finish_internal`](super::InboxTable::finish_internal).
    Publish(DuePublish),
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

impl InboxEffect {
    pub(super) const fn will(client: Client, will: Arc<Message>, stored: Option<StoredPublish>) -> Self {
        Self::Publish(DuePublish::Will { client, will, stored })
    }
}
