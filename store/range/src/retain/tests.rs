//! Exact answers of the retain machine.

use super::*;
use crate::limits::RETAINED_FIND_STEPS_MAX;
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec;
use bifro_core::client::{ClientInfo, Transport, Version};
use bifro_core::ids::{NodeIdx, PublisherKey, ReqId, ShardId};
use bifro_core::message::{MessageView, QoS};
use bifro_core::settings::{QuotaLimits, TenantSettings};

const TO: ReplyTo = ReplyTo { node: NodeIdx::HERE, shard: ShardId(0), announcement: 0, req: ReqId(1) };

fn at(secs: u64) -> Instant {
    Instant::from_micros(secs * 1_000_000)
}

fn message(topic: &str, payload: &str, expiry_at: Option<Instant>) -> Arc<Message> {
    let (payload, publisher) = (payload.as_bytes(), PublisherKey(1));
    MessageView { retain: true, expiry_at, ..MessageView::new(topic, payload, QoS::AtLeastOnce, publisher) }
        .to_message()
}

pub(super) fn publisher() -> Client {
    Arc::new(ClientInfo {
        tenant: "t".into(),
        user: "ann".into(),
        client_id: "c".into(),
        version: Version::V5,
        transport: Transport::Tcp,
        peer: None,
        rules: [].into(),
        expires_at: None,
        credentials: Default::default(),
    })
}

struct Driven {
    table: RetainTable,
    tenant: TenantCtx,
    now: Instant,
}

impl Driven {
    fn new() -> Self {
        Self::with(TenantSettings::default(), &QuotaLimits::default())
    }

    fn with(settings: TenantSettings, limits: &QuotaLimits) -> Self {
        let quota = Arc::new(Quota::new(limits));
        let tenant = TenantCtx { idx: TenantIdx(0), name: "t".into(), settings, quota };
        Self { table: RetainTable::default(), tenant, now: at(0) }
    }

    fn set_message(&mut self, message: &Arc<Message>) -> Result<(), PortError> {
        let result = self.table.set(self.now, &self.tenant, &publisher(), message);
        self.table.validate();
        assert_eq!(self.used(Resource::TotalRetainTopics), self.table.messages());
        assert_eq!(self.used(Resource::TotalRetainMessageSpaceBytes), self.table.bytes());
        result
    }

    fn set(&mut self, topic: &str, payload: &str) -> Result<(), PortError> {
        self.set_message(&message(topic, payload, None))
    }

    fn used(&self, resource: Resource) -> u64 {
        self.tenant.quota.used(resource)
    }

    fn find(&mut self, filter: &str) -> Vec<String> {
        let mut effects = vec![];
        self.table.find(self.now, TO, self.search(filter), &mut effects);
        found(effects)
    }

    fn search(&self, filter: &str) -> Find {
        let limits = FindLimits::of(&self.tenant.settings);
        Find {
            tenant: TenantIdx(0),
            filter: filter.into(),
            from: "".into(),
            limits,
            most: usize::MAX,
            is_all_or_none: false,
        }
    }

    fn timeout(&mut self, secs: u64) -> Vec<String> {
        self.now = at(secs);
        let mut effects = vec![];
        self.table.handle_timeout(self.now, &mut effects);
        self.table.validate();
        found(effects)
    }
}

fn found(effects: Vec<RetainEffect>) -> Vec<String> {
    let messages = effects.into_iter().flat_map(|effect| match effect {
        RetainEffect::Found { messages, .. } => messages,
        _ => vec![],
    });
    let text = |m: &Message| format!("{}={}", m.topic(), String::from_utf8_lossy(m.payload()));
    messages.map(|retained| text(&retained.message)).collect()
}

/// [MQTT-3.3.1-5] [MQTT5-3.3.1-5]
#[test]
fn the_last_message_of_a_topic_is_retained_with_its_publisher() {
    let mut retain = Driven::new();
    retain.set("a/b", "one").unwrap();
    retain.set("a/b", "two, longer").unwrap();
    retain.set("a/c", "three").unwrap();
    assert_eq!(retain.find("a/b"), ["a/b=two, longer"]);
    assert_eq!(retain.find("#"), ["a/b=two, longer", "a/c=three"]);
    assert_eq!(retain.find("a/d"), [""; 0]);
    let mut effects = vec![];
    retain.table.find(at(0), TO, retain.search("a/c"), &mut effects);
    let RetainEffect::Found { to, messages, .. } = &effects[0] else { panic!("an answer") };
    assert_eq!((*to, &*messages[0].publisher.user), (TO, "ann"));
}

/// [MQTT-3.3.1-10] [MQTT-3.3.1-11] [MQTT5-3.3.1-6] [MQTT5-3.3.1-7]
#[test]
fn an_empty_payload_clears_the_topic_and_is_not_retained() {
    let mut retain = Driven::new();
    retain.set("a", "x").unwrap();
    retain.set("a", "").unwrap();
    retain.set("never", "").unwrap();
    assert_eq!(retain.find("#"), [""; 0]);
    assert_eq!((retain.table.messages(), retain.table.bytes()), (0, 0));
}

/// [MQTT-4.7.2-1] [MQTT5-4.7.2-1]
#[test]
fn a_leading_wildcard_does_not_find_dollar_topics() {
    let mut retain = Driven::new();
    retain.set("$SYS/x", "1").unwrap();
    assert_eq!(retain.find("#"), [""; 0]);
    assert_eq!(retain.find("$SYS/#"), ["$SYS/x=1"]);
}

/// [MQTT5-3.3.2-5]
#[test]
fn expired_messages_are_not_found_and_the_timer_removes_them() {
    let mut retain = Driven::new();
    retain.set_message(&message("a", "x", Some(Instant::from_micros(1_500_000)))).unwrap();
    retain.set("b", "stays").unwrap();
    assert_eq!(retain.find("a"), ["a=x"]);
    retain.now = Instant::from_micros(1_500_000);
    assert_eq!(retain.find("#"), ["b=stays"]);
    assert_eq!(retain.table.next_timeout(), Some(at(2)), "whole seconds only");
    retain.timeout(2);
    assert_eq!((retain.table.messages(), retain.table.next_timeout()), (1, None));
    assert_eq!(retain.used(Resource::TotalRetainTopics), 1);
}

#[test]
fn replacing_a_message_replaces_its_expiry() {
    let mut retain = Driven::new();
    retain.set_message(&message("a", "x", Some(at(5)))).unwrap();
    retain.set("a", "for ever").unwrap();
    assert_eq!(retain.table.next_timeout(), None);
    assert_eq!(retain.timeout(9), [""; 0]);
    assert_eq!(retain.find("a"), ["a=for ever"]);
    retain.set_message(&message("a", "expired on arrival", Some(at(9)))).unwrap();
    assert_eq!(retain.find("a"), [""; 0], "it has replaced the other, and is gone itself");
}

#[test]
fn topics_and_space_beyond_the_quota_are_refused_and_change_nothing() {
    let bytes = retained_bytes(&message("a", "12345678", None));
    let limits =
        QuotaLimits { total_retain_topics: 2, total_retain_message_space_bytes: 2 * bytes, ..QuotaLimits::default() };
    let mut retain = Driven::with(TenantSettings::default(), &limits);
    retain.set("a", "12345678").unwrap();
    assert_eq!(retain.set("b", "123456789"), Err(PortError::QuotaExceeded), "a byte too many");
    retain.set("b", "12345678").unwrap();
    assert_eq!(retain.set("c", ""), Ok(()), "clearing takes nothing");
    assert_eq!(retain.set("c", "1"), Err(PortError::QuotaExceeded), "a topic too many");
    assert_eq!(retain.set("a", "123456789"), Err(PortError::QuotaExceeded));
    assert_eq!(retain.find("a"), ["a=12345678"], "the old one stays");
    retain.set("b", "1").unwrap();
    retain.set("a", "123456789").unwrap();
    for topic in ["a", "b"] {
        retain.set(topic, "").unwrap();
    }
    assert_eq!(retain.used(Resource::TotalRetainMessageSpaceBytes), 0);
}

#[test]
fn an_answer_stays_within_the_tenants_limits() {
    let by_count = TenantSettings { retained_matches_max: 2, ..TenantSettings::default() };
    let bytes = message("a", "x", None).footprint_bytes() as u64;
    let by_bytes = TenantSettings { retained_match_bytes_max: 2 * bytes, ..TenantSettings::default() };
    for settings in [by_count, by_bytes] {
        let mut retain = Driven::with(settings, &QuotaLimits::default());
        for topic in ["c", "a", "b"] {
            retain.set(topic, "x").unwrap();
        }
        assert_eq!(retain.find("#"), ["a=x", "b=x"]);
    }
}

#[test]
fn what_is_found_comes_in_parts_and_nothing_is_left_out_between_them() {
    let mut retain = Driven::new();
    for index in 0..10 {
        retain.set(&format!("t/{index}"), "x").unwrap();
    }
    let (mut from, mut parts): (alloc::boxed::Box<str>, _) = ("".into(), vec![]);
    loop {
        retain.table.find_later(TO, Find { from, most: 4, ..retain.search("t/#") });
        let mut effects = vec![];
        retain.table.handle_timeout(at(0), &mut effects);
        let Some(RetainEffect::Found { messages, reached, .. }) = effects.pop() else { panic!("an answer") };
        parts.push(messages.iter().map(|found| found.message.topic().to_string()).collect::<Vec<_>>().join(" "));
        let Reached::Topic(next) = reached else { break };
        from = next;
    }
    assert_eq!(parts, ["t/0 t/1 t/2 t/3", "t/4 t/5 t/6 t/7", "t/8 t/9"]);
    let mut effects = vec![];
    let limits = FindLimits::new((3, u64::MAX));
    retain.table.find(at(0), TO, Find { limits, ..retain.search("t/#") }, &mut effects);
    let Some(RetainEffect::Found { messages, reached: Reached::Limits, .. }) = effects.pop() else { panic!("a limit") };
    assert_eq!(messages.len(), 3);
}

#[test]
fn a_long_search_goes_on_in_the_timer_and_finds_everything_once() {
    let mut retain = Driven::new();
    let all = 2 * RETAINED_FIND_STEPS_MAX + 10;
    for index in 0..all {
        let message = message(&format!("t/{index}"), "x", None);
        retain.table.set(at(0), &retain.tenant, &publisher(), &message).unwrap();
    }
    assert_eq!(retain.find("t/+"), [""; 0]);
    let mut messages = vec![];
    let mut calls = 0;
    while retain.table.next_timeout() == Some(at(0)) {
        messages.extend(retain.timeout(0));
        calls += 1;
    }
    assert_eq!((messages.len(), calls), (all, 2));
    messages.dedup();
    assert_eq!(messages.len(), all);
    assert_eq!(retain.find("t/5"), ["t/5=x".to_string()]);
}

/// `dev/N/state` for many devices, and `dev/N/alarm` for three.
fn with_rare_alarms(devices: usize) -> Driven {
    let mut retain = Driven::new();
    let topics = (0..devices).map(|n| format!("dev/{n}/state")).chain([1, 5, 9].map(|n| format!("dev/{n}/alarm")));
    for topic in topics {
        retain.table.set(retain.now, &retain.tenant, &publisher(), &message(&topic, "x", None)).unwrap();
    }
    retain
}

/// The number of matches, and the timer calls until the table had nothing more to do.
fn search_to_the_end(retain: &mut Driven, filter: &str) -> (usize, usize) {
    let (mut matches, mut calls) = (retain.find(filter).len(), 0);
    while retain.table.next_timeout().is_some() {
        (matches, calls) = (matches + retain.timeout(0).len(), calls + 1);
    }
    (matches, calls)
}

#[test]
fn only_the_first_search_by_a_level_visits_the_topics_that_do_not_match() {
    let mut retain = with_rare_alarms(3 * RETAINED_FIND_STEPS_MAX);
    let bytes = retain.table.resident_bytes();
    assert!(matches!(search_to_the_end(&mut retain, "dev/+/alarm"), (3, 3..)));
    assert!(retain.table.resident_bytes() > bytes, "the index counts");
    retain.set("dev/77/alarm", "x").unwrap();
    retain.set("dev/78/alarm/low", "x").unwrap();
    retain.set("dev/5/alarm", "").unwrap();
    for (filter, matches) in [("dev/+/alarm", 3), ("+/+/alarm/#", 4), ("dev/+/other", 0), ("other/+/alarm", 0)] {
        assert_eq!(search_to_the_end(&mut retain, filter), (matches, 0), "{filter}");
    }
    assert_eq!(search_to_the_end(&mut retain, "dev/+/state").0, 3 * RETAINED_FIND_STEPS_MAX);
}

#[test]
fn an_index_takes_the_changes_that_come_while_it_is_built_and_goes_with_the_last_topic() {
    let mut retain = with_rare_alarms(RETAINED_FIND_STEPS_MAX / 2);
    assert_eq!(retain.find("dev/+/alarm").len(), 3);
    retain.timeout(0);
    for (topic, payload) in [("dev/0/alarm", "x"), ("dev/1/alarm", ""), ("dev/9/alarm", ""), ("dev/99/alarm", "x")] {
        retain.set(topic, payload).unwrap();
    }
    assert_eq!([(); 2].map(|()| search_to_the_end(&mut retain, "dev/+/alarm").0), [3, 3]);
    for topic in Vec::from_iter(retain.table.topics().map(|(_, topic)| String::from(topic))) {
        retain.table.set(retain.now, &retain.tenant, &publisher(), &message(&topic, "", None)).unwrap();
    }
    assert_eq!(retain.table.resident_bytes(), 0);
}

#[test]
fn searches_by_more_levels_than_get_an_index_are_still_complete() {
    let mut retain = Driven::new();
    (0..100).for_each(|n| retain.set(&format!("{n}/").repeat(8), "x").unwrap());
    let mut indexes = 0;
    for level in 1..8 {
        let bytes = retain.table.resident_bytes();
        assert_eq!(search_to_the_end(&mut retain, &format!("{}77/#", "+/".repeat(level))).0, 1);
        indexes += usize::from(retain.table.resident_bytes() > bytes);
    }
    assert_eq!(indexes, crate::limits::RETAINED_LEVELS_INDEXED_MAX);
}
