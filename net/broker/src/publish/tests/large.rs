//! Large messages that are no blobs.

use super::super::large::{COUNTED_FOR, LARGE_BYTES_MIN, LargeMessages, POLL_INTERVAL};
use super::ranges::{HERE, NOBODY};
use super::*;
use bifro_core::ids::ConnRef;
use bifro_core::ports::DetachState;
use bifro_process::{PROMPT, WINDOW_BYTES_MIN};

const DONE: NodeReply<'_> = NodeReply::Done(Ok(()));

/// The messages that these effects forward or retain, and the numbers of all requests.
fn sent(effects: &[String]) -> (Vec<&str>, Vec<u64>) {
    let texts = effects.iter().filter_map(|it| it.split_once("forward ").or(it.split_once("retain "))).map(|it| it.1);
    let numbers = effects.iter().filter_map(|it| it.strip_prefix('#')?.split(' ').next()?.parse().ok());
    (texts.collect(), numbers.filter(|number| *number > 0).collect())
}

impl Bench {
    fn without_blobs(receivers: Matches) -> Self {
        let mut bench = Self::new(receivers);
        bench.driver.makes_blobs = false;
        bench
    }

    /// Publishes `text`, padded to `bytes`. Its first letter names the publisher, and a final `!` retains it.
    fn publish_padded(&mut self, text: &str, bytes: usize, qos: QoS) -> Vec<String> {
        let (payload, client) = (text.to_owned() + &" ".repeat(bytes - text.len()), client());
        let (publisher, retain) = (PublisherKey(text.as_bytes()[0].into()), text.ends_with('!'));
        let view = &MessageView { publisher, retain, ..view(&payload, qos) };
        let waiter = (qos != QoS::AtMostOnce).then_some((CONN, PublishToken(0)));
        self.handle(Event::Publish { tenant: TENANT, view, retain_for: retain.then_some(&client), waiter })
    }

    /// Answers the requests among the effects after some time. Returns what that causes.
    fn answer_after(&mut self, time: Duration, effects: &[String]) -> Vec<String> {
        self.driver.now = self.driver.now + time;
        sent(effects).1.into_iter().for_each(|number| drop(self.reply(number, DONE)));
        self.wait(Duration::ZERO)
    }
}

#[test]
fn publishers_take_turns_and_only_their_own_small_messages_wait() {
    for qos in [QoS::AtMostOnce, QoS::AtLeastOnce] {
        let mut bench = Bench::without_blobs(on_node());
        let mut effects = bench.publish_padded("a1", WINDOW_BYTES_MIN, qos);
        assert_eq!(sent(&effects).0, ["a1"]);
        for text in ["a2", "a3", "b1"] {
            assert_eq!(bench.publish_padded(text, WINDOW_BYTES_MIN, qos), NOTHING);
        }
        assert_eq!(bench.publish_padded("a4", 2, qos), NOTHING);
        assert_eq!(sent(&bench.publish_padded("c1", LARGE_BYTES_MIN - 1, qos)).0, ["c1"]);
        for next in [&["a2"][..], &["b1"], &["a3", "a4"]] {
            effects = bench.answer_after(PROMPT * 2, &effects);
            assert_eq!(sent(&effects).0, next, "{qos:?}");
        }
        assert_eq!(bench.router.metrics.large_publishes_deferred.read(), 3);
    }
}

#[test]
fn the_shards_of_a_node_take_turns_in_one_window() {
    let window = Arc::default();
    let mut shards = [(); 3].map(|()| Bench::without_blobs(on_node()));
    shards.iter_mut().for_each(|bench| bench.router.large = LargeMessages::new(Arc::clone(&window)));
    let mut effects = shards[0].publish_padded("a1", WINDOW_BYTES_MIN, QoS::AtLeastOnce);
    for (shard, text) in [(1, "b1"), (2, "c1"), (0, "a2")] {
        assert_eq!(shards[shard].publish_padded(text, WINDOW_BYTES_MIN, QoS::AtLeastOnce), NOTHING);
    }
    for (shard, text) in [(0, "b1"), (1, "c1"), (2, "a2")] {
        assert_eq!(sent(&shards[shard].answer_after(PROMPT * 2, &effects)).0, [""; 0]);
        assert_eq!(shards[(shard + 2) % 3].wait(POLL_INTERVAL), NOTHING);
        let next = &mut shards[(shard + 1) % 3];
        effects = next.wait(POLL_INTERVAL);
        assert_eq!(sent(&effects).0, [text]);
    }
    // The last one gets no answer. Nothing waits on its shard, and yet it makes room.
    assert_eq!(shards[1].publish_padded("b2", WINDOW_BYTES_MIN, QoS::AtLeastOnce), NOTHING);
    assert_eq!(shards[0].wait(COUNTED_FOR), NOTHING);
    assert_eq!(sent(&shards[1].wait(POLL_INTERVAL)).0, ["b2"]);
}

#[test]
fn a_will_waits_for_room_too() {
    let mut bench = Bench::without_blobs(on_node());
    let first = bench.publish_padded("a1", WINDOW_BYTES_MIN, QoS::AtLeastOnce);
    let (payload, client) = ("will".to_owned() + &" ".repeat(LARGE_BYTES_MIN), &client());
    let (view, principal) = (&view(&payload, QoS::AtMostOnce), Principal::Nobody);
    assert_eq!(bench.handle(Event::Announce { tenant: TENANT, view, client, principal }), NOTHING);
    assert_eq!(sent(&bench.answer_after(PROMPT, &first)).0, ["will"]);
}

#[test]
fn sessions_hand_large_wills_to_their_ranges_in_turn() {
    let mut bench = Bench::without_blobs(on_node());
    let slot = |index| Slot { index, generation: 0 };
    let detached = [(0, WINDOW_BYTES_MIN), (1, LARGE_BYTES_MIN), (2, LARGE_BYTES_MIN - 1)].map(|(index, bytes)| {
        let will = Some((Duration::ZERO, view(&" ".repeat(bytes), QoS::AtMostOnce).to_message()));
        let departure = Departure {
            conn: ConnRef { node: NodeIdx::HERE, shard: ShardId(0), slot: slot(index) },
            client: client(),
            tenant: TENANT,
            inbox: (RangeIdx(0), slot(index)),
            epoch: 1,
            state: DetachState { will, ..DetachState::default() },
            undecided: Vec::new(),
        };
        bench.handle(Event::Departing(Box::new(departure))).len()
    });
    assert_eq!(detached, [1, 0, 1]);
    assert!(!bench.router.is_idle());
    bench.handle(Event::Detached(slot(0)));
    assert_eq!(bench.wait(Duration::ZERO), ["detach with []"]);
}

#[test]
fn the_waiting_messages_of_a_connection_that_is_taken_over_are_counted() {
    let mut bench = Bench::without_blobs(on_node());
    ["a1", "b1", "b2", "c1"]
        .into_iter()
        .for_each(|text| _ = bench.publish_padded(text, WINDOW_BYTES_MIN, QoS::AtMostOnce));
    bench.handle(Event::Overtaken(PublisherKey(b'b'.into())));
    let metrics = &bench.router.metrics;
    assert_eq!([metrics.dropped_taken_over.read(), metrics.dropped_payload_lost.read()], [2, 0]);
    assert_eq!(sent(&bench.wait(COUNTED_FOR)).0, ["c1"]);
}

#[test]
fn more_go_at_once_while_answers_are_prompt() {
    let mut bench = Bench::without_blobs(on_node());
    let mut effects =
        Vec::from_iter((0..40).flat_map(|_| bench.publish_padded("a", WINDOW_BYTES_MIN, QoS::AtLeastOnce)));
    let counts = [PROMPT, PROMPT, PROMPT, PROMPT, PROMPT * 2].map(|took| {
        effects = bench.answer_after(took, &effects);
        sent(&effects).0.len()
    });
    assert_eq!(counts, [2, 4, 7, 11, 1]);
}

#[test]
fn a_message_without_an_answer_holds_the_others_up_only_for_a_time() {
    let mut bench = Bench::without_blobs(on_node());
    for text in ["a1", "b1"] {
        bench.publish_padded(text, WINDOW_BYTES_MIN, QoS::AtLeastOnce);
    }
    assert_eq!(bench.wait(COUNTED_FOR / 2), NOTHING);
    assert_eq!(sent(&bench.wait(COUNTED_FOR / 2)).0, ["b1"]);
}

#[test]
fn a_message_for_a_range_without_a_leader_takes_no_room_but_the_others_do() {
    let mut bench = Bench::without_blobs(in_inbox());
    bench.set_leads(&[HERE, NOBODY]);
    assert_eq!(bench.publish_padded("a1", WINDOW_BYTES_MIN, QoS::AtLeastOnce), NOTHING);
    bench.driver.receivers = Rc::new(on_node());
    assert_eq!(sent(&bench.publish_padded("b1", WINDOW_BYTES_MIN, QoS::AtLeastOnce)).0, ["b1"]);
    assert_eq!(bench.publish_padded("b2", WINDOW_BYTES_MIN, QoS::AtLeastOnce), NOTHING);
}

#[test]
fn the_messages_of_a_client_that_was_closed_take_no_room() {
    let mut bench = Bench::without_blobs(on_node());
    bench.driver.connected = Some(Version::V311);
    bench.publish_padded("a0", 2, QoS::AtLeastOnce);
    (0..10).for_each(|_| _ = bench.publish_padded("a1", WINDOW_BYTES_MIN, QoS::AtLeastOnce));
    let is_closed = |effects: Vec<String>| effects.iter().any(|effect| effect == "close: unanswered");
    assert!((0..40).any(|_| is_closed(bench.wait(PROMPT))));
    bench.wait(COUNTED_FOR);
    assert_eq!(sent(&bench.publish_padded("b1", WINDOW_BYTES_MIN, QoS::AtMostOnce)).0, ["b1"]);
}

#[test]
fn a_retained_message_is_copied_only_in_its_turn() {
    let mut bench = Bench::without_blobs(on_node());
    let first = bench.publish_padded("a1", WINDOW_BYTES_MIN, QoS::AtLeastOnce);
    assert_eq!(bench.publish_padded("b1!", LARGE_BYTES_MIN, QoS::AtLeastOnce), NOTHING);
    assert_eq!(bench.publish_padded("b2!", 3, QoS::AtLeastOnce), NOTHING);
    assert_eq!(sent(&bench.answer_after(PROMPT, &first)).0, ["b1!", "b2!"]);
}

#[test]
fn a_message_that_stays_on_its_node_needs_no_room() {
    let mut bench = Bench::without_blobs(on_node());
    bench.publish_padded("a1", WINDOW_BYTES_MIN, QoS::AtLeastOnce);
    bench.driver.receivers = Rc::new(on_shard(0));
    assert_eq!(bench.publish_padded("b1", WINDOW_BYTES_MIN, QoS::AtMostOnce), ["deliver b1"]);
}
