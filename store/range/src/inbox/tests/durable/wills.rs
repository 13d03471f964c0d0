//! Wills in a replicated range: they stay in their sessions until they are published.

use super::*;
use bifro_core::ports::StoredWill;
use bifro_core::timing::REATTACH_WITHIN;

const WILL: [&str; 1] = ["will of : will"];

fn timeout(kept: &mut Kept) -> Vec<String> {
    kept.run(|kept, effects| kept.table.handle_timeout(kept.now, effects))
}

fn take(kept: &mut Kept, will: StoredWill) -> bool {
    let has_will = kept.table.has_will(will);
    kept.run(|kept, effects| kept.table.remove_will(kept.now, will, effects));
    has_will
}

fn next_leader(kept: &Kept) -> Kept {
    kept.loaded(Some(InboxSeq(1 << 40))).0
}

/// A leader that has waited in vain for the owner of a session, and the will that is due now.
fn with_due_will(expiry_s: u32) -> (Kept, StoredWill) {
    let mut kept = Kept::new();
    let will = FutureWill { delay: Duration::ZERO, expiry: None, message: message("will", QoS::AtLeastOnce) };
    kept.attach_with(1, AttachTerms { clean_start: true, expiry_s, will: Some(will) });
    let OwnerRef { inbox, epoch } = kept.owner(1).expect("attached");
    let mut kept = next_leader(&kept);
    kept.table.expect_owners(kept.now);
    kept.now = kept.now + REATTACH_WITHIN;
    assert_eq!(timeout(&mut kept), WILL);
    (kept, StoredWill { inbox: (RangeIdx(0), inbox), epoch: epoch as u32 })
}

#[test]
fn the_next_leader_publishes_a_will_unless_it_was_taken() {
    for expiry_s in [0, 100] {
        let (mut kept, will) = with_due_will(expiry_s);
        assert_eq!(timeout(&mut next_leader(&kept)), WILL);
        assert!(take(&mut kept, will) && !take(&mut kept, will));
        assert!(timeout(&mut next_leader(&kept)).is_empty());
    }
}

#[test]
fn a_session_outlives_its_expiry_until_its_will_is_taken() {
    let (mut kept, will) = with_due_will(100);
    kept.now = at(1_000);
    assert!(timeout(&mut kept).is_empty() && kept.table.next_timeout().is_none());
    assert!(take(&mut kept, will));
    assert_eq!(kept.kinds(), [1]);
}

#[test]
fn a_new_connection_withdraws_a_will_that_waits() {
    let connects: [fn(&mut Kept) -> Vec<String>; 3] = [
        |kept| kept.attach(1, false),
        |kept| kept.attach(1, true),
        |kept| {
            let tenant = kept.tenant.clone();
            kept.run(|kept, effects| kept.table.discard(kept.now, TO, Some(&tenant), &client(&name(1)), effects))
        },
    ];
    for connect in connects {
        for expiry_s in [0, 100] {
            let (mut kept, will) = with_due_will(expiry_s);
            assert!(!connect(&mut kept).iter().any(|line| line == WILL[0]));
            assert!(!take(&mut kept, will));
        }
    }
}
