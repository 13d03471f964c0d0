//! The subscriptions of the far side's session: making those of `incoming`, and ending all others. No I/O.
//!
//! A SUBSCRIBE may fetch retained messages, so it is sent only if this sink has not seen it granted in this session.
//!
//! MQTT cannot list subscriptions, and a new session would lose what the far side has queued. So a removed filter is
//! found by its next message: the Subscription Identifier is a hash of the filter. Without identifiers, a message that
//! `incoming` does not match ends every filter that can be its cause.

use super::dial::{Welcome, explain};
use super::mapping::{INCOMING_MAX, Mapping};
use super::window::STATUS_ID;
use crate::Fault;
use bifro_core::client::Version;
use bifro_core::ids::keyed_hash;
use bifro_mqtt::codec::encode;
use bifro_mqtt::packet::{
    Packet, PacketId, Publish, SubAck, Subscribe, SubscribeFilter, SubscribeFilters, Unsubscribe, UnsubscribeFilters,
};
use bifro_mqtt::property::{Properties, PropertyId, PropertyWriter};
use bifro_mqtt::reason::Reason;
use bifro_mqtt::topic::filter_matches;
use std::collections::HashSet;
use std::time::{Duration, Instant};

/// The packet identifier for the first filter. The others follow.
const FIRST_SUBSCRIBE_ID: u16 = STATUS_ID.get() + 1;

const FIRST_UNSUBSCRIBE_ID: u16 = FIRST_SUBSCRIBE_ID + INCOMING_MAX as u16;

/// The pause before a refused filter is tried again, and between two searches for a removed one.
const PAUSE: Duration = Duration::from_secs(3);

/// A removed filter is found if it has no more levels than this.
const LEVELS_MAX: usize = 10;

/// And if it has no more `+` than this. A search then names fewer than 1,000 filters.
const PLUSES_MAX: usize = 3;

/// Some hosted brokers disconnect a client that names more levels. A guess has more only if its topic has.
const SAFE_LEVELS: usize = 8;

/// The largest Subscription Identifier.
const IDENTIFIER_MAX: u64 = 268_435_455;

/// Filters in one UNSUBSCRIBE. Some brokers take no more.
const FILTERS_IN_PACKET: usize = 8;

/// Retain Handling: retained messages are sent only if the subscription is new.
const RETAINED_IF_NEW: u8 = 1;

#[derive(Clone, Debug, PartialEq, Eq)]
enum Stage {
    Due,
    Asked,
    Granted,
}

#[derive(Debug)]
pub(super) struct Subscriptions {
    /// For each filter of `incoming`, its stage and its last refusal.
    filters: Vec<(Stage, Option<Fault>)>,
    asked_at: Option<Instant>,
    searched_at: Option<Instant>,
    unsubacks_due: usize,
    /// Those of `incoming`.
    identifiers: HashSet<u32>,
}

fn identifier(filter: &str) -> u32 {
    (1 + keyed_hash(0, &[filter.as_bytes()]) % IDENTIFIER_MAX) as u32
}

/// The filters that match a topic, within the limits above.
fn filters_for(topic: &str) -> Vec<String> {
    // Beginnings of filters, each with its number of `+`.
    let (mut stems, mut filters) = (vec![(String::new(), 0)], vec!["#".to_owned()]);
    for level in topic.split('/').take(LEVELS_MAX) {
        let mut longer = Vec::new();
        for (stem, pluses) in stems {
            if pluses < PLUSES_MAX {
                longer.push((format!("{stem}+/"), pluses + 1));
            }
            longer.push((format!("{stem}{level}/"), pluses));
        }
        stems = longer;
        filters.extend(stems.iter().map(|(stem, _)| format!("{stem}#")));
    }
    filters.extend(stems.iter().map(|(stem, _)| stem[..stem.len() - 1].to_owned()));
    // Not all match: the topic may begin with `$`, or have more levels.
    filters.retain(|filter| filter_matches(filter, topic) && (1..=u16::MAX.into()).contains(&filter.len()));
    filters
}

impl Subscriptions {
    pub(super) fn new(mapping: &Mapping) -> Self {
        let filters = vec![(Stage::Due, None); mapping.incoming.len()];
        let identifiers = mapping.incoming.iter().map(|filter| identifier(filter)).collect();
        Self { filters, asked_at: None, searched_at: None, unsubacks_due: 0, identifiers }
    }

    pub(super) fn connected(&mut self, are_kept: bool) {
        (self.asked_at, self.unsubacks_due) = (None, 0);
        for (stage, _) in self.filters.iter_mut().filter(|(stage, _)| !are_kept || *stage == Stage::Asked) {
            *stage = Stage::Due;
        }
    }

    pub(super) fn awaits_answers(&self) -> bool {
        self.filters.iter().any(|(stage, _)| *stage == Stage::Asked)
    }

    pub(super) fn fault(&self) -> Option<Fault> {
        self.filters.iter().find_map(|(_, fault)| fault.clone())
    }

    /// Subscribes to what is due.
    pub(super) fn send(&mut self, mapping: &Mapping, far: &Welcome, now: Instant, out: &mut Vec<u8>) {
        if self.asked_at.is_some_and(|at| now < at + PAUSE) {
            return;
        }
        self.asked_at = Some(now);
        let (is_v5, mut scratch) = (far.version == Version::V5, Vec::new());
        let ids = (FIRST_SUBSCRIBE_ID..FIRST_UNSUBSCRIBE_ID).filter_map(PacketId::new);
        for (((stage, _), filter), packet_id) in self.filters.iter_mut().zip(&mapping.incoming).zip(ids) {
            if *stage == Stage::Due {
                *stage = Stage::Asked;
                let mut block = Vec::new();
                if far.has_identifiers {
                    PropertyWriter::new(&mut block).varint(PropertyId::SubscriptionIdentifier, identifier(filter));
                }
                let filter = SubscribeFilter {
                    filter,
                    qos: far.qos,
                    no_local: is_v5,
                    retain_as_published: is_v5,
                    retain_handling: if is_v5 { RETAINED_IF_NEW } else { 0 },
                };
                let (properties, filters) = (Properties::new(&block), SubscribeFilters::encode([filter], &mut scratch));
                encode(&Packet::Subscribe(Subscribe { packet_id, properties, filters }), far.version, out);
            }
        }
    }

    /// Takes a SUBACK.
    pub(super) fn answered(&mut self, ack: &SubAck<'_>, mapping: &Mapping) {
        let at = usize::from(ack.packet_id.get().wrapping_sub(FIRST_SUBSCRIBE_ID));
        let (Some(state), Some(reason)) = (self.filters.get_mut(at), ack.codes.first().copied().map(Reason)) else {
            return;
        };
        let (filter, why) = (&mapping.incoming[at], explain(reason, &ack.properties));
        let text = format!("the far side refuses the subscription to {filter:?} ({why})");
        *state = match reason {
            _ if !reason.is_error() => (Stage::Granted, None),
            Reason::QUOTA_EXCEEDED | Reason::IMPLEMENTATION_SPECIFIC_ERROR => (Stage::Due, Some(Fault::passing(text))),
            _ => (Stage::Due, Some(Fault::Standing(format!("{text}: allow it there, or change `incoming`")))),
        };
    }

    /// Ends the subscriptions that have caused a message, if `incoming` no longer has them.
    pub(super) fn end_removed(
        &mut self,
        publish: &Publish<'_>,
        mapping: &Mapping,
        version: Version,
        now: Instant,
        out: &mut Vec<u8>,
    ) {
        if self.unsubacks_due > 0 || self.searched_at.is_some_and(|at| now < at + PAUSE) {
            return;
        }
        let named = publish.properties.all.subscription_ids().map(u32::from);
        let removed = Vec::from_iter(named.filter(|it| !self.identifiers.contains(it)));
        let must_guess = !publish.properties.has_subscription_ids && !mapping.wants(publish.topic);
        // A removed filter may stand in for the wider one that replaces it, until that is granted.
        let stands_in = || mapping.wants(publish.topic) && self.filters.iter().any(|it| it.0 != Stage::Granted);
        if removed.is_empty() && !must_guess || stands_in() {
            return;
        }
        self.searched_at = Some(now);
        let (mut causes, levels) = (filters_for(publish.topic), |text: &str| text.split('/').count());
        if must_guess {
            causes.retain(|filter| levels(filter) <= SAFE_LEVELS.max(levels(publish.topic)));
        } else {
            causes.retain(|filter| removed.contains(&identifier(filter)));
        }
        let (ids, mut scratch) = ((FIRST_UNSUBSCRIBE_ID..=u16::MAX).filter_map(PacketId::new), Vec::new());
        for (filters, packet_id) in causes.chunks(FILTERS_IN_PACKET).zip(ids) {
            let filters = UnsubscribeFilters::encode(filters.iter().map(String::as_str), &mut scratch);
            let properties = Properties::default();
            encode(&Packet::Unsubscribe(Unsubscribe { packet_id, properties, filters }), version, out);
            self.unsubacks_due += 1;
        }
    }

    /// Takes an UNSUBACK.
    pub(super) const fn ended(&mut self) {
        self.unsubacks_due = self.unsubacks_due.saturating_sub(1);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_filters_of_a_topic_are_listed_within_a_limit() {
        let sorted = |topic| std::collections::BTreeSet::from_iter(filters_for(topic));
        let all = ["#", "+/#", "a/#", "+/+/#", "+/b/#", "a/+/#", "a/b/#", "+/+", "+/b", "a/+", "a/b"];
        assert_eq!(sorted("a/b"), all.map(String::from).into());
        assert_eq!(sorted("$s"), ["$s", "$s/#"].map(String::from).into());
        assert!((1..20).all(|levels| filters_for(&vec!["a"; levels].join("/")).len() < 1_000));
    }
}
