//! The partitions of queues: what they take, what their reader sees, and what survives a restart.

mod kept;
mod notes;
mod room;

use super::*;
use crate::inbox::accounts::Kind;
use crate::limits::DROPPING_EXCESS_BYTES_MAX;
use alloc::collections::BTreeMap;
use alloc::string::ToString;
use bifro_core::changes::{Change, Changes};
use bifro_core::ports::{Origin, PortError};
use bifro_core::queue::PartitionOp::{self, Claim, Clear, Close, Commit, Declare, Delete, Next, Prune, Read, Replay};
use bifro_core::queue::PartitionOutcome::{self, Done, Fenced, Full, Missing};
use bifro_core::queue::{
    Batch, Entries, LogKind, PartitionEntry, PartitionId, PartitionReport, Position, QueueSelector, Share, Terms,
    connector_key,
};

/// The size of an entry with a payload of three bytes.
const ENTRY_BYTES: u64 = 64;

/// One partition, with the records of its table.
struct Rig {
    table: InboxTable,
    tenant: Arc<TenantCtx>,
    records: BTreeMap<Vec<u8>, Vec<u8>>,
    share: Share,
    now: Instant,
    epoch: u64,
    /// The answers that the table has given.
    answers: usize,
}

fn terms(entries_max: u64, drops_oldest: bool) -> Terms {
    Terms {
        filters: vec!["a/#".into(), "+/b".into()],
        bytes_max: entries_max * ENTRY_BYTES,
        drops_oldest,
        keep_s: 0,
        revision: 5,
    }
}

fn payloads(batch: &Batch) -> Vec<u32> {
    batch.iter().map(|(entry, _)| str::from_utf8(entry.payload).unwrap().parse().unwrap()).collect()
}

/// The place behind this many entries of a batch.
fn behind(batch: &Batch, entries: usize) -> Position {
    batch.iter().take(entries).last().map_or(batch.from, |(_, behind)| behind)
}

impl Rig {
    fn new(terms: Terms) -> Self {
        Self::one_of(1, terms)
    }

    /// The partition that gets the messages of these tests.
    fn one_of(partitions: u8, terms: Terms) -> Self {
        let first = Share { partitions, key_level: 0, index: 0 };
        let share = Share { index: first.index_of("a/b"), ..first };
        let (table, tenant) = (InboxTable::durable(RangeIdx(0), SEED), Arc::new(Driven::new().tenant));
        let mut rig = Self { table, tenant, records: BTreeMap::new(), share, now: at(1), epoch: 0, answers: 0 };
        assert_eq!(rig.run(Declare(terms, 9)), Done(0));
        let PartitionOutcome::Claimed(epoch) = rig.run(Claim) else { panic!("it exists") };
        Self { epoch, ..rig }
    }

    /// Writes the changes, and then carries out the effects. Returns the records that are to be read.
    fn settle(&mut self, effects: Vec<InboxEffect>) -> Vec<(Vec<u8>, Vec<u8>)> {
        self.table.seal();
        for change in Changes::read(&self.table.changes().unwrap().take()) {
            match change.unwrap() {
                Change::Put { key, value, fresh } => {
                    assert!(self.records.insert(key.into(), value.into()).is_none() || !fresh);
                }
                Change::Delete { key } => {
                    // A deleted partition removes all its records, even those that it has never had.
                    let may_be_absent = key[0] == Kind::Partition as u8 || disk::is_summary(key);
                    assert!(self.records.remove(key).is_some() || may_be_absent);
                }
            }
        }
        let (mut more, mut read) = (vec![], vec![]);
        for effect in effects {
            match effect {
                InboxEffect::AddRoute(Route { receiver: Receiver::Inbox { inbox, subscription, .. }, .. }) => {
                    self.table.route_added(inbox, subscription, Ok(()), &mut more);
                }
                InboxEffect::Fetch { id, span, .. } => {
                    let page = disk::Page::read(&self.records, &span);
                    self.table.fetched(self.now, id, page.fetched(), &mut more).unwrap();
                }
                InboxEffect::ReadChunks { span, .. } => {
                    read.extend(
                        self.records
                            .range(span.from..span.to.unwrap())
                            .map(|(key, value)| (key.clone(), value.clone())),
                    );
                }
                InboxEffect::Answer(_, InboxAnswer::Done(_)) | InboxEffect::Answer(_, InboxAnswer::Subscribed(_)) => {
                    self.answers += 1
                }
                _ => {}
            }
        }
        if !more.is_empty() || self.table.has_changes() {
            self.settle(more);
        }
        self.table.validate();
        read
    }

    fn run(&mut self, op: PartitionOp) -> PartitionOutcome {
        let id = PartitionId { queue: "q".into(), share: self.share };
        let mut effects = vec![];
        let pending = self.table.operate(self.now, TO, &self.tenant, &id, op, &mut effects);
        let records = self.settle(effects);
        match pending {
            Pending::Answers(_, outcome) => outcome,
            Pending::Chunks(reading) => self.table.chunks_read(reading, records.into_iter()).unwrap(),
        }
    }

    fn batch(&mut self, op: PartitionOp) -> Batch {
        let PartitionOutcome::Batch(batch) = self.run(op) else { panic!("no batch") };
        *batch
    }

    fn next(&mut self) -> Batch {
        self.batch(Next(self.epoch))
    }

    /// Inserts messages in one turn.
    fn insert(&mut self, messages: &[Arc<Message>], origin: Option<Origin>) -> Vec<Result<(), PortError>> {
        let place = |route: InboxRoute<'_>| match route.receiver {
            Receiver::Inbox { inbox, subscription, .. } => (inbox, subscription),
            other => panic!("{other:?}"),
        };
        let (places, mut effects) = (Vec::from_iter(self.table.routes().map(place)), vec![]);
        messages.iter().for_each(|it| self.table.insert(self.now, TO, &self.tenant, &places, it, origin, &mut effects));
        let result =
            |effect: &InboxEffect| if let InboxEffect::Inserted { result, .. } = effect { Some(*result) } else { None };
        let results = effects.iter().filter_map(result).collect();
        self.settle(effects);
        results
    }

    /// Returns how many were accepted.
    fn publish(&mut self, numbers: core::ops::Range<u32>) -> usize {
        let messages = Vec::from_iter(numbers.map(|number| message(&format!("{number:03}"), QoS::AtLeastOnce)));
        self.insert(&messages, None).iter().filter(|result| result.is_ok()).count()
    }

    fn restart(&mut self) {
        self.table = InboxTable::durable(RangeIdx(0), SEED);
        let mut loader = Loader::new(InboxTable::durable(RangeIdx(0), SEED), 0);
        disk::load(&mut loader, &self.records, &self.tenant);
        self.table = loader.finish(self.now, Some(InboxSeq(1)), &mut vec![]);
    }

    fn report(&self) -> PartitionReport {
        self.table.partitions(&QueueSelector::default()).next().unwrap()
    }

    fn wait_until(&mut self, end: Instant) {
        while let Some(due) = self.table.next_timeout().filter(|due| *due <= end) {
            self.now = self.now.max(due);
            self.table.handle_timeout(self.now, &mut vec![]);
            self.settle(vec![]);
        }
        self.now = end;
    }

    /// Commits the whole backlog, and returns it.
    fn drain(&mut self) -> Batch {
        let batch = self.next();
        self.run(Commit(self.epoch, batch.iter().last().map(|(_, behind)| behind), Entries::default()));
        batch
    }

    fn resume(&mut self) -> bifro_core::queue::Note {
        let PartitionOutcome::Resumed(epoch, note) = self.run(PartitionOp::Resume) else { panic!("it exists") };
        self.epoch = epoch;
        *note
    }

    /// Lets a leader act that ignores the newer records, as release 0.3 does.
    fn under_older_release(&mut self, act: impl FnOnce(&mut Self)) {
        let ignored = Vec::from_iter(self.records.extract_if(.., |key, _| disk::is_summary(key)));
        self.restart();
        act(self);
        self.records.extend(ignored);
        self.restart();
    }

    fn used(&self) -> u64 {
        self.tenant.quota.used(Resource::TotalPersistentSessionSpaceBytes)
    }
}

#[test]
fn a_backlog_survives_a_restart_at_any_position() {
    for committed in 1..=10 {
        let mut rig = Rig::new(terms(100, false));
        assert_eq!((rig.publish(0..7), rig.publish(7..10)), (7, 3));
        let before = rig.next();
        assert_eq!(payloads(&before), Vec::from_iter(0..10), "two matching filters make one entry");
        let upto = before.iter().nth(committed - 1).map(|(_, behind)| behind);
        assert_eq!(rig.run(Commit(rig.epoch, upto, Entries::default())), Done(committed as u64));
        assert_eq!(rig.run(Commit(rig.epoch, upto, Entries::default())), Done(0));
        rig.restart();
        assert_eq!(Vec::from_iter(rig.next().iter()), Vec::from_iter(before.iter().skip(committed)));
        assert_eq!((rig.used(), rig.table.totals().inboxes), ((10 - committed as u64) * ENTRY_BYTES, 0));
    }
}

#[test]
fn ids_rise_even_if_the_range_goes_back_to_older_data() {
    let mut rig = Rig::new(terms(100, false));
    let older = rig.records.clone();
    rig.publish(0..3);
    let mut ids = Vec::from_iter(rig.next().iter().map(|(entry, _)| entry.id));
    (rig.records, rig.now) = (older, at(2));
    rig.restart();
    rig.publish(3..4);
    ids.extend(rig.next().iter().map(|(entry, _)| entry.id));
    assert!(ids.is_sorted_by(|one, other| one < other) && ids.len() == 4 && ids[3].incarnation == 9);
}

#[test]
fn a_new_reader_fences_the_old_one_off() {
    let mut rig = Rig::new(terms(100, false));
    rig.publish(0..1);
    let upto = rig.next().iter().last().map(|(_, behind)| behind);
    rig.run(Claim);
    rig.restart();
    assert_eq!([rig.run(Commit(rig.epoch, upto, Entries::default())), rig.run(Next(rig.epoch))], [Fenced, Fenced]);
    assert_eq!(payloads(&rig.batch(Read(LogKind::Backlog, Position::default()))), [0]);
}

#[test]
fn a_wrong_place_is_not_taken_for_damage() {
    let mut rig = Rig::new(terms(100, false));
    rig.publish(0..3);
    let place = behind(&rig.next(), 1);
    for wrong in [Position { offset: 7, ..place }, Position { offset: 999, ..place }, Position { chunk: 1, ..place }] {
        assert_eq!(rig.batch(Read(LogKind::Backlog, wrong)).from, Position::default());
    }
}

#[test]
fn a_reader_waits_until_there_is_an_entry() {
    let mut rig = Rig::new(terms(100, false));
    let before = rig.answers;
    assert_eq!((payloads(&rig.next()), rig.answers), (vec![], before));
    rig.publish(0..2);
    assert_eq!(rig.answers, before + 1);
}

#[test]
fn a_full_backlog_refuses_and_drops_only_qos_0() {
    let mut rig = Rig::new(terms(3, false));
    assert_eq!(rig.publish(0..5), 3);
    assert_eq!(rig.insert(&[message("009", QoS::AtMostOnce)], None), [Ok(())]);
    let report = rig.report();
    assert_eq!((report.refused, report.dropped, payloads(&rig.next())), (2, 1, vec![0, 1, 2]));
    assert_eq!((rig.run(Clear(LogKind::Backlog)), rig.publish(5..6)), (Done(3), 1));
}

#[test]
fn the_quota_of_the_tenant_bounds_a_backlog() {
    let mut rig = Rig::new(terms(100, false));
    rig.tenant
        .quota
        .set_limits(&QuotaLimits { total_persistent_session_space_bytes: ENTRY_BYTES, ..QuotaLimits::default() });
    assert_eq!((rig.publish(0..1), rig.publish(1..2)), (1, 0));
}

#[test]
fn a_backlog_can_drop_its_oldest_entries() {
    let mut rig = Rig::new(terms(16, true));
    assert_eq!(rig.publish(0..100), 100);
    let (kept, dropped) = (payloads(&rig.next()), rig.report().dropped);
    assert_eq!(kept, Vec::from_iter(dropped as u32..100));
    assert!((15..=16).contains(&kept.len()), "{kept:?}");
}

#[test]
fn the_newest_entry_stays_even_if_it_is_larger_than_the_bound() {
    for bytes in [17 * ENTRY_BYTES, 17 * ENTRY_BYTES + DROPPING_EXCESS_BYTES_MAX] {
        let (mut rig, large) = (Rig::new(terms(16, true)), "0".repeat(bytes as usize) + "7");
        assert_eq!(rig.publish(0..3), 3);
        assert_eq!(rig.insert(&[message(&large, QoS::AtLeastOnce)], None), [Ok(())]);
        assert_eq!(payloads(&rig.next()), [7]);
        assert_eq!(rig.publish(8..9), 1, "it does not block the partition");
        let report = rig.report();
        assert_eq!((report.backlog.messages(), report.dropped), (1, 4));
    }
}

#[test]
fn a_repeated_qos_2_publish_and_the_connectors_own_messages_make_no_entry() {
    let mut rig = Rig::new(terms(100, false));
    let origin = Some(Origin::new((RangeIdx(7), Slot { index: 1, generation: 2 }), 3, 4, 5));
    for _ in 0..2 {
        assert_eq!(rig.insert(&[message("001", QoS::ExactlyOnce)], origin), [Ok(())]);
        rig.restart();
    }
    rig.insert(&[message_with("002", QoS::AtLeastOnce, None, connector_key("q"))], None);
    rig.insert(&[message_with("003", QoS::AtLeastOnce, None, connector_key("other"))], None);
    assert_eq!(payloads(&rig.next()), [1, 3]);
}

#[test]
fn a_dead_letter_is_kept_once_and_replayed_as_a_new_entry() {
    let mut rig = Rig::new(terms(1, false));
    let bury = |rig: &mut Rig| {
        let batch = rig.next();
        let (entry, behind) = batch.iter().next().unwrap();
        (entry.id, Commit(rig.epoch, Some(behind), Entries::from_iter([PartitionEntry { reason: "bad", ..entry }])))
    };
    rig.publish(0..1);
    let (id, commit) = bury(&mut rig);
    assert_eq!([rig.run(commit.clone()), rig.run(commit)], [Done(1), Done(0)]);
    rig.publish(1..2);
    let (_, commit) = bury(&mut rig);
    assert_eq!(rig.run(commit), Full, "dead letters have a bound too");
    let letters = rig.batch(Read(LogKind::DeadLetters, Position::default()));
    assert_eq!(Vec::from_iter(letters.iter().map(|(it, _)| (it.id, it.reason.to_string()))), [(id, "bad".into())]);
    assert_eq!(rig.publish(2..3), 0, "the backlog is full too, so only a replay can free the reader");
    assert_eq!([rig.run(Replay(letters.clone())), rig.run(Replay(letters))], [Done(1), Done(0)]);
    let batch = rig.next();
    assert_eq!(payloads(&batch), [1, 0]);
    assert!(batch.iter().all(|(entry, _)| entry.id > id && entry.reason.is_empty()));
}

#[test]
fn an_old_filter_goes_only_when_the_new_one_is_in_place() {
    let mut rig = Rig::new(terms(9, false));
    let mut declare = |filter: &str, revision| {
        rig.run(Declare(Terms { filters: vec![filter.into()], revision, ..terms(9, false) }, 0));
        rig.report().terms.filters.join(" ")
    };
    assert_eq!([declare("#", 6), declare("#", 6), declare("outdated", 5)], ["# +/b a/#", "#", "#"]);
}

#[test]
fn a_deleted_partition_leaves_no_record_that_an_older_release_would_refuse() {
    let mut rig = Rig::new(terms(100, false));
    (0..20).for_each(|number| assert_eq!(rig.publish(number..number + 1), 1));
    assert_eq!([rig.run(Close), rig.run(Prune), rig.run(Delete), rig.run(Claim)], [Done(0), Full, Done(20), Missing]);
    rig.restart();
    rig.wait_until(at(2));
    assert_eq!((Vec::from_iter(rig.records.into_keys()), rig.tenant.quota.stored_bytes()), (vec![vec![1]], 0));
}
