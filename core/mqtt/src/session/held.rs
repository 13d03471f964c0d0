//! Live messages that wait behind [retained](super::retained) ones, and the topics of those that have gone ahead.

use super::queue::Queued;
use crate::topic::filter_matches;
use alloc::boxed::Box;
use alloc::collections::BTreeMap;
use alloc::sync::Arc;
use alloc::vec::Vec;
use bifro_core::ids::InboxSeq;
use bifro_core::message::Message;
use bifro_core::ports::RetainedMessage;

/// Where a live message stands among those of its session, or where a subscription begins.
#[derive(Clone, Copy, Debug)]
pub(super) struct Position {
    /// Counts the messages that were held before it.
    pub(super) arrival: u64,
    /// Its place in the inbox. A backlog arrives after a SUBSCRIBE although it is older.
    pub(super) seq: Option<InboxSeq>,
}

impl Position {
    /// Whether a message is older than the subscription that begins at `since`.
    pub(super) fn is_before(self, since: Self) -> bool {
        self.arrival < since.arrival || self.seq.zip(since.seq).is_some_and(|(seq, cut)| seq < cut)
    }
}

/// The messages of one topic that have gone ahead, and were not dropped.
#[derive(Debug)]
struct Passed {
    newest: Position,
    count: u64,
}

/// See the [module](self).
#[derive(Debug, Default)]
pub(super) struct Held {
    messages: Vec<Queued>,
    message_bytes: usize,
    /// Those of `messages` that take a place in the push window of an inbox.
    stored: usize,
    /// The arrival of the first of `messages`.
    first_arrival: u64,
    passed: BTreeMap<Box<str>, Passed>,
    passed_bytes: usize,
}

const fn passed_bytes(topic: &str) -> usize {
    size_of::<(Box<str>, Passed)>() + topic.len()
}

impl Held {
    pub(super) const fn len(&self) -> usize {
        self.messages.len()
    }

    pub(super) const fn stored(&self) -> usize {
        self.stored
    }

    pub(super) const fn message_bytes(&self) -> usize {
        self.message_bytes
    }

    /// The bytes of the messages, and of the topics of those that have gone ahead.
    pub(super) const fn bytes(&self) -> usize {
        self.message_bytes + self.passed_bytes
    }

    /// Bytes on the heap, excluding [`Self::bytes`].
    pub(super) const fn memory_bytes(&self) -> usize {
        self.messages.capacity() * size_of::<Queued>()
    }

    pub(super) const fn next_arrival(&self) -> u64 {
        self.first_arrival + self.messages.len() as u64
    }

    /// The messages with their positions and topics, oldest first.
    pub(super) fn iter(&self) -> impl DoubleEndedIterator<Item = (Position, &str)> + ExactSizeIterator {
        self.messages.iter().enumerate().map(|(at, queued)| {
            (Position { arrival: self.first_arrival + at as u64, seq: queued.seq }, queued.message.topic())
        })
    }

    /// The first arrival, from `from` on, that is behind all messages that match `filter` and have the retain flag.
    pub(super) fn arrival_behind_retained(&self, from: u64, filter: &str) -> u64 {
        let is_retained =
            |it: &Queued| is_value(it) && it.message.retain() && filter_matches(filter, it.message.topic());
        self.messages.iter().rposition(is_retained).map_or(from, |last| from.max(self.first_arrival + last as u64 + 1))
    }

    pub(super) fn push(&mut self, queued: Queued) {
        self.message_bytes += queued.message.footprint_bytes();
        self.stored += usize::from(queued.seq.is_some());
        self.messages.push(queued);
    }

    /// Takes the first `count` messages to send them ahead. Notes the topics of those that have the retain flag,
    /// and whose position `may_replace` a retained message. Any other message leaves the topic's value as it is.
    pub(super) fn let_pass(&mut self, count: usize, may_replace: impl Fn(Position) -> bool) -> Vec<Queued> {
        let passing: Vec<_> = self.messages.drain(..count).collect();
        for queued in &passing {
            let (newest, topic) = (Position { arrival: self.first_arrival, seq: queued.seq }, queued.message.topic());
            self.first_arrival += 1;
            self.message_bytes -= queued.message.footprint_bytes();
            self.stored -= usize::from(queued.seq.is_some());
            if !is_value(queued) || !queued.message.retain() || !may_replace(newest) {
                continue;
            }
            if let Some(passed) = self.passed.get_mut(topic) {
                *passed = Passed { newest, count: passed.count + 1 };
            } else {
                self.passed.insert(topic.into(), Passed { newest, count: 1 });
                self.passed_bytes += passed_bytes(topic);
            }
        }
        passing
    }

    /// A message was not sent after all. If it was the only one of its topic, the retained message is due again.
    pub(super) fn note_dropped(&mut self, topic: &str) {
        let Some(passed) = self.passed.get_mut(topic) else { return };
        passed.count -= 1;
        if passed.count == 0 {
            self.passed.remove(topic);
            self.passed_bytes -= passed_bytes(topic);
        }
    }

    /// Whether a message on this topic has gone ahead that is newer than the subscription that begins at `since`.
    pub(super) fn has_replaced(&self, topic: &str, since: Position) -> bool {
        self.passed.get(topic).is_some_and(|passed| !passed.newest.is_before(since))
    }

    /// Puts the oldest held value of a topic in place of its retained one, which may be newer. So no value steps back.
    pub(super) fn rewind(&self, page: &mut Vec<RetainedMessage>) {
        let mut oldest: BTreeMap<&str, &Arc<Message>> = BTreeMap::new();
        for Queued { message, .. } in self.messages.iter().filter(|it| is_value(it) && it.message.view().retain) {
            oldest.entry(message.topic()).or_insert(message);
        }
        page.retain_mut(|RetainedMessage { message, .. }| {
            if let Some(&held) = oldest.get(message.topic()) {
                *message = held.clone();
            }
            message.payload_bytes() > 0
        });
    }

    pub(super) fn into_messages(self) -> Vec<Queued> {
        self.messages
    }

    /// # Panics
    /// If the counts are wrong.
    pub(super) fn validate(&self) {
        assert_eq!(self.message_bytes, self.messages.iter().map(|it| it.message.footprint_bytes()).sum::<usize>());
        assert_eq!(self.stored, self.messages.iter().filter(|it| it.seq.is_some()).count());
        assert_eq!(self.passed_bytes, self.passed.keys().map(|topic| passed_bytes(topic)).sum::<usize>());
    }
}

/// Whether a message counts as the value of its topic. The next message of a group may go to another member.
const fn is_value(queued: &Queued) -> bool {
    queued.shared.is_none()
}
