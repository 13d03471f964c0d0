//! QoS 2 exchanges across crashes and owner changes: duplicate detection, its duration, and fencing.

use super::*;

/// [MQTT-4.3.3-2] [MQTT5-4.3.3-10]
#[test]
fn a_publish_that_is_repeated_to_the_next_process_is_stored_once_until_it_is_forgotten() {
    let mut kept = Kept::new();
    kept.attach(1, false);
    kept.subscribe(1, "a/#", QOS2);
    kept.insert("x", QoS::ExactlyOnce, Some(origin(5)));
    let (mut kept, _) = kept.recovered();
    assert_eq!(kept.insert("x", QoS::ExactlyOnce, Some(origin(5))), ["inserted Ok(())"]);
    assert_eq!(kept.table.totals().messages, 1);
    kept.run(|kept, effects| kept.table.forget(kept.now, TO, origin(5), false, effects));
    let (mut kept, _) = kept.recovered();
    kept.insert("y", QoS::ExactlyOnce, Some(origin(5)));
    assert_eq!(kept.table.totals().messages, 2, "another message under the same identifier");
}

/// [MQTT-4.3.3-2] [MQTT5-4.3.3-10]
#[test]
fn which_groups_have_a_publish_is_known_after_a_crash_until_it_is_forgotten() {
    let mut kept = Kept::new();
    kept.attach(1, false);
    kept.subscribe(1, "a/#", QOS2);
    let of = |group, attempt| Origin { group, attempt, ..origin(5) };
    kept.insert("x", QoS::ExactlyOnce, Some(of(9, 1)));
    let (mut kept, _) = kept.recovered();
    let inquire =
        |kept: &mut Kept, nth| kept.run(|kept, effects| kept.table.inquire(kept.now, TO, of(0, nth), effects));
    assert_eq!(inquire(&mut kept, 3), ["found [9]"]);
    let late = kept.insert("x", QoS::ExactlyOnce, Some(of(8, 2)));
    assert_eq!(late, ["inserted Err(NotOwner)"], "it comes of a try before");
    kept.insert("x", QoS::ExactlyOnce, Some(of(8, 4)));
    assert_eq!((inquire(&mut kept, 5), kept.table.totals().messages), (vec!["found [8, 9]".into()], 2));
    kept.run(|kept, effects| kept.table.forget(kept.now, TO, of(0, 0), false, effects));
    let (mut kept, _) = kept.recovered();
    assert_eq!(inquire(&mut kept, 6), ["found []"]);
}

/// [MQTT5-4.8.2-5]
#[test]
fn who_was_to_give_a_publish_to_a_member_without_a_session_is_known_until_it_is_received_or_has_failed() {
    let mut kept = Kept::new();
    kept.attach(1, false);
    let owner = kept.owner(1).expect("attached");
    let of = |packet_id, group, attempt| {
        let inbox = (RangeIdx(0), owner.inbox);
        Origin { inbox, epoch: owner.epoch, group, attempt, ..origin(packet_id) }
    };
    let give = |kept: &mut Kept, origin, nonce| {
        kept.run(|kept, effects| kept.table.note_given(kept.now, TO, origin, nonce, effects))
    };
    let inquire = |kept: &mut Kept, origin| kept.run(|kept, effects| kept.table.inquire(kept.now, TO, origin, effects));
    for (origin, nonce) in [(of(5, 9, 1), 70), (of(5, 8, 1), 70), (of(5, 9, 1), 71), (of(6, 9, 1), 72)] {
        assert_eq!(give(&mut kept, origin, nonce), ["done: Ok(())"]);
    }
    let (mut kept, _) = kept.recovered();
    assert_eq!(inquire(&mut kept, of(5, 0, 2)), ["found [], given [(8, 70), (9, 71)]"]);
    assert_eq!(give(&mut kept, of(5, 9, 2), 73), ["done: Err(NotOwner)"], "it comes of a try before");
    kept.run(|kept, effects| kept.table.receive(TO, of(5, 0, 2), effects));
    kept.run(|kept, effects| kept.table.forget(kept.now, TO, of(6, 0, 2), true, effects));
    for packet_id in [5, 6] {
        assert_eq!(inquire(&mut kept, of(packet_id, 0, 3)), ["found []"]);
    }
    kept.attach(1, false);
    assert_eq!(give(&mut kept, of(7, 9, 4), 73), ["done: Err(NotOwner)"], "its client goes on elsewhere");
    let (kept, _) = kept.recovered();
    assert_eq!(kept.kinds(), [1, 3, 6]);
}

#[test]
fn a_connection_that_has_lost_its_session_hears_so_of_its_exchanges_which_change_nothing() {
    let mut kept = Kept::new();
    kept.attach(1, false);
    kept.received(1, 7, false);
    let lost = kept.owner(1).expect("attached");
    kept.attach(1, false);
    assert!(!kept.table.is_owned(lost) && kept.table.is_owned(kept.owner(1).expect("attached")));
    let of = |packet_id| Origin { inbox: (RangeIdx(0), lost.inbox), epoch: lost.epoch, ..origin(packet_id) };
    let refused = ["done: Err(NotOwner)"];
    assert_eq!(kept.run(|kept, effects| kept.table.receive(TO, of(8), effects)), refused);
    assert_eq!(kept.run(|kept, effects| kept.table.release(TO, of(7), effects)), refused);
    assert_eq!(kept.run(|kept, effects| kept.table.hold(TO, lost, InboxSeq(0), effects)), refused);
    assert_eq!(kept.table.inboxes.occupant(lost.inbox).expect("it is there").activity.received_qos2, [7]);
}

/// Ranges may still hold origins from the last owner, whose packet identifiers may be reused soon.
#[test]
fn whoever_takes_a_session_over_or_comes_back_to_it_has_forgotten_everywhere_what_was_received() {
    let mut kept = Kept::new();
    kept.attach(1, false);
    kept.received(1, 5, false);
    let mut effects = vec![];
    let terms = AttachTerms { expiry_s: 100, ..AttachTerms::default() };
    kept.table.attach(kept.now, TO, applicant(conn(2)), &client("c1"), &kept.tenant.clone(), terms, &mut effects);
    let owner = effects.iter().find_map(|effect| match effect {
        InboxEffect::Resume { attached, .. } => Some(OwnerRef { inbox: attached.inbox?.1, epoch: attached.epoch }),
        _ => None,
    });
    let before = kept.owners.insert("c1".into(), owner.expect("it is settled first")).expect("it was attached");
    let late =
        Origin { inbox: (RangeIdx(0), before.inbox), epoch: before.epoch, packet_id: 6, nth: 2, group: 0, attempt: 0 };
    let refused = "done: Err(NotOwner)";
    assert_eq!(kept.run(|kept, effects| kept.table.receive(TO, late, effects)), [refused], "nobody would know of it");
    kept.detach(1, 100);
    assert_eq!(kept.attach(1, false), ["attached when settled"]);
    kept.received(1, 5, true);
    kept.detach(1, 100);
    assert_eq!(kept.attach(1, false), ["attached present=true"], "nothing is left to forget");
}

#[test]
fn a_connection_that_replaces_an_attached_one_does_not_publish_again_after_pubrec() {
    let mut kept = Kept::new();
    kept.attach(1, false);
    kept.subscribe(1, "a/#", QOS2);
    kept.insert("received", QoS::ExactlyOnce, None);
    kept.insert("sent", QoS::ExactlyOnce, None);
    kept.hold_first(1);
    let mut effects = vec![];
    let terms = AttachTerms { expiry_s: 100, ..AttachTerms::default() };
    kept.table.attach(kept.now, TO, applicant(conn(2)), &client("c1"), &kept.tenant.clone(), terms, &mut effects);
    let [InboxEffect::Tell(_, _, InboxAnswer::Lost), InboxEffect::Answer(_, InboxAnswer::Attached(Ok(attached)))] =
        &effects[..]
    else {
        panic!("nothing is pushed again: {effects:?}");
    };
    assert_eq!(attached.in_flight.iter().map(|sent| sent.released).collect::<Vec<_>>(), [true, false]);
}

#[test]
fn the_notes_of_a_numbered_message_outlive_a_leader_but_not_their_age() {
    let mut kept = Kept::new();
    kept.attach(1, false);
    kept.subscribe(1, "a/b", QOS2);
    let number = Origin::numbered(Some(RangeIdx(0)), 1, [1, 2, 3]);
    kept.insert("m", QoS::ExactlyOnce, Some(number));
    kept.run(|kept, effects| kept.table.note_given(kept.now, TO, Origin { group: 5, ..number }, 77, effects));
    let (mut next, again) = (kept.recovered().0, Origin { epoch: 2, ..number });
    assert_eq!(
        next.run(|kept, effects| kept.table.inquire(kept.now, TO, again, effects)),
        ["found [], given [(5, 77)]"]
    );
    let mut next = next.recovered().0;
    next.insert("m", QoS::ExactlyOnce, Some(again));
    assert_eq!(next.table.totals().messages, 1);
    next.run(|kept, effects| kept.table.forget(kept.now, TO, again, false, effects));
    kept.now = kept.now + 2 * bifro_core::timing::NUMBERS_KEPT_FOR;
    assert_eq!([&kept, &next, &kept.recovered().0].map(|it| it.kinds().contains(&8)), [true, false, false]);
}
