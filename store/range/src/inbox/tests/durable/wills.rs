//! Wills stay in their sessions until they are published, and the next connection waits for that.

use super::*;
use crate::inbox::{Applicant, Arrival, Grace};
use bifro_core::ports::{ConnectionId, InternalState};
use bifro_core::timing::{ENDING_WAIT_MAX, REATTACH_WITHIN};

const WILL: [&str; 1] = ["will of : will"];
const FIRST: ConnectionId =
    ConnectionId { nonce: u64::MAX, shard: ShardId(u16::MAX), slot: Slot { index: u32::MAX - 1, generation: 7 } };
const SECOND: ConnectionId = ConnectionId { nonce: 2, ..FIRST };

fn after(kept: &mut Kept, time: Duration) -> Vec<String> {
    kept.now = kept.now + time;
    kept.run(|kept, effects| kept.table.handle_timeout(kept.now, effects))
}

fn next_leader(kept: &Kept) -> Kept {
    let mut next = kept.loaded(Some(InboxSeq(kept.table.leadership + (1 << 40)))).0;
    next.table.expect_owners(next.now);
    next
}

fn connected(expiry_s: u32, delay_s: u64, is_reported: bool) -> Kept {
    let (mut kept, message) = (Kept::new(), message("will", QoS::AtLeastOnce));
    let will = Some(FutureWill { delay: Duration::from_secs(delay_s), expiry: None, message });
    let (terms, first) =
        (AttachTerms { clean_start: true, expiry_s, will }, Applicant { conn: conn(1), id: Some(FIRST), is_reported });
    kept.run(|kept, effects| kept.table.attach(kept.now, TO, first, &client(&name(1)), &kept.tenant, terms, effects));
    kept
}

/// `None` if the connection may attach. `runs` is about the process of the first connection.
fn arrive(kept: &mut Kept, id: ConnectionId, is_clean: bool, runs: bool) -> Option<Vec<String>> {
    let (arrival, mut is_admitted) = (Arrival { to: TO, connection: Some(id), is_clean, runs: &|_| runs }, false);
    let lines =
        kept.run(|kept, out| is_admitted = kept.table.admit(kept.now, &kept.tenant, &client(&name(1)), &arrival, out));
    (!is_admitted).then_some(lines)
}

#[test]
fn the_next_leader_or_process_repeats_a_will_until_it_is_finished() {
    for expiry_s in [0, 100] {
        let mut kept = next_leader(&connected(expiry_s, 0, false));
        assert_eq!(after(&mut kept, REATTACH_WITHIN), WILL);
        let first = kept.internals[0];
        for mut next in [next_leader(&kept), kept.recovered().0] {
            assert_eq!(after(&mut next, Duration::ZERO), WILL);
            assert_eq!((first.is_repeated, next.internals[0].is_repeated), (false, true));
            assert_eq!(next.internals[0].origin().inbox, first.origin().inbox);
            assert_eq!(next.table.internal_state(first), InternalState::Gone);
        }
        assert!(after(&mut kept, Duration::from_secs(1_000)).is_empty(), "the session outlives its expiry");
        kept.finish_internals();
        assert_eq!(kept.kinds(), [1]);
    }
}

#[test]
fn the_next_leader_does_not_wait_for_a_connection_whose_process_has_died() {
    let mut kept = next_leader(&connected(0, 0, false));
    let grace = Grace { ends_at: kept.now, heard_at: kept.now };
    kept.table.review_owners(kept.now, |nonce| (nonce == Some(SECOND.nonce)).then_some(grace));
    assert!(after(&mut kept, Duration::ZERO).is_empty());
    kept.table.review_owners(kept.now, |nonce| (nonce == Some(FIRST.nonce)).then_some(grace));
    assert_eq!(after(&mut kept, Duration::ZERO), WILL);
}

#[test]
fn a_new_connection_waits_for_the_will_of_a_lost_one_but_not_for_its_own() {
    for (expiry_s, is_clean) in [(0, true), (100, true), (100, false)] {
        let mut kept = next_leader(&connected(expiry_s, 0, false));
        assert_eq!(arrive(&mut kept, FIRST, is_clean, true), None);
        assert_eq!(arrive(&mut kept, SECOND, is_clean, false).unwrap(), WILL);
        assert_eq!(kept.table.internal_state(kept.internals[0]), InternalState::Awaited(kept.now));
        assert_eq!(kept.finish_internals(), ["ask again"]);
        assert_eq!(arrive(&mut kept, SECOND, is_clean, false), None);
    }
}

#[test]
fn a_connection_that_may_be_alive_has_a_moment_to_detach_without_its_will() {
    let [mut silent, mut polite] = [(); 2].map(|()| connected(100, 0, false));
    for kept in [&mut silent, &mut polite] {
        assert_eq!(arrive(kept, SECOND, false, true).unwrap(), ["lost 1"]);
    }
    assert_eq!(after(&mut silent, ENDING_WAIT_MAX), WILL);
    polite.detach(1, 100);
    assert_eq!((arrive(&mut polite, SECOND, false, true), polite.internals), (None, vec![]));
}

/// [MQTT5-3.1.3-9]
#[test]
fn only_a_clean_start_ends_the_delay_of_a_will() {
    let mut kept = connected(100, 50, false).recovered().0;
    assert_eq!(arrive(&mut kept, SECOND, false, false), None);
    assert_eq!(arrive(&mut kept, SECOND, true, false).unwrap(), WILL);
}

#[test]
fn a_lost_connection_is_reported_by_its_name_through_any_crashes_and_before_its_will() {
    let mut kept = connected(100, 0, true);
    for _crash in 0..2 {
        kept = kept.recovered().0;
        assert_eq!(after(&mut kept, Duration::ZERO), [format!("report {FIRST:?}")]);
    }
    assert_eq!(kept.finish_internals(), WILL);
    assert_eq!(after(&mut kept.recovered().0, Duration::ZERO), WILL);
}
