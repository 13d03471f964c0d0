//! Raft groups are created, fall idle and are deleted, directly in the log, while writes of the purge fail.
//!
//! The purge moves an idle group to a rewrite file. When the group is deleted, the purge must move its tombstone there
//! too, or the group is back after the next start.

use super::Checked;
use super::rig::{SHORT, Site, noise, wait};
use crate::disk::{self, Faults};
use crate::step::{exit_on_failure, wake};
use bifro_core::rng::Prng;
use bifro_store::data_dir::DataDir;
use bifro_store::wal::{GroupId, Record, RecoveredGroup, Wal, WalBatch, WalEntry};
use std::collections::BTreeMap;

/// Fills the log, with one entry in each batch. Its last index is the number of batches.
const BUSY: GroupId = GroupId(1);
const IDLE_GROUPS: u64 = 60;
/// Purges that a process waits for.
const PURGES: usize = 24;
/// Batches between two of them: enough to fill a log file.
const BATCHES: usize = 8;

#[derive(Default, PartialEq)]
struct Group {
    entries: Vec<WalEntry>,
    records: BTreeMap<Record, Vec<u8>>,
}

/// The idle groups after some batches, which follow from the seed.
struct Groups {
    rng: Prng,
    batches: u64,
    idle: BTreeMap<GroupId, Group>,
}

impl Groups {
    fn advance(&mut self) -> WalBatch {
        let (mut batch, rng) = (WalBatch::default(), &mut self.rng);
        self.batches += 1;
        batch.append(BUSY, vec![WalEntry::new(self.batches, &[0; 4 << 10])]);
        batch.compact_to(BUSY, self.batches);
        let id = GroupId(BUSY.0 + 1 + rng.below(IDLE_GROUPS));
        let group = self.idle.entry(id).or_default();
        let record = if rng.below(4) == 0 {
            // A host that removes a replica keeps only its hard state.
            batch.delete_group(id);
            *group = Group::default();
            Record::HARD_STATE
        } else {
            let entry = WalEntry::new(group.entries.len() as u64 + 1, &noise(rng, 2_000));
            batch.append(id, vec![entry.clone()]);
            group.entries.push(entry);
            Record(rng.below(3) as u8)
        };
        let value = noise(rng, 16);
        batch.put_record(id, record, value.clone());
        group.records.insert(record, value);
        batch
    }

    fn compare(&self, wal: &Wal, recovered: &[RecoveredGroup]) -> Checked {
        for (id, expected) in &self.idle {
            let found = recovered.iter().find(|found| found.group == *id).ok_or_else(|| format!("{id:?} is lost"))?;
            let mut group = Group { entries: Vec::new(), records: found.records.iter().cloned().collect() };
            if !found.entries.is_empty() {
                group.entries = wal.read_now(*id, found.entries.clone(), usize::MAX)?;
            }
            if group != *expected {
                let [found, expected] = [&group, expected]
                    .map(|of| format!("{} entries and {} records", of.entries.len(), of.records.len()));
                return Err(format!("{id:?} holds {found}, not the {expected} written since its deletion").into());
            }
        }
        Ok(())
    }
}

pub(super) fn run(site: &Site<'_>) -> Checked {
    let (life, ledger) = (&site.shared.life, &site.shared.ledger);
    let data = DataDir::open(&site.data)?;
    let (wal, recovered) = Wal::open(&data, life.config().wal, exit_on_failure())?;
    let found = recovered.iter().find(|found| found.group == BUSY).map_or(0, |busy| busy.entries.end.saturating_sub(1));
    let counts = ledger.counts(0);
    if !(counts.acknowledged..=counts.begun).contains(&found) {
        return Err(format!("the log holds {found} batches, and there were {counts:?}").into());
    }
    let mut groups = Groups { rng: Prng::new(life.seed).derive(5), batches: 0, idle: BTreeMap::new() };
    (0..found).for_each(|_| drop(groups.advance()));
    groups.compare(&wal, &recovered)?;

    let (mut port, metrics) = (wal.port(wake()), wal.metrics());
    disk::schedule(site.step.faults);
    for _ in 0..PURGES {
        for _ in 0..BATCHES {
            let batch = groups.advance();
            ledger.begin(0, groups.batches);
            // A log that has failed rejects the batch, and is about to end the process.
            let token = port.submit(batch).ok();
            wait(SHORT, "a batch is not acknowledged", || {
                port.poll(&mut Vec::new());
                Ok(token == Some(port.durable()))
            })?;
            ledger.acknowledge(0, groups.batches);
        }
        let purges = metrics.wal_purges.read();
        wait(SHORT, "the log is not purged", || Ok(metrics.wal_purges.read() > purges))?;
    }
    disk::schedule(Faults::NONE);
    Ok(())
}
