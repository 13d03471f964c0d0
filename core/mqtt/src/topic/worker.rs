//! The filters with which a client becomes a worker of a queue.
//!
//! Many libraries drop a message whose topic does not match the subscribed filter, so `$queue/NAME` gives them nothing.
//! They subscribe to `$share/$queue:NAME/FILTER`. A session keeps that without `$share/`, so that no node takes it for
//! a shared group on FILTER, not even one of release 0.4.

use super::filter::SHARE_PREFIX;
use alloc::borrow::Cow;
use bifro_core::queue::WORKER_PREFIX;

/// How the reserved names of groups begin.
const GROUP_PREFIX: &str = "$queue:";

/// The subscription of a worker.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct WorkerFilter<'a> {
    /// There may be no such queue.
    pub queue: &'a str,
    /// The client drops the jobs that this does not match.
    pub topics: Option<&'a str>,
}

impl<'a> WorkerFilter<'a> {
    /// Reads a filter in its [`stored_form`].
    pub fn parse(stored: &'a str) -> Option<Self> {
        if let Some(queue) = stored.strip_prefix(WORKER_PREFIX) {
            return Some(Self { queue, topics: None });
        }
        let (queue, topics) = stored.strip_prefix(GROUP_PREFIX)?.split_once('/')?;
        (!topics.is_empty()).then_some(Self { queue, topics: Some(topics) })
    }
}

/// The full filter that a session keeps when a client subscribes to `full`.
pub fn stored_form(full: &str) -> &str {
    let is_reserved = |rest: &&str| WorkerFilter::parse(rest).is_some_and(|worker| worker.topics.is_some());
    full.strip_prefix(SHARE_PREFIX).filter(is_reserved).unwrap_or(full)
}

/// The full filter that access rules must allow for a subscription to `full`.
pub fn checked_form(full: &str) -> Cow<'_, str> {
    match WorkerFilter::parse(stored_form(full)) {
        Some(WorkerFilter { queue, topics: Some(_) }) => [WORKER_PREFIX, queue].concat().into(),
        _ => full.into(),
    }
}
