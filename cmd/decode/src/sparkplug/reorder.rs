//! Tells a message that is late from one that is lost [tck-id-operational-behavior-host-reordering-success].
//!
//! An edge node with several threads can swap messages. So at a gap in `seq`, the reader looks for the missing messages
//! further on in its stream. The aliases stay if it finds them all, and if their order changes no birth.

use super::births::key;
use super::{Births, Kind, Payload, Source, Topic};
use crate::PAYLOAD_BYTES_MAX;

/// How far a message may be from its place in the order. `seq` repeats after 256, so a larger leap is a loss.
const DISTANCE_MAX: u8 = 64;

/// A message that is further on in the stream.
#[derive(Clone, Copy, Debug)]
pub struct Ahead<'a> {
    /// Its place.
    pub place: u64,
    /// How it has come.
    pub source: Source<'a>,
    /// Its topic.
    pub topic: Topic<'a>,
    /// Its payload.
    pub payload: &'a [u8],
}

/// What has become of the messages that should have come before one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Missing {
    /// There is nothing to wait for: none is missing, or the aliases end anyway.
    Settled,
    /// They all come later, at these places.
    Late(Vec<u64>),
    /// Some may still come.
    Awaited,
}

/// Whether two messages of an edge node find the same births in either order.
fn commute(one: &Topic<'_>, other: &Topic<'_>) -> bool {
    let leaves_alone = |one: &Topic<'_>, other: &Topic<'_>| {
        one.kind == Kind::Data || !one.device.is_empty() && one.device != other.device
    };
    leaves_alone(one, other) && leaves_alone(other, one)
}

impl Births {
    /// Looks for the messages that the next one has overtaken. Call it before that message is scanned. `ahead` has
    /// the following messages of all edge nodes.
    pub fn missing<'a>(
        &self,
        source: Source<'_>,
        (topic, payload): (&Topic<'a>, &Payload),
        ahead: impl Iterator<Item = Ahead<'a>>,
    ) -> Missing {
        let Some(node) = self.nodes.get(&key(topic, source.replay.is_some())) else { return Missing::Settled };
        let Some((seq, last)) = payload.seq.zip(node.last.seq) else { return Missing::Settled };
        let distance = |seq: u64| (seq as u8).wrapping_sub(last as u8);
        let is_of_whole_node = topic.kind != Kind::Data && topic.device.is_empty();
        if !(2..=DISTANCE_MAX).contains(&distance(seq)) || is_of_whole_node || source.follows_gap || !node.has_table() {
            return Missing::Settled;
        }
        let (mut missing, mut late, mut passed) = (Vec::from_iter(1..distance(seq)), Vec::new(), vec![*topic]);
        for other in ahead {
            if other.source.follows_gap || passed.len() > DISTANCE_MAX.into() {
                return Missing::Settled;
            }
            let is_own = (other.topic.group, other.topic.node) == (topic.group, topic.node)
                && other.source.replay == source.replay
                && other.topic.kind != Kind::Command;
            if !is_own || node.last.late.contains(&other.place) {
                continue;
            }
            let seq = Payload::parse(other.payload, PAYLOAD_BYTES_MAX).ok().and_then(|it| it.seq);
            let Some(distance) = seq.map(distance).filter(|it| (1..=2 * DISTANCE_MAX).contains(it)) else {
                return Missing::Settled;
            };
            let is_missed = missing.contains(&distance);
            let ends_all = other.topic.kind != Kind::Data && other.topic.device.is_empty();
            if ends_all || is_missed && !passed.iter().all(|it| commute(it, &other.topic)) {
                return Missing::Settled;
            }
            if is_missed {
                missing.retain(|it| *it != distance);
                late.push(other.place);
            }
            if missing.is_empty() {
                return Missing::Late(late);
            }
            passed.push(other.topic);
        }
        Missing::Awaited
    }
}
