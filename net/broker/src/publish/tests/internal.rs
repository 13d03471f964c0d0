//! Wills and handed-back messages.

use super::groups::{INBOX, group, name};
use super::ranges::{HERE, NOBODY};
use super::*;
use QoS::{AtLeastOnce, AtMostOnce, ExactlyOnce};
use bifro_core::client::{ClientInfo, Transport};
use bifro_core::ports::InternalKind;
use bifro_core::timing::WILL_AWAITED_MAX;

const STORED: StoredPublish = StoredPublish {
    inbox: (RangeIdx(0), CONN),
    kind: InternalKind::Will(1),
    leadership: 1,
    is_durable: true,
    is_repeated: false,
    lost_at: None,
};
const HOUR: Duration = Duration::from_secs(3_600);

impl Bench {
    fn will(&mut self, qos: QoS, stored: StoredPublish) -> Vec<String> {
        let (tenant, user, client_id, rules) = ("t".into(), "".into(), "c".into(), [].into());
        let (version, transport) = (Version::V5, Transport::Tcp);
        let client = &Arc::new(ClientInfo {
            tenant,
            user,
            client_id,
            version,
            transport,
            peer: None,
            rules,
            expires_at: None,
            credentials: Default::default(),
        });
        self.handle(Event::Announce {
            tenant: TENANT,
            view: &view("w", qos),
            client,
            principal: Principal::Range(stored),
        })
    }

    fn hand_back(&mut self, qos: QoS) -> Vec<String> {
        let (message, stored) = (view("m", qos).to_message(), Some(STORED));
        self.handle(Event::HandedBack(HandedBack {
            tenant: TENANT,
            filter: "t".into(),
            group: name(),
            message,
            stored,
        }));
        self.handle(Event::Timeout)
    }
}

#[test]
fn a_will_of_any_qos_follows_the_leader_however_long_that_takes_and_stays_stored_until_then() {
    for (qos, once) in [(AtMostOnce, ""), (AtLeastOnce, ""), (ExactlyOnce, " once")] {
        let mut bench = Bench::new(in_inbox());
        assert_eq!(bench.will(qos, STORED), [format!("#2 insert w{once}")]);
        bench.set_leads(&[HERE, NOBODY]);
        assert_eq!([bench.complete(2, Err(PortError::Unavailable)), bench.wait(HOUR)], [NOTHING; 2]);
        bench.set_leads(&[HERE, HERE]);
        assert_eq!(bench.handle(Event::Timeout), [format!("#3 insert w{once}")]);
        assert_eq!(bench.complete(3, Ok(())), ["#4 delete internal"]);
    }
}

#[test]
fn the_notes_of_a_will_are_deleted_only_if_no_other_leader_can_send_it() {
    let cases = [
        (false, Ok(()), &["#4 forget in range 1"][..]),
        (true, Ok(()), &[]),
        (false, Err(PortError::Unavailable), &[]),
    ];
    for (is_repeated, deleted, effects) in cases {
        let mut bench = Bench::new(in_inbox());
        bench.will(ExactlyOnce, StoredPublish { is_repeated, ..STORED });
        assert_eq!(bench.complete(2, Ok(())), ["#3 delete internal"]);
        assert_eq!(bench.complete(3, deleted), effects);
        assert!(bench.router.is_idle());
    }
}

#[test]
fn a_will_is_left_to_the_next_leader() {
    let mut bench = Bench::new(in_inbox());
    bench.set_leads(&[NOBODY, HERE]);
    assert_eq!([bench.will(AtLeastOnce, STORED), bench.wait(HOUR)], [NOTHING; 2]);
    bench.driver.internal = InternalState::Gone;
    assert_eq!(bench.wait(RETRY_INTERVAL), NOTHING);
    assert!(bench.router.is_idle() && !bench.router.has_unrepeatable());
}

#[test]
fn a_will_that_keeps_its_client_out_is_dropped_only_for_lack_of_a_leader() {
    for (leads, effects) in
        [(&[HERE, NOBODY], &["report WillDistError", "#2 delete internal"][..]), (&[HERE, HERE], &[])]
    {
        let mut bench = Bench::new(in_inbox());
        bench.set_leads(leads);
        bench.driver.internal = InternalState::Awaited(bench.driver.now);
        bench.will(AtLeastOnce, STORED);
        assert_eq!(bench.wait(WILL_AWAITED_MAX / 2), NOTHING);
        assert_eq!(bench.wait(WILL_AWAITED_MAX / 2), effects);
        assert_eq!(bench.router.metrics.dropped_wills.read(), u64::from(!effects.is_empty()));
    }
}

#[test]
fn a_handed_back_message_without_an_answer_is_offered_again_and_with_qos_2_after_an_inquiry() {
    for (qos, offer, next) in [(AtLeastOnce, 2, "#3 offer if Away"), (ExactlyOnce, 3, "#5 inquire in range 0")] {
        let mut bench = Bench::new(group(&[INBOX]));
        bench.hand_back(qos);
        bench.set_leads(&[HERE, NOBODY]);
        assert_eq!([bench.complete(offer, Err(PortError::Unavailable)), bench.wait(HOUR)], [NOTHING; 2]);
        bench.set_leads(&[HERE, HERE]);
        assert_eq!(bench.handle(Event::Timeout)[0], next);
    }
}

#[test]
fn a_stored_message_that_is_handed_back_waits_however_long_its_group_refuses_it() {
    let mut bench = Bench::new(group(&[INBOX]));
    bench.hand_back(AtLeastOnce);
    assert_eq!(bench.complete(2, Err(PortError::QuotaExceeded)), NOTHING);
    assert_eq!(bench.wait(HOUR), ["#3 offer if Away"]);
    assert_eq!(bench.complete(3, Err(PortError::QuotaExceeded)), NOTHING);
    assert_eq!(bench.wait(HOUR), ["#4 offer if Away"]);
    assert_eq!(bench.router.metrics.dropped_handed_back.read(), 0);
}

#[test]
fn handed_back_messages_go_one_window_at_a_time_and_no_change_of_leader_waits_for_their_group() {
    let mut bench = Bench::new(group(&[INBOX]));
    assert_eq!((0..300).flat_map(|_| bench.hand_back(AtLeastOnce)).count(), 256);
    bench.driver.internal = InternalState::Urgent;
    assert_eq!(bench.wait(RETRY_INTERVAL), ["pause internal"; 44]);
    assert_eq!(bench.complete(2, Err(PortError::Declined(Standing::Full))), ["pause internal"]);
    bench.driver.internal = InternalState::Paused;
    assert_eq!(bench.wait(RETRY_INTERVAL), NOTHING);
    bench.driver.internal = InternalState::Open;
    assert_eq!(bench.wait(RETRY_INTERVAL).len(), 1, "the leader has stayed");
}
