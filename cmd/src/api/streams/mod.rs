//! Live events from all shards of all nodes.
//!
//! ```text
//! shard ─► tap: a bounded channel ─► feed: a node's recent events ─► hub: polls all nodes, merges ─► readers
//! ```
//! A shard never waits: what does not fit is counted, and readers are told how much they have missed. A feed lives as
//! long as somebody polls it, so a shard's observers disappear with the last reader, or with the reader's node.

mod event;
mod feed;
mod hub;
mod presence;
mod reader;
mod ring;
mod tap;

pub(super) use event::{Stamped, logged, of_loss, of_presence};
pub(super) use feed::calls;
pub(super) use reader::{STREAMS_MAX, respond};
pub(super) use tap::Tap;

use super::local::Local;
use serde::{Deserialize, Serialize};
use std::collections::HashMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

/// Headers of a response with server-sent events. The second keeps nginx from buffering.
pub(super) const EVENT_STREAM_HEADERS: [(&str, &str); 2] =
    [("content-type", "text/event-stream"), ("x-accel-buffering", "no")];

/// How often a hub polls each node.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// What a stream is about.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(super) enum Spec {
    Presence {
        tenant: Option<String>,
    },
    Trace {
        tenant: Option<String>,
        client_id: String,
        #[serde(rename = "with_strangers")]
        with_unauthenticated: bool,
    },
    Tail {
        tenant: String,
        filter: String,
    },
}

impl Spec {
    fn tenant(&self) -> Option<&str> {
        match self {
            Self::Presence { tenant } | Self::Trace { tenant, .. } => tenant.as_deref(),
            Self::Tail { tenant, .. } => Some(tenant),
        }
    }

    const fn is_presence(&self) -> bool {
        matches!(self, Self::Presence { .. })
    }

    /// How long a hub goes on without readers, so that one can resume.
    const fn linger(&self) -> Duration {
        Duration::from_secs(if self.is_presence() { 60 } else { 5 })
    }

    /// How long a feed goes on without polls, so that a hub can catch up after a cut.
    const fn lease(&self) -> Duration {
        Duration::from_secs(if self.is_presence() { 600 } else { 5 })
    }
}

/// The streams of a node.
#[derive(Debug)]
pub(super) struct Streams {
    local: Arc<Local>,
    /// Taps of the webhook and of `$SYS`.
    lasting: Mutex<Vec<Arc<Tap>>>,
    feeds: Mutex<HashMap<Spec, feed::Feed>>,
    hubs: Mutex<HashMap<Spec, Arc<hub::Hub>>>,
    /// Open streams by the tenant of their key.
    readers: Mutex<HashMap<Option<String>, usize>>,
}

impl Streams {
    pub(super) fn new(local: Arc<Local>) -> Self {
        let (lasting, feeds, hubs, readers) = Default::default();
        Self { local, lasting, feeds, hubs, readers }
    }
}
