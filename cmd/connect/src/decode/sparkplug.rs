//! Sparkplug in a queue: all messages of an edge node are in one partition, and their ordinals are their places.
//!
//! A dead letter has the names and types that were known for it. It is [partial](PartitionEntry::is_partial), so a
//! replay does not take it for a new message of its edge node, and resolves none of its aliases with a later birth.

use super::Place;
use crate::time::now_us;
use crate::{ConfigError, Decoded};
use bifro_api_types::connectors::ConnectorConfig;
use bifro_core::queue::PartitionEntry;
use bifro_decode::sparkplug::{
    Ahead, Births, Doubt, Kind, Missing, NAMESPACE, Payload, Source, Topic, rebirth_request,
};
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

/// The whole partition waits that long at most for a late message.
const REORDER_TIMEOUT_MS_DEFAULT: u32 = 2_000;
const REORDER_TIMEOUT_MS_MAX: u32 = 60_000;

/// The JSON of a message that gives no record.
const NO_METRICS: &str = r#"{"metrics":[]}"#;

pub(super) fn check(config: &ConnectorConfig) -> Result<(), ConfigError> {
    if config.reorder_timeout_ms > Some(REORDER_TIMEOUT_MS_MAX) {
        return Err(ConfigError::new("reorder_timeout_ms", format!("allowed is 0 to {REORDER_TIMEOUT_MS_MAX}")));
    }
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
    (format!("{NAMESPACE}/{}/NBIRTH/{}", level(1), level(3)), rebirth_request(now_us() / 1_000))
}

fn source_of<'a>(entry: &PartitionEntry<'a>) -> Source<'a> {
    let (replay, follows_gap) =
        (entry.is_copy().then_some(entry.id.incarnation), entry.follows_gap && !entry.is_partial);
    Source { client_id: entry.client_id, replay, follows_gap, overtaken: &[] }
}

/// The edge nodes of one partition.
#[derive(Default)]
pub(crate) struct Plant {
    pub(crate) births: Births,
    /// Births that have found no room since this was last reset.
    pub(crate) refused_births: u64,
    asks_for_rebirths: bool,
    /// A table of last values must not show those of a dead device as good. A history has the death itself.
    marks_stale: bool,
    reorder_timeout_us: u64,
    /// The last message that has waited for a late one, and since when.
    waiting: Option<(u64, u64)>,
    /// The command topics of the edge nodes whose newest data lacks its birth.
    unborn: BTreeSet<String>,
    /// When each was last asked, and the pause after that.
    asked: HashMap<String, (Instant, Duration)>,
}

impl Plant {
    pub(super) fn new(config: &ConnectorConfig) -> Self {
        Self {
            asks_for_rebirths: config.rebirth.unwrap_or(true),
            marks_stale: crate::keeps_last_values(config),
            reorder_timeout_us: u64::from(config.reorder_timeout_ms.unwrap_or(REORDER_TIMEOUT_MS_DEFAULT)) * 1_000,
            ..Self::default()
        }
    }

    /// `None` if the entry must wait for a message that it has overtaken.
    pub(super) fn decode<'a>(&mut self, entry: PartitionEntry<'a>, place: Place<'_>) -> Option<Decoded<'a>> {
        let (Place { ordinal, oldest_open, now_us, .. }, source) = (place, source_of(&entry));
        let Some(topic) = Topic::parse(entry.topic).filter(|topic| topic.kind != Kind::Command) else {
            self.births.scan(ordinal, source, None, oldest_open);
            let is_of_host = Topic::parse(entry.topic).is_some() || entry.topic.split('/').nth(1) == Some("STATE");
            let other = || Error::Malformed(format!("its topic is not {NAMESPACE}/GROUP/MESSAGE/NODE[/DEVICE]"));
            let json = is_of_host.then(|| NO_METRICS.to_owned()).ok_or_else(other);
            return Some(Decoded::binary(entry, "Sparkplug", json));
        };
        let payload = Payload::parse(entry.payload, PAYLOAD_BYTES_MAX).map(|it| it.sent_on(&topic));
        let is_new = ordinal >= self.births.next() && !entry.is_partial;
        let overtaken = match &payload {
            Ok(payload) if is_new => self.overtaken(&entry, (&topic, payload), place)?,
            _ => Vec::new(),
        };
        let message = (!entry.is_partial).then_some((&topic, payload.as_ref().ok()));
        let has_room = self.births.scan(ordinal, Source { overtaken: &overtaken, ..source }, message, oldest_open);
        self.refused_births += u64::from(!has_room);
        let table =
            if entry.is_partial { Err(Doubt::NoBirth) } else { self.births.table(ordinal, entry.is_copy(), &topic) };
        // A death that has not ended the birth is the will of an earlier connection. The edge node lives.
        if topic.is_death_of_node() && table.is_ok() {
            return Some(Decoded::binary(entry, "Sparkplug", Ok(NO_METRICS.to_owned())));
        }
        let payload = if self.marks_stale && topic.kind == Kind::Death && !entry.is_partial {
            payload.map(|it| it.with_stale(&topic, &self.births.ended_by(ordinal, entry.is_copy(), &topic)))
        } else {
            payload
        };
        let (resolved, doubt) =
            (payload.and_then(|it| it.resolve(table.ok())), table.err().unwrap_or(Doubt::NotAnnounced));
        if is_new && !entry.is_copy() {
            let needs_birth = resolved.as_ref().is_ok_and(Payload::lacks_names) && doubt != Doubt::Full;
            self.note(
                &topic,
                needs_birth && Duration::from_micros(now_us.saturating_sub(entry.received_at_us)) < FRESH,
            );
        }
        let json = |it: &Payload| it.to_json(&topic, Some(entry.received_at_us / 1_000), Some(doubt));
        let mut decoded = Decoded::binary(entry, "Sparkplug", resolved.as_ref().map_err(Error::clone).and_then(json));
        decoded.sparkplug = resolved.ok();
        Some(decoded)
    }

    /// The places of the messages that a new one has overtaken. `None` while they may still come.
    fn overtaken<'a>(
        &mut self,
        entry: &PartitionEntry<'_>,
        message: (&Topic<'a>, &Payload),
        Place { batch, ordinal, now_us, .. }: Place<'a>,
    ) -> Option<Vec<u64>> {
        let deadline_us = entry.received_at_us.saturating_add(self.reorder_timeout_us);
        let later = (batch.from.messages..).zip(batch.iter()).skip_while(|(place, _)| *place <= ordinal);
        let later = later.filter(|(_, (it, _))| !it.is_partial && it.received_at_us <= deadline_us);
        let ahead = later.filter_map(|(place, (it, _))| {
            Some(Ahead { place, source: source_of(&it), topic: Topic::parse(it.topic)?, payload: it.payload })
        });
        match self.births.missing(source_of(entry), message, ahead) {
            Missing::Settled => Some(Vec::new()),
            Missing::Late(places) => Some(places),
            Missing::Awaited => {
                let since_us = self.waiting.filter(|(at, _)| *at == ordinal).map_or(now_us, |(_, since_us)| since_us);
                self.waiting = Some((ordinal, since_us));
                // The clock of the partition's leader may be ahead of this one.
                let is_over = now_us >= deadline_us || now_us.abs_diff(since_us) >= self.reorder_timeout_us;
                // A batch that begins with this message may show more of a backlog.
                let has_seen_all = batch.from.messages == ordinal
                    || batch.iter().last().is_some_and(|(last, _)| last.received_at_us > deadline_us);
                (is_over && has_seen_all).then(Vec::new)
            }
        }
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
        (!topics.is_empty()).then(|| (topics, rebirth_request(now_us() / 1_000)))
    }
}
