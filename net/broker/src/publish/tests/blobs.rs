//! Messages that wait for their blobs.

use super::*;
use bifro_core::blob::BLOB_BYTES_MIN;

impl Bench {
    /// Publishes a large message `m1` with QoS 1, and returns the id of its staging.
    fn publish_large(&mut self, retain: bool) -> ReqId {
        let (payload, client) = (format!("{:BLOB_BYTES_MIN$}", "m1"), client());
        let (view, waiter) =
            (&MessageView { retain, ..view(&payload, QoS::AtLeastOnce) }, Some((CONN, PublishToken(1))));
        let effects =
            self.handle(Event::Publish { tenant: TENANT, view, retain_for: retain.then_some(&client), waiter });
        assert_eq!(effects, [format!("#{} stage", self.driver.last_id)]);
        ReqId(self.driver.last_id)
    }

    /// The other node forwards `f` as a blob. Returns the id of its loading.
    fn forwarded_blob(&mut self) -> ReqId {
        let blob = Blob::pending(BlobId::of([1, 2], b"f"));
        let view = &MessageView { blob: Some(&blob), ..view("", QoS::AtLeastOnce) };
        let forward = Forward { tenant: TENANT, view, target: Target::Subscribers { unsynced: false }, origin: None };
        assert_eq!(
            self.handle(Event::Request(CALLER, NodeRequest::Forward(&forward))),
            [format!("#{} load", self.driver.last_id)]
        );
        ReqId(self.driver.last_id)
    }
}

#[test]
fn only_its_own_publisher_waits_for_a_blob_and_no_deadline_passes() {
    let mut bench = Bench::new(on_shard(0));
    let staging = bench.publish_large(false);
    assert_eq!(bench.publish(2, QoS::AtLeastOnce), NOTHING);
    let view = &MessageView { publisher: PublisherKey(2), ..view("other", QoS::AtMostOnce) };
    assert_eq!(
        bench.handle(Event::Publish { tenant: TENANT, view, retain_for: None, waiter: None }),
        ["deliver other"]
    );
    for _ in 0..12 {
        assert_eq!(bench.wait(DEADLINE / 4), NOTHING);
    }
    assert_eq!(bench.handle(Event::BlobReady(staging, None)), ["deliver m1", "ack m1", "deliver m2", "ack m2"]);
}

#[test]
fn a_small_retained_message_is_not_set_before_an_earlier_large_one() {
    let mut bench = Bench::new(on_shard(0));
    let staging = bench.publish_large(true);
    assert_eq!(bench.retain(), NOTHING);
    let id = bench.driver.last_id;
    assert_eq!(
        bench.handle(Event::BlobReady(staging, None)),
        [format!("#{} retain m1", id + 1), format!("#{} retain r", id + 2)]
    );
}

#[test]
fn a_forwarded_message_is_delivered_with_its_blob_and_refused_without() {
    let mut bench = Bench::new(on_shard(0));
    let (inline, loading) = (bench.forwarded(None), bench.forwarded_blob());
    assert_eq!(bench.handle(Event::BlobReady(loading, Some(b"f".to_vec().into()))), inline);
    let loading = bench.forwarded_blob();
    assert_eq!(bench.handle(Event::BlobReady(loading, None)), ["reply Done(Err(Port(Unavailable)))"]);
}

#[test]
fn a_large_message_does_not_follow_those_of_the_next_connection() {
    let mut bench = Bench::new(on_shard(0));
    let staging = bench.publish_large(true);
    assert_eq!(bench.publish(2, QoS::AtLeastOnce), NOTHING);
    let refusals = bench.handle(Event::Overtaken(view("", QoS::AtLeastOnce).publisher));
    assert_eq!(refusals, ["refuse m1: Unavailable", "refuse m2: Unavailable"]);
    assert_eq!(bench.handle(Event::BlobReady(staging, None)), NOTHING);
}
