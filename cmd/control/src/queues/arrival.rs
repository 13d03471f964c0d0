//! Keeps a late request away from a queue that was declared after it.
//!
//! A request may change only the revision of a queue that its node knew when it arrived, and its records bear the date
//! of that arrival. So it does not matter where or how long it waits afterwards.
//!
//! But a node cannot tell how long a request has been on its way. For a moment after a freeze, it therefore assumes
//! that each request was sent before what was declared during the freeze.

use super::catalog::Catalog;
use super::{OVERTAKEN, QueueKey, Queues};
use crate::Answer;
use crate::records::pauses;
use bifro_access::lock;
use bifro_api_types::{Problem, Timestamp};
use bifro_events::clock;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// By then, the node has caught up, and has begun the requests that were waiting.
const DISTRUSTED_FOR: Duration = Duration::from_secs(5);

const LATE: &str = "this node was frozen, and the queue was declared in that time, perhaps after this request: check \
                    the queue, and try again in a few seconds";

/// The end of a freeze.
#[derive(Clone, Debug)]
pub(super) struct Thaw {
    at: Instant,
    date: Timestamp,
    before: Arc<Catalog>,
}

impl Thaw {
    /// `before` is the catalog without the records that the node has missed.
    pub(super) fn now(before: Arc<Catalog>) -> Self {
        Self { at: Instant::now(), date: clock::now(), before }
    }
}

/// What a node knew of queues when a request arrived.
#[derive(Clone, Debug)]
pub struct Arrival {
    pub(crate) date: Timestamp,
    known: Arc<Catalog>,
    /// The freeze through which the request may have waited.
    thaw: Option<Thaw>,
}

impl Arrival {
    pub fn now(queues: &Queues) -> Self {
        // In this order, a freeze either comes after the date or is noticed.
        let (date, known) = (clock::now(), queues.catalog());
        pauses::count(&queues.store);
        Self { date, known, thaw: lock(&queues.thaw).clone().filter(|thaw| thaw.at.elapsed() < DISTRUSTED_FOR) }
    }

    /// Whether the request may be much older than its date.
    pub(crate) const fn follows_freeze(&self) -> bool {
        self.thaw.is_some()
    }

    /// Refuses the request if this revision of its queue may be newer.
    pub(crate) fn check(&self, key: &QueueKey, revision: u64) -> Answer<()> {
        if self.thaw.as_ref().is_some_and(|thaw| thaw.before.revision(key) < revision && revision <= thaw.date.0) {
            return Err(Problem::conflict(LATE));
        }
        if revision > self.known.revision(key) { Err(Problem::conflict(OVERTAKEN)) } else { Ok(()) }
    }
}
