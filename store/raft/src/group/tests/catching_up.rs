//! How a leader feeds a peer that has missed much.

use super::leader::{accepted, appends};
use super::rig::*;
use crate::types::{Index, LogId};
use crate::{Body, Effect, Round};
use alloc::vec;
use alloc::vec::Vec;
use core::time::Duration;

fn propose(rig: &mut Rig) -> Vec<Effect> {
    rig.group.propose(rig.now, &[0; 3_000]).expect("it leads");
    let effects = rig.poll();
    rig.group.handle_durable(rig.now, rig.group.last_write);
    effects
}

/// N3 returns, and lacks the committed entries 2 to 4.
fn returned() -> Rig {
    let mut rig = Rig::established_leader();
    (2..=4).for_each(|_| _ = propose(&mut rig));
    rig.receive(N2, 1, accepted(4));
    assert_eq!(rig.receive(N3, 1, accepted(1)), [Effect::Behind { peer: N3 }]);
    rig
}

fn piece(rig: &mut Rig, bytes_max: usize) -> Vec<(u64, Vec<u64>)> {
    rig.group.send_piece(rig.now, N3, bytes_max);
    appends(&rig.poll(), N3)
}

#[test]
fn the_host_sends_the_backlog_and_no_new_entry_overtakes_it() {
    let mut rig = returned();
    assert_eq!(piece(&mut rig, 1), [(1, vec![2])]);
    assert_eq!(piece(&mut rig, 7_000), [(2, vec![3, 4])]);
    assert_eq!(appends(&propose(&mut rig), N3), []);
    assert_eq!(rig.group.backlog(N3).map(|it| (it.missed, it.is_ready)), Some((Index(4), false)));
    assert_eq!(appends(&rig.receive(N3, 1, accepted(2)), N3), []);
    assert_eq!(appends(&rig.receive(N3, 1, accepted(4)), N3), [(4, vec![5])]);
    assert!(!rig.group.is_behind(N3));
}

#[test]
fn a_lost_piece_is_found_after_an_election_timeout_and_the_probe_carries_no_backlog() {
    let (mut rig, reply) = (returned(), || Body::HeartbeatReply { round: Round(1) });
    piece(&mut rig, 1);
    assert_eq!(rig.receive(N3, 1, reply()), []);
    rig.now = rig.now + Duration::from_secs(1);
    assert_eq!(appends(&rig.receive(N3, 1, reply()), N3), [(2, vec![])]);
    assert_eq!(rig.receive(N3, 1, reply()), []);
    let lost = Body::Rejected { at: Index(2), hint: LogId::new(1, 1), round: Round(1) };
    assert_eq!(appends(&rig.receive(N3, 1, lost), N3), [(1, vec![])]);
    assert_eq!(rig.receive(N3, 1, accepted(1)), [Effect::Behind { peer: N3 }]);
}

#[test]
fn a_peer_is_awaited_only_while_the_others_cannot_commit() {
    let mut rig = returned();
    piece(&mut rig, 1);
    propose(&mut rig);
    assert!(!rig.group.awaits(N3));
    rig.wake_after(Duration::from_millis(500));
    assert!(rig.group.awaits(N3), "n2 confirms nothing");
    assert_eq!(piece(&mut rig, 1), [(1, vec![2])], "the first copy may be on a slow lane");
    rig.receive(N2, 1, accepted(5));
    rig.group.handle_node_down(rig.now, N2);
    rig.poll();
    assert!(!rig.group.awaits(N3), "there is nothing to commit");
    propose(&mut rig);
    assert!(rig.group.awaits(N3));
}

#[test]
fn the_next_leader_is_awaited() {
    let mut rig = returned();
    rig.group.transfer_leadership(rig.now, N3).expect("a voter");
    rig.poll();
    assert!(rig.group.awaits(N3));
}
