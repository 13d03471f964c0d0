//! A node is declared dead and returns: which routes are copied, who waits, and what it learns of its absence.

use super::*;
use bifro_core::absence::filter_id;
use bifro_core::ports::Lane;

/// The link over which node 0, which has one shard, sends its routes to node 1.
const EXPORT: Key = (0, 0, 1);

impl Cluster {
    /// Two nodes. The first has subscribers of `t0`, `t1` and so on.
    fn with_routes(seed: u64, routes: u32) -> Self {
        let mut cluster = Self::new(seed, 2);
        (0..routes).for_each(|at| _ = cluster.subscribe(0, 0, &format!("t{at}"), None, at));
        cluster.spend(2 * ROUTE_LEASE_OVER);
        cluster
    }

    fn spend(&mut self, time: Duration) {
        (0..20).for_each(|_| self.advance_by(time / 20));
    }

    /// Node 1 declares node 0 dead. Only after a split does node 0 do the same.
    fn part(&mut self, is_split: bool) {
        self.set_views(|me, _| me == 0 && !is_split);
        for key in Vec::from_iter(self.links.keys().copied()) {
            self.cut(key);
            self.notice(key);
        }
        self.spend(ROUTE_LEASE_OVER);
    }

    fn relink(&mut self) {
        self.announce_nodes();
        Vec::from_iter(self.links.keys().copied()).into_iter().for_each(|key| self.link(key));
    }

    /// Delivers everything else, and returns what node 0 has sent in the bulk lane.
    fn run_without_bulk(&mut self) -> Vec<RemoteSend> {
        let mut held = Vec::new();
        loop {
            let there = &mut self.links.get_mut(&EXPORT).expect("a link").there;
            while let Some(send) = there.pop_front_if(|send| send.lane == Lane::Bulk) {
                held.push(send);
            }
            if !self.step() && !self.run_due_timers() {
                return held;
            }
        }
    }

    /// The filters in the reports that node 0 has got.
    fn reports(&mut self) -> Vec<Option<Vec<u64>>> {
        let filters =
            |completion| if let Completion::Missed(missed) = completion { Some(missed.filters.clone()) } else { None };
        self.completed(0).into_iter().filter_map(filters).collect()
    }
}

#[test]
fn a_returning_node_sends_only_the_buckets_that_have_changed() {
    let mut cluster = Cluster::with_routes(1, 200);
    cluster.part(false);
    assert_eq!(cluster.nodes[1].matches(ShardId(1), "t7").missed, [(idx(0), filter_id("t7", None))]);
    cluster.unsubscribe(0, 0, "t7", None, 7);
    cluster.subscribe(0, 0, "new", None, 200);
    cluster.relink();
    cluster.run_until_idle();
    assert!((1..8).contains(&cluster.nodes[1].gauge(|metrics| metrics.routes_copied.read())));
    assert_eq!(["t7", "t8", "new"].map(|topic| cluster.reached_in_the_end(1, topic).len()), [0, 1, 1]);
}

#[test]
fn nobody_waits_for_a_full_copy_and_changes_may_overtake_it() {
    let mut cluster = Cluster::with_routes(2, 20);
    cluster.subscribe(0, 0, "jobs", Some(&GroupName { name: "g".into(), ordered: false }), 20);
    cluster.part(true);
    cluster.spend(CONNECTION_GRACE);
    assert_eq!(cluster.nodes[1].gauge(|metrics| metrics.routes.read()), 0, "the grace is over");
    cluster.relink();
    let late = cluster.run_without_bulk();
    assert!(cluster.nodes[1].shards.iter().all(|shard| shard.cluster().unsynced.is_empty()));
    assert_eq!(cluster.nodes[1].matches(ShardId(1), "jobs").groups.len(), 1);
    assert_eq!(cluster.reached_in_the_end(1, "any"), [0]);
    (0..20).for_each(|at| cluster.unsubscribe(0, 0, &format!("t{at}"), None, at));
    cluster.links.get_mut(&EXPORT).expect("a link").there.extend(late);
    cluster.run_until_idle();
    assert_eq!(
        (cluster.reached_in_the_end(1, "any").len(), cluster.nodes[1].gauge(|metrics| metrics.routes.read())),
        (0, 1)
    );
}

#[test]
fn a_report_outlasts_a_lost_link_and_is_for_all_filters_if_a_subscription_has_not_waited() {
    for is_split in [false, true] {
        let mut cluster = Cluster::with_routes(4, 1);
        cluster.part(is_split);
        cluster.subscribe(0, 0, "new", None, 1);
        assert!(cluster.call(1, ShardId(1), |services, now, _| {
            services.note_missed(now, idx(0), Some(7));
            services.pass_over(now, idx(0))
        }));
        cluster.announce_nodes();
        assert_eq!([0, 1].map(|shard| cluster.nodes[1].shards[shard].cluster().unsynced.len()), [1, 0]);
        for _ in 0..2 {
            cluster.relink();
            cluster.relink();
            cluster.run_until_idle();
        }
        assert_eq!(cluster.reports(), [Some(vec![7]), None][..=usize::from(is_split)]);
    }
}
