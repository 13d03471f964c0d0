//! Messages for a range that changes its leader as planned.

use super::*;
use QoS::{AtLeastOnce, AtMostOnce, ExactlyOnce};
use bifro_core::timing::TRANSFER_CHECK_INTERVAL as MOMENT;

const RANGE: RangeIdx = RangeIdx(1);

#[test]
fn messages_of_any_qos_wait_in_order_with_all_that_their_publisher_sends_later() {
    let mut bench = Bench::new(in_inbox());
    bench.driver.cluster.transfers = &[RANGE];
    assert_eq!([bench.publish(1, AtMostOnce), bench.publish(2, AtLeastOnce)], [NOTHING; 2]);
    bench.driver.receivers = Rc::new(on_shard(0));
    assert_eq!(bench.publish(3, AtMostOnce), NOTHING);
    bench.driver.receivers = Rc::new(in_inbox());
    assert_eq!(bench.wait(MOMENT), NOTHING);
    bench.driver.cluster.transfers = &[];
    assert_eq!(bench.wait(MOMENT), ["#2 insert m1", "#3 insert m2", "#4 insert m3"]);
    assert_eq!(bench.router.queued_bytes(), 0);
}

#[test]
fn only_an_exchange_waits_for_the_range_of_its_publisher() {
    let mut bench = Bench::new(in_inbox());
    bench.driver.cluster.transfers = &[RangeIdx(0)];
    assert_eq!(bench.publish(1, AtLeastOnce), ["#2 insert m1"]);
    assert_eq!(bench.publish(2, ExactlyOnce), NOTHING);
}

#[test]
fn the_leader_waits_for_open_messages_but_not_for_held_ones() {
    let mut bench = Bench::new(in_inbox());
    assert_eq!(bench.publish(1, AtLeastOnce), ["#2 insert m1"]);
    bench.driver.cluster.transfers = &[RANGE];
    assert_eq!(
        [bench.handle(Event::SettleRange(RANGE, 7)), bench.publish(2, AtLeastOnce), bench.wait(MOMENT)],
        [NOTHING; 3]
    );
    assert_eq!(bench.complete(2, Ok(())), ["ack m1"]);
    assert_eq!(bench.wait(MOMENT), ["settled 7"]);
}

#[test]
fn a_forwarded_message_passes_held_ones_and_the_leader_waits_for_it() {
    let mut bench = Bench::new(in_inbox());
    bench.driver.cluster.transfers = &[RANGE];
    assert_eq!(bench.publish(1, AtMostOnce), NOTHING);
    assert_eq!([bench.retain(), bench.forwarded(None)], [&["#1 retain r"][..], &[]]);
    assert_eq!(bench.handle(Event::SettleRange(RANGE, 7)), NOTHING);
    assert_eq!(bench.handle(Event::Visible(ReqId(1))), ["#3 insert f"]);
    assert_eq!(bench.complete(3, Ok(())), ["reply Done(Ok(()))"]);
    assert_eq!(bench.wait(MOMENT), ["settled 7"]);
}
