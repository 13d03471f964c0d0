//! The stored table: exact record changes, and recovery to an equal table at any point.

use super::*;
use crate::changes::{Change, Changes};
use crate::record::RecordError;
use alloc::collections::BTreeMap;
use bifro_core::ids::PublisherKey;
use bifro_core::message::{MessageView, QoS};
use bifro_core::settings::{QuotaLimits, TenantSettings};
use bifro_core::time::Calendar;
use proptest::prelude::*;

type Records = BTreeMap<Vec<u8>, Vec<u8>>;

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
        for record in self.records.values() {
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
        let bytes = self.table.changes().map(Changes::take).unwrap_or_default();
        let mut changed = 0;
        for change in Changes::read(&bytes) {
            match change.expect("just written") {
                Change::Put { key, value, .. } => drop(self.records.insert(key.to_vec(), value.to_vec())),
                Change::Delete { key } => assert!(self.records.remove(key).is_some(), "only what was there is deleted"),
            }
            changed += 1;
        }
        changed
    }

    fn set(&mut self, now: u64, topic: &str, payload: &[u8], expiry_at: Option<u64>) -> usize {
        let view = MessageView {
            topic,
            properties: &[],
            payload,
            sender: &[],
            qos: QoS::AtLeastOnce,
            retain: true,
            expiry_at: expiry_at.map(at),
            publisher: PublisherKey(1),
        };
        self.table.set(at(now), &self.tenant, &tests::publisher(), &view.to_message()).expect("no quota");
        self.write()
    }

    fn expire(&mut self, now: u64) -> usize {
        self.table.handle_timeout(at(now), &mut Vec::new());
        self.write()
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
fn a_message_that_a_wrong_clock_takes_for_expired_is_kept_while_others_may_correct_that() {
    let mut driven = Driven::new();
    driven.set(1, "a", b"x", Some(3600));
    for is_corrected in [true, false] {
        let mut next = driven.recovered();
        next.table.doubt_clock(at(7260));
        assert_eq!((next.expire(7200), next.table.next_timeout()), (0, Some(at(7260))));
        if is_corrected {
            next.table.set_calendar(Calendar::ahead_by(-7_200_000_000));
        }
        assert_eq!((next.expire(7260), next.table.messages()), if is_corrected { (0, 1) } else { (1, 0) });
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
    let mut driven = Driven { table: RetainTable::new(), ..Driven::new() };
    assert_eq!((driven.set(1, "a", b"x", None), driven.set(2, "a", b"", None)), (0, 0));
}

fn steps() -> impl Strategy<Value = Vec<(u8, u8, Option<u64>)>> {
    prop::collection::vec((0_u8..6, 0_u8..4, prop::option::of(1_u64..40)), 1..40)
}

proptest! {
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
                    _ => driven.set(now, &alloc::format!("a/{topic}"), &alloc::vec![7; payload.into()], expiry),
                };
            }
            prop_assert_eq!(whole.held(), other.held());
            prop_assert_eq!(&whole.records, &other.records);
        }
    }
}
