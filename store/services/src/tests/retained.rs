//! Retained messages from several shards at once.

use super::*;
use bifro_core::ports::PortError;
use bifro_mqtt::topic::filter_matches;

fn set(sim: &mut Sim, shard: ShardId, topic: &str, payload: &str) {
    let req = sim.req();
    let (message, publisher) = (message(topic, payload, QoS::AtLeastOnce), client("p"));
    sim.call(shard, |services, now, tenant| {
        services.ask_retain(now, req, tenant, RetainRequest::set(&publisher, &message))
    });
}

/// What a filter finds, asked on `shard`, as `topic=payload`.
fn find(sim: &mut Sim, shard: ShardId, filter: &str) -> Vec<String> {
    sim.run_until_idle();
    sim.take_completed();
    let req = sim.req();
    sim.call(shard, |services, now, tenant| services.ask_retain(now, req, tenant, RetainRequest::find(filter)));
    sim.run_until_idle();
    let completed = sim.take_completed();
    let found = completed.into_iter().find_map(|(_, completion)| match completion {
        Completion::Retain(answered, RetainAnswer::Found { messages, .. }) if answered == req => Some(messages),
        _ => None,
    });
    let line = |m: &Published| format!("{}={}", m.topic(), text(m));
    found.expect("answered").iter().map(|retained| line(&retained.message)).collect()
}

/// A node with as many ranges as one with storage has.
fn with_many_ranges(shards: u16) -> Sim {
    let mut sim = Sim::divided(1, (shards, 256), TenantSettings::default(), &QuotaLimits::default());
    (0..shards).for_each(|shard| sim.call(ShardId(shard), |_, _, _| {}));
    sim
}

/// The messages between shards that a search causes.
fn cost(sim: &mut Sim, filter: &str, matches: usize) -> usize {
    sim.run_until_idle();
    sim.trace.clear();
    assert_eq!(find(sim, ShardId(0), filter).len(), matches, "{filter}");
    sim.trace.iter().filter(|line| line.contains('→')).count()
}

#[test]
fn a_search_asks_only_shards_that_can_have_a_match() {
    const DEVICES: usize = 300;
    let mut sim = with_many_ranges(16);
    (0..DEVICES).for_each(|n| set(&mut sim, ShardId(1), &format!("dev/{n}/status"), "on"));
    for (filter, matches) in [("dev/ID/cmd/#", 0), ("dev/ID/config", 0), ("all/ID/#", 0), ("dev/ID/+", 1)] {
        let sent: usize = (0..DEVICES).map(|n| cost(&mut sim, &filter.replace("ID", &n.to_string()), matches)).sum();
        assert!(sent < (2 * matches + 1) * DEVICES, "{filter}: {sent}");
    }
    assert_eq!(cost(&mut sim, "dev/+/status", DEVICES), 2 * 15, "one answer for all ranges of a shard");
    (0..DEVICES).for_each(|n| set(&mut sim, ShardId(1), &format!("dev/{n}/status"), ""));
    assert_eq!(cost(&mut sim, "#", 0), 0);
}

#[test]
fn searches_for_few_topics_do_not_use_up_a_turn_beside_many_topics() {
    let mut sim = with_many_ranges(1);
    (0..300).for_each(|n| set(&mut sim, ShardId(0), &format!("dev/{n}/status"), "on"));
    // The time stands still, so they share one budget.
    (0..300).for_each(|n| assert_eq!(find(&mut sim, ShardId(0), &format!("dev/{n}/#")).len(), 1));
}

#[test]
fn the_index_hides_no_match_with_empty_levels_parents_or_deep_topics() {
    let mut sim = with_many_ranges(4);
    let mut model = BTreeMap::new();
    let name = |sim: &mut Sim, levels: &[&str]| {
        let levels: Vec<_> = (0..=sim.pick(3)).map(|_| levels[sim.pick(levels.len())]).collect();
        ["", "1/2/3/4/5/6/7/"][sim.pick(2)].to_owned() + &levels.join("/")
    };
    for _ in 0..600 {
        let (topic, payload) = (name(&mut sim, &["a", "$b", ""]), ["", "x"][sim.pick(2)]);
        let filter = name(&mut sim, &["a", "$b", "", "+"]) + ["", "/#"][sim.pick(2)];
        if topic.is_empty() || filter.is_empty() {
            continue;
        }
        set(&mut sim, ShardId(1), &topic, payload);
        model.insert(topic, payload);
        let matching = model.iter().filter(|(topic, payload)| !payload.is_empty() && filter_matches(&filter, topic));
        let expected = Vec::from_iter(matching.map(|(topic, _)| format!("{topic}=x")));
        assert_eq!(find(&mut sim, ShardId(0), &filter), expected, "{filter}");
        sim.advance(1);
    }
}

/// Models a client that subscribes to thousands of filters at once.
#[test]
fn searches_beyond_what_a_turn_has_time_for_are_answered_later() {
    let mut sim = Sim::new(1, 2);
    set(&mut sim, ShardId(0), "a/b", "x");
    sim.run_until_idle();
    sim.take_completed();
    for _ in 0..5_000 {
        let req = sim.req();
        sim.call(ShardId(0), |services, now, tenant| services.ask_retain(now, req, tenant, RetainRequest::find("a/+")));
    }
    sim.run_until_idle();
    assert!(sim.completed.len() < 5_000, "some wait for the next turns");
    sim.advance(0);
    let found = |(_, completion): &(ShardId, Completion)| matches!(completion, Completion::Retain(_, RetainAnswer::Found { messages, .. }) if messages.len() == 1);
    assert_eq!(sim.take_completed().iter().filter(|completed| found(completed)).count(), 5_000);
}

/// [MQTT-3.3.1-5] [MQTT5-3.3.1-5] [MQTT5-3.3.1-6]
#[test]
fn concurrent_sets_and_clears_leave_one_last_writer_per_topic_and_never_mix_topics() {
    const TOPICS: [&str; 3] = ["x/1", "x/2", "y"];
    for seed in 0..60 {
        let mut sim = Sim::new(seed, 4);
        let mut last: BTreeMap<(&str, ShardId), String> = BTreeMap::new();
        for write in 0..150 {
            let (shard, topic) = (sim.any_shard(), TOPICS[sim.pick(TOPICS.len())]);
            let payload = if sim.pick(3) == 0 { String::new() } else { format!("{topic} by {write}") };
            set(&mut sim, shard, topic, &payload);
            last.insert((topic, shard), payload);
            for _ in 0..sim.pick(4) {
                sim.step();
            }
        }
        let everything = find(&mut sim, ShardId(0), "#");
        for shard in 1..4 {
            assert_eq!(find(&mut sim, ShardId(shard), "#"), everything, "seed {seed}");
        }
        for topic in TOPICS {
            let retained = find(&mut sim, ShardId(1), topic);
            let payload = match &retained[..] {
                [] => "",
                [one] => one.strip_prefix(topic).and_then(|rest| rest.strip_prefix('=')).expect("its own topic"),
                more => panic!("seed {seed}: {more:?}"),
            };
            assert!(payload.is_empty() || payload.starts_with(topic), "seed {seed}: {payload} under {topic}");
            let candidates: Vec<_> = (0..4).filter_map(|shard| last.get(&(topic, ShardId(shard)))).collect();
            assert!(
                candidates.is_empty() || candidates.iter().any(|&c| c == payload),
                "seed {seed}: a last write wins"
            );
        }
        for topic in TOPICS {
            set(&mut sim, ShardId(2), topic, "");
        }
        sim.run_until_idle();
        sim.assert_nothing_used();
        assert_eq!(sim.gauge(|m| m.retained_messages.read() + m.retained_bytes.read()), 0);
    }
}

#[test]
fn a_write_that_was_answered_is_followed_by_the_next() {
    let mut sim = Sim::new(5, 4);
    for (shard, payload) in [(0, "one"), (3, "two"), (1, ""), (2, "three")] {
        set(&mut sim, ShardId(shard), "t", payload);
        sim.run_until_idle();
        let expected: Vec<String> = if payload.is_empty() { vec![] } else { vec![format!("t={payload}")] };
        assert_eq!(find(&mut sim, ShardId(0), "t"), expected);
        assert_eq!(find(&mut sim, ShardId(2), "+"), expected);
    }
}

#[test]
fn a_search_over_all_shards_is_ordered_by_topic_and_cut_to_the_limits() {
    let settings = TenantSettings { retained_matches_max: 5, ..TenantSettings::default() };
    let mut sim = Sim::with(6, 4, settings, &QuotaLimits::default());
    for index in 0..30 {
        let shard = sim.any_shard();
        set(&mut sim, shard, &format!("t/{index:02}"), "x");
    }
    assert_eq!(find(&mut sim, ShardId(3), "t/+"), ["t/00=x", "t/01=x", "t/02=x", "t/03=x", "t/04=x"]);
    assert_eq!(sim.gauge(|m| m.retained_messages.read()), 30);
}

#[test]
fn a_few_large_messages_of_many_ranges_come_in_pages() {
    let (mut sim, payload) = (with_many_ranges(4), "x".repeat(100_000));
    (0..40).for_each(|n| set(&mut sim, ShardId(0), &format!("t/{n}"), &payload));
    sim.run_until_idle();
    sim.take_completed();
    let req = sim.req();
    sim.call(ShardId(1), |services, now, tenant| services.ask_retain(now, req, tenant, RetainRequest::find("t/#")));
    // Each range that has no match costs a turn.
    (0..256).for_each(|_| sim.advance(0));
    let [(_, Completion::Retain(_, RetainAnswer::Found { messages, rest }))] = &sim.take_completed()[..] else {
        panic!("one page")
    };
    assert!((1..10).contains(&messages.len()) && rest.is_some(), "{} messages", messages.len());
}

#[test]
fn quotas_hold_over_all_shards() {
    let limits = QuotaLimits { total_retain_topics: 10, ..QuotaLimits::default() };
    let mut sim = Sim::with(7, 4, TenantSettings::default(), &limits);
    for index in 0..30 {
        set(&mut sim, ShardId(index % 4), &format!("t/{index}"), "x");
    }
    sim.run_until_idle();
    let refused = |(_, completion): &&(ShardId, Completion)| {
        matches!(completion, Completion::Retain(_, RetainAnswer::Set(Err(PortError::QuotaExceeded))))
    };
    assert_eq!(sim.take_completed().iter().filter(refused).count(), 20);
    assert_eq!(find(&mut sim, ShardId(0), "#").len(), 10);
}
