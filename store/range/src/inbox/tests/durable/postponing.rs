//! Which ends of connections wait for a later entry, and what follows if a crash loses them.

use super::*;
use bifro_core::timing::{CHANGES_POSTPONED_MAX, REATTACH_WITHIN};

const LEASED: Option<QoS> = Some(QoS::AtLeastOnce);

/// A connection. Its will has this QoS and this delay in seconds.
fn connected(expiry_s: u32, will: Option<(QoS, u64)>) -> (Kept, DetachState) {
    let mut kept = Kept::new();
    let will = will.map(|(qos, delay_s)| (Duration::from_secs(delay_s), message("will", qos)));
    let stored = will.clone().map(|(delay, message)| FutureWill { delay, expiry: None, message });
    kept.attach_with(1, AttachTerms { clean_start: true, expiry_s, will: stored });
    (kept, DetachState { will, expiry_s, ..DetachState::default() })
}

/// Returns the effects. The changes stay in the table.
fn detach(kept: &mut Kept, state: DetachState, will_qos_max: Option<QoS>) -> Vec<InboxEffect> {
    let (owner, mut effects) = (kept.owners[&name(1)], vec![]);
    kept.table.detach_lazily(kept.now, TO, owner, &client(&name(1)), state, will_qos_max, &mut effects);
    effects
}

fn is_awaited((mut kept, state): (Kept, DetachState), will_qos_max: Option<QoS>) -> bool {
    detach(&mut kept, state, will_qos_max);
    kept.table.has_changes()
}

/// A clean session whose will is published and deleted.
fn after_its_will(qos: QoS) -> Kept {
    let (mut kept, state) = connected(0, Some((qos, 0)));
    let effects = detach(&mut kept, state, LEASED);
    let Some(&InboxEffect::Publish(DuePublish::Will { stored: Some(internal), .. })) = effects.first() else {
        panic!("{effects:?}")
    };
    if kept.table.has_changes() {
        kept.write();
    }
    assert!(kept.table.finish_internal_lazily(kept.now, internal, QoS::AtLeastOnce, &mut vec![]));
    kept
}

#[test]
fn a_detach_that_leaves_only_the_stored_terms_is_written_a_moment_later() {
    let (mut kept, state) = connected(100, None);
    detach(&mut kept, state, None);
    assert!(!kept.table.has_changes());
    let due_at = kept.table.next_timeout().expect("it is written later");
    assert!(due_at <= kept.now + CHANGES_POSTPONED_MAX);
    kept.table.handle_timeout(due_at, &mut vec![]);
    assert!(kept.table.has_changes());
}

#[test]
fn a_detach_waits_for_its_record_if_a_crash_would_change_its_result() {
    let with = |(kept, mut state): (Kept, DetachState), change: fn(&mut DetachState)| {
        change(&mut state);
        (kept, state)
    };
    let will = Some((QoS::AtLeastOnce, 0));
    assert!(!is_awaited(connected(100, will), LEASED));
    assert!(is_awaited(connected(100, will), None), "no leader lease");
    assert!(is_awaited(connected(100, Some((QoS::ExactlyOnce, 0))), LEASED), "the will must come once");
    assert!(is_awaited(connected(100, Some((QoS::AtLeastOnce, 5))), LEASED), "the delay begins now");
    assert!(is_awaited(with(connected(100, will), |state| state.will = None), LEASED), "DISCONNECT");
    assert!(is_awaited(with(connected(100, None), |state| state.expiry_s = 7), LEASED), "another expiry");

    let (mut kept, state) = connected(0, None);
    kept.subscribe(1, "t", QOS1);
    assert!(is_awaited((kept, state), LEASED), "the session ends");
    let (mut kept, state) = connected(100, None);
    kept.subscribe(1, "t", QOS1);
    kept.insert("m", QoS::AtLeastOnce, None);
    assert!(is_awaited((kept, state), LEASED), "a message is on its way");
}

#[test]
fn a_will_whose_end_is_lost_comes_again() {
    let kept = after_its_will(QoS::AtLeastOnce);
    assert!(!kept.table.has_changes(), "nothing was written since the attach");
    let mut next = kept.loaded(Some(InboxSeq(1 << 40))).0;
    next.table.expect_owners(next.now);
    next.now = next.now + REATTACH_WITHIN;
    assert_eq!(next.run(|next, effects| next.table.handle_timeout(next.now, effects)), ["will of : will"]);
    assert!(after_its_will(QoS::ExactlyOnce).table.has_changes());
}

#[test]
fn a_discard_waits_for_a_postponed_will_but_for_no_other_postponed_change() {
    let discard = |mut kept: Kept| {
        kept.table.discard(kept.now, TO, Some(&kept.tenant), &client(&name(2)), &mut vec![]);
        kept.table.has_changes()
    };
    assert!(discard(after_its_will(QoS::AtLeastOnce)));
    let (mut kept, state) = connected(100, None);
    detach(&mut kept, state, LEASED);
    assert!(!discard(kept));
}
