//! Route leases, with nodes that are wrongly declared dead and shards that are paused.

use super::*;
use bifro_core::timing::{ROUTE_LEASE, ROUTE_LEASE_OVER};

#[test]
fn a_node_that_is_taken_for_dead_is_waited_for_until_its_lease_is_over() {
    let mut cluster = Cluster::new(1, 2);
    cluster.set_views(|me, _| me == 1);
    let req = cluster.subscribe(0, 0, "b", None, 1);
    cluster.run_until_idle();
    assert_eq!(cluster.reached_in_the_end(1, "b"), [], "node 1 lives, and has not got the route");
    assert!(!cluster.completed(0).iter().any(added(req)), "so nobody may count on it yet");
    cluster.advance_by(ROUTE_LEASE_OVER);
    assert!(cluster.completed(0).iter().any(added(req)));
    assert_eq!(cluster.reached_in_the_end(1, "b"), [0], "node 1 was not answered, and knows that it does not know");
}

#[test]
fn a_node_that_has_asked_for_nothing_lately_is_not_waited_for_when_it_dies() {
    let mut cluster = Cluster::new(2, 2);
    let of_dead = |(from, _, to): &Key| *from == 1 || *to == 1;
    for key in cluster.links.keys().copied().filter(of_dead).collect::<Vec<_>>() {
        cluster.links.insert(key, Link::default());
    }
    cluster.lives[1] = false;
    cluster.advance_by(ROUTE_LEASE_OVER);
    let req = cluster.subscribe(0, 0, "b", None, 1);
    cluster.run_until_idle();
    assert!(!cluster.completed(0).iter().any(added(req)), "nobody says that it is dead");
    cluster.announce_nodes();
    cluster.run_until_idle();
    assert!(cluster.completed(0).iter().any(added(req)));
}

#[test]
fn the_reports_of_a_paused_shard_are_not_trusted() {
    let mut cluster = Cluster::new(3, 2);
    assert_eq!(cluster.nodes[1].shards[1].cluster().unsynced, []);
    // Node 0's link arrives at the first shard of node 1, which is now paused. The second shard keeps running.
    cluster.nodes[1].now = cluster.nodes[1].now + ROUTE_LEASE;
    let now = cluster.nodes[1].now;
    cluster.nodes[1].shards[1].begin_turn(now);
    assert_eq!(
        cluster.nodes[1].shards[1].cluster().unsynced,
        [idx(0)],
        "node 0 may have subscribers who wait for nobody"
    );
    cluster.advance_by(Duration::ZERO);
    assert_eq!(cluster.nodes[1].shards[1].cluster().unsynced, [], "the first shard runs again, and has asked");
}

#[test]
fn a_loss_that_is_reported_and_not_yet_received_counts() {
    let mut cluster = Cluster::new(4, 2);
    // The first shard of node 1 has seen the link end. Its report has not reached the second shard yet.
    cluster.cut((0, 0, 1));
    cluster.notice((0, 0, 1));
    let now = cluster.nodes[1].now + ROUTE_LEASE / 2;
    for shard in [0, 1] {
        cluster.nodes[1].shards[shard].begin_turn(now);
    }
    let node = &mut cluster.nodes[1].shards[1];
    node.leases.refresh(&node.cx.links);
    assert_eq!(node.cluster().unsynced, [idx(0)]);
    cluster.link((0, 0, 1));
    cluster.run_until_idle();
    assert_eq!(cluster.nodes[1].shards[1].cluster().unsynced, []);
}

#[test]
fn the_loss_of_one_lease_makes_no_other_node_silent() {
    let mut cluster = Cluster::new(5, 3);
    // Links of both peers arrive at the first shard of node 1. The second shard has not got its report yet.
    cluster.cut((0, 0, 1));
    cluster.notice((0, 0, 1));
    let shard = &mut cluster.nodes[1].shards[1];
    shard.leases.refresh(&shard.cx.links);
    assert_eq!((shard.unsynced(), shard.silent()), (&[idx(0), idx(2)][..], &[][..]));
    cluster.run_until_idle();
    for shard in &cluster.nodes[1].shards {
        assert_eq!((shard.unsynced(), shard.silent()), (&[idx(0)][..], &[idx(0)][..]));
    }
}
