//! Kept entries, their replay, and copies from other queues.

use super::notes::settlement;
use super::*;
use crate::inbox::kept::Kept;
use crate::limits::{COPIES_REMEMBERED_MAX, REPLAYS_MAX};
use PartitionOp::{Copy, Forget, ReadKept, Rewind, Settle};
use bifro_core::queue::{EntryId, NOTE_ITEMS_MAX, Note};

fn keeping(entries_max: u64) -> Rig {
    Rig::new(Terms { keep_s: 64, ..terms(entries_max, false) })
}

fn stored(rig: &mut Rig) -> Vec<u32> {
    payloads(&rig.batch(ReadKept(Position::default(), 0)))
}

pub(super) fn pass(rig: &mut Rig, numbers: core::ops::Range<u32>) {
    for number in numbers {
        assert_eq!(rig.publish(number..number + 1), 1);
        rig.drain();
    }
}

fn ids(batch: &Batch) -> Vec<EntryId> {
    batch.iter().map(|(entry, _)| entry.id).collect()
}

const fn rewind(to: Position, token: u64) -> PartitionOp {
    Rewind { to, oldest_at_us: 0, token }
}

#[test]
fn entries_are_kept_for_their_time_after_the_delivery() {
    let mut rig = keeping(100);
    let records = rig.records.len();
    pass(&mut rig, 0..2);
    rig.publish(2..4);
    rig.wait_until(at(30));
    rig.drain();
    rig.restart();
    assert_eq!(payloads(&rig.batch(ReadKept(Position::default(), at(20).as_micros()))), [2, 3]);
    for (second, left) in [(65, 0..4), (68, 2..4), (94, 2..4), (97, 4..4)] {
        rig.wait_until(at(second));
        assert_eq!((stored(&mut rig), rig.used()), (Vec::from_iter(left), 0), "at {second} s");
    }
    assert_eq!((rig.records.len(), rig.tenant.quota.kept_bytes()), (records, 0));
}

#[test]
fn kept_entries_give_way_to_the_bound_and_to_the_quota() {
    for (entries_max, quota) in [(16, 0), (32, 16 * ENTRY_BYTES)] {
        let mut rig = keeping(entries_max);
        rig.tenant
            .quota
            .set_limits(&QuotaLimits { total_persistent_session_space_bytes: quota, ..QuotaLimits::default() });
        pass(&mut rig, 0..50);
        assert_eq!(stored(&mut rig), Vec::from_iter(36..50));
        assert_eq!((rig.publish(50..60), stored(&mut rig)), (10, Vec::from_iter(46..60)));
        assert_eq!((rig.run(rewind(Position::default(), 1)), rig.publish(60..62)), (Done(4), 2));
    }
}

#[test]
fn kept_entries_end_on_request_and_under_an_older_release() {
    let ends: [fn(&mut Rig); 4] = [
        |rig| assert_eq!([rig.run(Close), rig.run(Prune), rig.run(Forget)], [Done(0), Full, Done(3)]),
        |rig| _ = rig.run(Clear(LogKind::Backlog)),
        |rig| _ = rig.run(Declare(terms(100, false), 0)),
        |rig| rig.under_older_release(|rig| rig.wait_until(at(2))),
    ];
    for end in ends {
        let mut rig = keeping(100);
        pass(&mut rig, 0..3);
        end(&mut rig);
        rig.restart();
        assert_eq!((stored(&mut rig), rig.run(rewind(Position::default(), 1))), (vec![], Done(0)));
    }
}

#[test]
fn each_replay_has_ids_of_its_own_which_survive_a_restart() {
    let mut rig = keeping(100);
    rig.publish(0..6);
    let original = rig.drain();
    let mut seen = ids(&original);
    for token in 1..3 {
        let replay = rewind(behind(&original, 1), token);
        assert_eq!([rig.run(replay.clone()), rig.run(Next(rig.epoch))], [Done(5), Fenced]);
        rig.resume();
        let again = rig.next();
        assert_eq!(payloads(&again), [1, 2, 3, 4, 5]);
        assert!(ids(&again).is_sorted() && ids(&again).iter().all(|id| !seen.contains(id)));
        rig.run(Commit(rig.epoch, Some(behind(&again, 2)), Entries::default()));
        rig.restart();
        assert_eq!((rig.run(replay), ids(&rig.drain())), (Done(5), ids(&again)[2..].to_vec()));
        seen.extend(ids(&again));
    }
    rig.publish(6..7);
    assert_eq!((ids(&rig.next())[0].incarnation, stored(&mut rig)), (9, Vec::from_iter(0..7)));
}

#[test]
fn a_replay_includes_what_is_settled_behind_the_head() {
    let mut rig = keeping(100);
    rig.publish(0..40);
    let original = rig.next();
    rig.run(Settle(settlement(&rig, 1, 1..5).into()));
    assert_eq!((rig.run(rewind(behind(&original, 2), 0)), rig.resume().settled()), (Done(3), 1));
    let once = ids(&rig.next());
    assert!(once[..2] == ids(&original)[..2] && once[2] != ids(&original)[2]);
    for nth in 1..=REPLAYS_MAX {
        assert_eq!(rig.run(rewind(behind(&original, 2 + nth), nth as u64)) == Full, nth == REPLAYS_MAX);
    }
    rig.resume();
    assert_eq!(ids(&rig.next())[..3], once[..3]);
}

#[test]
fn a_copy_goes_on_where_it_has_stopped_and_leaves_room_for_publishers() {
    let copy = |incarnation, count| {
        let entry =
            |number| PartitionEntry { id: EntryId { incarnation, number }, ..PartitionEntry::new("a/b", b"000") };
        Copy((0..count).map(entry).collect())
    };
    let mut rig = Rig::new(terms(8, false));
    assert_eq!((rig.run(copy(0, 10)), rig.publish(1..2)), (Done(7), 1));
    rig.drain();
    rig.restart();
    assert_eq!(rig.run(copy(0, 10)), Done(10));
    assert_eq!(Vec::from_iter(ids(&rig.drain()).iter().map(|id| id.number)), [7, 8, 9]);
    for incarnation in (1..=COPIES_REMEMBERED_MAX as u64).chain([0]) {
        assert_eq!((rig.run(copy(incarnation, 1)), ids(&rig.drain()).len()), (Done(1), 1));
    }
}

#[test]
fn a_read_that_a_replay_has_overtaken_is_fenced() {
    let mut rig = keeping(100);
    pass(&mut rig, 0..3);
    rig.publish(3..4);
    let (id, mut effects) = (PartitionId { queue: "q".into(), share: rig.share }, vec![]);
    let op = PartitionOp::Ahead(rig.epoch, Position::default());
    let pending = rig.table.operate(rig.now, TO, &rig.tenant, &id, op, &mut effects);
    let Pending::Chunks(reading) = pending else { panic!("an entry waits") };
    let records = rig.settle(effects);
    assert_eq!(rig.run(rewind(Position::default(), 1)), Done(3));
    assert_eq!(rig.table.chunks_read(reading, records.into_iter()).unwrap(), Fenced);
}

#[test]
fn a_replay_leaves_out_the_dead_letters_that_were_delivered_later() {
    let mut rig = keeping(100);
    rig.publish(0..4);
    let batch = rig.next();
    rig.run(Commit(rig.epoch, Some(behind(&batch, 4)), batch.iter().map(|(entry, _)| entry).collect()));
    let letters = rig.batch(Read(LogKind::DeadLetters, Position::default()));
    assert_eq!(rig.run(Replay(letters)), Done(4));
    let upto = behind(&rig.next(), 1);
    rig.run(Commit(rig.epoch, Some(upto), Entries::default()));
    rig.run(Settle(settlement(&rig, 1, [6]).into()));
    for (token, count) in [(1, 4), (2, 0)] {
        rig.restart();
        assert_eq!(rig.run(rewind(Position::default(), token)), Done(count));
        assert_eq!(Vec::from_iter(rig.resume().runs()), [4..5, 6..7]);
    }
}

#[test]
fn at_the_limit_the_oldest_repeats_are_forgotten() {
    let (mut kept, end) = (Kept::default(), Position { messages: u64::MAX, ..Position::default() });
    kept.set_keep_s(1, 0);
    (0..=NOTE_ITEMS_MAX as u64).for_each(|nth| kept.add_repeats(2 * nth..2 * nth + 1, Position::default()));
    let repeats = kept.delivered_repeats(end, &Note::default());
    assert_eq!((repeats.runs().len(), repeats.runs().next()), (NOTE_ITEMS_MAX, Some(2..3)));
}
