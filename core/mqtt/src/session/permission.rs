//! The session's cache of permission checks. The authorizer is pure between two reloads, so an answer holds until
//! [`Session::handle_reloaded`](super::Session::handle_reloaded) or a re-authentication clears the cache.

use super::decisions::Decisions;
use super::exchange::Delivery;
use super::subscriptions::parse_accepted;
use super::{Cx, Session};
use crate::topic::filter_matches;
use alloc::boxed::Box;
use bifro_core::client::Client;
use bifro_core::limits::{PERMISSION_CACHE_ENTRIES_MAX, PERMISSION_CACHE_TOPIC_BYTES_MAX};
use bifro_core::plugin::{Action, Manner, Verdict};
use hashbrown::HashMap;

/// Verdicts per topic name; subscriptions to filters are rare and are not cached.
#[derive(Debug, Default)]
pub(super) struct PermissionCache {
    entries: HashMap<Box<str>, Verdicts>,
    pub(super) decisions: Option<Box<Decisions>>,
}

#[derive(Clone, Copy, Debug, Default)]
struct Verdicts {
    /// By QoS and retain flag.
    publish: [[Option<bool>; 2]; 3],
    receive: Option<Verdict>,
}

impl PermissionCache {
    fn get_mut(&mut self, topic: &str) -> Option<&mut Verdicts> {
        // Most devices have one topic, which need not be hashed.
        if self.entries.len() == 1 {
            return self.entries.iter_mut().next().filter(|(only, _)| ***only == *topic).map(|(_, verdicts)| verdicts);
        }
        self.entries.get_mut(topic)
    }

    /// Lets `read` look up or fill in a verdict.
    #[inline(always)]
    fn with<T>(&mut self, topic: &str, read: impl FnOnce(&mut Verdicts) -> T) -> T {
        if let Some(verdicts) = self.get_mut(topic) {
            return read(verdicts);
        }
        if topic.len() > PERMISSION_CACHE_TOPIC_BYTES_MAX {
            return read(&mut Verdicts::default());
        }
        if self.entries.len() >= PERMISSION_CACHE_ENTRIES_MAX {
            self.entries.clear();
        }
        read(self.entries.entry(topic.into()).or_default())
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
    pub(super) fn may_publish(&mut self, cx: &Cx<'_>, topic: &str, manner: Manner<'_>) -> bool {
        // An unauthenticated client has no permissions.
        let Some(client) = &self.client else { return false };
        let ask = || cx.authorizer.permits(client, Action::Publish, topic, manner);
        let read =
            |it: &mut Verdicts| *it.publish[manner.qos as usize][usize::from(manner.retain)].get_or_insert_with(ask);
        self.permissions.get_or_insert_default().with(topic, read) && !self.is_ruled_out(Action::Publish, topic)
    }

    /// May the client receive this copy of a message?
    pub(super) fn may_receive(&mut self, cx: &Cx<'_>, topic: &str, delivery: &Delivery<'_>) -> bool {
        let Some(client) = &self.client else { return false };
        let ask = || cx.authorizer.check(client, Action::Subscribe, topic);
        match self.permissions.get_or_insert_default().with(topic, |it| *it.receive.get_or_insert_with(ask)) {
            Verdict::Allowed => true,
            Verdict::Denied => false,
            Verdict::Partly | Verdict::Beyond => self.has_subscription_for(cx, client, topic, delivery),
        }
    }

    /// Decides on a topic that the client may read only in some groups, or with some QoS.
    ///
    /// An inbox does not say through which subscription a copy has come. It has made none for a barred one.
    fn has_subscription_for(&self, cx: &Cx<'_>, client: &Client, topic: &str, delivery: &Delivery<'_>) -> bool {
        let (is_from_inbox, own) = (self.inbox.is_some(), Manner::member(delivery.qos, delivery.shared.map(|it| it.1)));
        let permits = |manner: Manner<'_>| cx.authorizer.permits(client, Action::Subscribe, topic, manner);
        let mut has_source = false;
        for (parsed, options) in self.subscriptions().map(|(full, options)| (parse_accepted(full), options)) {
            if filter_matches(parsed.filter, topic) && (is_from_inbox || parsed.group == own.group) {
                if !options.check_deliveries || permits(Manner::subscription(options.qos, parsed.group)) {
                    return true;
                }
                has_source = true;
            }
        }
        // A message can outlast its subscription.
        !has_source && (is_from_inbox || !delivery.check || permits(own))
    }
}
