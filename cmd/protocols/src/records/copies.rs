//! Decides whether a write has succeeded.
//!
//! A change of the directory is put in force here and on the other nodes at the same time. A change of the accounts
//! goes to the other nodes first, so that a node that is cut off refuses it.

use super::Shelf;
use crate::mutation::Mutation;
use alloc::format;
use alloc::vec::Vec;
use bifro_api_types::{Problem, Unanswered};
use bifro_core::ids::NodeId;

/// What the other nodes have done with a write.
#[derive(Debug)]
pub struct Copies {
    disks_needed: usize,
    /// No other node is running or expected to return.
    is_alone: bool,
    answers: usize,
    disks: usize,
    unanswered: Vec<Unanswered>,
}

impl Copies {
    /// A write that the `absent` nodes will not get.
    pub fn new(shelf: Shelf, absent: Vec<Unanswered>, is_alone: bool) -> Self {
        let needs_two = shelf == Shelf::Accounts && !Mutation::AcknowledgeOneDisk.is_planted();
        Self { disks_needed: if needs_two { 2 } else { 1 }, is_alone, answers: 0, disks: 0, unanswered: absent }
    }

    /// Takes the answer of another node, which tells whether the records are on its disk.
    pub fn handle_answer(&mut self, node: NodeId, saved: Result<bool, Problem>) {
        match saved {
            Ok(is_on_disk) => {
                self.answers += 1;
                self.disks += usize::from(is_on_disk);
            }
            Err(problem) => self.unanswered.push(Unanswered::new(Some(node), problem)),
        }
    }

    /// Fails if the write cannot succeed, even with the disk of this node.
    pub fn check(&self) -> Result<(), Problem> {
        self.check_disks(self.disks + 1)
    }

    /// Takes the answer of this node. Returns the nodes that get the records later.
    pub fn conclude(mut self, me: NodeId, saved: Result<bool, Problem>) -> Result<Vec<Unanswered>, Problem> {
        match saved {
            Ok(is_on_disk) => self.check_disks(self.disks + usize::from(is_on_disk))?,
            Err(problem) if self.disks < self.disks_needed => return Err(problem),
            Err(problem) => self.unanswered.push(Unanswered::new(Some(me), problem)),
        }
        Ok(self.unanswered)
    }

    fn check_disks(&self, disks: usize) -> Result<(), Problem> {
        // A cluster that has fewer than two disks cannot do better.
        let has_all = self.unanswered.is_empty() && (self.answers > 0 || self.is_alone);
        // An operator must be able to ban a client on any node, even on one without a disk.
        if self.disks_needed == 1 || disks >= self.disks_needed || has_all {
            return Ok(());
        }
        let reasons = Vec::from_iter(self.unanswered.iter().map(|node| &*node.reason)).join("; ");
        Err(Problem::unavailable(format!(
            "a change must be on the disks of two nodes ({reasons}). It may still take effect: repeat it when a second \
             node is back"
        )))
    }
}
