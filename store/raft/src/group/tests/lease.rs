//! The leader's lease.

use super::rig::*;
use crate::{Body, Effect, Round};
use core::time::Duration;

/// Round of the heartbeats in the effects.
fn round(effects: &[Effect]) -> Round {
    let round = effects.iter().find_map(|effect| match effect {
        Effect::Send { message, .. } => match message.body {
            Body::Heartbeat { round, .. } => Some(round),
            _ => None,
        },
        _ => None,
    });
    round.expect("heartbeats are sent")
}

#[test]
fn a_lease_lasts_from_the_moment_its_round_began_less_the_clock_bound() {
    let rig = Rig::established_leader();
    let holds_after = |ms| rig.group.has_leader_lease(rig.now + Duration::from_millis(ms));
    assert!(holds_after(899), "n2 answered the first round, 900 ms are 10 % less than an election timeout");
    assert!(!holds_after(900));
}

#[test]
fn only_the_answer_to_a_recent_round_renews_a_lease() {
    let mut rig = Rig::established_leader();
    rig.now = rig.now + Duration::from_millis(950);
    rig.group.handle_timeout(rig.now);
    let asked = round(&rig.poll());
    rig.receive(N2, 1, Body::HeartbeatReply { round: Round(asked.0 - 1) });
    assert!(!rig.group.has_leader_lease(rig.now), "an older answer");
    rig.receive(N3, 1, Body::HeartbeatReply { round: asked });
    assert!(rig.group.has_leader_lease(rig.now));
}

#[test]
fn the_lease_is_forfeited_for_good_when_somebody_is_told_to_campaign() {
    let mut rig = Rig::established_leader();
    rig.group.transfer_leadership(rig.now, N2).expect("a voter");
    rig.poll();
    assert!(!rig.group.has_leader_lease(rig.now));
}

#[test]
fn a_new_leader_has_no_lease_before_a_quorum_has_answered() {
    let rig = Rig::leader();
    assert!(!rig.group.has_leader_lease(rig.now));
}

#[test]
fn the_lease_ends_with_the_leadership() {
    let mut rig = Rig::established_leader();
    rig.receive(N3, 9, Body::TermIsOver);
    assert!(!rig.group.has_leader_lease(rig.now));
}
