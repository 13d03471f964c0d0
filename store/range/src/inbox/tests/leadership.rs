//! Owners on other nodes that are lost, and the end of a leadership.

use super::super::queue::{Queue, Stored};
use super::*;
use crate::inbox::Grace;
use crate::limits::{INBOX_PACED_BYTES_MIN, RETIRED_PER_STEP_MAX};
use bifro_core::changes::{Change, Changes};
use bifro_core::ports::{InHand, InboxPlaces, Left};
use bifro_core::timing::REATTACH_WITHIN;
use core::time::Duration;

fn tenant() -> Arc<TenantCtx> {
    let quota = Arc::new(Quota::new(&QuotaLimits::default()));
    Arc::new(TenantCtx { idx: TenantIdx(0), name: "t".into(), settings: TenantSettings::default(), quota })
}

/// A table, and a client that is subscribed and has been pushed two messages.
struct Led {
    table: InboxTable,
    tenant: Arc<TenantCtx>,
    owner: OwnerRef,
}

impl Led {
    fn by(conn: ConnRef) -> Self {
        let (mut table, tenant) = (InboxTable::durable(RangeIdx(0), SEED), tenant());
        let mut effects = vec![];
        let terms = AttachTerms { clean_start: false, expiry_s: 100, will: None };
        table.attach(at(1), TO, applicant(conn), &client("c"), &tenant, terms, &mut effects);
        let Some(InboxEffect::Answer(_, InboxAnswer::Attached(Ok(attached)))) = effects.pop() else {
            panic!("{effects:?}")
        };
        let owner = OwnerRef { inbox: attached.inbox.expect("durable").1, epoch: attached.epoch };
        table.subscribe(TO, owner, "a/#", QOS1, false, &mut effects);
        table.route_added(owner.inbox, 0, Ok(()), &mut effects);
        let places: InboxPlaces = [(owner.inbox, 0)].into();
        for payload in ["1", "2"] {
            table.insert(at(2), TO, &tenant, &places, &message(payload, QoS::AtLeastOnce), None, &mut effects);
        }
        Self { table, tenant, owner }
    }

    fn run(&mut self, call: impl FnOnce(&mut Self, &mut Vec<InboxEffect>)) -> Vec<InboxEffect> {
        let mut effects = vec![];
        call(self, &mut effects);
        self.table.validate();
        effects
    }
}

fn of_node(node: u16) -> ConnRef {
    ConnRef { node: NodeIdx(node), ..conn(7) }
}

#[test]
fn a_session_whose_owner_is_lost_goes_on_as_after_a_broken_connection() {
    let mut led = Led::by(of_node(3));
    for (node, until) in [(4, None), (3, Some(at(8)))] {
        led.run(|led, effects| led.table.lose_owners(at(3), |conn| conn.node == NodeIdx(node), effects));
        assert_eq!(led.table.next_timeout(), until);
    }
    led.run(|led, effects| led.table.handle_timeout(at(8), effects));
    // A late detach from the lost connection is ignored.
    let state = DetachState { expiry_s: 0, ..DetachState::default() };
    let owner = led.owner;
    led.run(|led, effects| led.table.detach(at(9), TO, owner, &client("c"), state, effects));
    let tenant = led.tenant.clone();
    let effects = led.run(|led, effects| {
        led.table.attach(at(90), TO, applicant(of_node(4)), &client("c"), &tenant, AttachTerms::default(), effects);
    });
    let Some(InboxEffect::Answer(_, InboxAnswer::Attached(Ok(attached)))) = effects.first() else {
        panic!("{effects:?}")
    };
    assert!(attached.present && attached.in_flight.len() == 2, "{attached:?}");
}

#[test]
fn a_session_whose_owner_is_lost_expires_by_the_terms_of_its_attach() {
    let mut led = Led::by(of_node(3));
    led.run(|led, effects| led.table.lose_owners(at(3), |_| true, effects));
    // Its node is declared dead, and returns without it.
    for (now, grace, until) in [(4, Some(at(14)), 14), (13, None, 18), (15, None, 18)] {
        led.table.review_owners(at(now), |_| grace.map(|ends_at| Grace { ends_at, heard_at: at(3) }));
        assert_eq!(led.table.next_timeout(), Some(at(until)));
    }
    led.run(|led, effects| led.table.handle_timeout(at(18), effects));
    assert_eq!(led.table.next_timeout(), Some(at(118)));
    led.run(|led, effects| led.table.handle_timeout(at(118), effects));
    assert_eq!(led.table.totals().inboxes, 0);
}

#[test]
fn the_nodes_own_connections_are_never_lost_without_a_word() {
    let mut led = Led::by(conn(1));
    assert!(led.run(|led, effects| led.table.lose_owners(at(3), |_| true, effects)).is_empty());
    assert_eq!(led.table.next_timeout(), None);
}

#[test]
fn the_table_of_a_past_leadership_is_freed_in_steps_and_gives_the_quotas_back() {
    let mut led = Driven::new();
    for (index, id) in (0..).zip(["first", "gone", "large"]) {
        led.attach(index, &client(id), false);
        led.subscribe("$share/g/a/#", QOS1);
    }
    for nth in 0..2 * RETIRED_PER_STEP_MAX {
        led.subscribe(&format!("{nth}"), QOS1);
        led.insert(&message("m", QoS::AtLeastOnce));
    }
    led.run(|led, effects| led.table.discard(led.now, TO, Some(&led.tenant), &client("gone"), effects));
    let subscriptions = led.used(Resource::TotalPersistentSubscriptions);
    let mut retired = core::mem::replace(&mut led.table, InboxTable::new(RangeIdx(0), SEED)).retire(&mut vec![]);
    assert!(!retired.free_some());
    assert_eq!(led.used(Resource::TotalPersistentSubscriptions), subscriptions - RETIRED_PER_STEP_MAX as u64);
    while !retired.free_some() {}
    led.assert_nothing_used();
}

#[test]
fn a_load_that_is_given_up_gives_the_quotas_back() {
    let mut led = Driven { table: InboxTable::durable(RangeIdx(0), SEED), ..Driven::new() };
    led.attach(1, &client("c"), false);
    led.subscribe("$share/g/a/#", QOS1);
    led.detach(&client("c"), for_s(10));
    led.insert(&message("m", QoS::AtLeastOnce));
    let changes = led.table.changes().expect("durable").take();
    let puts = Changes::read(&changes).filter_map(|change| match change.expect("just written") {
        Change::Put { key, value, .. } => Some((key.to_vec(), value.to_vec())),
        Change::Delete { .. } => None,
    });
    let (next, mut loader) = (Driven::new(), Loader::new(InboxTable::durable(RangeIdx(0), SEED), 0));
    let tenant = Arc::new(TenantCtx { quota: next.tenant.quota.clone(), ..Driven::new().tenant });
    disk::load(&mut loader, &puts.collect(), &tenant);
    assert_eq!(next.used(Resource::TotalSharedSubscriptions), 1);
    let mut retired = loader.abandon();
    while !retired.free_some() {}
    next.assert_nothing_used();
}

fn push_lines(effects: &[InboxEffect]) -> Vec<String> {
    effects.iter().map(line).collect()
}

#[test]
fn a_connection_that_is_synced_of_again_goes_on_and_is_pushed_only_what_it_lacks() {
    let mut led = Led::by(of_node(3));
    assert!(led.run(|led, effects| led.table.lose_owners(at(3), |_| true, effects)).is_empty());
    let in_hand = InHand { seqs: vec![], next: InboxSeq(1) };
    let owner = led.owner;
    let effects = led.run(|led, effects| led.table.reattach(at(4), (of_node(3), 0), owner, &in_hand, effects));
    assert_eq!(push_lines(&effects), ["push 7 1:2"], "it is done with the first");
    assert_eq!(led.table.next_timeout(), None, "nothing expires");
    let effects = led.run(|led, effects| led.table.reattach(at(4), (of_node(3), 0), owner, &in_hand, effects));
    assert_eq!(push_lines(&effects), ["lost 7"], "whoever is not expected may have missed something");
    let effects = led.run(|led, effects| led.table.reattach(at(4), (of_node(3), 1), owner, &in_hand, effects));
    assert_eq!(push_lines(&effects), ["push 7 1:2"], "over a newer link, it need not be expected yet");
}

#[test]
fn a_connection_that_goes_on_hears_that_it_is_the_owner_also_if_it_lacks_nothing() {
    let mut led = Led::by(of_node(3));
    let owner = led.owner;
    led.run(|led, effects| {
        _ = led.table.commit(at(3), &AckWait::default(), owner, &[InboxSeq(0), InboxSeq(1)], effects)
    });
    assert!(led.run(|led, effects| led.table.lose_owners(at(3), |_| true, effects)).is_empty());
    let in_hand = InHand { seqs: vec![], next: InboxSeq(2) };
    let effects = led.run(|led, effects| led.table.reattach(at(4), (of_node(3), 0), owner, &in_hand, effects));
    assert!(
        matches!(&*effects, [InboxEffect::Tell(_, _, InboxAnswer::Push(messages))] if messages.is_empty()),
        "{effects:?}"
    );
}

#[test]
fn a_subscription_waits_for_pushes_that_may_be_lost_with_their_link() {
    for (is_lost, announcement, has_backlog) in [(false, 0, false), (true, 0, true), (false, 1, true)] {
        let mut led = Led::by(of_node(3));
        let (owner, to) = (led.owner, ReplyTo { announcement, ..TO });
        led.run(|led, effects| led.table.lose_owners(at(3), |_| is_lost, effects));
        let effects = led.run(|led, effects| led.table.subscribe(to, owner, "a/#", QOS1, false, effects));
        let [InboxEffect::Answer(_, InboxAnswer::Subscribed(Ok(answer)))] = &*effects else { panic!("{effects:?}") };
        assert_eq!(answer.cut.map(|cut| (cut.seq, cut.has_backlog)), Some((InboxSeq(2), has_backlog)));
    }
}

#[test]
fn a_backlog_is_read_again_for_an_owner_on_another_node_so_that_it_is_paced() {
    for (node, is_fetched) in [(0, false), (3, true)] {
        let mut led = Led::by(of_node(3));
        let (owner, tenant) = (led.owner, led.tenant.clone());
        let large = message(&"x".repeat(INBOX_PACED_BYTES_MIN as usize), QoS::AtLeastOnce);
        led.run(|led, effects| {
            led.table.insert(at(3), TO, &tenant, &[(owner.inbox, 0)], &large, None, effects);
            led.table.lose_owners(at(3), |_| true, effects);
        });
        let in_hand = InHand { seqs: vec![InboxSeq(0)], next: InboxSeq(1) };
        let effects = led.run(|led, effects| led.table.reattach(at(4), (of_node(node), 0), owner, &in_hand, effects));
        let Some(InboxEffect::Tell(_, _, InboxAnswer::Push(messages))) = effects.last() else { panic!("{effects:?}") };
        let expected = if is_fetched { (0, true) } else { (2, false) };
        assert_eq!((messages.len(), matches!(effects[0], InboxEffect::Fetch { .. })), expected);
    }
}

#[test]
fn a_large_message_is_paced_only_for_an_owner_on_another_node_that_is_behind() {
    let large = INBOX_PACED_BYTES_MIN as usize;
    for (node, now, bytes, is_paced) in
        [(3, 4, large, true), (0, 4, large, false), (3, 3, large, false), (3, 4, large - 1, false)]
    {
        let mut led = Led::by(of_node(node));
        let (places, tenant) = ([(led.owner.inbox, 0)], led.tenant.clone());
        let message = message(&"x".repeat(bytes), QoS::AtLeastOnce);
        let effects = led.run(|led, effects| led.table.insert(at(now), TO, &tenant, &places, &message, None, effects));
        let is_fetched = effects.iter().any(|effect| matches!(effect, InboxEffect::Fetch { .. }));
        let is_pushed = effects.iter().any(|effect| matches!(effect, InboxEffect::Tell(_, _, InboxAnswer::Push(_))));
        assert_eq!((is_fetched, is_pushed), (is_paced, !is_paced), "{node} {now} {bytes}");
    }
}

/// Otherwise the client would receive it before the messages being fetched [MQTT-4.6.0-6].
#[test]
fn what_waits_behind_messages_that_are_being_fetched_was_not_in_flight() {
    let mut led = Led::by(of_node(3));
    let (owner, tenant) = (led.owner, led.tenant.clone());
    let insert = |led: &mut Led, payload: &str| {
        let (places, message) = ([(owner.inbox, 0)], message(payload, QoS::AtLeastOnce));
        led.run(|led, effects| led.table.insert(at(3), TO, &tenant, &places, &message, None, effects));
    };
    let attach = |led: &mut Led| {
        let terms = AttachTerms { clean_start: false, expiry_s: 100, will: None };
        led.run(|led, effects| {
            led.table.attach(at(4), TO, applicant(of_node(3)), &client("c"), &tenant, terms, effects);
        })
    };
    led.run(|led, effects| {
        _ = led.table.commit(at(3), &AckWait::default(), owner, &[InboxSeq(0), InboxSeq(1)], effects);
        led.table.lose_owners(at(3), |_| true, effects);
        led.table.handle_timeout(at(3) + REATTACH_WITHIN, effects);
    });
    insert(&mut led, "rests");
    assert_eq!(push_lines(&attach(&mut led)), ["attached present=true", "fetch"]);
    insert(&mut led, "waits behind it");
    led.run(|led, effects| led.table.lose_owners(at(4), |_| true, effects));
    let effects = attach(&mut led);
    let Some(InboxEffect::Answer(_, InboxAnswer::Attached(Ok(attached)))) = effects.first() else {
        panic!("{effects:?}")
    };
    assert!(attached.in_flight.is_empty(), "{:?}", attached.in_flight);
    assert_eq!(attached.next, InboxSeq(2));
}

/// [MQTT5-3.1.2-8]
#[test]
fn a_connection_that_does_not_go_on_in_time_counts_as_broken() {
    let mut led = Led::by(of_node(3));
    led.run(|led, effects| led.table.lose_owners(at(3), |_| true, effects));
    let until = at(3) + REATTACH_WITHIN;
    assert_eq!(led.table.next_timeout(), Some(until));
    led.run(|led, effects| led.table.handle_timeout(until, effects));
    assert_eq!(led.table.next_timeout(), Some(until + Duration::from_secs(100)), "the session expires");
    let (owner, in_hand) = (led.owner, InHand::default());
    let effects = led.run(|led, effects| led.table.reattach(until, (of_node(3), 0), owner, &in_hand, effects));
    assert_eq!(push_lines(&effects), ["lost 7"]);
}

/// [MQTT-3.1.4-2]
#[test]
fn a_connection_that_another_has_taken_over_from_is_refused() {
    let mut led = Led::by(of_node(3));
    led.run(|led, effects| led.table.lose_owners(at(3), |_| true, effects));
    let tenant = led.tenant.clone();
    led.run(|led, effects| {
        led.table.attach(at(4), TO, applicant(of_node(4)), &client("c"), &tenant, AttachTerms::default(), effects);
    });
    let (owner, in_hand) = (led.owner, InHand::default());
    let effects = led.run(|led, effects| led.table.reattach(at(4), (of_node(3), 0), owner, &in_hand, effects));
    assert_eq!(push_lines(&effects), ["lost 7"]);
}

#[test]
fn a_connection_that_leaves_while_it_is_expected_leaves_what_it_has_in_hand() {
    let mut led = Led::by(of_node(3));
    led.run(|led, effects| led.table.lose_owners(at(3), |_| true, effects));
    let in_hand = InHand { seqs: vec![InboxSeq(1)], next: InboxSeq(2) };
    let in_flight = vec![(InboxSeq(1).packet_id(), false, Left::Stored(InboxSeq(1)))];
    let state = DetachState { in_hand, in_flight, expiry_s: 100, ..DetachState::default() };
    let owner = led.owner;
    led.run(|led, effects| led.table.detach(at(4), TO, owner, &client("c"), state, effects));
    assert_eq!(led.table.totals().messages, 1, "it is done with the first");
    assert_eq!(led.table.next_timeout(), Some(at(104)));
}

#[test]
fn a_detach_over_a_newer_link_makes_up_for_commits_that_the_old_link_lost() {
    let mut led = Led::by(of_node(3));
    let in_hand = InHand { seqs: vec![], next: InboxSeq(1) };
    let state = DetachState { in_hand, expiry_s: 100, ..DetachState::default() };
    let (owner, to) = (led.owner, ReplyTo { announcement: TO.announcement + 1, ..TO });
    led.run(|led, effects| led.table.detach(at(4), to, owner, &client("c"), state, effects));
    assert_eq!(led.table.totals().messages, 1, "it is done with the first, and never got the second");
}

#[test]
fn messages_of_two_leaders_with_one_packet_identifier_are_not_both_outstanding() {
    let mut queue = Queue::default();
    let stored = Stored::Inline;
    let put = |queue: &mut Queue, seq| {
        let message = InboxMessage {
            seq: None,
            message: message("x", QoS::AtLeastOnce),
            qos: QoS::AtLeastOnce,
            retain: false,
            subscription_ids: smallvec::SmallVec::new(),
            check_delivery: false,
        };
        queue.restore(InboxSeq(seq), queue::Resident { message, shared: smallvec::SmallVec::new() }, stored);
    };
    let again = 5 * u64::from(InboxSeq::PACKET_IDS);
    for seq in [0, 1, again - 1, again] {
        put(&mut queue, seq);
    }
    let pushed = |queue: &mut Queue| {
        let mut messages = vec![];
        queue.push(at(1), 128, &mut messages, &mut vec![]);
        messages.iter().filter_map(|message| message.seq).map(|seq| seq.0).collect::<Vec<_>>()
    };
    assert_eq!(pushed(&mut queue), [0, 1, again - 1]);
    queue.rewind([0, 1, again - 1].into_iter().map(InboxSeq));
    assert!(pushed(&mut queue).is_empty(), "they are still in flight after a reconnect");
    queue.remove(InboxSeq(0));
    assert_eq!(pushed(&mut queue), [again]);
}
