//! Retained messages that a session is owed, through crashes.

use super::*;
use bifro_core::limits::INBOX_PUSH_WINDOW;
use bifro_core::ports::{OpenLookup, RetainedRest};

fn subscribed() -> (Kept, OwnerRef) {
    let mut kept = Kept { tenant: tenant(1_000), ..Kept::new() };
    kept.attach(1, false);
    let owner = kept.owners["c1"];
    for (full, wants_retained) in [("a/#", true), ("b", true), ("c", false), ("b", false)] {
        kept.run(|kept, effects| kept.table.subscribe(TO, owner, full, QOS1, wants_retained, effects));
    }
    kept.insert("new", QoS::AtLeastOnce, None);
    (kept, owner)
}

fn resumed(kept: &Kept) -> Attached {
    *kept.table.inboxes.iter().next().expect("the session").resumed(RangeIdx(0), true)
}

fn owed_after_crash(kept: &Kept) -> Vec<String> {
    resumed(&kept.recovered().0).lookups.iter().map(|lookup| String::from(&*lookup.full)).collect()
}

fn detach(kept: &mut Kept, owner: OwnerRef, state: DetachState) {
    let state = DetachState { expiry_s: 100, ..state };
    kept.run(|kept, effects| kept.table.detach(kept.now, TO, owner, &client("c1"), state, effects));
}

#[test]
fn they_are_owed_until_the_owner_commits_them_which_needs_no_write_at_once() {
    let (mut kept, owner) = subscribed();
    kept.run(|kept, _| kept.table.commit_retained(kept.now, OwnerRef { epoch: 0, ..owner }));
    assert_eq!(owed_after_crash(&kept), ["a/#", "b"]);
    kept.table.commit_retained(kept.now, owner);
    assert!(!kept.table.has_changes());
    kept.write();
    assert!(owed_after_crash(&kept).is_empty());
}

#[test]
fn only_the_owner_learns_where_its_backlog_begins() {
    let (mut kept, owner) = subscribed();
    let begins_at = |kept: &Kept, owner| {
        let mut effects = Vec::new();
        kept.table.find_backlog(owner, &mut effects);
        effects.pop().map(|effect| {
            if let InboxEffect::Tell(_, _, InboxAnswer::Backlog { begins_at }) = effect {
                begins_at.0
            } else {
                panic!("{effect:?}")
            }
        })
    };
    assert_eq!(begins_at(&kept, owner), Some(1));
    (0..2 * INBOX_PUSH_WINDOW).for_each(|_| _ = kept.insert("more", QoS::AtLeastOnce, None));
    assert_eq!(begins_at(&kept, owner), Some(INBOX_PUSH_WINDOW as u64));
    assert_eq!(begins_at(&kept, OwnerRef { epoch: 0, ..owner }), None);
    assert_eq!(begins_at(&kept.recovered().0, owner), None, "a new leader does not know what the owner has");
}

#[test]
fn a_lookup_whose_progress_is_lost_begins_again_behind_the_queue() {
    let (mut kept, owner) = subscribed();
    let rest = RetainedRest { range: RangeIdx(3), topic: "a/7".into(), within: (5, 5) };
    let lookups = vec![OpenLookup { full: "a/#".into(), rest: Some(rest.into()), cut: Some(InboxSeq(0)) }];
    detach(&mut kept, owner, DetachState { lookups: lookups.clone(), ..DetachState::default() });
    assert_eq!(resumed(&kept).lookups, lookups);
    let again = OpenLookup { full: "a/#".into(), rest: None, cut: Some(InboxSeq(1)) };
    assert_eq!(resumed(&kept.recovered().0).lookups, [again]);
}

#[test]
fn a_retained_message_in_flight_stays_ahead_of_a_newer_value() {
    let (mut kept, owner) = subscribed();
    let (qos, subscription_ids) = (QoS::AtLeastOnce, Default::default());
    let message = message("old", qos);
    let sent = InboxMessage { seq: None, message, qos, retain: true, subscription_ids, check_delivery: false };
    let in_flight = vec![(NonZeroU16::MAX, false, Left::Unstored(sent.into()))];
    detach(&mut kept, owner, DetachState { in_flight, ..DetachState::default() });
    kept.attach(1, false);
    let resent = resumed(&kept.recovered().0).in_flight;
    assert_eq!(resent.iter().map(|it| it.message.message.payload()).collect::<Vec<_>>(), [b"old", b"new"]);
}
