//! Keeps the births of Sparkplug in the partition's journal. Each settlement has the changes that its messages made.

use super::{Driver, GATHER};
use crate::{Deposed, Fault, Limit};
use bifro_core::message::QoS;
use bifro_core::queue::{
    Batch, Entries, JournalEntry, PartitionEntry, PartitionOp, PartitionOutcome, Position, Settlement,
};
use bifro_decode::sparkplug::Births;
use std::time::Duration;
use tokio::time::{sleep, timeout};

/// The journal is replaced by a copy when it has grown by this much, and by the size of the last copy.
const GROWTH_BYTES: usize = 256 << 10;

/// How long requests for rebirths may hold up the reader.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(1);

fn entry(bytes: &[u8]) -> JournalEntry {
    JournalEntry { entry: Entries::from_iter([PartitionEntry::new("", bytes)]), ..JournalEntry::default() }
}

impl Driver<'_> {
    fn births(&mut self) -> Option<&mut Births> {
        self.progress.decoder.plant().map(|plant| &mut plant.births)
    }

    async fn read(&mut self, op: PartitionOp) -> Result<Box<Batch>, Deposed> {
        loop {
            match self.partition.run(op.clone()).await {
                Some(PartitionOutcome::Batch(batch)) => return Ok(batch),
                Some(_) => return Err(Deposed),
                None => sleep(GATHER).await,
            }
        }
    }

    pub(super) async fn load_births(&mut self) -> Result<(), Deposed> {
        let mut from = Position::default();
        while self.births().is_some() {
            let batch = self.read(PartitionOp::ReadJournal(from)).await?;
            if batch.chunks.is_empty() {
                break;
            }
            for (entry, behind) in batch.iter() {
                if let Some(Err(error)) = self.births().map(|births| births.apply(entry.payload)) {
                    let problem = format!("the stored births cannot be read ({error}): upgrade this node");
                    self.partition.report(Some(Fault::Standing(problem)));
                    return std::future::pending().await;
                }
                (from, self.journal_bytes) = (behind, self.journal_bytes + entry.bytes());
            }
        }
        Ok(())
    }

    /// What the next settlement adds to the journal.
    pub(super) fn take_birth_changes(&mut self) -> Option<JournalEntry> {
        let changes = entry(&self.births()?.take_changes()?);
        self.journal_bytes += changes.entry.as_bytes().len();
        Some(changes)
    }

    /// Replaces the journal by the births that are still needed, if that is due. Call it right after a settlement.
    pub(super) async fn shorten_journal(&mut self) -> Result<(), Deposed> {
        if self.journal_bytes < 2 * self.copy_bytes + GROWTH_BYTES {
            return Ok(());
        }
        let first = match self.plan.config.keep_s {
            Some(1..) => self.read(PartitionOp::ReadKept(Position::default(), 0)).await?.from,
            _ => self.stored_head,
        };
        let Some(births) = self.births() else { return Ok(()) };
        // If the first message is a death, it needs the births that it has ended.
        births.forget_before(first.messages.saturating_sub(1));
        let copy = births.copy();
        for (at, bytes) in copy.iter().enumerate() {
            let journal = Some(JournalEntry { begins_copy: at == 0, ends_copy: at + 1 == copy.len(), ..entry(bytes) });
            let (upto, note) = (self.stored_head, self.progress.note.stored());
            self.store(Settlement { upto, note, journal, ..Settlement::default() }).await?;
        }
        self.copy_bytes = copy.iter().map(Vec::len).sum();
        self.journal_bytes = self.copy_bytes;
        Ok(())
    }

    /// Counts the births that have found no room, and asks for those that are missing.
    pub(super) async fn follow_up_births(&mut self) {
        let (Some(plant), Some(inlet)) = (self.progress.decoder.plant(), self.inlet) else { return };
        (0..std::mem::take(&mut plant.refused_births)).for_each(|_| self.partition.count(Limit::Births));
        if let Some((topics, payload)) = plant.take_requests(std::time::Instant::now()) {
            let request = |topic| PartitionEntry { qos: QoS::AtMostOnce, ..PartitionEntry::new(topic, &payload) };
            let requests =
                Vec::from_iter(topics.iter().map(String::as_str).map(request).filter(|it| inlet.check(it).is_ok()));
            // What is not sent in time is asked again after the next message.
            _ = timeout(REQUEST_TIMEOUT, inlet.publish(&requests)).await;
        }
    }
}
