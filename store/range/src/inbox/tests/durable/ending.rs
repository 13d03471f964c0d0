//! Sessions that cannot be deleted in one step: large ones, and those that hand messages back.

use super::*;
use crate::limits::{INBOX_FETCH_MESSAGES_MAX, REMOVAL_PAUSE, REMOVED_PER_STEP_MAX};
use bifro_core::ports::InternalKind;

const STEP: u64 = REMOVED_PER_STEP_MAX as u64;

/// A session that is away, with three steps of subscriptions and of messages.
fn large() -> Kept {
    let mut kept = Kept::new();
    kept.attach(1, false);
    (0..3 * STEP).for_each(|n| drop(kept.subscribe(1, &format!("f/{n}"), QOS1)));
    kept.detach(1, 100);
    (0..3 * STEP).for_each(|_| drop(kept.insert("old", QoS::AtLeastOnce, None)));
    kept
}

/// Sessions, routes, messages.
fn left(kept: &Kept) -> (u64, u64, u64) {
    (kept.table.totals().inboxes, kept.places.len() as u64, kept.table.totals().messages)
}

fn step(kept: &mut Kept) {
    kept.now = kept.now + REMOVAL_PAUSE;
    let lines = kept.run(|kept, effects| kept.table.handle_timeout(kept.now, effects));
    assert!(
        lines.iter().all(|line| line.starts_with("remove route") || line == "fetch in the background"),
        "{lines:?}"
    );
}

#[test]
fn a_large_session_ends_at_once_and_is_removed_in_steps() {
    let mut kept = large();
    let lines = kept.attach(1, true);
    assert_eq!(lines[REMOVED_PER_STEP_MAX..], ["event mqtt_session_stop", "attached present=false"]);
    assert_eq!(kept.insert("for nobody", QoS::AtLeastOnce, None), ["inserted Ok(())"]);
    for expected in [(1, 2 * STEP, 3 * STEP), (1, STEP, 3 * STEP)] {
        assert_eq!(left(&kept), expected);
        step(&mut kept);
    }
    for messages in (1..=3 * STEP).rev().step_by(INBOX_FETCH_MESSAGES_MAX) {
        assert_eq!(left(&kept), (1, 0, messages));
        step(&mut kept);
    }
    assert_eq!((left(&kept), kept.table.next_timeout()), ((1, 0, 0), None));
    assert_eq!(kept.records.len(), 2, "the counter and the new session");
}

#[test]
fn another_process_removes_the_rest_and_gives_it_to_nobody() {
    let mut kept = large();
    kept.attach(1, true);
    kept.detach(1, 0);
    let (mut kept, _) = kept.recovered();
    assert_eq!(left(&kept), (0, 2 * STEP, 3 * STEP));
    assert_eq!(kept.attach(1, false), ["attached present=false"]);
    (0..2 + 3 * REMOVED_PER_STEP_MAX / INBOX_FETCH_MESSAGES_MAX).for_each(|_| step(&mut kept));
    assert_eq!((left(&kept), kept.records.len()), ((1, 0, 0), 2));
    assert_eq!(kept.tenant.quota.used(Resource::TotalPersistentSubscriptions), 0);
}

/// The table has published the stored will before it let the next connection in.
#[test]
fn a_late_detach_from_a_discarded_session_does_not_repeat_its_will() {
    let mut kept = large();
    kept.attach(1, false);
    let owner = kept.owner(1).expect("it is attached");
    kept.attach(1, true);
    let lines = kept.run(|kept, effects| {
        kept.table.detach(kept.now, TO, owner, &client(&name(1)), with_will(9, 100), effects);
    });
    assert_eq!(lines, ["detached"]);
}

/// A member of a group whose session has just ended with these messages, and the lines about them.
fn ended_member(qos: QoS, messages: u64) -> (Kept, Slot, Vec<String>) {
    let mut kept = Kept::new();
    kept.attach(1, false);
    kept.subscribe(1, "$share/g/a/b", QOS2);
    let slot = kept.owner(1).expect("it is attached").inbox;
    // QoS 2 is handed back only if the client has not got it.
    if qos == QoS::ExactlyOnce {
        kept.detach(1, 100);
    }
    (0..messages).for_each(|n| drop(kept.insert(&format!("{n}"), qos, None)));
    let mut lines = kept.attach(1, true);
    lines.extend(taken(&mut kept, slot, 0..0));
    lines.retain(|line| line.starts_with("redeliver"));
    (kept, slot, lines)
}

fn offers(numbers: core::ops::Range<u64>) -> Vec<String> {
    numbers.map(|n| format!("redeliver a/b {n}")).collect()
}

/// Other members have taken these messages. Returns what the next step does.
fn taken(kept: &mut Kept, slot: Slot, numbers: core::ops::Range<u64>) -> Vec<String> {
    for seq in numbers.map(InboxSeq) {
        let internal = kept.table.internals_of(slot)(InternalKind::HandBack(seq), false);
        kept.run(|kept, effects| assert!(kept.table.finish_internal(kept.now, internal, effects)));
    }
    kept.now = kept.now + REMOVAL_PAUSE;
    kept.run(|kept, effects| kept.table.handle_timeout(kept.now, effects))
}

#[test]
fn the_next_batch_is_handed_back_when_members_have_the_last_one() {
    let (mut kept, slot, lines) = ended_member(QoS::AtLeastOnce, STEP + 2);
    assert_eq!(lines, offers(0..STEP));
    assert_eq!((taken(&mut kept, slot, 1..STEP), kept.table.next_timeout()), (vec![], None));
    assert_eq!(taken(&mut kept, slot, 0..1), offers(STEP..STEP + 2));
    assert!(taken(&mut kept, slot, STEP..STEP + 2).is_empty());
    assert_eq!(kept.records.len(), 2, "the counter and the new session");
}

#[test]
fn the_next_process_hands_back_what_no_member_has_taken() {
    let (mut kept, slot, _) = ended_member(QoS::AtLeastOnce, STEP + 2);
    taken(&mut kept, slot, 0..5);
    let (mut kept, _) = kept.recovered();
    assert_eq!(taken(&mut kept, slot, 0..0), offers(5..STEP + 2));
}

/// [MQTT5-4.8.2-5]
#[test]
fn a_qos_2_message_is_handed_back_again_under_its_number_and_as_a_repetition() {
    let (mut kept, slot, lines) = ended_member(QoS::ExactlyOnce, 4);
    assert_eq!(lines, offers(0..2));
    taken(&mut kept, slot, 0..1);
    let (mut next, _) = kept.recovered();
    assert_eq!(taken(&mut next, slot, 0..0), offers(1..3));
    assert_eq!(next.internals[0].origin(), kept.internals[1].origin());
    assert_eq!(
        [kept.internals[1], next.internals[0], next.internals[1]].map(|it| it.is_repeated),
        [false, true, false]
    );
    assert_eq!(taken(&mut next, slot, 0..0), offers(0..0), "the batch is on offer");
}

#[test]
fn a_message_that_a_member_may_not_read_goes_back_to_its_group_even_after_a_crash() {
    let mut kept = Kept::new();
    kept.attach(1, false);
    kept.subscribe(1, "$share/g/a/b", QOS2);
    (0..2).for_each(|n| drop(kept.insert(&format!("{n}"), QoS::ExactlyOnce, None)));
    let owner = kept.owner(1).expect("it is attached");
    for _repeated in 0..2 {
        kept.run(|kept, effects| kept.table.hand_back(kept.now, owner, &[InboxSeq(1)], effects));
    }
    let (mut next, _) = kept.recovered();
    assert_eq!(taken(&mut next, owner.inbox, 0..0), offers(1..2));
    next.finish_internals();
    assert_eq!((next.table.totals().messages, next.table.totals().inboxes), (1, 1));
}
