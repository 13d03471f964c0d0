//! Shared groups: offers and inquiries.

use super::*;
use bifro_core::inquiry::Inquiry;
use bifro_core::origins::group_id;
use bifro_core::ports::{Given, GroupMatch, GroupName, Receiver};

pub(super) const LIVE: Receiver = Receiver::Live { shard: ShardId(0), slot: CONN };
pub(super) const INBOX: Receiver = Receiver::Inbox { range: RangeIdx(1), inbox: CONN, subscription: 0 };

pub(super) fn name() -> GroupName {
    GroupName { name: "g".into(), ordered: false }
}

pub(super) fn group(members: &[Receiver]) -> Matches {
    let group = GroupMatch { group: name(), filter: "t".into(), members: members.into(), away: Vec::new() };
    Matches { groups: vec![Arc::new(group)], ..Matches::default() }
}

#[test]
fn if_no_member_is_ready_the_best_one_gets_the_message() {
    let mut bench = Bench::new(group(&[LIVE, INBOX]));
    bench.driver.standing = Standing::Busy;
    assert_eq!(bench.publish(1, QoS::AtLeastOnce), ["#2 offer if Ready"]);
    assert_eq!(bench.complete(2, Err(PortError::Declined(Standing::Away))), ["deliver m1 to member", "ack m1"]);
}

#[test]
fn the_search_for_a_ready_member_ends_if_answers_are_slow() {
    let members = [0, 1, 2].map(|subscription| Receiver::Inbox { range: RangeIdx(1), inbox: CONN, subscription });
    let mut bench = Bench::new(group(&members));
    assert_eq!(bench.publish(1, QoS::AtLeastOnce), ["#2 offer if Ready"]);
    assert_eq!(bench.complete(2, Err(PortError::Declined(Standing::Busy))), ["#3 offer if Ready"]);
    bench.wait(Duration::from_millis(21));
    assert_eq!(bench.complete(3, Err(PortError::Declined(Standing::Busy))), ["#4 offer if Busy"]);
}

#[test]
fn a_connection_gets_an_exchange_only_after_the_publishers_inbox_has_noted_it() {
    let mut bench = Bench::new(group(&[LIVE]));
    assert_eq!(bench.publish(7, QoS::ExactlyOnce), ["#4 note member"]);
    assert_eq!(bench.complete(4, Ok(())), ["deliver m7 to member", "#5 note packet 7"]);
}

#[test]
fn a_repetition_is_offered_only_to_a_group_that_cannot_have_it() {
    let repeat = |groups: &[u64], given: &[Given]| {
        let mut bench = Bench::new(group(&[INBOX]));
        bench.driver.is_repeated = true;
        let inquiry = ["#4 inquire in range 0", "#5 inquire in range 1", "#6 node: inquire", "shard: inquire"];
        assert_eq!([bench.publish(7, QoS::ExactlyOnce), bench.wait(RETRY_INTERVAL)].concat(), inquiry);
        bench.handle(Event::Found { req: ReqId(4), groups: &[], given });
        bench.handle(Event::Found { req: ReqId(5), groups: &[], given: &[] });
        bench.peer(Peer::Found { publish: ReqId(2), groups: Vec::new() });
        assert_eq!(bench.wait(RETRY_INTERVAL), NOTHING);
        bench.reply(6, NodeReply::Found(groups));
        bench.wait(RETRY_INTERVAL)
    };
    let group = group_id("t", &name());
    assert_eq!(repeat(&[], &[]), ["#8 offer once if Full"]);
    assert_eq!(repeat(&[group], &[]), ["#7 note packet 7"]);
    assert_eq!(repeat(&[], &[Given { group, nonce: 99 }]), ["#7 note packet 7"], "a dead process had a member");
}

#[test]
fn an_inquiry_that_lacks_an_answer_begins_again() {
    let mut bench = Bench::new(group(&[INBOX]));
    bench.driver.is_repeated = true;
    bench.publish(7, QoS::ExactlyOnce);
    bench.wait(RETRY_INTERVAL);
    bench.handle(Event::LinkDown(Via::To(NODE)));
    assert_eq!(bench.wait(RETRY_INTERVAL), NOTHING, "answers to the first one are still to come");
    bench.handle(Event::Found { req: ReqId(4), groups: &[], given: &[] });
    bench.handle(Event::Found { req: ReqId(5), groups: &[], given: &[] });
    bench.peer(Peer::Found { publish: ReqId(2), groups: Vec::new() });
    assert_eq!(bench.wait(RETRY_INTERVAL)[0], "#8 inquire in range 0");
}

#[test]
fn an_inquiry_that_a_shard_does_not_answer_is_refused() {
    let mut bench = Bench::new(Matches::default());
    let inquiry = Inquiry { origin: origin(), content: 0 };
    assert_eq!(bench.handle(Event::Request(CALLER, NodeRequest::Inquire(&inquiry))), ["shard: inquire"]);
    assert_eq!(bench.wait(DEADLINE), ["reply Done(Err(Port(Unavailable)))"]);
}
