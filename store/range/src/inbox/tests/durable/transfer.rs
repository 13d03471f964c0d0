//! What a table leaves to its next leader at a planned transfer.

use super::*;
use crate::limits::TRANSFERRED_QOS0_BYTES_MAX;
use bifro_core::ports::{OpenLookup, RetainedRest};

const NEXT_TERM: Option<InboxSeq> = Some(InboxSeq(1 << 40));

fn with_absent_session(filter: &str) -> Kept {
    let mut kept = Kept::new();
    kept.attach(1, false);
    kept.subscribe(1, filter, QOS2);
    kept.detach(1, 100);
    kept
}

#[test]
fn queued_qos_0_reaches_the_next_leader_in_order_and_leaves_no_record() {
    let mut kept = with_absent_session("a/#");
    for (payload, qos) in [("a", QoS::AtMostOnce), ("b", QoS::AtLeastOnce), ("c", QoS::AtMostOnce)] {
        kept.insert(payload, qos, None);
    }
    let before = kept.records.clone();
    kept.run(|kept, _| assert_eq!(kept.table.write_for_transfer(), 0));
    let (mut heir, _) = kept.loaded(NEXT_TERM);
    assert!(heir.records.keys().eq(before.keys()));
    heir.attach(1, false);
    assert_eq!(heir.pushed["c1"].iter().map(|it| it.message.payload()).collect::<Vec<_>>(), [b"a", b"b", b"c"]);
    kept.run(|kept, _| kept.table.cancel_transfer());
    assert_eq!(kept.records, before);
}

#[test]
fn qos_0_beyond_the_limit_is_counted() {
    let mut kept = with_absent_session("a/#");
    let payload = "x".repeat(TRANSFERRED_QOS0_BYTES_MAX as usize / 4);
    (0..5).for_each(|_| drop(kept.insert(&payload, QoS::AtMostOnce, None)));
    kept.run(|kept, _| assert_eq!(kept.table.write_for_transfer(), 2));
    assert_eq!(kept.loaded(NEXT_TERM).0.table.totals().messages, 3);
}

#[test]
fn a_session_that_ends_during_a_transfer_is_handed_back_by_whoever_leads_afterwards() {
    let mut kept = with_absent_session("$share/g/a/#");
    kept.insert("job", QoS::ExactlyOnce, None);
    kept.table.pause_for_transfer();
    kept.attach(1, true);
    let offers = |kept: &mut Kept| {
        // The first step reads the message.
        let lines = [1, 2]
            .map(|s| kept.run(|kept, effects| kept.table.handle_timeout(kept.now + Duration::from_secs(s), effects)))
            .concat();
        (lines.iter().filter(|line| *line == "redeliver a/# job").count(), kept.table.is_sending())
    };
    assert_eq!(offers(&mut kept), (0, false));
    assert_eq!(offers(&mut kept.loaded(NEXT_TERM).0), (1, true));
    kept.table.cancel_transfer();
    kept.now = at(3);
    assert_eq!(offers(&mut kept), (1, true));
}

#[test]
fn the_next_leader_knows_which_retained_messages_a_session_is_owed() {
    let mut kept = Kept::new();
    kept.attach(1, false);
    let rest = RetainedRest { range: RangeIdx(3), topic: "a/7".into(), within: (5, u64::MAX) };
    let lookups = vec![
        OpenLookup { full: "a/#".into(), rest: Some(rest.into()), cut: Some(InboxSeq(4)) },
        OpenLookup { full: "b".into(), rest: None, cut: None },
    ];
    let (owner, state) =
        (kept.owners["c1"], DetachState { lookups: lookups.clone(), expiry_s: 100, ..DetachState::default() });
    kept.run(|kept, effects| kept.table.detach(kept.now, TO, owner, &client("c1"), state, effects));
    let before = kept.records.clone();
    kept.run(|kept, _| _ = kept.table.write_for_transfer());
    let (heir, _) = kept.loaded(NEXT_TERM);
    assert_eq!(heir.table.inboxes.occupant(owner.inbox).expect("the session").activity.lookups, lookups);
    assert_eq!(heir.records, before);
}

#[test]
fn a_retained_message_in_flight_is_resent_if_the_detach_reaches_the_next_leader() {
    let mut kept = Kept::new();
    kept.attach(1, false);
    let (owner, (mut heir, _)) = (kept.owners["c1"], kept.loaded(NEXT_TERM));
    let (qos, subscription_ids) = (QoS::AtLeastOnce, Default::default());
    let sent = InboxMessage {
        seq: None,
        message: message("r", qos),
        qos,
        retain: true,
        subscription_ids,
        check_delivery: false,
    };
    let in_flight = vec![(NonZeroU16::MAX, false, Left::Unstored(sent.into()))];
    let state = DetachState { in_flight, expiry_s: 100, ..DetachState::default() };
    heir.run(|heir, effects| heir.table.detach(heir.now, TO, owner, &client("c1"), state, effects));
    let resumed = heir.table.inboxes.occupant(owner.inbox).expect("the session").resumed(RangeIdx(0), true);
    assert_eq!(resumed.in_flight.iter().map(|it| it.packet_id).collect::<Vec<_>>(), [NonZeroU16::MAX]);
}
