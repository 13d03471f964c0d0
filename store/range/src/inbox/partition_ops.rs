//! What readers and operators do to [partitions](super::partition).

use super::blob_chunk::blank;
use super::effect::InboxEffect;
use super::mutation::Mutation;
use super::partition::{Owner, Partition};
use super::session::Presence;
use super::table::InboxTable;
use crate::key::{ReplyTo, named_client};
use alloc::boxed::Box;
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use bifro_core::changes::RecordError;
use bifro_core::ids::Slot;
use bifro_core::message::QoS;
use bifro_core::ports::{InboxAnswer, OwnerRef, SubOptions};
use bifro_core::queue::{
    Batch, LogKind, PartitionId, PartitionOp, PartitionOutcome, PartitionReport, Position, QueueSelector, Stake, Terms,
};
use bifro_core::span::Pair;
use bifro_core::tenant::TenantCtx;
use bifro_core::time::Instant;

const OPTIONS: SubOptions = SubOptions {
    qos: QoS::ExactlyOnce,
    no_local: false,
    retain_as_published: true,
    subscription_id: None,
    check_deliveries: false,
};

/// When and how an operation is answered.
#[derive(Debug, PartialEq, Eq)]
pub enum Pending {
    /// With this outcome, after this many [`InboxAnswer::Done`] and [`InboxAnswer::Subscribed`].
    Answers(usize, PartitionOutcome),
    /// By [`InboxTable::chunks_read`], after an [`InboxEffect::ReadChunks`].
    Chunks(Reading),
}

/// A read of a log that is under way.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Reading {
    slot: Slot,
    kind: LogKind,
    from: Position,
    /// The epoch of the reader. An operator has none.
    epoch: Option<u64>,
}

/// Answers when all earlier changes are durable.
fn done(to: ReplyTo, outcome: PartitionOutcome, effects: &mut Vec<InboxEffect>) -> Pending {
    effects.push(InboxEffect::Answer(to, InboxAnswer::Done(Ok(()))));
    Pending::Answers(1, outcome)
}

fn nothing(from: Position) -> PartitionOutcome {
    PartitionOutcome::Batch(Box::new(Batch { from, chunks: Vec::new() }))
}

impl Partition {
    fn has_fenced(&self, epoch: u64) -> bool {
        epoch != self.epoch && !Mutation::SkipFence.is_planted()
    }
}

impl InboxTable {
    /// The selected partitions of the table.
    pub fn partitions(&self, which: &QueueSelector) -> impl Iterator<Item = PartitionReport> {
        self.partitions.all.iter().filter_map(|(slot, partition)| {
            let &Partition { bytes_max, drops_oldest, revision, dropped, refused, .. } = partition;
            let (tenant, id) = (&self.inboxes.occupant(*slot)?.client.tenant, &partition.owner.as_ref()?.id);
            which.has(tenant, &id.queue).then(|| PartitionReport {
                tenant: tenant.clone(),
                id: id.clone(),
                terms: Terms {
                    filters: self.filters(*slot),
                    bytes_max,
                    drops_oldest,
                    keep_s: partition.backlog.kept.keep_s(),
                    revision,
                },
                backlog: partition.backlog.state,
                dead_letters: partition.dead_letters.state,
                dropped,
                refused,
                settled: partition.progress.note.settled(),
                expired: partition.progress.expired,
                left_out: partition.progress.left_out,
                kept_from: partition.backlog.first(),
                room: partition.room(LogKind::Backlog),
                is_pooled: partition.stake.is_pooled(),
            })
        })
    }

    /// Sorted.
    pub(super) fn filters(&self, slot: Slot) -> Vec<String> {
        let subscriptions = self.inboxes.occupant(slot).into_iter().flat_map(|inbox| inbox.subscriptions.iter());
        let mut filters: Vec<_> = subscriptions.map(|(_, subscription)| subscription.full.to_string()).collect();
        bifro_core::sort::ascending(&mut filters);
        filters
    }

    /// Begins an operation on a partition.
    pub fn operate(
        &mut self,
        now: Instant,
        to: ReplyTo,
        tenant: &TenantCtx,
        id: &PartitionId,
        op: PartitionOp,
        effects: &mut Vec<InboxEffect>,
    ) -> Pending {
        let found = self.index.find(&self.inboxes, tenant.idx, &format!("\0{id}")).map(|inbox| inbox.slot);
        let slot = match (found, &op) {
            (Some(slot), _) => slot,
            _ if !self.accounts.is_durable() => return done(to, PartitionOutcome::Volatile, effects),
            (None, PartitionOp::Declare(_, incarnation) | PartitionOp::Restore(.., incarnation)) => {
                self.create_partition(tenant, id, *incarnation)
            }
            (None, _) => return done(to, PartitionOutcome::Missing, effects),
        };
        let partition = &self.partitions.all[&slot];
        let Partition { backlog, dead_letters, journal, .. } = partition;
        let is_empty = backlog.first() == backlog.state.tail && dead_letters.state.messages() == 0;
        let in_backlog = |from, epoch| Reading { slot, kind: LogKind::Backlog, from, epoch };
        let plain = |kind, from| Reading { slot, kind, from, epoch: None };
        let is_fenced = |epoch| partition.has_fenced(epoch);
        let outcome = match op {
            PartitionOp::Next(epoch) | PartitionOp::Ahead(epoch, _) | PartitionOp::Commit(epoch, ..)
                if is_fenced(epoch) =>
            {
                PartitionOutcome::Fenced
            }
            PartitionOp::Settle(settlement) if is_fenced(settlement.epoch) => PartitionOutcome::Fenced,
            PartitionOp::Next(epoch) => {
                return self.read_or_wait(to, in_backlog(backlog.state.head, Some(epoch)), effects);
            }
            PartitionOp::Ahead(epoch, from) => {
                return self.read_or_wait(to, in_backlog(backlog.waiting_from(from), Some(epoch)), effects);
            }
            PartitionOp::Read(kind, from) => {
                return self.read(to, plain(kind, [backlog, dead_letters][kind as usize].waiting_from(from)), effects);
            }
            PartitionOp::ReadJournal(from) => {
                return self.read(to, plain(LogKind::Journal, journal.log.waiting_from(from)), effects);
            }
            PartitionOp::ReadKept(from, since_us) => {
                let first = backlog.kept.first_since(since_us).unwrap_or(backlog.state.head);
                return self.read(to, in_backlog(backlog.stored_from(from).max(first), None), effects);
            }
            PartitionOp::Peek => PartitionOutcome::Resumed(partition.epoch, partition.progress.note.clone().into()),
            PartitionOp::PeekRepeats => {
                let repeats = backlog.kept.delivered_repeats(backlog.state.head, &partition.progress.note);
                PartitionOutcome::Resumed(partition.epoch, repeats.into())
            }
            PartitionOp::Join(pool) => self.join_pool(slot, Stake::new(pool), effects),
            PartitionOp::Declare(terms, _) if (1..partition.revision).contains(&terms.revision) => {
                PartitionOutcome::Done(0)
            }
            PartitionOp::Declare(terms, _) => return self.declare(now, to, slot, id, &terms, effects),
            PartitionOp::Close => {
                self.keep_filters(now, to, slot, &[], effects);
                PartitionOutcome::Done(0)
            }
            PartitionOp::Prune if !is_empty || !self.filters(slot).is_empty() => PartitionOutcome::Full,
            op @ (PartitionOp::Delete | PartitionOp::Prune) => {
                self.end(now, slot, effects);
                self.change_logs(now, slot, op, effects)
            }
            op => self.change_logs(now, slot, op, effects),
        };
        done(to, outcome, effects)
    }

    fn create_partition(&mut self, tenant: &TenantCtx, id: &PartitionId, incarnation: u64) -> Slot {
        let client = named_client(tenant.name.clone(), &id.to_string(), "");
        let slot = self.open(tenant, &client, true, false, Presence::Detached { expires_at: None, will: None });
        self.put_detached(slot);
        let owner = Owner::of(&self.inboxes[slot]);
        self.partitions.restore(slot, Partition::new(slot, owner, incarnation));
        slot
    }

    fn declare(
        &mut self,
        now: Instant,
        to: ReplyTo,
        slot: Slot,
        id: &PartitionId,
        terms: &Terms,
        effects: &mut Vec<InboxEffect>,
    ) -> Pending {
        if let (Some(partition), Some(changes)) = (self.partitions.change(now, slot), &mut self.accounts.changes) {
            (partition.bytes_max, partition.drops_oldest) = (terms.bytes_max, terms.drops_oldest);
            partition.revision = terms.revision;
            partition.backlog.kept.set_keep_s(terms.keep_s, self.accounts.calendar.date(now).as_micros());
            partition.trim(slot, changes, &mut self.accounts.fetches, effects);
        }
        let inbox = &mut self.inboxes[slot];
        inbox.subscriptions.number_from(*id.share.subscriptions().start());
        let owner = OwnerRef { inbox: slot, epoch: inbox.epoch };
        terms.filters.iter().for_each(|filter| self.subscribe(to, owner, filter, OPTIONS, false, effects));
        // A new filter may cover an old one, and its route is not in place yet. So a later declaration removes the old.
        if self.inboxes[slot].subscriptions.are_all_added() {
            self.keep_filters(now, to, slot, &terms.filters, effects);
        }
        effects.push(InboxEffect::Answer(to, InboxAnswer::Done(Ok(()))));
        Pending::Answers(terms.filters.len() + 1, PartitionOutcome::Done(0))
    }

    fn keep_filters(&mut self, now: Instant, to: ReplyTo, slot: Slot, kept: &[String], effects: &mut Vec<InboxEffect>) {
        let epoch = self.inboxes[slot].epoch;
        for filter in self.filters(slot).iter().filter(|filter| !kept.contains(filter)) {
            self.unsubscribe(to, OwnerRef { inbox: slot, epoch }, filter, effects);
            self.partitions.change(now, slot).into_iter().for_each(|partition| _ = partition.journal.set_gap(true));
        }
    }

    fn join_pool(&mut self, slot: Slot, stake: Stake, effects: &mut Vec<InboxEffect>) -> PartitionOutcome {
        if let (Some(partition), Some(changes)) = (self.partitions.all.get_mut(&slot), &mut self.accounts.changes) {
            partition.stake = stake;
            partition.recount();
            partition.trim(slot, changes, &mut self.accounts.fetches, effects);
        }
        PartitionOutcome::Done(0)
    }

    fn read(&mut self, to: ReplyTo, reading: Reading, effects: &mut Vec<InboxEffect>) -> Pending {
        let Reading { slot, kind, from, .. } = reading;
        let (Some(partition), Some(changes)) = (self.partitions.all.get_mut(&slot), &mut self.accounts.changes) else {
            return done(to, PartitionOutcome::Missing, effects);
        };
        let log = partition.log(kind);
        if from.messages == log.state.tail.messages {
            return done(to, nothing(from), effects);
        }
        log.seal(changes);
        effects.push(InboxEffect::ReadChunks { to, span: log.keys(from) });
        Pending::Chunks(reading)
    }

    fn read_or_wait(&mut self, to: ReplyTo, reading: Reading, effects: &mut Vec<InboxEffect>) -> Pending {
        match self.partitions.all.get_mut(&reading.slot) {
            Some(partition) if reading.from.messages == partition.backlog.state.tail.messages => {
                partition.wake(effects);
                partition.waiter = Some(to);
                Pending::Answers(1, nothing(reading.from))
            }
            _ => self.read(to, reading, effects),
        }
    }

    /// The answer to [`InboxEffect::ReadChunks`]: records, in the order of their keys.
    ///
    /// # Errors
    /// If the first entry is missing. The range is damaged then.
    pub fn chunks_read(
        &mut self,
        Reading { slot, kind, from, epoch }: Reading,
        records: impl Iterator<Item = (impl AsRef<[u8]>, Vec<u8>)>,
    ) -> Result<PartitionOutcome, RecordError> {
        Ok(match self.partitions.all.get_mut(&slot) {
            // A replay may have begun. With its ids, the old reader would move a target's position past the replay.
            Some(partition) if epoch.is_some_and(|epoch| partition.has_fenced(epoch)) => PartitionOutcome::Fenced,
            Some(partition) => PartitionOutcome::Batch(Box::new(partition.log(kind).batch(from, records)?)),
            None => PartitionOutcome::Missing,
        })
    }

    /// As [`Self::chunks_read`], if no node has the blob of the first chunk any more. The entry is dropped and counted
    /// when it is the oldest. Until then, the reader gets nothing beyond it, and an operator passes over it.
    ///
    /// # Errors
    /// As [`Self::chunks_read`].
    pub fn chunk_lost(
        &mut self,
        now: Instant,
        reading: Reading,
        (key, value): &Pair,
    ) -> Result<PartitionOutcome, RecordError> {
        let outcome = self.chunks_read(reading, core::iter::once((key, blank(value))))?;
        let PartitionOutcome::Batch(batch) = &outcome else { return Ok(outcome) };
        let Some((_, behind)) = batch.iter().next() else { return Ok(outcome) };
        let Some(partition) = self.partitions.change(now, reading.slot).filter(|_| reading.epoch.is_some()) else {
            return Ok(nothing(behind));
        };
        if reading.from == partition.backlog.state.head {
            partition.backlog.deliver(behind, self.accounts.calendar.date(now).as_micros(), partition.bytes_max);
            partition.dropped += u64::from(!partition.progress.note.is_settled(reading.from.messages));
        }
        Ok(nothing(partition.backlog.waiting_from(reading.from)))
    }

    fn change_logs(
        &mut self,
        now: Instant,
        slot: Slot,
        op: PartitionOp,
        effects: &mut Vec<InboxEffect>,
    ) -> PartitionOutcome {
        let now_us = self.accounts.calendar.date(now).as_micros();
        let (Some(partition), Some(changes)) = (self.partitions.change(now, slot), &mut self.accounts.changes) else {
            return PartitionOutcome::Missing;
        };
        let outcome = match op {
            PartitionOp::Claim => PartitionOutcome::Claimed(partition.fence(now_us)),
            PartitionOp::Resume => {
                PartitionOutcome::Resumed(partition.fence(now_us), partition.progress.note.clone().into())
            }
            PartitionOp::Settle(settlement) => return partition.settle(now_us, *settlement, changes),
            PartitionOp::Commit(_, upto, dead) => return partition.commit(now_us, upto, &dead, changes),
            PartitionOp::Clear(kind) => PartitionOutcome::Done(partition.clear(kind, changes)),
            PartitionOp::Rewind { to, oldest_at_us, token } => partition.rewind(now_us, to, oldest_at_us, token),
            PartitionOp::Copy(entries) => partition.copy(&entries, changes),
            PartitionOp::Forget => {
                let count = partition.backlog.state.head.messages - partition.backlog.first().messages;
                partition.backlog.kept.clear();
                PartitionOutcome::Done(count)
            }
            PartitionOp::Replay(letters) => partition.replay(now_us, &letters, changes),
            PartitionOp::Restore(kind, entries, _) => {
                PartitionOutcome::Done(entries.iter().map(|it| partition.log(kind).append(&it, changes)).count() as u64)
            }
            _ => {
                partition.owner = None;
                PartitionOutcome::Done(partition.backlog.clear(changes) + partition.dead_letters.clear(changes))
            }
        };
        partition.wake(effects);
        partition.trim(slot, changes, &mut self.accounts.fetches, effects);
        outcome
    }
}
