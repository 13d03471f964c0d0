//! Rights as mosquitto-go-auth stores them: a topic, and bits for reading, writing and subscribing.
//!
//! There a client gets a message if one row allows its subscription, with any `$share/GROUP/`, and one row allows it to
//! read the topic.

use crate::auth::grant::push_rule;
use crate::auth::intersection::{Intersection, split_shared};
use crate::auth::terms::{Matching, Terms};
use bifro_core::plugin::{Action, Effect, Rule};
use bifro_mqtt::topic::{TopicLimits, check_filter};
use std::collections::HashSet;

const READ: u8 = 1;
const WRITE: u8 = 2;
const SUBSCRIBE: u8 = 4;

/// One row.
pub(super) struct Right<'a> {
    topic: &'a str,
    bits: u8,
}

impl<'a> Right<'a> {
    pub(super) fn parse(topic: &'a str, rw: &str) -> Result<Self, String> {
        check_filter(topic, &TopicLimits::HARD).map_err(|_| "topic is not a valid topic filter")?;
        let bits = rw.parse().ok().filter(|bits| *bits <= READ | WRITE | SUBSCRIBE).ok_or("rw must be 0 to 7")?;
        Ok(Self { topic, bits })
    }
}

pub(super) fn rules(rights: &[Right<'_>]) -> Result<Vec<Rule>, &'static str> {
    let (mut rules, mut seen) = (Vec::new(), HashSet::new());
    let mut allow = |action, group, pattern: &str| {
        let matching = if pattern == "#" { Matching::Dollar } else { Matching::Filter };
        if !seen.insert((action, group, pattern.to_owned())) {
            return Ok(());
        }
        push_rule(&mut rules, Effect::Allow, action, Terms { matching, group, ..Terms::default() }, pattern)
    };
    for &Right { topic, bits } in rights {
        let shared = split_shared(topic);
        let (group, filter) = shared.map_or(((topic != "#").then_some(""), topic), |(group, it)| (Some(group), it));
        let writes = bits & WRITE != 0 && shared.is_none();
        if bits & READ != 0 && bits & SUBSCRIBE != 0 && shared.is_none() {
            allow((!writes).then_some(Action::Subscribe), group, topic)?;
            continue;
        }
        if writes {
            allow(Some(Action::Publish), None, topic)?;
        }
        if bits & SUBSCRIBE != 0 {
            let readable = rights.iter().filter(|other| other.bits & READ != 0 && split_shared(other.topic).is_none());
            let common = readable.filter_map(|other| Intersection::of(filter, other.topic));
            for common in common.filter(|common| !common.depends_on_names) {
                allow(Some(Action::Subscribe), group, &common.pattern)?;
            }
        }
    }
    Ok(rules)
}
