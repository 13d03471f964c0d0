//! What an operator does to a session, and the decisions of a service.

use super::rig::{Rig, publish};
use crate::packet::Packet;
use crate::reason::Reason;
use crate::session::{Expulsion, Question};
use bifro_core::client::Version::V5;
use bifro_core::event::EventKind;
use bifro_core::message::QoS;
use bifro_core::plugin::Action;
use bifro_core::settings::TenantSettings;
use std::time::Duration;

#[test]
fn an_operators_subscription_is_answered_in_turn_and_not_to_the_client() {
    let mut rig = Rig::connected(V5, TenantSettings::default());
    rig.subscribe(1, &[("a", 0)]);
    let filter = super::rig::sub("b", 1);
    assert_eq!(rig.step(|session, cx, out| session.subscribe_for_operator(cx, &filter, out)).1, ["subscribe [1] b q1"]);
    assert!(rig.subscribed(1).is_empty(), "the client's own request is first");
    let lines = rig.subscribed(0);
    assert!(
        lines.iter().filter(|line| line.starts_with("SUBACK")).count() == 1 && lines.contains(&"applied 01".into()),
        "{lines:?}"
    );
    assert_eq!(rig.step(|session, cx, out| session.unsubscribe_for_operator(cx, "c", out)).1, ["applied 11"]);
}

#[test]
fn a_ban_is_an_administrative_action_for_a_connected_client() {
    let mut rig = Rig::connected(V5, TenantSettings::default());
    let (reason, kind) = (Reason::BANNED, EventKind::ByServer);
    let ban = Expulsion { reason, kind, detail: "", server_reference: None, publishes_will: false };
    let lines = rig.step(|session, cx, out| session.expel(cx, &ban, out)).1;
    assert_eq!(lines, ["DISCONNECT 98", "unregister", "close Server(Reason(152))"]);
}

#[test]
fn a_decision_is_waited_for_and_holds_for_its_time() {
    let mut rig = Rig::connected(V5, TenantSettings::default());
    let ask = |rig: &mut Rig, topic| {
        let packet = Packet::Publish(publish(QoS::AtLeastOnce, 1, topic, "x"));
        rig.step(|session, cx, _| (session.question(cx, &packet), session.wants_packets())).0
    };
    let question = Question { action: Action::Publish, topics: ["t".into()].into() };
    assert_eq!(ask(&mut rig, "t/#"), (None, true), "it is refused anyway");
    assert_eq!(ask(&mut rig, "t"), (Some(question.clone()), false));
    rig.step(|session, cx, _| session.handle_decisions(question.clone(), &[false], cx.now + Duration::from_secs(5)));
    rig.step(|session, cx, out| session.handle_reloaded(cx, out));
    assert_eq!(ask(&mut rig, "t"), (None, true));
    assert!(rig.publish(QoS::AtLeastOnce, 1, "t", "x")[0].starts_with("PUBACK 1 87"));
    rig.advance(Duration::from_secs(5));
    assert_eq!(ask(&mut rig, "t"), (Some(question), false));
}
