//! A node's disk: one write-ahead log for all its groups, whose writes are durable only when synced, and the durable
//! checkpoints of its state machines.
//!
//! A crash keeps a random prefix of the unsynced writes and loses the rest. Each write is one checksummed record, so a
//! torn write counts as lost. A slow disk takes long to sync, and a full disk does not sync until it has room.

use crate::logcopy::LogCopy;
use crate::machine::Machine;
use crate::queue::Moment;
use bifro_core::ids::RangeId;
use bifro_core::rng::Prng;
use bifro_raft::{HardState, Index, LogWrite, SnapshotMeta, WriteId};
use std::collections::{BTreeMap, VecDeque};

/// A state machine at some entry.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Checkpoint {
    pub(crate) meta: SnapshotMeta,
    pub(crate) machine: Machine,
}

/// The durable state of one group.
#[derive(Clone, Debug, Default)]
pub(crate) struct Stored {
    pub(crate) hard_state: HardState,
    pub(crate) log: LogCopy,
    pub(crate) checkpoint: Checkpoint,
    /// The replica was removed; only its hard state is kept.
    pub(crate) is_removed: bool,
}

impl Stored {
    pub(crate) fn is_refilling(&self) -> bool {
        self.hard_state.is_refilling(self.log.last())
    }
}

/// One record.
#[derive(Clone, Debug)]
pub(crate) struct Write {
    pub(crate) range: RangeId,
    /// The incarnation of the replica that wrote the record.
    pub(crate) life: u64,
    pub(crate) what: What,
}

/// The content of a record.
#[derive(Clone, Debug)]
pub(crate) enum What {
    /// A group's write.
    Persist { write: WriteId, hard_state: Option<HardState>, log: LogWrite },
    /// Entries up to this are no longer needed.
    Compact { to: Index },
    /// The replica is removed and leaves this tombstone.
    Remove(HardState),
}

/// The disk.
#[derive(Debug, Default)]
pub(crate) struct Disk {
    groups: BTreeMap<RangeId, Stored>,
    /// The initial states, which a host derives again at each start.
    founded: BTreeMap<RangeId, Checkpoint>,
    /// For the checks: what each damage has destroyed. Its confirmations may still be on their way.
    pub(crate) destroyed: Vec<(RangeId, Stored)>,
    /// Written, not synced.
    cached: VecDeque<Write>,
    /// Number of cached writes that the sync in progress covers; zero if there is no sync.
    syncing: usize,
    pub(crate) slow_until: Moment,
    pub(crate) full_until: Moment,
}

impl Disk {
    /// Stores the initial state of a founding member.
    pub(crate) fn found(&mut self, range: RangeId, checkpoint: Checkpoint) {
        self.founded.insert(range, checkpoint.clone());
        self.groups.insert(range, Stored { checkpoint, ..Stored::default() });
    }

    /// The durable state of a group.
    pub(crate) fn stored(&self, range: RangeId) -> Option<&Stored> {
        self.groups.get(&range)
    }

    /// The durable state of all groups.
    pub(crate) fn all_stored(&self) -> impl Iterator<Item = (RangeId, &Stored)> {
        self.groups.iter().map(|(range, stored)| (*range, stored))
    }

    /// Writes a record, without making it durable.
    pub(crate) fn write(&mut self, write: Write) {
        self.cached.push_back(write);
    }

    /// Starts a sync of all cached writes. Returns false if there are none or a sync is in progress.
    pub(crate) fn begin_sync(&mut self) -> bool {
        if self.syncing > 0 || self.cached.is_empty() {
            return false;
        }
        self.syncing = self.cached.len();
        true
    }

    /// Completes the sync and returns the writes that became durable.
    pub(crate) fn finish_sync(&mut self) -> Vec<Write> {
        let done: Vec<Write> = self.cached.drain(..self.syncing).collect();
        self.syncing = 0;
        done.iter().for_each(|write| self.keep(write));
        done
    }

    /// Makes a checkpoint durable. Checkpoints are synced independently of the log.
    pub(crate) fn keep_checkpoint(&mut self, range: RangeId, checkpoint: Checkpoint) {
        let stored = self.groups.entry(range).or_default();
        stored.is_removed = false;
        stored.checkpoint = checkpoint;
    }

    /// Simulates a crash: only a random prefix of the unsynced writes survives.
    pub(crate) fn crash(&mut self, rng: &mut Prng) {
        let kept = if rng.below(2) == 0 { 0 } else { rng.below(self.cached.len() as u64 + 1) as usize };
        let kept: Vec<Write> = self.cached.drain(..).take(kept).collect();
        kept.iter().for_each(|write| self.keep(write));
        self.syncing = 0;
    }

    /// Loses the vote of a replica, and either the end of its log or all its data.
    pub(crate) fn damage(&mut self, range: RangeId, rng: &mut Prng) {
        let Some(stored) = self.groups.get_mut(&range) else { return };
        self.destroyed.push((range, stored.clone()));
        stored.hard_state = HardState::after_loss(stored.hard_state.term);
        if rng.below(2) == 0 {
            (stored.log, stored.checkpoint) =
                (LogCopy::default(), self.founded.get(&range).cloned().unwrap_or_default());
        } else {
            let kept = rng.below(stored.log.entries().len() as u64 + 1) as usize;
            let entries = stored.log.entries().take(kept).cloned().collect();
            stored.log.write(&LogWrite::Restart { start: stored.log.start(), entries });
        }
    }

    fn keep(&mut self, write: &Write) {
        let stored = self.groups.entry(write.range).or_default();
        match &write.what {
            What::Persist { hard_state, log, .. } => {
                stored.is_removed = false;
                stored.hard_state = hard_state.unwrap_or(stored.hard_state);
                stored.log.write(log);
            }
            What::Compact { to } => stored.log.compact(*to),
            What::Remove(tombstone) => {
                *stored = Stored { hard_state: *tombstone, is_removed: true, ..Stored::default() };
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use bifro_raft::Term;

    const RANGE: RangeId = RangeId(1);

    fn vote(term: u64) -> Write {
        let hard_state = Some(HardState { term: Term(term), ..HardState::default() });
        Write {
            range: RANGE,
            life: 0,
            what: What::Persist { write: WriteId(term), hard_state, log: LogWrite::Nothing },
        }
    }

    fn term(disk: &Disk) -> u64 {
        disk.stored(RANGE).map_or(0, |stored| stored.hard_state.term.0)
    }

    #[test]
    fn a_sync_covers_what_was_written_before_it_began() {
        let mut disk = Disk::default();
        disk.write(vote(1));
        assert!(disk.begin_sync());
        disk.write(vote(2));
        assert!(!disk.begin_sync(), "one at a time");
        assert_eq!(disk.finish_sync().len(), 1);
        assert_eq!(term(&disk), 1);
    }

    #[test]
    fn a_crash_keeps_a_part_from_the_front_and_everything_synced() {
        for seed in 0..50 {
            let mut disk = Disk::default();
            disk.write(vote(1));
            assert!(disk.begin_sync());
            disk.finish_sync();
            (2..6).for_each(|term| disk.write(vote(term)));
            disk.crash(&mut Prng::new(seed));
            assert!((1..6).contains(&term(&disk)), "seed {seed}");
            assert!(!disk.begin_sync(), "nothing is left to sync");
        }
    }
}
