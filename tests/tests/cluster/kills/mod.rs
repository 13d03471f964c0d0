//! Nodes are killed at random moments, while connections with wills break and members leave their group with a backlog.
//! Every will and every acknowledged message must arrive, and with QoS 2 only once. `BIFRO_KILLS` sets the length.

mod clients;
mod tally;

use super::replication::{kept, until_replicated};
use super::storm::number;
use bifro_core::message::QoS;
use bifro_core::rng::Prng;
use bifro_tests::cluster::{LONG_QUEUES, cluster_of};
use bifro_tests::{Broker, Client, PATIENCE};
use clients::{Receiver, World, pause};
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::scope;
use std::time::{Duration, Instant};
use tally::Audience;

const SHARDS: u16 = 2;
const DEVICES: u64 = 8;
/// After so many kills the messages are counted, and the group gets new members.
const KILLS_PER_ROUND: u64 = 10;
const LEAVERS_PER_KILL: u64 = 2;

/// Tells threads to end when it is dropped, which a failure does too.
pub(super) struct Curtain<'a>(pub(super) &'a AtomicBool);

impl Drop for Curtain<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

/// Leaves a session with a subscription.
fn enrol(node: &Broker, id: &str, audience: Audience) {
    let (mut client, _) = Client::connect_with(node.tcp(), &kept(id));
    assert_eq!(client.subscribe(audience.filter(), QoS::ExactlyOnce), 2, "{id} subscribes");
    client.disconnect();
}

/// Kills a node, and starts it again.
fn kill(nodes: &mut Vec<Broker>, at: usize, world: &World, rng: &mut Prng) {
    world.move_node(at, None);
    world.tally().killed(at);
    let crashed = nodes.remove(at).crash();
    // Some nodes are back before their peers miss them.
    pause(rng, if nodes.is_empty() { 0..100 } else { 0..2_000 });
    nodes.insert(at, crashed.restart());
    world.move_node(at, Some(nodes[at].tcp()));
}

fn round(nodes: &mut Vec<Broker>, kills: std::ops::Range<u64>, world: &World, rng: &mut Prng) {
    // They join while nothing is published. So nothing is ever in flight to them, and all must be handed back.
    let leavers = |kill: u64| (0..LEAVERS_PER_KILL).map(move |n| format!("leaver-{kill}-{n}"));
    kills.clone().flat_map(leavers).for_each(|id| enrol(&nodes[0], &id, Audience::Group));
    let is_over = &AtomicBool::new(false);
    scope(|scope| {
        let _curtain = Curtain(is_over);
        pause(rng, 300..400);
        for n in 0..DEVICES {
            let (id, rng) = (format!("device-{}-{n}", kills.start), Prng::new(rng.next_u64()));
            scope.spawn(move || clients::device(&id, n, world, is_over, rng));
        }
        let mut victim = 0;
        for number in kills.clone() {
            // Otherwise the same node is killed again, while it deals with what the last kill has left.
            if number == kills.start || rng.below(4) > 0 {
                victim = rng.below(nodes.len() as u64) as usize;
                pause(rng, 200..1_200);
            }
            for id in leavers(number) {
                let rng = Prng::new(rng.next_u64());
                scope.spawn(move || clients::end_session(&id, world, rng));
            }
            let longest = 2 << rng.below(6);
            pause(rng, 0..longest);
            kill(nodes, victim, world, rng);
        }
    });
}

/// Waits until all has arrived and no session holds anything more, which could be a second copy.
fn count(nodes: &[Broker], world: &World) {
    world.is_counting.store(true, Ordering::Relaxed);
    let deadline = Instant::now() + 3 * PATIENCE;
    let queued = || nodes.iter().map(|node| node.metric("bifro_inbox_messages")).sum::<f64>();
    while (queued() > 0.0 || !world.tally().is_complete()) && Instant::now() < deadline {
        std::thread::sleep(Duration::from_millis(200));
    }
    world.tally().check();
    assert_eq!(queued(), 0.0, "messages stay in sessions");
    world.is_counting.store(false, Ordering::Relaxed);
}

fn survive(mut nodes: Vec<Broker>) {
    let (kills, mut rng) = (number("BIFRO_KILLS", 6), Prng::new(number("BIFRO_SEED", 1)));
    let (world, is_over) = (&World::new(&nodes), &AtomicBool::new(false));
    scope(|scope| {
        let _curtain = Curtain(is_over);
        for (n, audience) in Audience::ALL.into_iter().chain([Audience::Group]).enumerate() {
            let (id, rng) = (format!("receiver-{n}"), Prng::new(rng.next_u64()));
            enrol(&nodes[0], &id, audience);
            scope.spawn(move || Receiver::new(id, audience).run(world, is_over, rng));
        }
        for first in (0..kills).step_by(KILLS_PER_ROUND as usize) {
            round(&mut nodes, first..kills.min(first + KILLS_PER_ROUND), world, &mut rng);
            count(&nodes, world);
        }
    });
}

#[test]
fn wills_and_backlogs_survive_the_kills_of_a_single_node() {
    survive(vec![Broker::start(SHARDS, LONG_QUEUES)]);
}

#[test]
fn wills_and_backlogs_survive_kills_among_three_nodes() {
    let nodes = cluster_of(3, SHARDS, LONG_QUEUES);
    until_replicated(&nodes);
    survive(nodes);
}
