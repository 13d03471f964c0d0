//! Sessions that are full.

use super::*;
use bifro_core::limits::ABSENT_SHARE_BYTES_MIN;
use bifro_core::message::Flags;
use bifro_core::timing::ABANDONED_AFTER;

const STORED: &str = "inserted Ok(())";
const REFUSED: &str = "inserted Err(QuotaExceeded)";

/// The session 0 is absent and full. The session 1 is absent and empty.
fn with_full_session(limit: u32) -> Kept {
    let mut kept = Kept { tenant: tenant(limit), ..Kept::new() };
    for who in 0..2 {
        kept.attach(who, false);
        kept.subscribe(who, "a/b", QOS2);
        kept.detach(who, u32::MAX);
        while who == 0 && kept.table.totals().messages < limit.into() {
            assert_eq!(kept.insert("old", QoS::AtLeastOnce, None), [STORED]);
        }
    }
    kept
}

fn filling(kept: &mut Kept) -> Vec<(String, bool)> {
    let found = kept.table.filling(|_| Some(&kept.tenant.settings));
    found.into_iter().map(|session| (session.client.client_id.as_ref().into(), session.is_refusing)).collect()
}

#[test]
fn a_full_session_refuses_and_is_named_while_the_others_get_the_message() {
    let mut kept = with_full_session(8);
    assert_eq!(kept.insert("new", QoS::AtLeastOnce, None), ["event session_full", REFUSED]);
    assert_eq!(kept.insert("newer", QoS::AtLeastOnce, None), [REFUSED]);
    let Totals { refused, dropped_full, .. } = kept.table.totals();
    assert_eq!((refused, dropped_full), (2, 0));
    assert_eq!(filling(&mut kept), [(name(0), true)]);
    assert_eq!(filling(&mut kept.recovered().0), [(name(0), true)]);
    assert_eq!(kept.drain(1), ["new", "newer"]);
    assert_eq!(kept.drain(0), ["old"; 8]);
    assert_eq!(filling(&mut kept), []);
}

#[test]
fn a_refused_message_with_qos_2_reaches_each_session_once_when_it_is_repeated() {
    let mut kept = with_full_session(4);
    assert_eq!(kept.insert("new", QoS::ExactlyOnce, Some(origin(1))).last().unwrap(), REFUSED);
    kept.drain(0);
    let repeated = Origin { epoch: origin(1).epoch + 1, ..origin(1) };
    for _ in 0..2 {
        assert_eq!(kept.insert("new", QoS::ExactlyOnce, Some(repeated)).last().unwrap(), STORED);
    }
    assert_eq!(kept.table.totals().messages, 2);
}

#[test]
fn the_next_leader_stores_no_retry_of_a_refused_message_behind_a_later_one() {
    let numbered = [1, 2].map(|number| Origin::numbered(None, 0, [7, 0, number]));
    for [first, second] in [[origin(1), origin(2)], numbered] {
        let mut kept = with_full_session(4);
        assert_eq!(kept.insert("first", QoS::ExactlyOnce, Some(first)).last().unwrap(), REFUSED);
        kept.drain(0);
        assert_eq!(kept.insert("second", QoS::ExactlyOnce, Some(second)).last().unwrap(), STORED);

        let mut next = kept.recovered().0;
        assert_eq!(next.insert("first", QoS::ExactlyOnce, Some(first)), [REFUSED]);
        assert_eq!(next.insert("second", QoS::ExactlyOnce, Some(second)), [STORED]);
        assert_eq!(next.table.totals().messages, 2, "each session has the second one");
        for origin in [first, second] {
            next.run(|kept, effects| kept.table.forget(kept.now, TO, origin, true, effects));
        }
        assert_eq!(next.recovered().0.table.accounts.origins.noted(), []);
    }
}

#[test]
fn a_session_that_has_refused_takes_messages_again_only_when_it_has_headroom() {
    let mut kept = with_full_session(32);
    kept.insert("new", QoS::AtLeastOnce, None);
    kept.attach(0, false);
    let answers = [(); 2].map(|()| {
        kept.commit_first(0);
        kept.insert("new", QoS::AtLeastOnce, None).pop().unwrap()
    });
    assert_eq!(answers, [REFUSED, STORED]);
}

#[test]
fn a_full_session_takes_a_will() {
    let mut kept = with_full_session(4);
    let plain = MessageView::new("a/b", b"will", QoS::AtLeastOnce, PublisherKey(1));
    let will = MessageView { flags: Flags::WILL, ..plain }.to_message();
    let lines = kept.run(|kept, out| kept.table.insert(kept.now, TO, &kept.tenant, &kept.places, &will, None, out));
    assert_eq!(lines, [STORED]);
    assert_eq!(kept.drain(0).last().unwrap(), "will");
}

#[test]
fn a_full_session_expires_a_week_after_its_client_has_left_whoever_leads_meanwhile() {
    let mut kept = with_full_session(4);
    let left_at = kept.now;
    kept.now = left_at + ABANDONED_AFTER - Duration::from_secs(1);
    let mut next = kept.recovered().0;
    assert_eq!(next.insert("new", QoS::AtLeastOnce, None), ["event session_full", REFUSED]);
    next.now = left_at + ABANDONED_AFTER;
    let lines = next.insert("newer", QoS::AtLeastOnce, None);
    assert_eq!((&*lines[0], &**lines.last().unwrap()), ("event session_abandoned", STORED));
    (0..4).for_each(|_| _ = next.pass_time(next.now + Duration::from_secs(1)));
    let Totals { abandoned, dropped_ended, .. } = next.table.totals();
    assert_eq!((abandoned, dropped_ended), (1, 4));
    assert!(next.attach(0, false).contains(&"attached present=false".into()));
    assert_eq!(next.drain(1), ["new", "newer"], "a session with room outlasts the week");
}

#[test]
fn a_client_that_connects_begins_the_week_anew() {
    let mut kept = with_full_session(4);
    kept.now = kept.now + ABANDONED_AFTER;
    kept.attach(0, false);
    kept.detach(0, u32::MAX);
    assert_eq!(kept.recovered().0.insert("new", QoS::AtLeastOnce, None), ["event session_full", REFUSED]);
}

#[test]
fn by_default_the_share_of_the_disk_is_the_limit_and_has_a_minimum() {
    for (share, limit) in [(0, ABSENT_SHARE_BYTES_MIN), (200_000, 200_000)] {
        let (mut kept, payload) = (Kept::absent(1, "a/b", 0), "x".repeat(10_000));
        kept.tenant.quota.set_room(share, false);
        let stored = (0..100).take_while(|_| kept.insert(&payload, QoS::AtLeastOnce, None) == [STORED]).count();
        assert_eq!(stored as u64, limit.div_ceil(queued_bytes(&message(&payload, QoS::AtLeastOnce))));
    }
}
