//! Persistent sessions.

use crate::clients::{ClientQuery, Protocol, Selector};
use crate::messages::ShownMessage;
use crate::request::{Paged, Query};
use crate::{Changed, Page, Timestamp};
use serde::{Deserialize, Serialize};

endpoints! {
    /// List persistent sessions, connected or not.
    ListSessions: GET "/sessions", Viewer, Paged<Selector> => Page<Session>;
    /// Show one persistent session.
    ShowSession: GET "/session", Viewer, Query<ClientQuery> => Session;
    /// End a persistent session, with its queue and subscriptions.
    ///
    /// Its client is disconnected.
    EndSession: DELETE "/session", Operator, Query<ClientQuery> => Changed;
    /// Read the queue of a persistent session without consuming it, the oldest message first.
    PeekQueue: GET "/session/queue", Viewer, Paged<ClientQuery> => Page<ShownMessage>;
    /// Drop the waiting messages of a persistent session.
    ///
    /// Messages in flight stay.
    ClearQueue: DELETE "/session/queue", Operator, Query<ClientQuery> => Changed;
}

/// A persistent session.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
pub struct Session {
    pub tenant: String,
    pub client_id: String,
    /// Empty for an anonymous client.
    pub user: String,
    /// From where its client connected last.
    pub address: Option<String>,
    pub protocol: Protocol,
    /// The node that leads its range.
    pub node: String,
    pub connected: bool,
    /// None while its client is connected, or if it never expires.
    pub expires_at: Option<Timestamp>,
    pub subscriptions: usize,
    /// Messages in its queue, those in flight included.
    pub queued: usize,
    pub queued_bytes: u64,
    /// When the oldest was queued. None if it has waited on disk behind others, or is older than the range's leader.
    pub oldest_at: Option<Timestamp>,
}
