//! The sender's term, its vote and the entries that it acknowledges are durable before a message is sent. A node votes
//! at most once per term (Raft section 5.2).

use crate::disk::{Disk, Stored};
use crate::world::World;
use bifro_core::ids::NodeId;
use bifro_raft::{Batch, Body, Message, Term};
use std::collections::BTreeMap;

/// The vote of each node in each term.
#[derive(Debug, Default)]
pub(crate) struct Promises {
    votes: BTreeMap<(Term, NodeId), NodeId>,
}

/// Checks an outgoing batch.
pub(crate) fn check(world: &mut World, disk: &Disk, from: NodeId, to: NodeId, batch: &Batch) {
    let nothing = Stored::default();
    for (range, message) in batch {
        let stored = disk.stored(*range).unwrap_or(&nothing);
        world.checks[range.0 as usize].promises.check(stored, from, to, message);
    }
}

impl Promises {
    fn check(&mut self, stored: &Stored, from: NodeId, to: NodeId, message: &Message) {
        let (term, durable) = (message.term, stored.hard_state);
        assert!(term <= durable.term, "promises: {from} speaks in term {} before that is durable", term.0);
        match message.body {
            Body::VoteReply { granted: true } => {
                let known = *self.votes.entry((term, from)).or_insert(to);
                assert!(known == to, "promises: {from} votes for {known} and {to} in term {}", term.0);
                let kept = durable.term > term || durable.vote == Some(to);
                assert!(kept, "promises: {from} votes for {to} in term {} before that is durable", term.0);
            }
            // Entries acknowledged in an earlier term may have been overwritten since.
            Body::Accepted { matched, .. } if durable.term == term && !stored.is_removed => {
                let kept = stored.log.last().index.max(stored.checkpoint.meta.last.index);
                assert!(kept >= matched, "promises: {from} confirms {}, durable is only {}", matched.0, kept.0);
            }
            _ => {}
        }
    }
}
