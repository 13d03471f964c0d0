//! Replicas whose hosts are late.

use super::rig::*;
use crate::types::{HardState, LogId, Term};
use crate::{Body, Index, Role, Round};
use bifro_core::ids::NodeId;
use core::time::Duration;

const STALL: Duration = Duration::from_secs(10);
const BEAT: Body = Body::Heartbeat { commit: Index(0), round: Round(1), quiesce: false };

#[test]
fn a_follower_that_stood_still_listens_before_it_campaigns() {
    let mut rig = Rig::follower(&[1]);
    for _ in 0..2 {
        rig.receive(N2, 1, BEAT);
        assert_eq!(rig.wake_after(STALL), []);
        assert_eq!(rig.group.next_timeout(), Some(rig.now + rig.group.config.grace()));
    }
    rig.wake_after(STALL);
    assert_eq!(rig.group.role(), Role::PreCandidate, "one silence has one grace");
}

#[test]
fn a_leader_that_stood_still_asks_before_it_steps_down() {
    let mut rig = Rig::established_leader();
    let grace = rig.group.config.grace();
    for _ in 0..2 {
        assert!(!rig.wake_after(STALL).is_empty(), "heartbeats go out");
        rig.receive(N2, 1, Body::HeartbeatReply { round: Round(1) });
        rig.wake_after(grace);
        assert_eq!(rig.group.role(), Role::Leader);
    }
    rig.wake_after(STALL);
    rig.wake_after(grace);
    assert_eq!(rig.group.role(), Role::Follower, "nobody has answered");
}

#[test]
fn of_two_replicas_whose_requests_cross_only_one_campaigns() {
    let role_after = |rival: NodeId, last: LogId| {
        let hard_state = HardState { term: Term(1), ..HardState::default() };
        let mut rig = Rig::restored(hard_state, &[N1, rival, N3], [data(1, 1)]);
        rig.poll();
        rig.time_out();
        rig.receive(rival, 1, Body::PreVote { last });
        rig.receive(rival, 1, Body::PreVoteReply { asked_in: Term(1), granted: true });
        rig.group.role()
    };
    assert_eq!(role_after(N2, LogId::new(1, 1)), Role::Follower);
    assert_eq!(role_after(NodeId(0), LogId::new(1, 1)), Role::Candidate);
    assert_eq!(role_after(N2, LogId::ZERO), Role::Candidate, "the rival cannot win");
}
