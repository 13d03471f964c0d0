//! A partition shares the room of its queue with the others.

use super::*;
use bifro_core::message::Flags;
use bifro_core::queue::{Pool, Stake};

/// Returns the stake of the other partitions, with this many entries.
fn join(rig: &mut Rig, backlog: u64, kept: u64) -> Stake {
    let pool = Arc::<Pool>::default();
    let mut others = Stake::new(pool.clone());
    others.set([backlog * ENTRY_BYTES, 0, kept * ENTRY_BYTES]);
    rig.run(PartitionOp::Join(pool));
    others
}

#[test]
fn a_backlog_has_what_the_others_leave_and_always_a_little() {
    for (taken, left) in [(0, 64), (40, 24), (64, 2)] {
        let mut rig = Rig::one_of(4, terms(16, false));
        let others = join(&mut rig, taken, 9);
        assert_eq!((rig.publish(0..100) as u64, others.others()), (left, [left * ENTRY_BYTES, 0, 0]));
        rig.restart();
        assert_eq!(others.others(), [0; 3]);
    }
}

#[test]
fn the_oldest_entries_are_dropped_for_the_others_but_not_for_a_new_leader() {
    let mut rig = Rig::one_of(4, terms(16, true));
    rig.publish(0..60);
    rig.restart();
    assert_eq!((rig.publish(60..64), rig.report().dropped), (4, 0));
    for (taken, left) in [(32, 30..=32), (64, 15..=16)] {
        let _others = join(&mut rig, taken, 0);
        assert!(left.contains(&rig.report().backlog.messages()));
    }
}

#[test]
fn kept_entries_give_way_to_the_other_partitions() {
    let mut rig = Rig::one_of(2, Terms { keep_s: 64, ..terms(16, false) });
    kept::pass(&mut rig, 0..50);
    for (second, backlog, kept, left) in [(3, 0, 0, 28), (5, 0, 8, 20), (7, 0, 28, 14), (9, 20, 0, 8)] {
        let _others = join(&mut rig, backlog, kept);
        rig.wait_until(at(second));
        assert_eq!(rig.report().kept_messages(), left);
    }
}

#[test]
fn a_full_backlog_takes_wills_and_has_a_reserve_for_presence_events() {
    let mut rig = Rig::new(terms(16, false));
    assert_eq!(rig.publish(0..20), 16);
    let plain = message("999", QoS::AtLeastOnce);
    let will = MessageView { flags: Flags::WILL, ..plain.view() }.to_message();
    let event = MessageView { publisher: PublisherKey::PRESENCE, ..plain.view() }.to_message();
    let answers = rig.insert(&[will.clone(), event.clone(), event, will], None);
    assert_eq!(answers, [Ok(()), Ok(()), Err(PortError::QuotaExceeded), Ok(())]);
}
