//! QoS 0 and 1: receivers, order, retries, deadlines and pace.

use super::*;
use QoS::{AtLeastOnce, AtMostOnce};

#[test]
fn a_publish_to_this_shard_is_answered_at_once_and_leaves_nothing() {
    let mut bench = Bench::new(on_shard(0));
    assert_eq!(bench.publish(1, AtMostOnce), ["deliver m1"]);
    assert_eq!(bench.publish(2, AtLeastOnce), ["deliver m2", "ack m2"]);
    assert_eq!(bench.router.next_timeout(), None);
}

#[test]
fn a_publish_is_answered_after_its_last_receiver() {
    let mut bench = Bench::new(Matches { live: on_shard(1).live, nodes: vec![NODE], ..in_inbox() });
    assert_eq!(
        bench.publish(1, AtLeastOnce),
        ["shard: deliver for Some(ReqId(1))", "#2 insert m1", "#3 node: forward m1"]
    );
    assert_eq!(bench.complete(2, Ok(())), NOTHING);
    assert_eq!(bench.reply(3, NodeReply::Done(Ok(()))), NOTHING);
    assert_eq!(bench.peer(Peer::Taken(vec![ReqId(1)])), ["ack m1"]);
    assert!(bench.router.is_idle());
}

#[test]
fn messages_wait_in_order_until_all_receivers_are_known() {
    let mut bench = Bench::new(on_shard(0));
    bench.driver.cluster.unsynced = &[NODE];
    assert_eq!(bench.publish(1, AtMostOnce), ["deliver m1", "#0 node: forward m1"], "QoS 0 need not wait");
    assert_eq!(bench.publish(2, AtLeastOnce), NOTHING);
    assert_eq!(bench.publish(3, AtMostOnce), ["deliver m3", "#0 node: forward m3"], "nor behind QoS 1");
    assert_eq!(bench.wait(RETRY_INTERVAL), NOTHING);
    bench.driver.cluster.unsynced = &[];
    assert_eq!(bench.publish(4, AtLeastOnce), NOTHING);
    assert_eq!(bench.wait(RETRY_INTERVAL), ["deliver m2", "ack m2", "deliver m4", "ack m4"]);
}

#[test]
fn messages_of_several_topics_keep_their_order_when_a_lease_is_late() {
    let mut bench = Bench::new(on_shard(0));
    let publish_to = |bench: &mut Bench, topic, payload| {
        let view = &MessageView { topic, ..view(payload, AtLeastOnce) };
        bench.handle(Event::Publish { tenant: TENANT, view, retain_for: None, waiter: None })
    };
    bench.driver.cluster.are_ranges_known = false;
    assert_eq!([publish_to(&mut bench, "a", "m1"), publish_to(&mut bench, "b", "m2")], [NOTHING; 2]);
    bench.driver.cluster.are_ranges_known = true;
    assert_eq!(publish_to(&mut bench, "c", "m3"), NOTHING);
    assert_eq!(bench.handle(Event::Timeout), ["deliver m1", "deliver m2", "deliver m3"]);
    assert!(bench.router.is_idle());
}

#[test]
fn only_qos_0_leaves_a_line_while_some_ranges_are_unknown() {
    let mut bench = Bench::new(on_shard(0));
    assert_eq!([bench.retain(), bench.publish(1, AtLeastOnce)], [&["#1 retain r"][..], &[]]);
    bench.driver.cluster.are_ranges_known = false;
    bench.router.nodes.clear();
    assert_eq!(bench.handle(Event::Visible(ReqId(1))), ["deliver r"]);
    assert_eq!(bench.router.metrics.publishes_unled.read(), 1);
    bench.driver.cluster.are_ranges_known = true;
    assert_eq!(bench.wait(RETRY_INTERVAL), ["deliver m1", "ack m1"]);
}

#[test]
fn messages_leave_their_line_in_order_for_the_receivers_of_that_moment() {
    let mut bench = Bench::new(Matches::default());
    assert_eq!([bench.retain(), bench.publish(1, AtMostOnce)], [&["#1 retain r"][..], &[]]);
    assert!(bench.router.watch_fifo(PublisherKey(1), CONN) && !bench.router.watch_fifo(PublisherKey(2), CONN));
    bench.driver.receivers = Rc::new(on_shard(0));
    assert_eq!(bench.handle(Event::Visible(ReqId(1))), ["deliver r", "deliver m1", "resume"]);
    assert!(bench.router.is_idle());
}

#[test]
fn a_barrier_goes_only_where_qos_0_has_just_gone_and_over_a_link_that_is_up() {
    let barrier = || Event::Barrier(PublisherKey(1));
    let mut bench = Bench::new(on_node());
    assert_eq!(bench.handle(barrier()), NOTHING);
    bench.publish(1, AtMostOnce);
    assert_eq!([bench.handle(barrier()), bench.handle(Event::EndOfTurn)], [&["#2 node: barrier"][..], &[]]);
    assert!(bench.router.watch_fifo(PublisherKey(1), CONN));
    assert_eq!(bench.reply(2, NodeReply::Done(Ok(()))), ["resume"]);
    bench.driver.link.is_up = false;
    assert_eq!(bench.handle(barrier()), NOTHING);
    bench.driver.link.is_up = true;
    bench.wait(bifro_core::timing::FIFO_WAIT_MAX);
    assert_eq!(bench.handle(barrier()), NOTHING);
    assert!(bench.router.is_idle() && !bench.router.has_fifo(PublisherKey(1)));
}

#[test]
fn lost_forwards_are_retried_in_order_and_before_newer_publishes() {
    let mut bench = Bench::new(on_node());
    assert_eq!(bench.publish(1, AtLeastOnce), ["#2 node: forward m1"]);
    assert_eq!(bench.publish(2, AtLeastOnce), ["#4 node: forward m2"]);
    assert_eq!(bench.handle(Event::LinkDown(Via::To(NODE))), NOTHING);
    assert_eq!(bench.publish(3, AtLeastOnce), NOTHING);
    assert_eq!(bench.wait(RETRY_INTERVAL), ["#6 node: forward m1", "#7 node: forward m2", "#8 node: forward m3"]);
    assert_eq!(bench.reply(2, NodeReply::Done(Ok(()))), NOTHING, "that attempt is over");
    assert_eq!(bench.reply(6, NodeReply::Done(Ok(()))), ["ack m1"]);
}

#[test]
fn a_missed_part_is_sent_again_while_another_is_still_open() {
    let mut bench = Bench::new(Matches { nodes: vec![NODE], ..in_inbox() });
    assert_eq!(bench.publish(1, AtLeastOnce), ["#2 insert m1", "#3 node: forward m1"]);
    assert_eq!(bench.handle(Event::LeaderLost(NodeIdx::HERE, RangeIdx(1))), NOTHING);
    assert_eq!(bench.publish(2, AtLeastOnce), ["#5 node: forward m2"]);
    assert_eq!(bench.wait(RETRY_INTERVAL), ["#6 insert m1", "#7 insert m2"]);
}

#[test]
fn the_later_publishes_of_a_client_that_has_left_expire_with_its_first() {
    let mut bench = Bench::new(Matches { nodes: vec![NODE], ..in_inbox() });
    bench.publish(1, AtLeastOnce);
    bench.handle(Event::LeaderLost(NodeIdx::HERE, RangeIdx(1)));
    bench.wait(DEADLINE / 2);
    bench.publish(2, AtLeastOnce);
    bench.driver.connected = None;
    assert_eq!(bench.wait(DEADLINE / 2), ["refuse m1: Unavailable", "refuse m2: Unavailable"]);
}

#[test]
fn a_dead_node_is_waited_for_only_if_its_sessions_go_on() {
    for (is_replicated, effects) in [(false, &["missed", "ack m1"][..]), (true, &[])] {
        let mut bench = Bench::new(on_node());
        bench.driver.cluster.is_replicated = is_replicated;
        bench.publish(1, AtLeastOnce);
        assert_eq!(bench.handle(Event::Nodes(&Nodes::alone(NodeId(0)))), effects);
    }
}

#[test]
fn a_full_link_drops_qos_0_and_delays_qos_1() {
    let mut bench = Bench::new(on_node());
    bench.driver.link.is_full = true;
    assert_eq!(bench.publish(1, AtMostOnce), NOTHING);
    assert_eq!(bench.publish(2, AtLeastOnce), NOTHING);
    bench.driver.link.is_full = false;
    assert_eq!(bench.wait(RETRY_INTERVAL), ["#2 node: forward m2"]);
}

#[test]
fn an_mqtt_3_client_is_closed_at_the_deadline_of_a_refused_publish() {
    let mut bench = Bench::new(on_node());
    bench.driver.connected = Some(Version::V311);
    bench.publish(1, AtLeastOnce);
    assert_eq!(bench.reply(2, NodeReply::Done(Err(ForwardError::Port(PortError::QuotaExceeded)))), NOTHING);
    assert_eq!(bench.wait(DEADLINE / 2), NOTHING);
    bench.publish(2, AtLeastOnce);
    assert_eq!(bench.wait(DEADLINE / 2), ["close: unanswered", "refuse m1: Unavailable", "refuse m2: Unavailable"]);
}

/// The first publish gets no answer. Returns after how many deadlines it fails, if in each of the first `rounds` other
/// publishes succeed after `usual`.
fn deadlines_until_failure(usual: Duration, rounds: u32) -> u32 {
    let mut bench = Bench::new(in_inbox());
    bench.publish(1, AtLeastOnce);
    let fails_in = |round: &u32| {
        let mut insertions = Vec::new();
        for n in 2..if *round <= rounds { 500 } else { 0 } {
            bench.publish(n, AtLeastOnce);
            insertions.push(bench.driver.last_id);
        }
        assert_eq!(bench.wait(usual), NOTHING);
        insertions.into_iter().for_each(|req| assert_eq!(bench.complete(req, Ok(())).len(), 1));
        bench.wait(DEADLINE - usual) == ["refuse m1: Unavailable"]
    };
    (1..20).find(fails_in).expect("no publish waits for ever")
}

#[test]
fn a_publish_gets_more_time_only_while_the_others_succeed_slowly() {
    assert_eq!(deadlines_until_failure(DEADLINE / 100, 20), 1, "the others are fast");
    assert_eq!(deadlines_until_failure(DEADLINE / 4, 20), 4, "16 times the usual time");
    assert_eq!(deadlines_until_failure(DEADLINE / 4, 1), 2, "the others no longer succeed");
}

#[test]
fn a_publish_does_not_expire_while_its_fan_out_makes_progress() {
    let reports: [(Matches, fn() -> Event<'static>); 2] = [
        (in_inbox(), || Event::InboxProgress(&[ReqId(2)])),
        (on_node(), || Event::Reply(NODE, 2, NodeReply::Progress)),
    ];
    for ((receivers, progress), version) in reports.into_iter().zip([Version::V5, Version::V311]) {
        let mut bench = Bench::new(receivers);
        bench.driver.connected = Some(version);
        bench.publish(1, AtLeastOnce);
        for _ in 0..6 {
            assert_eq!(bench.wait(DEADLINE / 2), NOTHING);
            assert_eq!(bench.handle(progress()), NOTHING);
        }
        assert_eq!(bench.wait(DEADLINE).last().map(String::as_str), Some("refuse m1: Unavailable"), "no progress");
    }
}

#[test]
fn a_forwarded_message_goes_to_no_third_node() {
    let mut bench = Bench::new(Matches { nodes: vec![NODE], ..on_shard(0) });
    assert_eq!(bench.forwarded(None), ["deliver f", "reply Done(Ok(()))"]);
}

#[test]
fn a_slow_receiver_holds_the_answer_back_without_a_deadline() {
    let publish = PublishRef { shard: ShardId(0), id: ReqId(1) };
    for release in [Event::CaughtUp(publish), Event::Blocked(CONN), Event::Closed(CONN)] {
        let mut bench = Bench::new(on_shard(0));
        bench.driver.slow_receiver = Some(CONN);
        assert_eq!(bench.publish(1, AtLeastOnce), ["deliver m1", "#1 waits for a receiver"]);
        assert_eq!(bench.wait(2 * DEADLINE), NOTHING);
        assert_eq!(bench.handle(release), ["ack m1"]);
    }
}

#[test]
fn another_shard_learns_of_a_slow_receiver_before_it_gets_the_answer() {
    let mut bench = Bench::new(Matches::default());
    bench.driver.slow_receiver = Some(CONN);
    let (message, places) = (view("m", AtLeastOnce).to_message(), [CONN].into());
    bench.peer(Peer::Deliver { tenant: TENANT, message, places, origin: None, publish: Some(ReqId(4)) });
    let answers = ["shard: Paced { behind: [ReqId(4)], caught_up: [] }", "shard: Taken([ReqId(4)])"];
    assert_eq!(bench.handle(Event::EndOfTurn), answers);
}
