//! A reader that works ahead of the head.

use super::*;
use PartitionOp::{Ahead, Settle};
use bifro_core::queue::{JournalEntry, NOTE_ITEMS_MAX, Note, Settlement};

pub(super) fn settlement(rig: &Rig, serial: u64, settled: impl IntoIterator<Item = u64>) -> Settlement {
    let mut note = Note::default();
    settled.into_iter().for_each(|ordinal| note.settle(ordinal));
    Settlement { epoch: rig.epoch, serial, note, ..Settlement::default() }
}

#[test]
fn a_reader_reads_ahead_and_waits_there() {
    let mut rig = Rig::new(terms(100, false));
    rig.publish(0..3);
    let first = rig.batch(Ahead(rig.epoch, Position::default()));
    assert_eq!(payloads(&rig.batch(Ahead(rig.epoch, behind(&first, 1)))), [1, 2]);
    let (at_tail, before) = (Ahead(rig.epoch, behind(&first, 3)), rig.answers);
    assert_eq!((payloads(&rig.batch(at_tail.clone())), rig.answers), (vec![], before));
    rig.publish(3..4);
    assert_eq!((rig.answers, payloads(&rig.batch(at_tail.clone()))), (before + 1, vec![3]));
    let late = Settle(settlement(&rig, 1, [1]).into());
    rig.resume();
    assert_eq!([rig.run(at_tail), rig.run(late)], [Fenced, Fenced]);
}

#[test]
fn a_settlement_takes_effect_once_and_whole() {
    let mut rig = Rig::new(terms(4, false));
    rig.publish(0..4);
    let (batch, reason) = (rig.next(), &"long".repeat(64));
    let dead = Entries::from_iter([PartitionEntry { reason, ..batch.iter().nth(2).unwrap().0 }]);
    let mut first = Settlement { dead: dead.clone(), expired: 1, ..settlement(&rig, 1, [2]) };
    first.note.set_deliveries(1, 3);
    for _ in 0..2 {
        assert_eq!(rig.run(Settle(first.clone().into())), Done(0));
        rig.restart();
    }
    assert_eq!(rig.run(Settle(Settlement { dead, upto: behind(&batch, 1), ..settlement(&rig, 2, []) }.into())), Full);
    let report = rig.report();
    assert_eq!(
        (report.backlog.messages(), report.settled, report.dead_letters.messages(), report.expired),
        (4, 1, 1, 1)
    );
    assert_eq!(rig.resume(), first.note);
    let next = Settlement { upto: behind(&batch, 1), oldest_at_us: Some(7), ..settlement(&rig, 1, [0, 2]) };
    assert_eq!((rig.run(Settle(next.into())), rig.report().backlog.oldest_at_us), (Done(1), 7));
    assert_eq!(rig.run(Clear(LogKind::Backlog)), Done(2));
}

#[test]
fn a_note_is_bounded() {
    let (mut rig, runs) = (Rig::new(terms(100_000, false)), NOTE_ITEMS_MAX as u64);
    rig.publish(0..3 * runs as u32);
    rig.run(Settle(settlement(&rig, 1, (1..runs + 9).map(|run| 2 * run)).into()));
    assert_eq!(rig.resume(), settlement(&rig, 1, (1..=runs).map(|run| 2 * run)).note);
}

#[test]
fn a_note_that_an_older_release_has_outdated_is_harmless() {
    let mut rig = Rig::new(terms(100, false));
    rig.publish(0..5);
    rig.run(Settle(settlement(&rig, 1, [1, 2, 4]).into()));
    let upto = Some(behind(&rig.next(), 2));
    rig.under_older_release(|rig| _ = rig.run(Commit(rig.epoch, upto, Entries::default())));
    assert_eq!(Vec::from_iter(rig.resume().runs()), [2..3, 4..5]);
    rig.under_older_release(|rig| {
        assert_eq!([rig.run(Delete), rig.run(Declare(terms(9, false), 1))], [Done(3), Done(0)])
    });
    rig.wait_until(at(2));
    assert!(rig.resume().is_empty() && !rig.records.keys().any(|key| disk::is_summary(key)));
}

#[test]
fn a_journal_is_replaced_only_by_a_whole_copy_and_goes_with_its_partition() {
    let mut rig = Rig::new(terms(100, false));
    let steps: [(bool, bool, &[u32]); 5] = [
        (false, false, &[1]),
        (true, false, &[1, 2]),
        (true, false, &[1, 2, 3]),
        (false, true, &[3, 4]),
        (false, false, &[3, 4, 5]),
    ];
    for (serial, (begins_copy, ends_copy, expected)) in (1..).zip(steps) {
        let entry = Entries::from_iter([PartitionEntry::new("", serial.to_string().as_bytes())]);
        let journal = Some(JournalEntry { entry, begins_copy, ends_copy });
        for _ in 0..2 {
            assert_eq!(
                rig.run(Settle(Settlement { journal: journal.clone(), ..settlement(&rig, serial, []) }.into())),
                Done(0)
            );
        }
        if !begins_copy {
            rig.restart();
        }
        assert_eq!(payloads(&rig.batch(PartitionOp::ReadJournal(Position::default()))), expected);
    }
    rig.run(Delete);
    rig.wait_until(at(2));
    assert_eq!(Vec::from_iter(rig.records.into_keys()), [[1]]);
}
