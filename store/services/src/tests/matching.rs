//! A publish after SUBACK always matches, whatever the order of messages between shards.

use super::*;
use bifro_core::ports::{GroupName, PortError, Receiver};
use bifro_mqtt::topic::filter_matches;
use std::collections::BTreeSet;

const TOPICS: [&str; 7] = ["a/1", "a/2", "b/1", "b", "c/d/e", "c/d/f", "$SYS/x"];
const FILTERS: [&str; 12] =
    ["a/1", "a/+", "b/#", "b", "+/1", "#", "c/+/e", "c/d/+", "c/d/e", "c/d/e/#", "$SYS/#", "nobody"];

type Route = (&'static str, Receiver);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    Adding,
    Confirmed,
}

/// Publishers and subscribers on all shards, and what the publishers may rely on.
struct World {
    sim: Sim,
    routes: Vec<(Route, State)>,
    adding: BTreeMap<ReqId, Receiver>,
    next_slot: u32,
    published: usize,
}

fn all(matches: &Matches) -> BTreeSet<Receiver> {
    assert!(matches.live.is_sorted_by(|one, other| one.0 < other.0), "shards ascending, each once");
    assert!(matches.inboxes.is_sorted_by(|one, other| one.0 < other.0), "ranges ascending, each once");
    assert!(matches.live.iter().all(|(_, slots)| slots.is_sorted_by(|one, other| one < other)), "each slot once");
    assert!(matches.inboxes.iter().all(|(_, places)| places.is_sorted_by(|one, other| one < other)), "each inbox once");
    let live =
        matches.live.iter().flat_map(|(shard, slots)| slots.iter().map(|&slot| Receiver::Live { shard: *shard, slot }));
    let inboxes = matches.inboxes.iter().flat_map(|(range, places)| {
        places.iter().map(|&(inbox, subscription)| Receiver::Inbox { range: *range, inbox, subscription })
    });
    live.chain(inboxes).collect()
}

const fn inbox(shard: ShardId, inbox: Slot) -> Receiver {
    Receiver::Inbox { range: RangeIdx(shard.0), inbox, subscription: 3 }
}

fn home(receiver: Receiver) -> ShardId {
    match receiver {
        Receiver::Live { shard, .. } => shard,
        Receiver::Inbox { range, .. } => ShardId(range.0),
        Receiver::Remote { .. } => panic!("there is one node"),
    }
}

impl World {
    fn new(seed: u64, shards: u16) -> Self {
        Self { sim: Sim::new(seed, shards), routes: vec![], adding: BTreeMap::new(), next_slot: 0, published: 0 }
    }

    fn subscribe(&mut self) {
        let (filter, is_persistent) = (FILTERS[self.sim.pick(FILTERS.len())], self.sim.pick(2) == 0);
        self.next_slot += 1;
        let (shard, slot) = (self.sim.any_shard(), slot(self.next_slot));
        let receiver = if is_persistent { inbox(shard, slot) } else { Receiver::Live { shard, slot } };
        self.routes.push(((filter, receiver), State::Adding));
        self.add((filter, receiver));
    }

    fn add(&mut self, (filter, receiver): Route) {
        let req = self.sim.req();
        self.adding.insert(req, receiver);
        self.sim
            .call(home(receiver), |services, now, tenant| services.add_route(now, req, tenant, filter, None, receiver));
    }

    fn subscribe_again(&mut self) {
        if !self.routes.is_empty() {
            let index = self.sim.pick(self.routes.len());
            self.add(self.routes[index].0);
        }
    }

    fn unsubscribe(&mut self) {
        if self.routes.is_empty() {
            return;
        }
        let index = self.sim.pick(self.routes.len());
        let ((filter, receiver), _) = self.routes.swap_remove(index);
        let shard = home(receiver);
        self.sim.call(shard, |services, now, tenant| services.remove_route(now, tenant.idx, filter, None, receiver));
    }

    fn publish(&mut self, shard: ShardId, topic: &'static str) {
        let expected = self.confirmed(topic);
        self.published += 1;
        check(&expected, &all(&self.sim.matches(shard, topic)), topic);
    }

    fn confirmed(&self, topic: &str) -> Vec<Receiver> {
        let matching =
            |((filter, _), state): &&(Route, State)| *state == State::Confirmed && filter_matches(filter, topic);
        self.routes.iter().filter(matching).map(|((_, receiver), _)| *receiver).collect()
    }

    fn listen(&mut self) {
        for (_, completion) in self.sim.take_completed() {
            match completion {
                Completion::RouteAdded { req, result } => {
                    assert_eq!(result, Ok(()));
                    let receiver = self.adding.remove(&req).expect("asked for once");
                    let route = self.routes.iter_mut().find(|((_, other), _)| *other == receiver);
                    if let Some((_, state)) = route {
                        *state = State::Confirmed;
                    }
                }
                other => panic!("nobody asked for {other:?}"),
            }
        }
    }

    fn act(&mut self) {
        match self.sim.pick(11) {
            0 | 1 => self.subscribe(),
            2 => self.unsubscribe(),
            3..=5 => {
                let (shard, topic) = (self.sim.any_shard(), TOPICS[self.sim.pick(TOPICS.len())]);
                self.publish(shard, topic);
            }
            6 => self.subscribe_again(),
            _ => {
                self.sim.step();
            }
        }
        self.listen();
    }

    fn run_until_idle(&mut self) {
        self.sim.run_until_idle();
        self.listen();
        assert!(self.adding.is_empty(), "everybody was answered");
    }

    /// Checks that, with no messages in flight, every shard matches exactly the existing routes, cached or not.
    fn check_all(&mut self) {
        for shard in 0..self.sim.shards.len() as u16 {
            for topic in TOPICS {
                let exact: BTreeSet<Receiver> = self.confirmed(topic).into_iter().collect();
                assert_eq!(all(&self.sim.matches(ShardId(shard), topic)), exact, "{topic} on {shard}");
            }
        }
    }
}

fn check(expected: &[Receiver], found: &BTreeSet<Receiver>, topic: &str) {
    for receiver in expected {
        assert!(found.contains(receiver), "{topic}: {receiver:?} had its SUBACK and is not in {found:?}");
    }
}

#[test]
fn a_publish_after_the_suback_matches_under_all_interleavings() {
    let mut published = 0;
    for seed in 0..150 {
        let mut world = World::new(seed, 1 + (seed % 5) as u16);
        for _ in 0..200 {
            world.act();
        }
        world.run_until_idle();
        world.check_all();
        published += world.published;
    }
    assert!(published > 5_000, "the test publishes at all: {published}");
}

/// Subscribes, and delivers all that follows. Returns the number of messages between shards.
fn subscribe(sim: &mut Sim, filter: &str, device: u32) -> usize {
    let (shard, req) = (sim.any_shard(), sim.req());
    let receiver = inbox(shard, slot(device));
    sim.call(shard, |services, now, tenant| services.add_route(now, req, tenant, filter, None, receiver));
    std::iter::from_fn(|| sim.step().then_some(())).count()
}

#[test]
fn a_subscription_costs_two_messages_and_a_search_none_on_any_number_of_shards() {
    let mut sim = Sim::new(1, 64);
    for (filter, receivers) in ["a/1", "a/+", "+/1", "#"].into_iter().zip(1..) {
        assert!(subscribe(&mut sim, filter, receivers as u32) <= 2, "{filter}");
        assert!((0..64).all(|shard| all(&sim.matches(ShardId(shard), "a/1")).len() == receivers));
        assert!(sim.shards.iter().all(|services| services.cx.out.is_empty()));
    }
}

#[test]
fn a_search_during_the_turn_of_the_owner_is_not_remembered() {
    let mut sim = Sim::new(1, 2);
    let layout = sim.shards[0].cx.layout;
    let owner = layout.owner_of(bifro_mqtt::topic::Root::new(layout.seed, TENANT).prefix_of("a"));
    let (other, req) = (ShardId(1 - owner.0), sim.req());
    assert!(sim.matches(owner, "a").is_empty());
    for index in 1..=2 {
        sim.shards[owner.index()].add_route(sim.now, req, &sim.tenant, "a", None, inbox(owner, slot(index)));
        assert_eq!([owner, other].map(|shard| all(&sim.matches(shard, "a")).len()), [index as usize, 0]);
        assert!(sim.shards[owner.index()].cx.out.is_empty(), "not confirmed before it is published");
    }
    sim.call(owner, |_, _, _| ());
    assert_eq!((sim.take_completed().len(), all(&sim.matches(other, "a")).len()), (2, 2));
}

#[test]
fn no_shard_of_sixteen_has_more_than_one_and_a_half_shares_of_the_routes_of_a_fleet() {
    const DEVICES: u32 = 1_000;
    let mut sim = Sim::new(1, 16);
    for device in 0..DEVICES {
        subscribe(&mut sim, &format!("acme/devices/{device}/cmd"), device);
        subscribe(&mut sim, &format!("acme/devices/{device}/config/#"), device);
    }
    let routes = Vec::from_iter(sim.metrics.iter().map(|metrics| metrics.routes.read()));
    assert_eq!(routes.iter().sum::<u64>(), 2 * u64::from(DEVICES), "no route is copied");
    assert!(routes.iter().all(|routes| 16 * routes <= 3 * u64::from(DEVICES)), "{routes:?}");
}

#[test]
fn after_everybody_has_left_no_route_is_left_behind() {
    for seed in 0..20 {
        let mut world = World::new(seed, 3);
        for _ in 0..100 {
            world.act();
        }
        while !world.routes.is_empty() {
            world.unsubscribe();
        }
        world.run_until_idle();
        world.sim.assert_nothing_used();
        world.check_all();
    }
}

fn group(name: &str) -> GroupName {
    GroupName { name: name.into(), ordered: false }
}

/// Two members race for one place in a group.
#[test]
fn a_group_is_never_larger_than_allowed_and_shards_agree_on_it() {
    for seed in 0..50 {
        let settings = TenantSettings { shared_group_members_max: 1, ..TenantSettings::default() };
        let mut sim = Sim::with(seed, 4, settings, &QuotaLimits::default());
        for index in 0..2 {
            let (shard, req) = (ShardId(index), sim.req());
            let receiver = Receiver::Live { shard, slot: slot(0) };
            sim.call(shard, |services, now, tenant| {
                services.add_route(now, req, tenant, "+/x", Some(&group("g")), receiver);
            });
        }
        sim.run_until_idle();
        let results: Vec<Result<(), PortError>> = (sim.take_completed().into_iter())
            .filter_map(|(_, completion)| match completion {
                Completion::RouteAdded { result, .. } => Some(result),
                _ => None,
            })
            .collect();
        let admitted = results.iter().filter(|result| result.is_ok()).count();
        assert!(results.len() == 2 && admitted == 1, "seed {seed}: {results:?}");
        for shard in 0..4 {
            let matches = sim.matches(ShardId(shard), &format!("{shard}/x"));
            assert_eq!(matches.groups.iter().map(|g| g.members.len()).sum::<usize>(), admitted, "seed {seed}");
        }
    }
}

#[test]
fn hits_and_misses_are_counted() {
    let mut world = World::new(9, 2);
    for _ in 0..3 {
        world.publish(ShardId(0), "a/1");
        world.run_until_idle();
    }
    let counted = &world.sim.metrics[0];
    assert_eq!((counted.match_cache_misses.read(), counted.match_cache_hits.read()), (1, 2));
}
