//! A node is declared dead and returns as the same process. The shards of another node learn that at different times.

use super::*;
use crate::inbox::{Caller, LeaderAnswer};
use crate::leaderships::{Announcement, LeadershipMessage, Leaderships, Notice};
use crate::wire::Remote;
use crate::wire::tests::encoded;
use bifro_core::nodes::Member;
use bifro_core::ports::{InHand, InboxOwner, Origin, PortError};
use bifro_core::roles::Duties;

/// Node 1 hears that `leader` leads range 0.
fn announce(cluster: &mut Cluster, leader: NodeIdx, term: u64) {
    cluster.call(1, ShardId(0), |services, now, _| {
        let leads = encoded(&Remote::Announcement(Announcement::Leads { range: RangeIdx(0), term }));
        services.receive_remote(now, Via::To(leader), None, &leads)
    });
}

/// Node 0 with one shard, and node 1 with two, which tracks the leaders of `ranges` ranges.
fn two_nodes(ranges: u16) -> Cluster {
    let mut cluster = Cluster::new(1, 2);
    let tenant = cluster.nodes[1].tenant.clone();
    let now = cluster.nodes[1].now;
    for services in &mut cluster.nodes[1].shards {
        let (tenant, fatal) = (tenant.clone(), Arc::new(|reason: &str| panic!("{reason}")));
        let layout = context::Layout { ranges, ..services.cx.layout };
        services.inbox.replicate(&layout);
        let (tenant, leases) = (Arc::new(move |_: &str| tenant.clone()), services.leases.range_cells(ranges));
        services.leaderships =
            Some(Box::new(Leaderships::new(&layout, tenant, fatal, std::sync::Arc::default(), leases)));
        services.run_local(now);
    }
    cluster
}

/// Notifies a shard of node 1 whether node 0 is alive.
fn set_peer_alive(cluster: &mut Cluster, shard: u16, lives: bool) {
    let other = Node {
        idx: idx(0),
        id: NodeId(100),
        nonce: 1,
        address: ([127, 0, 0, 1], 1).into(),
        shards: 1,
        duties: Duties::default(),
        is_well: true,
    };
    let others = if lives { vec![other] } else { Vec::new() };
    let members = [100, 101].map(|id| Member { id: NodeId(id), duties: Duties::default() }).into();
    let nodes = Arc::new(Nodes { others, members, ..Nodes::alone(NodeId(101)) });
    cluster.call(1, ShardId(shard), |services, now, _| services.set_nodes(now, &nodes));
}

/// The first shard of node 1 learns that node 0 has died, and then that it is back. Its links are made again. No
/// message passes between the shards.
fn come_back_to_the_first_shard(cluster: &mut Cluster) {
    set_peer_alive(cluster, 0, false);
    for key in [(0, 0, 1), (1, 0, 0)] {
        cluster.cut(key);
        cluster.notice(key);
    }
    set_peer_alive(cluster, 0, true);
    cluster.link((0, 0, 1));
    cluster.link((1, 0, 0));
}

/// The second shard now learns of the death and the return.
fn come_back_to_the_second_shard(cluster: &mut Cluster) {
    set_peer_alive(cluster, 1, false);
    cluster.cut((1, 1, 0));
    cluster.notice((1, 1, 0));
    set_peer_alive(cluster, 1, true);
    cluster.link((1, 1, 0));
}

/// Delivers the messages on node 0's link, and continues the syncs.
fn carry_all(cluster: &mut Cluster) {
    loop {
        let link = &cluster.links[&(0, 0, 1)];
        match (link.there.is_empty(), link.back.is_empty()) {
            (false, _) => cluster.carry((0, 0, 1), true),
            (true, false) => cluster.carry((0, 0, 1), false),
            (true, true) if cluster.run_due_timers() => {}
            (true, true) => return,
        }
    }
}

#[test]
fn a_node_is_synced_also_on_a_shard_that_learns_late_of_its_return() {
    let mut cluster = two_nodes(0);
    come_back_to_the_first_shard(&mut cluster);
    cluster.run_until_idle();
    come_back_to_the_second_shard(&mut cluster);
    cluster.run_until_idle();
    for shard in &cluster.nodes[1].shards {
        assert_eq!(shard.cluster().unsynced, []);
    }
}

#[test]
fn routes_sent_after_a_return_are_not_removed_with_the_old_ones() {
    let mut cluster = two_nodes(0);
    let layout = cluster.nodes[1].shards[0].cx.layout;
    let root = bifro_mqtt::topic::Root::new(layout.seed, TENANT);
    let is_local = |topic: &String| layout.owner_of(root.prefix_of(topic)) == ShardId(0);
    let topic = (0..).map(|n| format!("t{n}")).find(is_local).expect("half of them are");
    cluster.subscribe(0, 0, &topic, None, 1);
    cluster.run_until_idle();
    come_back_to_the_first_shard(&mut cluster);
    carry_all(&mut cluster);
    // Only now does the second shard receive and confirm the request to drop the node's old announcements.
    cluster.run_until_idle();
    come_back_to_the_second_shard(&mut cluster);
    cluster.run_until_idle();
    assert_eq!(cluster.reached_in_the_end(1, &topic), [0], "it listens still");
}

#[test]
fn client_ids_registered_after_a_return_are_kept_by_a_shard_that_learns_late_of_the_death() {
    let mut cluster = two_nodes(0);
    let (layout, tenant) = (cluster.nodes[1].shards[0].cx.layout, cluster.nodes[1].tenant.clone());
    let nodes = cluster.nodes[1].shards[0].cx.links.nodes().clone();
    let is_on_second_shard = |id: &String| {
        nodes.responsible(&[tenant.name.as_bytes(), id.as_bytes()]) == NodeIdx::HERE
            && layout.home(layout.range_of(&tenant, id)) == ShardId(1)
    };
    let id = (0..).map(|n| format!("c{n}")).find(is_on_second_shard).expect("a quarter of them are");
    cluster.connect(0, 0, 1, &id);
    cluster.run_until_idle();
    come_back_to_the_first_shard(&mut cluster);
    cluster.run_until_idle();
    come_back_to_the_second_shard(&mut cluster);
    cluster.run_until_idle();
    cluster.connect(1, 0, 2, &id);
    cluster.run_until_idle();
    assert_eq!(kicked(&cluster.completed(0)), [1]);
}

#[test]
fn what_a_node_announcements_after_its_return_is_not_forgotten_with_what_it_announced_before() {
    let mut cluster = two_nodes(1);
    come_back_to_the_first_shard(&mut cluster);
    let announcement = encoded(&Remote::Announcement(Announcement::Leads { range: RangeIdx(0), term: 1 }));
    let read = cluster
        .call(1, ShardId(0), |services, now, _| services.receive_remote(now, Via::To(idx(0)), None, &announcement));
    assert!(read && cluster.nodes[1].shards[0].cluster().are_ranges_led);
    come_back_to_the_second_shard(&mut cluster);
    cluster.run_until_idle();
    assert!(cluster.nodes[1].shards[0].cluster().are_ranges_led, "it says so once");
}

#[test]
fn a_peer_follows_a_leadership_when_it_has_acknowledged_it_and_a_successor_fails_only_that_range() {
    let mut cluster = two_nodes(2);
    let lead = |cluster: &mut Cluster, range| {
        let leads = Announcement::Leads { range: RangeIdx(range), term: 1 };
        let leads = Message::Leadership(LeadershipMessage::Announcement(leads));
        cluster.call(1, ShardId(0), |services, now, _| services.receive(now, ShardId(1), leads));
    };
    lead(&mut cluster, 1);
    lead(&mut cluster, 0);
    cluster.cut((0, 0, 1));
    cluster.notice((0, 0, 1));
    cluster.link((0, 0, 1));
    let (via, follows) = (Via::From(idx(0), ShardId(0)), encoded(&Remote::Notice(Notice::Follows)));
    for expected in [[false, false], [false, true], [true, true]] {
        let services = &cluster.nodes[1].shards[0];
        let followed = Some(services.followed_by(idx(0), ShardId(0)));
        assert_eq!([0, 1].map(|range| services.cluster().lead(RangeIdx(range)).announced_here <= followed), expected);
        cluster.call(1, ShardId(0), |services, now, _| services.receive_remote(now, via, None, &follows));
    }
    announce(&mut cluster, idx(0), 2);
    let lost = cluster.completed(1).into_iter().filter_map(|completion| match completion {
        Completion::LeaderLost { node, range } => Some((node, range)),
        _ => None,
    });
    assert_eq!(lost.collect::<Vec<_>>(), [(NodeIdx::HERE, RangeIdx(0))]);
    let lead = cluster.nodes[1].shards[0].cluster().lead(RangeIdx(0));
    assert!(lead.node == Some(idx(0)) && lead.announced_here.is_some(), "this node has not stepped down yet");
}

/// Otherwise a paused shard would publish what it reads from a connection whose client has moved elsewhere.
#[test]
fn a_connection_owns_its_inbox_again_only_when_the_next_leader_has_said_so() {
    let mut cluster = two_nodes(1);
    cluster.link((1, 0, 0));
    cluster.run_until_idle();
    let (req, range, conn, client) = (ReqId(1), RangeIdx(0), conn(ShardId(0), 7), client("c"));
    let answer = |cluster: &mut Cluster, announcement, (asker, answer)| {
        let caller = Caller::of(conn, announcement);
        let bytes = encoded(&Remote::InboxAnswer(LeaderAnswer { caller, asker, answer }));
        cluster.call(1, ShardId(0), |services, now, _| services.receive_remote(now, Via::To(idx(0)), None, &bytes));
    };
    let push = || (Asker::Owner(conn.slot), InboxAnswer::Push(Vec::new()));
    let owns = |cluster: &Cluster| cluster.nodes[1].shards[0].owns_inbox(conn.slot);
    announce(&mut cluster, idx(0), 1);
    let attach = InboxRequest::Attach { conn, tenant: TENANT, client: client.clone(), terms: Default::default() };
    cluster.call(1, ShardId(0), |services, now, _| services.ask_inbox(now, req, range, attach));
    answer(&mut cluster, 1, (Asker::Request(req), InboxAnswer::Attached(Ok(Box::default()))));
    assert!(owns(&cluster));
    announce(&mut cluster, idx(0), 2);
    assert!(!owns(&cluster), "another one leads");
    let owner = InboxOwner { conn, client: &client, tenant: TENANT, inbox: (range, slot(0)), epoch: 0 };
    cluster.call(1, ShardId(0), |services, now, _| {
        services.ask_inbox(
            now,
            ReqId::NONE,
            owner.inbox.0,
            InboxRequest::Reattach { conn: owner.conn, owner: owner.claim(), in_hand: InHand::default() },
        )
    });
    answer(&mut cluster, 1, push());
    assert!(!owns(&cluster), "only the previous leader has answered");
    answer(&mut cluster, 2, push());
    assert!(owns(&cluster));
    cluster.cut((1, 0, 0));
    cluster.notice((1, 0, 0));
    assert!(!owns(&cluster), "nobody leads");
    answer(&mut cluster, 2, push());
    assert!(!owns(&cluster), "what the last leader said is worth nothing any more");
}

/// Otherwise a node that was cut off gives its member a QoS 2 message that another member has got meanwhile.
#[test]
fn a_later_leader_is_not_asked_whether_a_group_member_may_get_a_message() {
    let mut cluster = two_nodes(1);
    cluster.link((1, 0, 0));
    cluster.run_until_idle();
    let origin = Origin::new((RangeIdx(0), slot(0)), 0, 1, 1);
    let give = |cluster: &mut Cluster, req| {
        cluster.call(1, ShardId(0), |services, now, _| {
            services.ask_inbox(now, ReqId(req), origin.inbox.0, InboxRequest::Give { origin, nonce: 1 })
        });
    };
    let refused = |cluster: &mut Cluster| {
        Vec::from_iter(cluster.completed(1).into_iter().filter_map(|completion| match completion {
            Completion::Inbox(Asker::Request(req), InboxAnswer::Done(Err(PortError::Unavailable))) => Some(req.0),
            _ => None,
        }))
    };
    announce(&mut cluster, idx(0), 1);
    give(&mut cluster, 1);
    cluster.call(1, ShardId(0), |services, now, _| {
        services.ask_inbox(now, ReqId(9), origin.inbox.0, InboxRequest::Release(origin))
    });
    assert_eq!(refused(&mut cluster), [0; 0], "the leader may still answer");
    announce(&mut cluster, idx(0), 2);
    assert_eq!(refused(&mut cluster), [1], "other steps go to the next leader");
    give(&mut cluster, 2);
    cluster.cut((1, 0, 0));
    cluster.notice((1, 0, 0));
    assert_eq!(refused(&mut cluster), [2], "the leader is lost");
    give(&mut cluster, 3);
    assert_eq!(refused(&mut cluster), [3], "nobody leads");
}

/// Otherwise an acknowledged message could miss a session that subscribed under a later leader, which has just died.
#[test]
fn a_node_that_announces_what_it_led_before_another_is_not_counted_on_also_when_the_other_is_gone() {
    let mut cluster = two_nodes(1);
    set_peer_alive(&mut cluster, 0, true);
    cluster.link((1, 0, 0));
    cluster.run_until_idle();
    let is_complete = |cluster: &Cluster| cluster.nodes[1].shards[0].cluster().are_ranges_led;
    announce(&mut cluster, idx(0), 2);
    assert!(is_complete(&cluster));
    cluster.cut((1, 0, 0));
    cluster.notice((1, 0, 0));
    assert!(!is_complete(&cluster));
    announce(&mut cluster, idx(0), 1);
    assert!(!is_complete(&cluster), "of a process that was there when a later term was heard");
    cluster.links.insert((1, 0, 8), Link::default());
    announce(&mut cluster, idx(8), 1);
    assert!(is_complete(&cluster), "of one that came later: nobody else knew of the term");
    announce(&mut cluster, idx(0), 3);
    assert!(is_complete(&cluster));
}

/// The old connections still exist, because that node cannot detach their sessions until it reaches a leader.
#[test]
fn clients_that_have_moved_away_from_a_node_which_is_cut_off_stay_where_they_are_when_it_is_back() {
    for seed in 0..10 {
        let mut cluster = Cluster::new(seed, 3);
        let ids: Vec<String> = (0..20).map(|n| format!("c{n}")).collect();
        let connect = |cluster: &mut Cluster, node| {
            for (at, id) in (0..).zip(&ids) {
                cluster.connect(node, 0, at, id);
            }
            cluster.run_until_idle();
        };
        connect(&mut cluster, 0);
        // Nodes renew their leases four times a second.
        (0..50).for_each(|_| cluster.advance_by(Duration::from_millis(250)));
        for key in cluster.links.keys().copied().filter(|(from, _, to)| *from == 0 || *to == 0).collect::<Vec<_>>() {
            cluster.cut(key);
            cluster.notice(key);
        }
        cluster.set_views(|me, other| (me == 0) == (other == 0));
        connect(&mut cluster, 1);
        cluster.completed(1);
        cluster.announce_nodes();
        for key in cluster.links.keys().copied().collect::<Vec<_>>() {
            cluster.link(key);
        }
        cluster.run_until_idle();
        assert_eq!(kicked(&cluster.completed(1)), [0; 0], "seed {seed}");
        let mut left = kicked(&cluster.completed(0));
        left.sort_unstable();
        left.dedup();
        assert_eq!(left, (0..20).collect::<Vec<u32>>(), "seed {seed}");
    }
}
