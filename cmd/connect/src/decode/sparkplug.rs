//! Sparkplug in a queue: all messages of an edge node are in one partition, and their ordinals are their places.
//!
//! A dead letter has the names and types that were known for it. It is [partial](PartitionEntry::is_partial), so a
//! replay does not take it for a new message of its edge node, and resolves none of its aliases with a later birth.

use crate::{ConfigError, Decoded};
use bifro_api_types::connectors::ConnectorConfig;
use bifro_core::queue::PartitionEntry;
use bifro_decode::sparkplug::{Births, Doubt, Kind, NAMESPACE, Payload, Source, Topic, rebirth_request};
use bifro_decode::{Error, PAYLOAD_BYTES_MAX};
use std::collections::{BTreeSet, HashMap};
use std::time::{Duration, Instant};

/// An older message asks for no rebirth, because the backlog behind it may have one.
const FRESH: Duration = Duration::from_secs(30);

/// The pause between two requests to one edge node. It doubles, because some edge nodes cannot help.
const REBIRTH_PAUSE_MIN: Duration = Duration::from_secs(5);
const REBIRTH_PAUSE_MAX: Duration = Duration::from_secs(300);

/// Edge nodes that wait for their next request. Further ones are asked later.
const ASKED_MAX: usize = 65_536;

pub(super) fn check(config: &ConnectorConfig) -> Result<(), ConfigError> {
    if config.each.is_some() {
        return Err(ConfigError::new("each", "remove it: each metric of Sparkplug is a record"));
    }
    if !matches!(config.partition_by.as_deref(), None | Some("topic.4" | "topic.2")) {
        return Err(ConfigError::new(
            "partition_by",
            r#"births and data must stay together: write "topic.4" or "topic.2""#,
        ));
    }
    let has_whole_nodes = |filter: &String| {
        matches!(
            Vec::from_iter(filter.split('/'))[..],
            [NAMESPACE, "#"] | [NAMESPACE, _, "#"] | [NAMESPACE, _, "+", _, "#"]
        )
    };
    config.filters.iter().position(|filter| !has_whole_nodes(filter)).map_or(Ok(()), |at| {
        let problem = "aliases need all messages of an edge node: write spBv1.0/#, spBv1.0/GROUP/# or \
                       spBv1.0/GROUP/+/NODE/#, and choose with `when`";
        Err(ConfigError::new(&format!("filters[{at}]"), problem))
    })
}

/// For a filter whose wildcards are replaced.
pub(super) fn made_up_birth(topic: &str) -> (String, Vec<u8>) {
    let level = |at| topic.split('/').nth(at).unwrap_or("sample");
    (format!("{NAMESPACE}/{}/NBIRTH/{}", level(1), level(3)), rebirth_request(unix_time().as_millis() as u64))
}

fn unix_time() -> Duration {
    std::time::UNIX_EPOCH.elapsed().unwrap_or_default()
}

/// The edge nodes of one partition.
pub(crate) struct Plant {
    pub(crate) births: Births,
    /// Births that have found no room since this was last reset.
    pub(crate) refused_births: u64,
    asks_for_rebirths: bool,
    /// The command topics of the edge nodes whose newest data lacks its birth.
    unborn: BTreeSet<String>,
    /// When each was last asked, and the pause after that.
    asked: HashMap<String, (Instant, Duration)>,
}

impl Plant {
    pub(super) fn new(config: &ConnectorConfig) -> Self {
        let (births, unborn, asked) = Default::default();
        Self { births, refused_births: 0, asks_for_rebirths: config.rebirth.unwrap_or(true), unborn, asked }
    }

    pub(super) fn decode<'a>(&mut self, entry: PartitionEntry<'a>, ordinal: u64, oldest_open: u64) -> Decoded<'a> {
        let replay = entry.is_copy().then_some(entry.id.incarnation);
        let source = Source { client_id: entry.client_id, replay, follows_gap: entry.follows_gap && !entry.is_partial };
        let Some(topic) = Topic::parse(entry.topic).filter(|topic| topic.kind != Kind::Command) else {
            self.births.scan(ordinal, source, None, oldest_open);
            let is_of_host = Topic::parse(entry.topic).is_some() || entry.topic.split('/').nth(1) == Some("STATE");
            let other = || Error::Malformed(format!("its topic is not {NAMESPACE}/GROUP/MESSAGE/NODE[/DEVICE]"));
            let json = is_of_host.then(|| r#"{"metrics":[]}"#.to_owned()).ok_or_else(other);
            return Decoded::binary(entry, "Sparkplug", json);
        };
        let payload = Payload::parse(entry.payload, PAYLOAD_BYTES_MAX).map(|it| it.sent_on(&topic));
        let is_new = ordinal >= self.births.next();
        let message = (!entry.is_partial).then_some((&topic, payload.as_ref().ok()));
        self.refused_births += u64::from(!self.births.scan(ordinal, source, message, oldest_open));
        let table =
            if entry.is_partial { Err(Doubt::NoBirth) } else { self.births.table(ordinal, entry.is_copy(), &topic) };
        let (resolved, doubt) =
            (payload.and_then(|it| it.resolve(table.ok())), table.err().unwrap_or(Doubt::NotAnnounced));
        if is_new && !entry.is_partial && !entry.is_copy() {
            let needs_birth = resolved.as_ref().is_ok_and(Payload::lacks_names) && doubt != Doubt::Full;
            self.note(&topic, needs_birth && unix_time() < Duration::from_micros(entry.received_at_us) + FRESH);
        }
        let json = |it: &Payload| it.to_json(&topic, Some(entry.received_at_us / 1_000), Some(doubt));
        let mut decoded = Decoded::binary(entry, "Sparkplug", resolved.as_ref().map_err(Error::clone).and_then(json));
        decoded.sparkplug = resolved.ok();
        decoded
    }

    fn note(&mut self, topic: &Topic<'_>, needs_birth: bool) {
        if topic.kind == Kind::Data && needs_birth && self.asks_for_rebirths {
            self.unborn.insert(topic.of_commands());
        } else if topic.kind != Kind::Data && topic.device.is_empty() {
            self.unborn.remove(&topic.of_commands());
        }
    }

    /// The topics of the edge nodes to ask for a rebirth now, and the payload.
    pub(crate) fn take_requests(&mut self, now: Instant) -> Option<(Vec<String>, Vec<u8>)> {
        let mut topics = Vec::from_iter(std::mem::take(&mut self.unborn));
        topics.retain(|topic| {
            let pause = match self.asked.get(topic) {
                Some(&(at, pause)) if now < at + pause => return false,
                Some(&(at, pause)) if now < at + 2 * pause => REBIRTH_PAUSE_MAX.min(2 * pause),
                None if self.asked.len() >= ASKED_MAX => return false,
                _ => REBIRTH_PAUSE_MIN,
            };
            self.asked.insert(topic.clone(), (now, pause));
            true
        });
        if !topics.is_empty() || self.asked.len() >= ASKED_MAX {
            self.asked.retain(|_, (at, pause)| now < *at + 2 * *pause);
        }
        (!topics.is_empty()).then(|| (topics, rebirth_request(unix_time().as_millis() as u64)))
    }
}
