//! One connection for each client id, among all nodes.

use super::*;

#[test]
fn one_connection_owns_a_client_id_among_all_nodes() {
    for seed in 0..40 {
        let mut cluster = Cluster::new(seed, 3);
        let first = cluster.connect(0, 0, 1, "c");
        cluster.run_until_idle();
        assert!(cluster.completed(0).iter().any(registered(first)));
        let second = cluster.connect(2, 2, 2, "c");
        cluster.run_until_idle();
        assert_eq!(kicked(&cluster.completed(0)), [1]);
        assert!(!cluster.completed(2).iter().any(registered(second)), "the old one is still there");
        cluster.disconnect(0, 0, 1, "c");
        cluster.run_until_idle();
        assert!(cluster.completed(2).iter().any(registered(second)));
        cluster.disconnect(2, 2, 2, "c");
        cluster.run_until_idle();
        assert!(cluster.nodes.iter().flat_map(|node| &node.shards).all(|services| services.dict.is_empty()));
    }
}

#[test]
fn a_dead_nodes_connections_own_nothing() {
    for seed in 0..20 {
        let mut cluster = Cluster::new(seed, 3);
        cluster.connect(2, 0, 1, "c");
        cluster.run_until_idle();
        let second = cluster.connect(0, 0, 2, "c");
        // The responsible node either dies with the owner or notices its death.
        cluster.kill(2);
        cluster.run_until_idle();
        assert!(cluster.completed(0).iter().any(registered(second)), "seed {seed}");
    }
}

#[test]
fn a_request_that_a_link_has_lost_is_made_again_over_the_next() {
    let mut cluster = Cluster::new(5, 2);
    let id = cluster.id_managed_by(1);
    let key = (0, 0, 1);
    let req = cluster.connect(0, 0, 1, &id);
    cluster.cut(key);
    cluster.notice(key);
    cluster.run_until_idle();
    assert!(!cluster.completed(0).iter().any(registered(req)));
    cluster.link(key);
    cluster.run_until_idle();
    assert!(cluster.completed(0).iter().any(registered(req)));
}

#[test]
fn a_kick_that_a_link_has_lost_takes_the_next_link() {
    for (seed, is_noticed) in (0..20).map(|seed| (seed, seed % 2 == 0)) {
        let mut cluster = Cluster::new(seed, 2);
        let (id, key) = (cluster.id_managed_by(1), (0, 0, 1));
        cluster.connect(0, 0, 1, &id);
        cluster.run_until_idle();
        cluster.cut(key);
        if is_noticed {
            cluster.notice(key);
        }
        cluster.connect(1, 0, 2, &id);
        cluster.run_until_idle();
        assert!(kicked(&cluster.completed(0)).is_empty());
        cluster.link(key);
        cluster.run_until_idle();
        assert_eq!(kicked(&cluster.completed(0)), [1], "seed {seed}");
    }
}

#[test]
fn a_new_link_releases_a_client_id_only_if_its_connection_has_ended() {
    for seed in 0..24 {
        let (has_ended, is_kicked) = (seed & 1 == 0, seed & 2 == 0);
        let mut cluster = Cluster::new(seed, 2);
        let (id, key) = (cluster.id_managed_by(1), (0, 0, 1));
        cluster.connect(0, 0, 1, &id);
        cluster.run_until_idle();
        let next = cluster.connect(1, 0, 2, &id);
        if is_kicked {
            cluster.run_until_idle();
        }
        cluster.cut(key);
        if has_ended {
            cluster.disconnect(0, 0, 1, &id);
        }
        cluster.link(key);
        cluster.run_until_idle();
        assert_eq!(cluster.completed(1).iter().any(registered(next)), has_ended, "seed {seed}");
    }
}

#[test]
fn an_answer_takes_the_link_of_the_question_for_there_may_be_no_other_yet() {
    for seed in 0..20 {
        let mut cluster = Cluster::new(seed, 3);
        let keys: Vec<_> = cluster.links.keys().copied().filter(|(_, _, to)| *to == 2).collect();
        keys.iter().for_each(|&key| cluster.cut(key));
        // On its way to node 2 nothing goes over the others' links.
        let req = cluster.connect(2, 1, 1, "c");
        cluster.run_until_idle();
        assert!(cluster.completed(2).iter().any(registered(req)), "seed {seed}");
        let taken_over = cluster.connect(2, 2, 2, "c");
        cluster.run_until_idle();
        assert_eq!(kicked(&cluster.completed(2)), [1], "seed {seed}");
        cluster.disconnect(2, 1, 1, "c");
        cluster.run_until_idle();
        assert!(cluster.completed(2).iter().any(registered(taken_over)), "seed {seed}");
    }
}

#[test]
fn halves_that_come_together_keep_one_of_two_connections_with_one_client_id() {
    for seed in 0..20 {
        let mut cluster = Cluster::new(seed, 4);
        cluster.set_views(|me, other| (me < 2) == (other < 2));
        let (one, other) = (cluster.connect(0, 0, 1, "c"), cluster.connect(3, 0, 2, "c"));
        cluster.run_until_idle();
        assert!(cluster.completed(0).iter().any(registered(one)));
        assert!(cluster.completed(3).iter().any(registered(other)));
        cluster.announce_nodes();
        for key in cluster.links.keys().copied().collect::<Vec<_>>() {
            cluster.link(key);
        }
        cluster.run_until_idle();
        let kicks = [kicked(&cluster.completed(0)), kicked(&cluster.completed(3))].concat();
        assert_eq!(kicks.len(), 1, "seed {seed}: {kicks:?}");
    }
}

#[test]
fn a_client_that_has_left_an_absent_node_keeps_its_id_at_a_node_that_had_paused_before() {
    for seed in 0..20 {
        let mut cluster = Cluster::new(seed, 3);
        let id = cluster.id_managed_by(2);
        cluster.connect(1, 0, 1, &id);
        cluster.run_until_idle();
        for shard in 0..cluster.nodes[2].shards.len() as u16 {
            cluster.call(2, ShardId(shard), |services, now, _| {
                services.dict.handle_pause(now);
                services.run_local(now);
            });
        }
        cluster.advance_by(bifro_core::timing::STALE_INPUT_READ_WITHIN);
        let absent = Vec::from_iter(cluster.links.keys().copied().filter(|&(from, _, to)| from == 1 || to == 1));
        for &key in &absent {
            cluster.cut(key);
            cluster.notice(key);
        }
        cluster.set_views(|me, other| me == 1 || other != 1);
        let moved = cluster.connect(0, 0, 2, &id);
        cluster.run_until_idle();
        assert!(cluster.completed(0).iter().any(registered(moved)), "seed {seed}");
        cluster.announce_nodes();
        absent.iter().for_each(|&key| cluster.link(key));
        cluster.run_until_idle();
        assert_eq!([0, 1].map(|node| kicked(&cluster.completed(node))), [vec![], vec![1]], "seed {seed}");
    }
}
