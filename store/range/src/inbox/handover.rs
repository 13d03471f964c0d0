//! The messages that a closing connection leaves to its session.
//!
//! Retained messages that it has not sent join the end of the queue, where they must not follow a newer retained
//! message of their topic. If the newer messages are not all in memory, the retained ones stay
//! [owed](super::owed) instead.

use super::accounts::Accounts;
use super::session::Inbox;
use crate::limits::INBOX_RESIDENT_MAX;
use alloc::boxed::Box;
use alloc::vec::Vec;
use bifro_core::ids::InboxSeq;
use bifro_core::ports::{InboxMessage, Left};
use bifro_core::time::Instant;
use core::num::NonZeroU16;
use hashbrown::HashSet;

impl Inbox {
    /// Keeps the messages of a closing connection. Unstored ones are queued if the tenant's quota allows it.
    /// `waiting` are retained messages, and `unseen` is the first message that has not reached the connection.
    /// Returns the topics of the retained messages that are due, but were not queued.
    pub(super) fn keep_messages(
        &mut self,
        now: Instant,
        left: Vec<(NonZeroU16, bool, Left)>,
        waiting: Vec<InboxMessage>,
        unseen: InboxSeq,
        accounts: &mut Accounts,
    ) -> Vec<Box<str>> {
        let replaced = if waiting.is_empty() { None } else { self.topics_from(unseen) };
        let mut dropped = Vec::new();
        let mut adopt = |inbox: &mut Self, message: InboxMessage, accounts: &mut Accounts| {
            let kept = message.message.clone();
            let seq = inbox.adopt(now, message, accounts);
            dropped.extend(seq.is_none().then(|| Box::from(kept.topic())));
            seq
        };
        self.activity.to_mut().in_flight.clear();
        for (packet_id, released, message) in left {
            let seq = match message {
                Left::Stored(seq) => Some(seq),
                Left::Unstored(message) => adopt(self, *message, accounts),
            };
            let Some(seq) = seq else { continue };
            self.activity.to_mut().in_flight.push((packet_id, released, seq));
            if released {
                self.hold(seq, accounts);
            }
        }
        match replaced {
            Some(replaced) => {
                for message in waiting.into_iter().filter(|it| !replaced.contains(it.message.topic())) {
                    adopt(self, message, accounts);
                }
            }
            None => dropped.extend(waiting.iter().map(|it| Box::from(it.message.topic()))),
        }
        dropped
    }

    /// The topics that the queued messages from `first` on have given a new value. `None` if those messages are too
    /// many, or not all in memory.
    fn topics_from(&self, first: InboxSeq) -> Option<HashSet<Box<str>>> {
        let newer = self.queue.iter_from(first).map(|(_, queued)| &queued.resident.message.message);
        let newer = newer.filter(|message| message.retain()).map(|message| message.topic().into());
        let are_known =
            self.queue.paged_out().first().is_none() && self.queue.iter_from(first).nth(INBOX_RESIDENT_MAX).is_none();
        are_known.then(|| newer.collect())
    }
}
