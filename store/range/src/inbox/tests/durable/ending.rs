//! Sessions that are too large to delete in one step.

use super::*;
use crate::limits::{REMOVAL_PAUSE, REMOVED_PER_STEP_MAX};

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
    assert!(lines.iter().all(|line| line.starts_with("remove route")), "{lines:?}");
}

#[test]
fn a_large_session_ends_at_once_and_is_removed_in_steps() {
    let mut kept = large();
    let lines = kept.attach(1, true);
    assert_eq!(lines[REMOVED_PER_STEP_MAX..], ["event mqtt_session_stop", "attached present=false"]);
    assert_eq!(kept.insert("for nobody", QoS::AtLeastOnce, None), ["inserted Ok(())"]);
    assert_eq!(left(&kept), (1, 2 * STEP, 2 * STEP));
    step(&mut kept);
    assert_eq!(left(&kept), (1, STEP, STEP));
    step(&mut kept);
    assert_eq!((left(&kept), kept.table.next_timeout()), ((1, 0, 0), None));
    assert_eq!(kept.records.len(), 2, "the counter and the new session");
}

#[test]
fn another_process_removes_the_rest_and_gives_it_to_nobody() {
    let mut kept = large();
    kept.attach(1, true);
    kept.detach(1, 0);
    let (mut kept, _) = kept.recovered();
    assert_eq!(left(&kept), (0, 2 * STEP, 2 * STEP));
    assert_eq!(kept.attach(1, false), ["attached present=false"]);
    step(&mut kept);
    step(&mut kept);
    assert_eq!((left(&kept), kept.records.len()), ((1, 0, 0), 2));
    assert_eq!(kept.tenant.quota.used(Resource::TotalPersistentSubscriptions), 0);
}

/// [MQTT5-3.1.2-8]
#[test]
fn the_will_of_a_connection_whose_large_session_was_discarded_is_due() {
    let mut kept = large();
    kept.attach(1, false);
    let owner = kept.owner(1).expect("it is attached");
    kept.attach(1, true);
    let lines = kept.run(|kept, effects| {
        kept.table.detach(kept.now, TO, owner, &client(&name(1)), with_will(9, 100), effects);
    });
    assert_eq!(lines, ["will of : will", "detached"]);
}
