//! Keeps requests that have waited at a frozen node away from queues that were declared meanwhile.
//!
//! A node cannot tell how long a request has been in its socket. So for a moment after a freeze, it distrusts all.

use super::catalog::Catalog;
use super::status::Status;
use super::{QueueKey, Queues};
use crate::api::{clock, lock};
use bifro_api_types::{Problem, Timestamp};
use std::sync::Arc;
use std::time::{Duration, Instant};

/// By then, the node has caught up, and has begun the requests that were waiting.
const DISTRUSTED_FOR: Duration = Duration::from_secs(5);

const LATE: &str = "this node was frozen, and the queue was declared in that time, perhaps after this request: check \
                    the queue, and try again in a few seconds";

/// The end of a freeze.
#[derive(Clone, Debug)]
pub(in crate::api) struct Thaw {
    at: Instant,
    date: Timestamp,
    before: Arc<Catalog>,
}

impl Queues {
    /// Call it before the node takes records that it has missed since `frozen_at`.
    pub(in crate::api) fn note_thaw(&self, frozen_at: Instant) {
        let mut thaw = lock(&self.thaw);
        if thaw.as_ref().is_none_or(|thaw| thaw.at <= frozen_at) {
            *thaw = Some(Thaw { at: Instant::now(), date: clock::now(), before: self.catalog() });
        }
    }

    /// The freeze through which a request that begins now may have waited.
    pub(in crate::api) fn recent_thaw(&self) -> Option<Thaw> {
        lock(&self.thaw).clone().filter(|thaw| thaw.at.elapsed() < DISTRUSTED_FOR)
    }

    /// The freeze that has interrupted a request.
    pub(in crate::api) fn thaw_since(&self, began: Instant) -> Option<Thaw> {
        lock(&self.thaw).clone().filter(|thaw| began < thaw.at)
    }
}

impl Thaw {
    /// The leaders of the partitions may know a declaration that this node still lacks.
    pub(in crate::api) fn check(&self, queues: &Queues, key: &QueueKey, partitions: &[Status]) -> Result<(), Problem> {
        let revision = partitions.iter().map(|it| it.revision).fold(queues.catalog().revision(key), u64::max);
        let is_late = self.before.revision(key) < revision && revision <= self.date.0;
        if is_late { Err(Problem::conflict(LATE)) } else { Ok(()) }
    }
}
