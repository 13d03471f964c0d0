//! The messages that a closing connection leaves to its session.
//!
//! Retained messages that it has not sent join the end of the queue, where they must not follow a newer message of
//! their topic. Newer messages in memory are compared at once. The others are compared when they are pushed.

use super::accounts::Accounts;
use super::session::Inbox;
use crate::limits::INBOX_RESIDENT_MAX;
use alloc::boxed::Box;
use alloc::collections::BTreeSet;
use alloc::vec::Vec;
use bifro_core::ids::InboxSeq;
use bifro_core::ports::{InboxMessage, Left};
use bifro_core::time::Instant;
use core::num::NonZeroU16;
use core::ops::Range;

/// A retained message that was queued behind newer messages whose topics were not in memory.
#[derive(Debug)]
pub(super) struct Overtaken {
    pub(super) topic: Box<str>,
    /// Those messages. The range ends at the retained one.
    pub(super) by: Range<InboxSeq>,
    /// One of them with the same topic has been pushed.
    pub(super) is_replaced: bool,
}

impl Inbox {
    /// Takes over the messages of a closing connection. Unstored ones are queued if the tenant's quota allows it.
    /// `waiting` are retained messages, and `unseen` is the first message that has not reached the connection.
    pub(super) fn take_over(
        &mut self,
        now: Instant,
        left: Vec<(NonZeroU16, bool, Left)>,
        waiting: Vec<InboxMessage>,
        unseen: InboxSeq,
        accounts: &mut Accounts,
    ) {
        let (replaced, unread) = if waiting.is_empty() { Default::default() } else { self.topics_from(unseen) };
        self.activity.to_mut().in_flight.clear();
        for (packet_id, released, message) in left {
            let seq = match message {
                Left::Stored(seq) => Some(seq),
                Left::Unstored(message) => self.adopt(now, *message, accounts),
            };
            let Some(seq) = seq else { continue };
            self.activity.to_mut().in_flight.push((packet_id, released, seq));
            if released {
                self.hold(seq, accounts);
            }
        }
        for message in waiting.into_iter().filter(|it| !replaced.contains(it.message.topic())) {
            let topic = message.message.topic().into();
            if let (Some(seq), Some(unread)) = (self.adopt(now, message, accounts), unread) {
                self.activity.to_mut().overtaken.push(Overtaken { topic, by: unread..seq, is_replaced: false });
            }
        }
    }

    /// The topics of the queued messages from `first` on, as far as they are in memory, and the first message that is
    /// left out.
    fn topics_from(&self, first: InboxSeq) -> (BTreeSet<Box<str>>, Option<InboxSeq>) {
        let mut topics = BTreeSet::new();
        for (count, (seq, queued)) in self.queue.iter_from(first).enumerate() {
            match &queued.resident {
                Some(resident) if count < INBOX_RESIDENT_MAX => topics.insert(resident.message.message.topic().into()),
                _ => return (topics, Some(seq)),
            };
        }
        (topics, None)
    }

    /// Takes those retained messages out of a push that a newer message of their topic has gone ahead of. Returns
    /// whether there were any.
    #[cold]
    pub(super) fn drop_replaced(&mut self, messages: &mut Vec<InboxMessage>, accounts: &mut Accounts) -> bool {
        let count = messages.len();
        let mut overtaken = core::mem::take(&mut self.activity.to_mut().overtaken);
        messages.retain(|pushed| {
            let Some(seq) = pushed.seq else { return true };
            for retained in overtaken.iter_mut().filter(|it| *it.topic == *pushed.message.topic()) {
                retained.is_replaced |= retained.by.contains(&seq);
                if retained.is_replaced && retained.by.end == seq {
                    self.remove(seq, accounts);
                    return false;
                }
            }
            true
        });
        overtaken.retain(|retained| retained.by.end >= self.queue.first_waiting());
        self.activity.to_mut().overtaken = overtaken;
        messages.len() < count
    }
}
