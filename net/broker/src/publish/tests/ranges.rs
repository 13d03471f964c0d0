//! Sessions in ranges that another node leads, or nobody.

use super::groups::{INBOX, LIVE, group};
use super::*;
use QoS::{AtLeastOnce, AtMostOnce};
use bifro_core::ports::{GroupMatch, GroupName, Lead, Receiver};

pub(super) const HERE: Lead = Lead { node: Some(NodeIdx::HERE), announced_here: Some(0) };
const THERE: Lead = Lead { node: Some(NODE), announced_here: None };
pub(super) const NOBODY: Lead = Lead { node: None, announced_here: None };

impl Bench {
    pub(super) fn set_leads(&mut self, leads: &'static [Lead; 2]) {
        let cluster = &mut self.driver.cluster;
        (cluster.leads, cluster.are_ranges_led) = (leads, leads.iter().all(|lead| lead.node.is_some()));
        cluster.leads_version += 1;
    }
}

fn in_both_ranges() -> Matches {
    Matches { inboxes: [0, 1].map(|range| (RangeIdx(range), [(CONN, 0)].into())).into(), ..Matches::default() }
}

#[test]
fn a_message_goes_once_to_the_leader_of_its_ranges() {
    let mut bench = Bench::new(Matches { nodes: vec![NODE], ..in_both_ranges() });
    bench.set_leads(&[THERE, THERE]);
    assert_eq!(bench.publish(1, AtLeastOnce), ["#2 node: forward m1"]);
    let mut bench = Bench::new(in_both_ranges());
    bench.set_leads(&[HERE, THERE]);
    assert_eq!(bench.publish(1, AtLeastOnce), ["#2 insert m1", "#3 node: forward m1"]);
}

#[test]
fn a_publish_does_not_wait_for_a_range_that_it_does_not_match() {
    let mut bench = Bench::new(in_inbox());
    bench.set_leads(&[NOBODY, HERE]);
    assert_eq!(bench.publish(1, AtLeastOnce), ["#2 insert m1"]);
    assert_eq!(bench.router.metrics.publishes_unled.read(), 0);
}

#[test]
fn a_range_without_a_leader_holds_back_no_other_receiver_and_collects_no_qos_0() {
    let mut bench = Bench::new(in_both_ranges());
    bench.set_leads(&[HERE, NOBODY]);
    assert_eq!([bench.publish(1, AtLeastOnce), bench.publish(2, AtLeastOnce)], [["#2 insert m1"], ["#4 insert m2"]]);
    assert_eq!(bench.publish(3, AtMostOnce), ["#5 insert m3"]);
    assert_eq!([bench.complete(2, Ok(())), bench.wait(RETRY_INTERVAL)], [NOTHING; 2]);
    assert_eq!([bench.router.metrics.publishes_unled.read(), bench.router.metrics.outbox_messages.read()], [1, 2]);
    bench.set_leads(&[HERE, THERE]);
    let forwarded = ["#6 node: forward m1 to [RangeIdx(1)]", "#7 node: forward m2 to [RangeIdx(1)]"];
    assert_eq!(bench.handle(Event::Timeout), forwarded);
    assert_eq!(bench.reply(6, NodeReply::Done(Ok(()))), ["ack m1"]);
}

#[test]
fn messages_leave_an_outbox_in_order() {
    let mut bench = Bench::new(in_inbox());
    bench.set_leads(&[HERE, NOBODY]);
    assert_eq!([bench.publish(1, AtLeastOnce), bench.publish(2, AtLeastOnce)], [NOTHING; 2]);
    bench.set_leads(&[HERE, HERE]);
    assert_eq!(bench.handle(Event::Timeout), ["#3 insert m1", "#4 insert m2"]);
}

#[test]
fn a_message_that_has_waited_for_a_leader_in_vain_is_not_kept() {
    let mut bench = Bench::new(in_inbox());
    bench.set_leads(&[HERE, NOBODY]);
    bench.publish(1, AtLeastOnce);
    assert_eq!(bench.wait(DEADLINE), ["refuse m1: Unavailable"]);
    assert!(bench.router.is_idle() && bench.router.next_timeout().is_none());
}

#[test]
fn qos_0_goes_to_all_nodes_while_the_routes_of_a_range_are_unknown() {
    let mut bench = Bench::new(Matches::default());
    bench.driver.cluster.are_ranges_known = false;
    assert_eq!(bench.publish(1, AtMostOnce), ["#0 node: forward m1"]);
}

#[test]
fn a_forwarded_message_is_stored_in_the_ranges_that_this_node_has_announced() {
    const REPLACED: Lead = Lead { node: Some(NODE), announced_here: Some(0) };
    for (leads, effects) in [(&[THERE, NOBODY], "reply Done(Ok(()))"), (&[THERE, REPLACED], "#2 insert f")] {
        let mut bench = Bench::new(in_both_ranges());
        bench.set_leads(leads);
        assert_eq!(bench.forwarded(None), [effects]);
    }
}

#[test]
fn a_node_that_may_lack_routes_takes_no_forwarded_message_over() {
    let mut bench = Bench::new(Matches::default());
    bench.driver.cluster.are_ranges_known = false;
    assert_eq!(bench.forwarded(None), NOTHING);
}

#[test]
fn a_forwarded_message_keeps_its_place_while_routes_are_unknown_and_has_a_deadline_afterwards() {
    let mut bench = Bench::new(in_inbox());
    bench.driver.cluster.are_ranges_known = false;
    assert_eq!([bench.forwarded(Some(origin())), bench.wait(3 * DEADLINE)], [NOTHING; 2]);
    bench.driver.cluster.are_ranges_known = true;
    assert_eq!(bench.handle(Event::Timeout), ["#2 insert f once"]);
    assert_eq!(bench.wait(DEADLINE).last().unwrap(), "reply Done(Err(Port(Unavailable)))");
}

#[test]
fn a_group_does_without_a_member_that_has_no_leader_unless_it_is_ordered_or_has_no_other() {
    let ordered = |members: &[Receiver]| {
        let group = GroupName { name: "g".into(), ordered: true };
        let group = GroupMatch { group, filter: "t".into(), members: members.into(), away: Vec::new() };
        Matches { groups: vec![Arc::new(group)], ..Matches::default() }
    };
    let (delivered, waits) = (&["deliver m1 to member", "ack m1"][..], &NOTHING[..]);
    for (receivers, effects) in
        [(group(&[LIVE, INBOX]), delivered), (group(&[INBOX]), waits), (ordered(&[LIVE, INBOX]), waits)]
    {
        let mut bench = Bench::new(receivers);
        bench.set_leads(&[HERE, NOBODY]);
        assert_eq!(bench.publish(1, AtLeastOnce), effects);
    }
}

#[test]
fn a_node_that_declines_is_not_asked_again_for_its_other_members() {
    let other = Receiver::Inbox { range: RangeIdx(0), inbox: CONN, subscription: 0 };
    let mut bench = Bench::new(group(&[other, INBOX]));
    bench.set_leads(&[THERE, THERE]);
    assert_eq!(bench.publish(1, AtLeastOnce), ["#2 node: forward m1"]);
    assert_eq!(bench.reply(2, NodeReply::Done(Err(ForwardError::NoMember))), NOTHING);
    assert_eq!(bench.wait(RETRY_INTERVAL), ["#3 node: forward m1"], "the members may have moved");
}

#[test]
fn a_forwarded_message_is_not_stored_in_a_leadership_that_its_sender_did_not_know() {
    const NEW: Lead = Lead { node: Some(NodeIdx::HERE), announced_here: Some(1) };
    let mut bench = Bench::new(in_inbox());
    bench.driver.cluster.are_ranges_known = false;
    assert_eq!(bench.forwarded(None), NOTHING);
    bench.driver.cluster.are_ranges_known = true;
    bench.set_leads(&[THERE, NEW]);
    bench.driver.followed = 1;
    assert_eq!(bench.handle(Event::Timeout), ["reply Done(Ok(()))"]);
    assert_eq!(bench.forwarded(None), ["#3 insert f"]);
}

#[test]
fn a_lost_leadership_fails_only_the_messages_for_its_range() {
    let cases = [
        (in_inbox(), &[THERE, THERE], NODE, "#3 node: forward m1 to [RangeIdx(1)]"),
        (group(&[INBOX]), &[THERE, THERE], NODE, "#3 node: forward m1"),
        (in_inbox(), &[HERE, HERE], NodeIdx::HERE, "#3 insert m1"),
    ];
    for (receivers, leads, node, retried) in cases {
        let mut bench = Bench::new(receivers);
        bench.set_leads(leads);
        bench.publish(1, AtLeastOnce);
        bench.handle(Event::LeaderLost(node, RangeIdx(0)));
        assert_eq!(bench.wait(RETRY_INTERVAL), NOTHING);
        bench.handle(Event::LeaderLost(node, RangeIdx(1)));
        assert_eq!(bench.wait(RETRY_INTERVAL), [retried]);
    }
}

#[test]
fn only_the_ranges_that_have_missed_a_message_get_it_again() {
    for loss in [Event::LeaderLost(NODE, RangeIdx(1)), Event::Reply(NODE, 2, NodeReply::Missed(RangeIdx(1)))] {
        let mut bench = Bench::new(Matches { live: on_shard(0).live, ..in_both_ranges() });
        bench.set_leads(&[THERE, THERE]);
        assert_eq!(bench.publish(1, AtLeastOnce), ["deliver m1", "#2 node: forward m1"]);
        bench.handle(loss);
        bench.set_leads(&[THERE, HERE]);
        assert_eq!(bench.publish(2, AtLeastOnce), ["deliver m2", "#4 node: forward m2"]);
        assert_eq!(bench.reply(2, NodeReply::Done(Ok(()))), NOTHING);
        let effects = ["#5 insert m1", "#6 insert m2"];
        assert_eq!(bench.wait(RETRY_INTERVAL), effects);
        assert_eq!(bench.complete(5, Ok(())), ["ack m1"]);
    }
}

#[test]
fn a_node_stores_a_retry_in_the_named_ranges_alone_and_names_those_that_it_has_lost() {
    let mut bench = Bench::new(Matches { live: on_shard(0).live, ..in_both_ranges() });
    let target = Target::Ranges(&[RangeIdx(1)]);
    let forward = Forward { tenant: TENANT, view: &view("f", AtLeastOnce), target, origin: None };
    assert_eq!(bench.handle(Event::Request(CALLER, NodeRequest::Forward(&forward))), ["#2 insert f"]);
    assert_eq!(bench.complete(2, Err(PortError::Unavailable)), ["reply Missed(RangeIdx(1))", "reply Done(Ok(()))"]);
}

#[test]
fn a_group_that_is_all_on_an_unsynced_node_gets_a_message_once() {
    let mut bench = Bench::new(group(&[INBOX]));
    bench.set_leads(&[THERE, THERE]);
    bench.driver.cluster.unsynced = &[NODE];
    assert_eq!(bench.publish(1, AtMostOnce), ["#0 node: forward m1"]);
}
