//! Messages that go ahead of the disk, and postponed deletions.

use super::*;
use crate::inbox::numbers::RESERVED;

const WAIT: AckWait =
    AckWait { limit: Duration::from_millis(2), write_time: Duration::ZERO, idle_at: Instant::from_micros(0) };
const ANSWER: &str = "inserted Ok(())";

impl Kept {
    /// Returns the effects, after `push` or `push unwritten`. There are none if the message cannot go ahead.
    fn ahead(&mut self, payload: &str) -> Vec<String> {
        let (place, message, mut effects) = (self.places[0], message(payload, QoS::AtLeastOnce), vec![]);
        let pushed = self.table.insert_ahead(self.now, TO, &self.tenant.settings, place, &message, &mut effects);
        let push = pushed.map(|it| if it.unwritten.is_some() { "push unwritten" } else { "push" }.to_owned());
        push.into_iter().chain(self.run(|_, all| all.append(&mut effects))).collect()
    }

    /// Acknowledges a message, and leaves the changes in the table.
    fn acknowledge(&mut self, wait: &AckWait, seq: u64) -> Vec<String> {
        let (owner, mut effects) = (self.owner(0).unwrap(), vec![]);
        self.table.commit(self.now, wait, owner, &[InboxSeq(seq)], &mut effects);
        self.table.validate();
        effects.iter().map(line).collect()
    }

    /// The number of messages that a crash would leave.
    fn stored(&self) -> u64 {
        self.recovered().0.table.totals().messages
    }
}

/// A session whose client has acknowledged message 0 at once. The deletion is postponed.
fn prompt() -> Kept {
    let mut kept = Kept::new();
    kept.attach(0, true);
    kept.subscribe(0, "a/b", QOS2);
    assert_eq!(kept.ahead("first"), ["push", ANSWER], "nothing is known of the client");
    assert_eq!(kept.acknowledge(&WAIT, 0), [""; 0]);
    kept
}

#[test]
fn what_a_prompt_client_acknowledges_is_answered_in_order_and_never_written() {
    let mut kept = prompt();
    assert_eq!([kept.ahead("a"), kept.ahead("b")], [["push unwritten"]; 2]);
    assert_eq!(kept.acknowledge(&WAIT, 2), [""; 0], "the earlier message could still be repeated");
    assert_eq!(kept.acknowledge(&WAIT, 1), [ANSWER; 2]);
    assert!(kept.table.changes().unwrap().is_empty());
    assert_eq!(kept.table.totals().messages, 0);
}

#[test]
fn a_deletion_waits_for_its_timer() {
    let mut kept = prompt();
    assert!(!kept.table.has_changes());
    let due = kept.table.next_timeout().unwrap();
    assert_eq!(due, kept.now + bifro_core::timing::CHANGES_POSTPONED_MAX);
    kept.table.handle_timeout(due, &mut vec![]);
    assert!(kept.table.has_changes());
    assert_eq!(kept.table.next_timeout(), None);
}

#[test]
fn the_answer_for_an_unwritten_message_waits_for_earlier_deletions() {
    let (mut kept, message) = (prompt(), message("a", QoS::AtLeastOnce));
    kept.table.insert_ahead(kept.now, TO, &kept.tenant.settings, kept.places[0], &message, &mut vec![]).unwrap();
    assert!(!kept.table.has_changes());
    assert_eq!(kept.acknowledge(&WAIT, 1), [ANSWER]);
    assert!(kept.table.has_changes());
}

#[test]
fn with_a_backlog_deletions_are_written_before_more_is_pushed() {
    let mut kept = Kept { tenant: tenant(1_000), ..Kept::new() };
    kept.attach(0, true);
    kept.subscribe(0, "a/b", QOS1);
    (0..128).for_each(|_| assert_eq!(kept.ahead("x"), ["push", ANSWER]));
    assert_eq!(kept.ahead("y"), [""; 0], "the window is full");
    kept.insert("y", QoS::AtLeastOnce, None);
    assert_eq!(kept.acknowledge(&WAIT, 0), ["push 0 128:y"]);
    assert!(kept.table.has_changes());
}

#[test]
fn a_client_that_was_late_gets_written_messages_until_it_is_prompt_again() {
    let mut kept = prompt();
    kept.ahead("a");
    let inbox = kept.places[0].0;
    assert!(kept.table.is_unwritten(inbox, InboxSeq(1)));
    assert_eq!(kept.run(|kept, effects| kept.table.give_up_waiting(inbox, effects)), [ANSWER]);
    assert_eq!((kept.stored(), kept.table.is_unwritten(inbox, InboxSeq(1))), (1, false));
    assert_eq!(kept.ahead("b"), ["push", ANSWER]);
    kept.acknowledge(&AckWait { idle_at: kept.now + WAIT.limit, ..WAIT }, 2);
    assert_eq!(kept.ahead("c"), ["push", ANSWER]);
    kept.acknowledge(&WAIT, 3);
    assert_eq!(kept.ahead("d"), ["push unwritten"]);
}

#[test]
fn a_busy_shard_waits_longer_but_not_for_ever() {
    let is_over = |after_ms| WAIT.is_over(at(1) + Duration::from_millis(after_ms), at(1));
    assert_eq!([is_over(99), is_over(100)], [false, true]);
    assert!(AckWait::default().is_over(at(1), at(1)));
}

#[test]
fn a_client_has_as_long_as_a_write_takes_within_bounds() {
    let current_ms = |wait, write_ms| AckWait { write_time: Duration::from_millis(write_ms), ..wait }.current();
    assert_eq!([1, 8, 500].map(|write_ms| current_ms(WAIT, write_ms).as_millis()), [2, 8, 20]);
    assert_eq!(current_ms(AckWait::default(), 8), Duration::ZERO, "every message is still written");
}

#[test]
fn unwritten_messages_are_written_before_a_later_one_and_when_the_connection_ends() {
    type Cause = fn(&mut Kept) -> Vec<String>;
    let causes: [(Cause, u64); 4] = [
        (|kept| kept.insert("b", QoS::ExactlyOnce, None), 2),
        (|kept| kept.detach(0, 100), 1),
        (|kept| kept.attach(0, false), 1),
        (|kept| kept.attach(0, true), 0),
    ];
    for (cause, stored) in causes {
        let mut kept = prompt();
        kept.ahead("a");
        assert_eq!(kept.stored(), 0);
        assert_eq!((cause(&mut kept)[0].as_str(), kept.stored()), (ANSWER, stored));
    }
}

#[test]
fn a_new_leader_avoids_the_packet_identifier_of_a_lost_message() {
    let kept = prompt();
    // The client has kept a message for a whole cycle of identifiers.
    let (lost, first) = (InboxSeq(RESERVED), InboxSeq(RESERVED + u64::from(InboxSeq::PACKET_IDS)));
    let (owner, (mut next, _)) = (kept.owner(0).unwrap(), kept.loaded(Some(first)));
    let in_hand = InHand { seqs: vec![lost], next: InboxSeq(lost.0 + 1) };
    next.run(|next, effects| next.table.reattach(next.now, (conn(0), 1), owner, &in_hand, effects));
    next.owners.insert(name(0), owner);
    assert_eq!([next.ahead("new"), next.ahead("new")], [[""; 0]; 2], "a reservation would explain only the first");
    assert_eq!(next.insert("new", QoS::AtLeastOnce, None), [ANSWER]);
    assert_eq!(next.acknowledge(&WAIT, lost.0), [format!("push 0 {}:new", first.0)]);
}

#[test]
fn a_commit_before_the_reattach_does_not_leave_an_older_message_alone() {
    let mut kept = prompt();
    kept.insert("newer", QoS::AtLeastOnce, None);
    kept.insert("newest", QoS::AtLeastOnce, None);
    let (mut next, _) = kept.loaded(Some(InboxSeq(1 << 40)));
    next.owners.insert(name(0), kept.owner(0).unwrap());
    next.acknowledge(&WAIT, 2);
    assert_eq!(next.table.totals().messages, 2);
}

/// The number of the next message, after the client has connected again.
fn number_after(mut kept: Kept) -> InboxSeq {
    kept.attach(0, false);
    kept.insert("new", QoS::AtLeastOnce, None);
    kept.pushed[&name(0)].last().and_then(|pushed| pushed.seq).unwrap()
}

#[test]
fn after_a_crash_the_identifiers_continue_behind_those_of_lost_messages() {
    // The last one would lose the message with the identifier 1.
    for lost in [1, RESERVED - 1, RESERVED + 1, u64::from(InboxSeq::PACKET_IDS)] {
        let mut kept = prompt();
        for seq in 1..=lost {
            let may_go_ahead = !kept.ahead("x").is_empty();
            assert_eq!(may_go_ahead, seq % RESERVED != 0, "the first number of a reservation waits for the disk");
            if !may_go_ahead {
                kept.insert("x", QoS::AtLeastOnce, None);
            }
            if seq < lost {
                kept.acknowledge(&WAIT, seq);
            }
        }
        let expected = InboxSeq((lost + 1).next_multiple_of(RESERVED));
        assert_eq!(number_after(kept.recovered().0), expected);
        assert_eq!(number_after(kept.recovered().0.recovered().0), expected, "a second crash changes nothing");
        let with_new_leader = number_after(kept.loaded(Some(InboxSeq(1 << 40))).0);
        assert_eq!((with_new_leader.0 >> 40, with_new_leader.packet_id()), (1, expected.packet_id()));
    }
}

#[test]
fn after_a_restart_a_new_message_has_the_identifier_of_neither_a_lost_nor_a_queued_one() {
    let mut kept = prompt();
    kept.insert("queued", QoS::AtLeastOnce, None);
    kept.ahead("lost");
    let (mut next, _) = kept.recovered();
    next.attach(0, false);
    assert_eq!(next.insert("new", QoS::AtLeastOnce, None), ["push 0 5000:new", ANSWER]);
}

#[test]
fn a_session_that_was_offline_skips_no_numbers() {
    let mut kept = prompt();
    kept.detach(0, 100);
    assert_eq!(number_after(kept.recovered().0), InboxSeq(1));
}

#[test]
fn a_new_reservation_keeps_the_will() {
    let mut kept = Kept::new();
    let will = FutureWill { delay: Duration::ZERO, expiry: None, message: message("gone", QoS::AtLeastOnce) };
    kept.attach_with(0, AttachTerms { clean_start: true, expiry_s: 100, will: Some(will) });
    kept.subscribe(0, "a/b", QOS1);
    let (owner, (mut next, _)) = (kept.owner(0).unwrap(), kept.loaded(Some(InboxSeq(1 << 40))));
    next.run(|next, effects| next.table.reattach(next.now, (conn(0), 1), owner, &InHand::default(), effects));
    assert_eq!(next.ahead("x"), [""; 0], "a new leader has no numbers yet");
    assert_eq!(next.ahead("x"), ["push", ANSWER]);
    let (mut last, _) = next.recovered();
    let due = last.run(|last, effects| last.table.handle_timeout(last.now, effects));
    assert!(due.iter().any(|effect| effect.contains("gone")), "{due:?}");
}
