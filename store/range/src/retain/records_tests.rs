//! The stored table: exact record changes, and recovery to an equal table at any point.

use super::*;
use alloc::collections::BTreeMap;
use bifro_core::changes::{Change, Changes, RecordError};
use bifro_core::ids::PublisherKey;
use bifro_core::message::{MessageView, QoS};
use bifro_core::settings::{QuotaLimits, TenantSettings};
use bifro_core::time::Calendar;
use proptest::prelude::*;

type Records = BTreeMap<Vec<u8>, Vec<u8>>;

const SPLIT_BYTES: usize = 100;

fn at(secs: u64) -> Instant {
    Instant::from_micros(secs * 1_000_000)
}

fn tenant() -> Arc<TenantCtx> {
    let quota = Arc::new(Quota::new(&QuotaLimits::default()));
    Arc::new(TenantCtx { idx: TenantIdx(0), name: "t".into(), settings: TenantSettings::default(), quota })
}

/// A table, its tenant and its stored records.
struct Driven {
    table: RetainTable,
    tenant: Arc<TenantCtx>,
    records: Records,
}

impl Driven {
    fn new() -> Self {
        Self { table: RetainTable::durable(), tenant: tenant(), records: Records::new() }
    }

    /// The table after a restart.
    fn recovered(&self) -> Self {
        let mut driven = Self { records: self.records.clone(), ..Self::new() };
        if self.table.conversion.splits(usize::MAX) {
            driven.table.begin_splitting(SPLIT_BYTES);
        }
        for (_, record) in self.records.range(..loaded_keys().to.expect("bodies follow")) {
            driven.table.load(record, |_| driven.tenant.clone()).expect("written by the table");
        }
        driven.check();
        driven
    }

    fn check(&self) {
        self.table.validate();
        assert_eq!(self.tenant.quota.used(Resource::TotalRetainTopics), self.table.messages());
        assert_eq!(self.tenant.quota.used(Resource::TotalRetainMessageSpaceBytes), self.table.bytes());
    }

    /// Writes the changes and returns the number of records.
    fn write(&mut self) -> usize {
        self.check();
        let bytes = self.table.changes().map_or_default(Changes::take);
        let mut changed = 0;
        for change in Changes::read(&bytes) {
            match change.expect("just written") {
                Change::Put { key, value, .. } => drop(self.records.insert(key.to_vec(), value.to_vec())),
                Change::Delete { key } => {
                    let was_there = self.records.remove(key).is_some();
                    assert!(
                        was_there || key[0] != crate::record::FORMAT,
                        "only a body may be absent when it is deleted"
                    );
                }
            }
            changed += 1;
        }
        changed
    }

    fn set(&mut self, now: u64, topic: &str, payload: &[u8], expiry_at: Option<u64>) -> usize {
        let view = MessageView {
            retain: true,
            expiry_at: expiry_at.map(at),
            ..MessageView::new(topic, payload, QoS::AtLeastOnce, PublisherKey(1))
        };
        self.table.set(at(now), &self.tenant, &tests::publisher(), &view.to_message()).expect("no quota");
        self.write()
    }

    fn expire(&mut self, now: u64) -> usize {
        self.table.handle_timeout(at(now), &mut Vec::new());
        self.write()
    }

    fn page_out_all(&mut self, unapplied: u64) -> u64 {
        (0..20).for_each(|_| _ = self.table.page_out_next(unapplied));
        self.check();
        self.table.cached_bytes()
    }

    fn record_of(&self, topic: &str) -> Option<Vec<u8>> {
        self.records.get(&self.table.paged_out(TenantIdx(0), topic)?.0[0]).cloned()
    }

    fn page_in(&mut self, topic: &str) -> Option<RetainedMessage> {
        let (keys, _) = self.table.paged_out(TenantIdx(0), topic).unwrap_or_default();
        let records = keys.map(|key| self.records.get(&key).map(Vec::as_slice));
        let replica = self.table.page_in(TenantIdx(0), topic, records).expect("it is intact");
        self.write();
        replica.map(|replica| replica.retained)
    }

    /// One step of the conversion, with its reads.
    fn convert(&mut self) {
        let mut effects = Vec::new();
        self.table.convert(&mut effects);
        for effect in effects {
            let RetainEffect::Outdated { replica, .. } = effect else { panic!("{effect:?}") };
            self.page_in(replica.retained.message.topic());
        }
        self.write();
    }

    /// Everything held, by topic.
    fn held(&self) -> Vec<(alloc::string::String, Vec<u8>, Option<Instant>)> {
        let mut held: Vec<_> = (self.table.tenants.values().flat_map(|of| of.topics.entries_from("")))
            .map(|(message, entry)| (message.topic(), message.payload().to_vec(), entry.deadline))
            .map(|(topic, payload, deadline)| (alloc::string::String::from(topic), payload, deadline))
            .collect();
        held.sort();
        held
    }
}

#[test]
fn set_replace_clear_and_expire_change_exactly_their_record() {
    let mut driven = Driven::new();
    assert_eq!((driven.set(1, "a", b"x", None), driven.records.len()), (1, 1));
    assert_eq!((driven.set(2, "a", b"longer", None), driven.records.len()), (1, 1));
    assert_eq!((driven.set(3, "a", b"", None), driven.records.len()), (1, 0));
    assert_eq!(driven.set(4, "a", b"", None), 0, "nothing was there");
    assert_eq!(driven.set(5, "b", b"x", Some(9)), 1);
    assert_eq!((driven.expire(8), driven.expire(9), driven.records.len()), (0, 1, 0));
}

#[test]
fn what_is_set_after_the_clock_was_has_the_right_dates_at_rest() {
    let mut driven = Driven::new();
    driven.table.set_calendar(Calendar::ahead_by(50_000_000));
    driven.set(1, "a", b"x", Some(9));
    assert_eq!(driven.table.version(TenantIdx(0), "a").map(|version| version.at), Some(51_000_000));
    assert_eq!(driven.held()[0].2, Some(round_up(at(9))));
    assert_eq!(driven.recovered().held()[0].2, Some(round_up(at(59))));
}

#[test]
fn a_message_expires_when_it_should_whenever_the_clock_was_set() {
    const HOUR: u64 = 3600;
    let ahead = |hours: i64| Calendar::ahead_by(hours * 3_600_000_000);
    // This process stores the messages, and then the clock is set.
    let mut driven = Driven::new();
    (0..6).for_each(|n| _ = driven.set(10 * HOUR, &alloc::format!("{n}"), b"x", Some(12 * HOUR)));
    driven.table.set_calendar(ahead(5));
    for written in [4, 2] {
        assert_eq!(driven.table.next_timeout(), Some(Instant::default()), "there are records to write");
        assert_eq!(driven.expire(10 * HOUR), written, "some at a time");
    }
    assert_eq!(driven.table.next_timeout(), Some(at(12 * HOUR)));
    // An earlier process with a correct clock stored them, and this one starts five hours behind.
    let mut next = driven.recovered();
    assert_eq!(next.table.next_timeout(), Some(at(17 * HOUR)));
    next.table.set_calendar(ahead(5));
    assert_eq!(next.table.next_timeout(), Some(at(12 * HOUR)));
    assert_eq!(next.expire(12 * HOUR - 1), 0);
    assert_eq!(next.recovered().held(), driven.recovered().held(), "its date was right");
    assert_eq!((next.expire(12 * HOUR), next.table.messages()), (6, 0));
}

#[test]
fn a_message_that_a_wrong_clock_takes_for_expired_is_kept_for_its_lifetime() {
    const WEEK: u64 = crate::limits::RETAINED_DOUBTED_FOR_MAX.as_secs();
    const LOADED: u64 = 100 * WEEK;
    for (lifetime, kept_for, is_corrected) in [(3600, 3600, true), (3600, 3600, false), (2 * WEEK, WEEK, false)] {
        let mut driven = Driven::new();
        driven.set(1, "a", b"x", Some(lifetime));
        let mut next = driven.recovered();
        next.table.doubt_clock(at(LOADED));
        assert_eq!([LOADED, LOADED + kept_for - 60].map(|now| next.expire(now)), [0, 0]);
        if is_corrected {
            next.table.set_calendar(Calendar::ahead_by(-1_000_000 * (LOADED + kept_for) as i64));
        }
        let left = (next.expire(LOADED + kept_for + 60), next.table.messages());
        assert_eq!(left, if is_corrected { (0, 1) } else { (1, 0) });
    }
}

#[test]
fn topics_too_long_for_a_key_are_told_apart_all_the_same() {
    let mut driven = Driven::new();
    let long = "l/".repeat(20_000);
    driven.set(1, &alloc::format!("{long}a"), b"1", None);
    driven.set(1, &alloc::format!("{long}b"), b"2", None);
    assert_eq!(driven.recovered().held(), driven.held());
    assert!(driven.records.keys().all(|key| key.len() < 8_192), "a base takes keys below 64 KiB");
}

#[test]
fn what_is_no_record_changes_nothing() {
    let mut driven = Driven::new();
    driven.set(1, "a", b"x", None);
    let record = driven.records.values().next().expect("one").clone();
    let mut table = RetainTable::durable();
    let cut = table.load(&record[..record.len() - 1], |_| tenant());
    assert_eq!((cut, table.messages()), (Err(RecordError::Truncated), 0));
}

#[test]
fn a_table_that_is_not_durable_writes_nothing() {
    let mut driven = Driven { table: RetainTable::default(), ..Driven::new() };
    assert_eq!((driven.set(1, "a", b"x", None), driven.set(2, "a", b"", None)), (0, 0));
}

const LARGE: [u8; 4_000] = [7; 4_000];

#[test]
fn a_payload_is_paged_out_once_a_read_would_find_it_and_comes_back_with_its_publisher() {
    let mut driven = Driven::new();
    driven.set(1, "small", b"x", None);
    driven.set(1, "large", &LARGE, None);
    let bytes = driven.table.bytes();
    assert!(driven.page_out_all(1) > 4_000, "its batch is not applied");
    assert_eq!((driven.page_out_all(0), driven.table.resident_bytes()), (0, bytes - 4_000));
    assert!(driven.table.page_in(TenantIdx(0), "large", [None; 2]).is_err(), "a missing record is damage");
    let RetainedMessage { message, publisher } = driven.page_in("large").expect("it is retained");
    assert_eq!((message.payload(), &publisher.client_id), (&LARGE[..], &tests::publisher().client_id));
    let place_in_cache = size_of::<crate::key::TenantKey>() + "large".len();
    assert_eq!(driven.table.resident_bytes(), bytes + place_in_cache as u64);
}

/// The last value of a connection can be dated after the time when its node was last heard.
#[test]
fn a_late_will_replaces_only_the_value_of_its_own_client_wherever_that_is() {
    let will = MessageView::new("status", b"offline", QoS::AtLeastOnce, PublisherKey(1)).to_message();
    let stranger = named_client("t".into(), "another", "another");
    let mut stored = Driven::new();
    stored.table.begin_splitting(SPLIT_BYTES);
    stored.set(2, "status", &LARGE, None);
    let (only_head, mut paged_in, mut paged_out) = (stored.recovered(), stored.recovered(), stored);
    paged_in.page_in("status");
    paged_out.page_out_all(0);
    for mut driven in [only_head, paged_in, paged_out] {
        let mut set_will = |client| driven.table.set_late_will(at(3), at(1), &tenant(), &client, &will);
        assert_eq!([set_will(stranger.clone()), set_will(tests::publisher())], [Err(PortError::NotOwner), Ok(())]);
    }
}

#[test]
fn a_payload_in_use_outlasts_newer_ones() {
    let mut driven = Driven::new();
    for topic in ["a", "b", "c", "a"] {
        driven.set(1, topic, &LARGE, None);
    }
    (0..3).for_each(|_| assert!(driven.table.page_out_next(0)));
    assert_eq!(["a", "b", "c"].map(|topic| driven.record_of(topic).is_some()), [false, true, true]);
}

#[test]
fn a_read_that_was_overtaken_gives_the_newer_state() {
    for newer in [&b"newer"[..], b""] {
        let mut driven = Driven::new();
        driven.set(1, "a", &LARGE, None);
        driven.page_out_all(0);
        let record = driven.record_of("a");
        driven.set(2, "a", newer, None);
        let found = driven.table.page_in(TenantIdx(0), "a", [record.as_deref(), None]).expect("it is intact");
        assert_eq!(found.as_ref().map_or(&[][..], |it| it.retained.message.payload()), newer);
    }
}

#[test]
fn a_paged_out_message_keeps_its_lifetime_when_the_clock_is_set() {
    let (mut driven, mut effects) = (Driven::new(), Vec::new());
    driven.set(1, "a", &LARGE, Some(9));
    driven.page_out_all(0);
    driven.table.set_calendar(Calendar::ahead_by(50_000_000));
    driven.table.handle_timeout(at(2), &mut effects);
    assert!(matches!(effects[..], [RetainEffect::Outdated { .. }]));
    assert_eq!(driven.page_in("a").and_then(|it| it.message.expiry_at()), Some(at(9)));
    assert_eq!(driven.recovered().held()[0].2, Some(at(59)));
    driven.page_out_all(0);
    assert_eq!((driven.expire(9), driven.records.len()), (1, 0));
}

#[test]
fn a_start_reads_only_the_head_of_a_large_message_and_no_body_is_left_behind() {
    for (newer, records) in [(&LARGE[..SPLIT_BYTES], 2), (&LARGE[..SPLIT_BYTES - 1], 1), (b"", 0)] {
        let mut driven = Driven::new();
        driven.table.begin_splitting(SPLIT_BYTES);
        assert_eq!(driven.set(1, "a", &LARGE, Some(9)), 2);
        let mut next = driven.recovered();
        assert_eq!(
            (next.table.bytes(), next.held()),
            (driven.table.bytes(), [("a".into(), Vec::new(), Some(at(9)))].into())
        );
        let head = next.record_of("a");
        assert!(next.table.page_in(TenantIdx(0), "a", [head.as_deref(), None]).is_err(), "a missing body is damage");
        assert_eq!(next.recovered().page_in("a").expect("it is retained").message.payload(), LARGE);
        next.set(2, "a", newer, None);
        assert_eq!(next.records.len(), records);
    }
}

#[test]
fn a_conversion_goes_on_after_each_crash() {
    let mut driven = Driven::new();
    ["a", "b", "c", "d", "e"].into_iter().for_each(|topic| _ = driven.set(1, topic, &LARGE, None));
    driven.table.begin_splitting(SPLIT_BYTES);
    for records in [7, 9, 10] {
        assert!(!driven.table.is_converted());
        driven.page_out_all(0);
        driven.convert();
        driven = driven.recovered();
        assert_eq!(driven.records.len(), records);
    }
    assert!(driven.table.is_converted());
}

fn steps() -> impl Strategy<Value = Vec<(u8, u8, Option<u64>)>> {
    prop::collection::vec((0_u8..6, 0_u8..4, prop::option::of(1_u64..40)), 1..40)
}

proptest! {
    #[test]
    fn a_conversion_among_changes_ends_with_the_records_of_a_new_table(script in steps(), begin in 0_usize..40) {
        let (mut new, mut old) = (Driven::new(), Driven::new());
        new.table.begin_splitting(SPLIT_BYTES);
        for (now, &(topic, payload, expiry)) in (1..).zip(&script) {
            for driven in [&mut new, &mut old] {
                driven.expire(now);
                driven.set(now, &alloc::format!("a/{topic}"), &LARGE[..[0, 80, 100, 4_000][usize::from(payload)]], expiry);
            }
            match topic {
                _ if now == begin as u64 => old.table.begin_splitting(SPLIT_BYTES),
                0 => old = old.recovered(),
                1 => old.convert(),
                _ => _ = old.page_out_all(0),
            }
        }
        old.table.begin_splitting(SPLIT_BYTES);
        while !old.table.is_converted() {
            old.convert();
        }
        prop_assert_eq!(&old.records, &new.records);
    }

    #[test]
    fn a_table_recovered_at_any_moment_goes_on_like_the_one_that_was_not(script in steps(), crash in 0_usize..40) {
        let (mut whole, mut other) = (Driven::new(), Driven::new());
        for (now, (at, &(topic, payload, expiry))) in (1..).zip(script.iter().enumerate()) {
            if at == crash {
                other = other.recovered();
            }
            for driven in [&mut whole, &mut other] {
                match topic {
                    0 => driven.expire(now),
                    _ => driven.set(now, &alloc::format!("a/{topic}"), &LARGE[..usize::from(payload) * 40], expiry),
                };
            }
            other.page_out_all(0);
            if payload == 0 {
                (1..6).for_each(|topic| drop(other.page_in(&alloc::format!("a/{topic}"))));
                prop_assert_eq!(whole.held(), other.held());
            }
            prop_assert_eq!(whole.table.bytes(), other.table.bytes());
            prop_assert_eq!(&whole.records, &other.records);
        }
    }
}
