//! The session's cache of permission checks. The authorizer is pure between two reloads, so an answer holds until
//! [`Session::handle_reloaded`](super::Session::handle_reloaded) or a re-authentication clears the cache.

use super::decisions::Decisions;
use super::{Cx, Outbox, Session};
use alloc::boxed::Box;
use bifro_core::client::Client;
use bifro_core::event::{Event, EventKind};
use bifro_core::limits::{PERMISSION_CACHE_ENTRIES_MAX, PERMISSION_CACHE_TOPIC_BYTES_MAX};
use bifro_core::plugin::{Action, Verdict};
use hashbrown::HashMap;

/// Verdicts per topic name; subscriptions to filters are rare and are not cached.
#[derive(Debug, Default)]
pub(super) struct PermissionCache {
    entries: HashMap<Box<str>, Verdicts>,
    pub(super) decisions: Option<Box<Decisions>>,
}

#[derive(Clone, Copy, Debug, Default)]
struct Verdicts {
    publish: Option<bool>,
    receive: Option<bool>,
}

impl Verdicts {
    const fn of(&mut self, action: Action) -> &mut Option<bool> {
        match action {
            Action::Publish => &mut self.publish,
            Action::Subscribe => &mut self.receive,
        }
    }
}

impl PermissionCache {
    fn get_mut(&mut self, topic: &str) -> Option<&mut Verdicts> {
        // Most devices have one topic, which need not be hashed.
        if self.entries.len() == 1 {
            return self.entries.iter_mut().next().filter(|(only, _)| ***only == *topic).map(|(_, verdicts)| verdicts);
        }
        self.entries.get_mut(topic)
    }

    /// Bytes on the heap, roughly.
    pub(super) fn memory_bytes(&self) -> usize {
        let entry = size_of::<(Box<str>, Verdicts)>() + 1;
        self.decisions.as_deref().map_or(0, Decisions::memory_bytes)
            + self.entries.capacity() * entry
            + self.entries.keys().map(|topic| topic.len()).sum::<usize>()
    }
}

impl Session {
    /// Clears the cache. Decisions end by their own time.
    pub(super) fn forget_permissions(&mut self) {
        let decisions = self.permissions.take().and_then(|cache| cache.decisions);
        self.permissions = decisions
            .map(|decisions| Box::new(PermissionCache { decisions: Some(decisions), entries: HashMap::new() }));
    }

    /// May the client publish to this topic name?
    #[inline(always)]
    pub(super) fn may_publish(&mut self, cx: &Cx<'_>, topic: &str, out: &mut Outbox<'_>) -> bool {
        self.may(cx, Action::Publish, topic, |client, topic| warn_if_delayed(client, topic, out))
            && !self.is_ruled_out(Action::Publish, topic)
    }

    /// May the client receive messages of this topic name?
    pub(super) fn may_receive(&mut self, cx: &Cx<'_>, topic: &str) -> bool {
        self.may(cx, Action::Subscribe, topic, |_, _| {})
    }

    /// Calls `on_new` for a topic that is not in the cache, so its work costs later messages nothing.
    fn may(&mut self, cx: &Cx<'_>, action: Action, topic: &str, on_new: impl FnOnce(&Client, &str)) -> bool {
        // An unauthenticated client has no permissions.
        let Some(client) = &self.client else { return false };
        let cache = self.permissions.get_or_insert_default();
        if let Some(verdicts) = cache.get_mut(topic) {
            let verdict = verdicts.of(action);
            return *verdict.get_or_insert_with(|| cx.authorizer.check(client, action, topic) == Verdict::Allowed);
        }
        on_new(client, topic);
        // A topic name is covered as a whole or not at all: `Partly` makes no sense for it, and denies.
        let allowed = cx.authorizer.check(client, action, topic) == Verdict::Allowed;
        if topic.len() > PERMISSION_CACHE_TOPIC_BYTES_MAX {
            return allowed;
        }
        if cache.entries.len() >= PERMISSION_CACHE_ENTRIES_MAX {
            cache.entries.clear();
        }
        *cache.entries.entry(topic.into()).or_default().of(action) = Some(allowed);
        allowed
    }
}

/// EMQX publishes `$delayed/SECONDS/TOPIC` to `TOPIC` later. Here such a command would vanish unnoticed.
fn warn_if_delayed(client: &Client, topic: &str, out: &mut Outbox<'_>) {
    if topic.starts_with("$delayed/") {
        let detail = "the message is not delayed: $delayed/ is an ordinary topic here, so publish it when it is due";
        out.event(Event::of(EventKind::NotDelayed, Some(client), detail).on(topic));
    }
}
