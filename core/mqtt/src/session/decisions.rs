//! Permissions that a service outside the broker decides, topic by topic.
//!
//! A driver that has such a service calls [`Session::question`] before it feeds a packet. If there is one, the packet
//! waits until [`Session::handle_decisions`]. A decision can only deny what the access rules allow.

use super::{Cx, Session, Stage};
use crate::packet::Packet;
use crate::topic::{ParsedFilter, TopicLimits, check_name, checked_form, stored_form};
use alloc::boxed::Box;
use alloc::vec::Vec;
use bifro_core::delayed;
use bifro_core::limits::PERMISSION_CACHE_ENTRIES_MAX;
use bifro_core::plugin::Action;
use bifro_core::time::Instant;
use hashbrown::HashMap;

/// Whether a client may publish to topics, or subscribe to filters.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Question {
    /// What it wants to do.
    pub action: Action,
    /// Topics, or filters without a share prefix.
    pub topics: Vec<Box<str>>,
}

/// What the service has said about one client.
#[derive(Debug, Default)]
pub(super) struct Decisions {
    /// For each action: whether a topic is allowed, and until when that holds.
    known: [HashMap<Box<str>, (bool, Instant)>; 2],
    is_asking: bool,
}

impl Decisions {
    /// Bytes on the heap, roughly.
    pub(super) fn memory_bytes(&self) -> usize {
        self.known.iter().flat_map(HashMap::keys).map(|topic| topic.len() + 64).sum::<usize>() + size_of::<Self>()
    }
}

impl Session {
    fn decisions(&self) -> Option<&Decisions> {
        self.permissions.as_deref()?.decisions.as_deref()
    }

    /// Whether a packet waits for [`Self::handle_decisions`].
    pub fn is_asking(&self) -> bool {
        self.decisions().is_some_and(|decisions| decisions.is_asking)
    }

    fn decision(&self, action: Action, topic: &str) -> Option<(bool, Instant)> {
        self.decisions()?.known[action as usize].get(topic).copied()
    }

    /// Whether the service has denied this.
    #[inline]
    pub(super) fn is_ruled_out(&self, action: Action, topic: &str) -> bool {
        self.decisions().is_some() && self.decision(action, topic).is_some_and(|(is_allowed, _)| !is_allowed)
    }

    /// What the service must be asked before `packet` is handled. If anything, the session takes no packet meanwhile.
    /// Topics that are refused anyway are left out.
    pub fn question(&mut self, cx: &Cx<'_>, packet: &Packet<'_>) -> Option<Question> {
        let (now, settings) = (cx.now, &cx.tenant.settings);
        let limits = TopicLimits::of(settings);
        let is_open = |action, topic: &str| self.decision(action, topic).is_none_or(|(_, until)| until <= now);
        let question = match packet {
            _ if !self.is_connected() => return None,
            Packet::Publish(publish) => {
                let aliased = || self.aliases.as_ref()?.find_inbound(publish.properties.topic_alias?);
                let aliased = publish.topic.is_empty().then(aliased).flatten();
                let topic = cx.target_of(aliased.as_deref().unwrap_or(publish.topic));
                (is_open(Action::Publish, topic) && check_name(topic, &limits).is_ok())
                    .then(|| Question { action: Action::Publish, topics: [topic.into()].into() })?
            }
            Packet::Subscribe(subscribe) if subscribe.filters.len() <= settings.filters_per_packet_max as usize => {
                let parse = |full| ParsedFilter::parse(stored_form(full), &limits).ok();
                let topics =
                    || subscribe.filters.iter().filter_map(|one| Some(checked_form(parse(one.filter)?.filter)));
                // All of them, because the answer may push older decisions out.
                topics()
                    .any(|topic| is_open(Action::Subscribe, &topic))
                    .then(|| Question { action: Action::Subscribe, topics: topics().map(Into::into).collect() })?
            }
            _ => return None,
        };
        self.permissions.get_or_insert_default().decisions.get_or_insert_default().is_asking = true;
        Some(question)
    }

    /// What the service must be asked before [`Self::handle_identified`].
    pub fn will_question(&self) -> Option<Question> {
        let Stage::Connecting(connecting) = &self.stage else { return None };
        let topic = &connecting.will.as_deref()?.topic;
        // Its tenant decides which of the two counts, and is not known yet.
        let target = delayed::parse(topic, Instant::NEVER).and_then(Result::ok).map(|(_, target)| target.into());
        self.decision(Action::Publish, topic)
            .is_none()
            .then(|| Question { action: Action::Publish, topics: [topic.clone()].into_iter().chain(target).collect() })
    }

    /// Takes the service's answer, which holds `until` then. A topic without one is denied.
    pub fn handle_decisions(&mut self, question: Question, allowed: &[bool], until: Instant) {
        let decisions = self.permissions.get_or_insert_default().decisions.get_or_insert_default();
        let known = &mut decisions.known[question.action as usize];
        if known.len() >= PERMISSION_CACHE_ENTRIES_MAX {
            *known = HashMap::new();
        }
        let answers = allowed.iter().copied().chain(core::iter::repeat(false));
        known.extend(question.topics.into_iter().zip(answers.map(|is_allowed| (is_allowed, until))));
        decisions.is_asking = false;
    }
}
