//! A publish after SUBACK always matches, whatever the order of messages between shards.

use super::*;
use crate::services::dist::DistMessage;
use bifro_core::ports::{GroupName, Matches, PortError, Receiver};
use bifro_mqtt::topic::filter_matches;
use bifro_range::dist::RouteFilter;
use bifro_range::limits::FILTER_RECEIVERS_CROWDED;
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
    /// Publishes that wait for their matches: topic, and who had a SUBACK when they began.
    publishing: BTreeMap<ReqId, (&'static str, Vec<Receiver>)>,
    next_slot: u32,
    published: usize,
    /// What clients choose from. The fewer there are, the more they race.
    topics: &'static [&'static str],
    filters: &'static [&'static str],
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
        Self {
            sim: Sim::new(seed, shards),
            routes: vec![],
            adding: BTreeMap::new(),
            publishing: BTreeMap::new(),
            next_slot: 0,
            published: 0,
            topics: &TOPICS,
            filters: &FILTERS,
        }
    }

    fn subscribe(&mut self) {
        let (filter, is_persistent) = (self.filters[self.sim.pick(self.filters.len())], self.sim.pick(2) == 0);
        self.subscribe_to(filter, is_persistent);
    }

    fn subscribe_to(&mut self, filter: &'static str, is_persistent: bool) {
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
        for (_, expected) in self.publishing.values_mut() {
            expected.retain(|&other| other != receiver);
        }
        let shard = home(receiver);
        self.sim.call(shard, |services, now, tenant| services.remove_route(now, tenant.idx, filter, None, receiver));
    }

    fn publish(&mut self, shard: ShardId, topic: &'static str) {
        let expected = self.confirmed(topic);
        self.published += 1;
        match self.sim.call(shard, |services, _, tenant| services.matches(tenant.idx, topic)) {
            Some(matches) => check(&expected, &all(&matches), topic),
            None => {
                let req = self.sim.req();
                self.publishing.insert(req, (topic, expected));
                self.sim.call(shard, |services, now, tenant| services.request_matches(now, req, tenant.idx, topic));
            }
        }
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
                Completion::Matched { req, matches, .. } => {
                    let (topic, expected) = self.publishing.remove(&req).expect("asked for once");
                    check(&expected, &all(&matches), topic);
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
                let (shard, topic) = (self.sim.any_shard(), self.topics[self.sim.pick(self.topics.len())]);
                self.publish(shard, topic);
            }
            6 => self.subscribe_again(),
            _ => {
                self.sim.step();
            }
        }
        self.listen();
    }

    /// Delivers more than clients cause, so that subscriptions are confirmed while lookups are open. One pair of shards
    /// is held up meanwhile, which keeps the lookups that need it half answered.
    fn race(&mut self) {
        let slow = (self.sim.any_shard(), self.sim.any_shard());
        let mut held = VecDeque::new();
        for _ in 0..80 {
            if self.sim.pick(7) == 0 {
                self.act();
            } else {
                self.sim.step();
                self.listen();
            }
            held.extend(self.sim.mesh.remove(&slow).unwrap_or_default());
        }
        self.sim.mesh.insert(slow, held);
    }

    fn run_until_idle(&mut self) {
        self.sim.run_until_idle();
        self.listen();
        assert!(self.adding.is_empty() && self.publishing.is_empty(), "everybody was answered");
    }

    /// Checks that, with no messages in flight, every shard matches exactly the existing routes, cached or not.
    fn check_all(&mut self) {
        for shard in 0..self.sim.shards.len() as u16 {
            for &topic in self.topics {
                self.publish(ShardId(shard), topic);
                self.run_until_idle();
                let found = self.sim.call(ShardId(shard), |services, _, tenant| services.matches(tenant.idx, topic));
                let exact: BTreeSet<Receiver> = self.confirmed(topic).into_iter().collect();
                assert_eq!(all(&found.expect("remembered")), exact, "{topic} on {shard}");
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

#[test]
fn a_subscription_between_two_partial_answers_is_not_missed() {
    for seed in 0..150 {
        let mut world = World::new(seed, 2 + (seed % 4) as u16);
        (world.topics, world.filters) = (&["c/d/e", "c/d/f"], &["c/#", "c/+/e", "c/d/+", "c/d/e", "+/d/f"]);
        (0..12).for_each(|_| world.race());
        world.run_until_idle();
        world.check_all();
    }
}

/// The filter is nearly crowded at the start, so overflow shards come and go during the races.
#[test]
fn the_sessions_of_a_crowded_filter_are_not_missed_and_leave_nothing_behind() {
    const CROWDED: [&str; 3] = ["b", "b/1", "b/#"];
    for seed in 0..60 {
        let (mut world, which) = (World::new(seed, 2 + (seed % 4) as u16), seed as usize % CROWDED.len());
        (world.topics, world.filters) = (&["b", "b/1"], &CROWDED[which..=which]);
        (1..FILTER_RECEIVERS_CROWDED).for_each(|_| world.subscribe_to(CROWDED[which], true));
        world.run_until_idle();
        (0..12).for_each(|_| world.race());
        world.run_until_idle();
        world.check_all();
        assert_eq!(world.sim.gauge(|metrics| metrics.routes.read()), world.routes.len() as u64, "each is held once");
        while !world.routes.is_empty() {
            world.unsubscribe();
        }
        world.run_until_idle();
        world.sim.assert_nothing_used();
        world.check_all();
        let route = RouteFilter::parse(CROWDED[which]);
        for (services, shard) in world.sim.shards.iter().flat_map(|one| (0..5).map(move |shard| (one, shard))) {
            assert!(!services.dist.section().has_overflow(ShardId(shard), TENANT, &route), "seed {seed}");
        }
    }
}

/// A fleet of persistent sessions under one prefix, and a backend that listens to all of them.
#[test]
fn no_shard_of_sixteen_has_more_than_one_and_a_half_shares_of_the_routes_or_lookups() {
    const SHARDS: u16 = 16;
    const DEVICES: u32 = 2_000;
    for (seed, root) in [(1, "devices"), (2, "acme/site/devices")] {
        let mut fleet = Fleet::new(seed, SHARDS);
        for device in 0..DEVICES {
            for filter in [format!("{root}/{device}/cmd"), format!("{root}/{device}/config/#"), format!("{root}/all")] {
                fleet.subscribe(&filter, device);
            }
        }
        fleet.subscribe(&format!("{root}/#"), DEVICES);
        fleet.subscribe(&format!("{root}/+/status"), DEVICES + 1);
        for device in 0..DEVICES {
            for leaf in ["cmd", "config/led", "status"] {
                assert_eq!(fleet.receivers(&format!("{root}/{device}/{leaf}")), 2, "{leaf} of {device}");
            }
        }
        assert_eq!(fleet.receivers(&format!("{root}/all")), DEVICES as usize + 1);
        let routes: Vec<u64> = fleet.sim.shards.iter().map(|services| services.dist.section().routes()).collect();
        assert_eq!(routes.iter().sum::<u64>(), 3 * u64::from(DEVICES) + 2, "no route is copied");
        assert!(fleet.questions.iter().sum::<u64>() < 3 * 3 * u64::from(DEVICES), "{:?}", fleet.questions);
        for counts in [&routes, &fleet.questions] {
            let (most, sum) = (counts.iter().max().expect("there are shards"), counts.iter().sum::<u64>());
            assert!(2 * most * u64::from(SHARDS) <= 3 * sum, "{root}: {counts:?}");
        }
    }
}

/// Drives the shards without the checks of [`Sim::call`], whose cost grows with the routes.
struct Fleet {
    sim: Sim,
    /// The questions that each section got from other shards.
    questions: Vec<u64>,
}

impl Fleet {
    fn new(seed: u64, shards: u16) -> Self {
        Self { sim: Sim::new(seed, shards), questions: vec![0; shards.into()] }
    }

    fn subscribe(&mut self, filter: &str, device: u32) {
        let (shard, req, sim) = (self.sim.any_shard(), self.sim.req(), &mut self.sim);
        sim.shards[shard.index()].add_route(sim.now, req, &sim.tenant, filter, None, inbox(shard, slot(device)));
        assert!(matches!(self.complete(shard), Completion::RouteAdded { result: Ok(()), .. }));
    }

    fn receivers(&mut self, topic: &str) -> usize {
        let (shard, req) = (self.sim.any_shard(), self.sim.req());
        self.sim.shards[shard.index()].request_matches(self.sim.now, req, TENANT, topic);
        let Completion::Matched { matches, .. } = self.complete(shard) else { panic!("{topic} is not matched") };
        all(&matches).len()
    }

    /// Delivers all that follows from a request on `shard`.
    fn complete(&mut self, shard: ShardId) -> Completion {
        let (mut busy, mut out) = (VecDeque::from([shard]), Out::default());
        while let Some(from) = busy.pop_front() {
            self.sim.shards[from.index()].drain(&mut out);
            for (to, message) in out.sends.drain(..) {
                self.questions[to.index()] +=
                    u64::from(matches!(message, Message::Dist(DistMessage::MatchTopic { .. })));
                self.sim.shards[to.index()].receive(self.sim.now, from, message);
                busy.push_back(to);
            }
        }
        out.completions.pop().expect("the request is answered")
    }
}

#[test]
fn after_everybody_has_left_no_route_and_no_interest_is_left_behind() {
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

/// Two members race for one place in a group that every section has: at most one gets it, and all sections agree.
#[test]
fn a_group_is_never_larger_than_allowed_and_sections_agree_on_it() {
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
        assert!(results.len() == 2 && admitted <= 1, "seed {seed}: {results:?}");
        for shard in 0..4 {
            let req = sim.req();
            sim.call(ShardId(shard), |services, now, tenant| {
                services.request_matches(now, req, tenant.idx, &format!("{shard}/x"));
            });
            sim.run_until_idle();
            let completed = sim.take_completed();
            let [(_, Completion::Matched { matches, .. })] = &completed[..] else { panic!("{completed:?}") };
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
