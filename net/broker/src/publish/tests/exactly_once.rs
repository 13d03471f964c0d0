//! The phases of a QoS 2 exchange, and its failures.

use super::*;
use QoS::ExactlyOnce;
use bifro_core::ids::ConnRef;
use bifro_core::ports::DetachState;
use bifro_mqtt::packet::PacketId;

#[test]
fn an_exchange_is_taken_then_noted_then_forgotten_then_answered() {
    let mut bench = Bench::new(in_inbox());
    assert_eq!(bench.publish(7, ExactlyOnce), ["#3 insert m7 once"]);
    assert_eq!(bench.wait(2 * DEADLINE), NOTHING, "somebody may have it, so it cannot fail");
    assert_eq!(bench.complete(3, Ok(())), ["#4 note packet 7"]);
    assert_eq!(bench.complete(4, Ok(())), ["#5 forget in range 1"]);
    assert_eq!(bench.complete(5, Ok(())), ["ack m7"]);
}

/// After a refusal the client would use the identifier again, and no PUBREL would take it out of the inbox.
#[test]
fn an_exchange_without_receivers_is_not_refused_while_it_is_being_noted() {
    let mut bench = Bench::new(Matches::default());
    assert_eq!(bench.publish(7, ExactlyOnce), ["#3 note packet 7"]);
    assert_eq!(bench.wait(2 * DEADLINE), NOTHING);
    assert_eq!(bench.complete(3, Ok(())), ["ack m7"]);
}

#[test]
fn a_retry_skips_the_connections_here_and_everybody_is_asked_to_forget() {
    let mut bench = Bench::new(Matches { nodes: vec![NODE], ..on_shard(0) });
    assert_eq!(bench.publish(7, ExactlyOnce), ["deliver m7", "#3 node: forward m7 once"]);
    bench.handle(Event::LinkDown(Via::To(NODE)));
    bench.driver.link.is_full = true;
    assert_eq!(bench.wait(RETRY_INTERVAL), NOTHING, "it fails at once, and waits again");
    bench.driver.link.is_full = false;
    assert_eq!(bench.wait(RETRY_INTERVAL), ["#4 node: forward m7 once"]);
    assert_eq!(bench.reply(4, NodeReply::Done(Ok(()))), ["#5 note packet 7"]);
    let forget = ["#6 fence in range 0", "#7 fence in range 1", "#8 node: forget", "shard: forget"];
    assert_eq!(bench.complete(5, Ok(())), forget);
    assert_eq!(bench.handle(Event::LinkDown(Via::To(NODE))), ["#9 node: forget"]);
}

/// [MQTT-4.3.3-2] [MQTT5-4.3.3-10]: without its notes, a receiver would take the repetition for a new message.
#[test]
fn notes_of_a_failed_exchange_stay_only_if_its_client_will_repeat_it() {
    let fail = |connected, error| {
        let mut bench = Bench::new(in_inbox());
        bench.publish(7, ExactlyOnce);
        bench.driver.connected = connected;
        bench.complete(3, Err(error))
    };
    assert_eq!(fail(Some(Version::V5), PortError::QuotaExceeded), ["#4 fence in range 1", "#5 fence in range 0"]);
    assert_eq!(fail(Some(Version::V5), PortError::NotOwner), ["close: taken over"]);
    assert_eq!(fail(None, PortError::QuotaExceeded), ["refuse m7: QuotaExceeded"]);
}

#[test]
fn an_exchange_waits_until_its_connection_owns_the_inbox() {
    let mut bench = Bench::new(in_inbox());
    bench.driver.owns_inbox = false;
    assert_eq!(bench.publish(7, ExactlyOnce), NOTHING);
    assert_eq!(bench.wait(RETRY_INTERVAL), NOTHING);
    bench.driver.owns_inbox = true;
    assert_eq!(bench.wait(RETRY_INTERVAL), ["#3 insert m7 once"]);
}

#[test]
fn connections_get_a_forwarded_exchange_once() {
    let mut bench = Bench::new(on_shard(0));
    let effects = ["deliver f", "reply Noted { live: true, ranges: [] }", "reply Done(Ok(()))"];
    assert_eq!(bench.forwarded(Some(origin())), effects);
    assert_eq!(bench.forwarded(Some(origin())), effects[1..]);
}

#[test]
fn a_session_detaches_with_the_exchanges_that_succeeded() {
    let mut bench = Bench::new(Matches::default());
    assert_eq!(bench.publish(7, ExactlyOnce), ["#3 note packet 7"]);
    assert_eq!(bench.publish(8, ExactlyOnce), ["#6 note packet 8"]);
    bench.driver.connected = None;
    assert_eq!(bench.complete(3, Ok(())), ["ack m7"]);
    let departure = Departure {
        conn: ConnRef { node: NodeIdx::HERE, shard: ShardId(0), slot: CONN },
        client: client(),
        tenant: TENANT,
        inbox: (RangeIdx(0), CONN),
        epoch: 1,
        state: DetachState::default(),
        undecided: [7, 8].map(|n: u16| (PublishToken(n.into()), PacketId::new(n).expect("not zero"))).into(),
    };
    assert_eq!(bench.handle(Event::Departing(Box::new(departure))), NOTHING);
    assert_eq!(bench.wait(DEADLINE), ["refuse m8: Unavailable", "detach with [7]"]);
}

#[test]
fn a_publish_of_a_clean_session_is_numbered_and_sent_again() {
    let mut bench = Bench::new(in_inbox());
    bench.driver.has_inbox = false;
    let effects = [
        bench.publish(7, ExactlyOnce),
        bench.complete(2, Err(PortError::Unavailable)),
        bench.wait(RETRY_INTERVAL),
        bench.complete(3, Ok(())),
    ];
    assert_eq!(effects.concat(), ["#2 insert m7 once", "#3 insert m7 once", "#4 fence in range 1", "ack m7"]);
}
