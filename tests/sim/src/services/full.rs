//! A script in which absent sessions become full, while nodes fail.

use super::broker::{NARROW_MESSAGES_MAX, NARROW_TENANT};
use super::cluster::Simulation;
use super::messages::{ConnId, Login, Mark, ToClient, ToServer};
use super::scripts::{Channel, PACE, STABILISATION, Sender, persistent};
use bifro_core::client::Version;
use std::time::Duration;

const SESSIONS: u64 = 6;
const MOMENT: Duration = Duration::from_secs(1);

/// A session, from the moment at which it has subscribed.
struct Subscriber {
    login: Login,
    conns: Vec<ConnId>,
    /// The messages that were acknowledged while it existed.
    owed: Vec<Mark>,
}

fn narrow(login: Login) -> Login {
    Login { user: Some(NARROW_TENANT), ..login }
}

pub(super) fn acknowledged_messages_reach_full_sessions(simulation: &mut Simulation) {
    let channel = Channel::of("c");
    let mut subscribers = Vec::from_iter((0..SESSIONS).map(|number| {
        let login = narrow(persistent(number));
        Subscriber { conns: vec![simulation.subscribe(0, login.clone(), channel)], login, owed: Vec::new() }
    }));
    simulation.run_for(MOMENT);
    for round in 0..3 {
        run_round(simulation, round, channel, &mut subscribers);
    }
    for Subscriber { login, conns, owed } in subscribers {
        let received = Vec::from_iter(conns.into_iter().flat_map(|conn| simulation.messages(conn)));
        for mark in owed {
            let copies = received.iter().filter(|it| **it == mark).count();
            assert!(copies > 0, "a session lacks a message: {} has not got {mark:?}", login.client_id);
            assert!(copies == 1 || !mark.once, "{} has got {mark:?} twice", login.client_id);
            simulation.world.report.acknowledged += 1;
        }
    }
}

/// Some clients leave, their sessions fill up, a node may die, and the clients return. The first one always stays.
fn run_round(simulation: &mut Simulation, round: u32, channel: Channel, subscribers: &mut [Subscriber]) {
    let first_absent = 1 + simulation.world.rng.below(SESSIONS - 1) as usize;
    for subscriber in &subscribers[first_absent..] {
        simulation.send_to_server(*subscriber.conns.last().expect("it has subscribed"), ToServer::Disconnect);
    }
    let conn = simulation.log_in(0, narrow(Login::transient(ConnId(round.into()))));
    let mut senders = [Sender { conn, topic: channel.topic, sent: Vec::new() }];
    // An MQTT 3 client repeats a refused message as the same one.
    let repeater = narrow(Login::persistent("repeater".to_owned(), Version::V311));
    let first_try = simulation.log_in(0, repeater.clone());
    simulation.run_for(MOMENT);
    let dying = [None, Some(1), Some(2)][simulation.world.rng.below(3) as usize];
    let before = 1 + simulation.world.rng.below(2 * u64::from(NARROW_MESSAGES_MAX)) as u32;
    simulation.publish_for(&mut senders, PACE * before);
    dying.into_iter().for_each(|node| simulation.kill(node));
    // What waits for a leader comes at once. More than this would fill the connected session too.
    simulation.publish_for(&mut senders, PACE * NARROW_MESSAGES_MAX / 2);
    simulation.run_for(STABILISATION);
    simulation.publish_for(&mut senders, PACE * 2 * NARROW_MESSAGES_MAX);
    simulation.run_for(STABILISATION);
    let once = Mark { publisher: 0, topic: channel.topic, seq: round, once: true };
    simulation.send_to_server(first_try, ToServer::PublishOnce { mark: once, packet_id: 1, is_repeated: false });
    simulation.run_for(MOMENT);
    let is_taken = |packet: &ToClient| matches!(packet, ToClient::Received { taken: true, .. });
    assert!(simulation.heard_at(first_try, is_taken).is_none(), "a session lacks a message: it was full for {once:?}");
    dying.into_iter().for_each(|node| simulation.start(node));
    simulation.run_for(STABILISATION);

    let [Sender { conn, sent, .. }] = senders;
    let (acknowledged, refused): (Vec<_>, Vec<_>) =
        sent.into_iter().map(|(mark, _)| mark).partition(|mark| simulation.acknowledged_at(conn, *mark).is_some());
    let lacking = refused.iter().find(|mark| !simulation.has_received(subscribers[0].conns[0], **mark));
    assert_eq!(lacking, None, "a full session keeps a message from a connected one");
    subscribers.iter_mut().for_each(|subscriber| subscriber.owed.extend(&acknowledged));
    for subscriber in &mut subscribers[first_absent..] {
        let starts_clean = simulation.world.rng.below(4) == 0;
        if starts_clean {
            subscriber.owed.retain(|mark| !acknowledged.contains(mark));
        }
        subscriber.conns.push(simulation.subscribe(0, Login { starts_clean, ..subscriber.login.clone() }, channel));
    }
    simulation.run_for(STABILISATION);
    let second_try = simulation.log_in(0, repeater);
    simulation.send_to_server(second_try, ToServer::PublishOnce { mark: once, packet_id: 1, is_repeated: true });
    simulation.run_for(STABILISATION);
    assert!(simulation.heard_at(second_try, is_taken).is_some(), "sessions with room refuse {once:?}");
    subscribers.iter_mut().for_each(|subscriber| subscriber.owed.push(once));
}
