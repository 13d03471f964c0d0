//! Searches retained messages, with limits on the result size and on the steps per call.

use super::{Metadata, RetainEffect, RetainTable};
use crate::key::ReplyTo;
use crate::limits::RETAINED_PART_BYTES;
use alloc::boxed::Box;
use alloc::sync::Arc;
use alloc::vec::Vec;
use bifro_core::admin::{RetainedScan, Versioned};
use bifro_core::ids::TenantIdx;
use bifro_core::message::Message;
use bifro_core::ports::RetainedMessage;
use bifro_core::settings::TenantSettings;
use bifro_core::time::Instant;
use core::ops::ControlFlow;

/// How large an answer may become.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FindLimits {
    messages: u64,
    bytes: u64,
}

impl FindLimits {
    /// Limits of messages and bytes. `u64::MAX` means unlimited.
    pub const fn new((messages, bytes): (u64, u64)) -> Self {
        Self { messages, bytes }
    }

    /// The remaining messages and bytes.
    pub const fn left(self) -> (u64, u64) {
        (self.messages, self.bytes)
    }

    /// Lowers the byte limit to at most `bytes`.
    #[must_use]
    pub fn within_bytes(self, bytes: u64) -> Self {
        Self { bytes: self.bytes.min(bytes), ..self }
    }

    /// The tenant's limits; 0 there means unlimited.
    pub fn of(settings: &TenantSettings) -> Self {
        let or_unlimited = |limit: u64| if limit == 0 { u64::MAX } else { limit };
        Self {
            messages: or_unlimited(settings.retained_matches_max.into()),
            bytes: or_unlimited(settings.retained_match_bytes_max),
        }
    }

    /// Deducts one message from the limits. Returns false if it does not fit.
    pub fn admit(&mut self, retained: &RetainedMessage) -> bool {
        self.admit_bytes(retained.message.footprint_bytes() as u64)
    }

    fn admit_bytes(&mut self, bytes: u64) -> bool {
        if self.messages == 0 || bytes > self.bytes {
            return false;
        }
        // `u64::MAX` means unlimited and is not decremented.
        self.messages -= u64::from(self.messages != u64::MAX);
        self.bytes -= if self.bytes == u64::MAX { 0 } else { bytes };
        true
    }
}

/// A search in one range.
#[derive(Clone, Debug)]
pub struct Find {
    /// The tenant.
    pub tenant: TenantIdx,
    /// Filter without share prefix.
    pub filter: Arc<str>,
    /// The first topic to visit. Empty to start from the beginning.
    pub from: Box<str>,
    /// The limits of the whole search.
    pub limits: FindLimits,
    /// The maximum number of messages per answer. Fewer are returned if they are large.
    pub most: usize,
    /// If there are more than that, the answer has none.
    pub is_all_or_none: bool,
}

/// Where a search has stopped.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Reached {
    /// There is no more.
    End,
    /// There is more, from this topic on.
    Topic(Box<str>),
    /// There is more, beyond the limits.
    Limits,
}

/// A search in progress.
#[derive(Debug)]
pub(super) struct Search {
    to: ReplyTo,
    find: Find,
    messages: Vec<RetainedMessage>,
    bytes: usize,
}

impl RetainTable {
    /// Finds the messages whose topics match a filter, in topic order, within the limits. A search of more than
    /// [`crate::limits::RETAINED_FIND_STEPS_MAX`] steps continues in [`RetainTable::handle_timeout`]. A topic that
    /// stays retained throughout is found exactly once.
    pub fn find(&mut self, now: Instant, to: ReplyTo, find: Find, effects: &mut Vec<RetainEffect>) {
        self.continue_search(now, Search { to, find, messages: Vec::new(), bytes: 0 }, effects);
    }

    /// Queues a search for the timer, so that a caller that requests page after page gets one per turn.
    pub fn find_later(&mut self, to: ReplyTo, find: Find) {
        self.finds.push_back(Search { to, find, messages: Vec::new(), bytes: 0 });
    }

    /// Adds at most `most` messages to an operator's list, looking at no more than `steps` topics. Returns the topic
    /// at which the list goes on.
    pub fn list(
        &self,
        now: Instant,
        scan: &RetainedScan,
        (most, steps): (usize, usize),
        found: &mut Vec<Versioned>,
    ) -> Option<Box<str>> {
        let (topics, end) = (&self.tenants.get(&scan.tenant)?.topics, found.len() + most);
        let mut next = None;
        let mut visit = |message: &Arc<Message>, entry: &Metadata| {
            if found.len() == end {
                next = Some(message.topic().into());
                return ControlFlow::Break(());
            }
            if message.expiry_at().is_none_or(|at| at > now) {
                found.push((entry.retained(message), (entry.version.at, entry.version.node.0)));
            }
            ControlFlow::Continue(())
        };
        let bookmark = match &scan.filter {
            Some(filter) => topics.scan(filter, &scan.from, steps, visit).map(Box::from),
            None => {
                let mut rest = topics.entries_from(&scan.from);
                let _ = rest.by_ref().take(steps).try_for_each(|(message, entry)| visit(message, entry));
                rest.next().map(|(message, _)| message.topic().into())
            }
        };
        next.or(bookmark)
    }

    /// Runs a search for one call's step budget, then answers or requeues it.
    pub(super) fn continue_search(&mut self, now: Instant, mut search: Search, effects: &mut Vec<RetainEffect>) {
        let Search { find, messages, bytes, .. } = &mut search;
        let mut reached = Reached::End;
        let (ahead, was_in_vain) = self.tenants.get(&find.tenant).map_or((None, false), |of| {
            of.scan(&find.filter, &find.from, |message, entry| {
                // An expired message is not sent [MQTT5-3.3.2-5]; the timer will remove it.
                if message.expiry_at().is_some_and(|at| at <= now) {
                    return ControlFlow::Continue(());
                }
                let is_part = messages.len() >= find.most || (*bytes >= RETAINED_PART_BYTES && !messages.is_empty());
                if is_part || !find.limits.admit_bytes(entry.footprint_bytes.into()) {
                    reached = if is_part { Reached::Topic(message.topic().into()) } else { Reached::Limits };
                    return ControlFlow::Break(());
                }
                *bytes += entry.footprint_bytes as usize;
                entry.note_use();
                messages.push(entry.retained(message));
                ControlFlow::Continue(())
            })
        });
        if was_in_vain {
            self.add_index(find.tenant, &find.filter);
        }
        match ahead {
            Some(bookmark) if reached == Reached::End => {
                find.from = bookmark.into();
                self.finds.push_back(search);
            }
            _ => {
                if find.is_all_or_none && matches!(reached, Reached::Topic(_)) {
                    messages.clear();
                }
                let Search { to, find: Find { tenant, .. }, messages, .. } = search;
                effects.push(RetainEffect::Found { to, tenant, messages, reached });
            }
        }
    }
}
