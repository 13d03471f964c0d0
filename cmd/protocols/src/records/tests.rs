//! Tables agree whatever the order of writes, and a node that is behind waits.

use super::*;
use crate::{Members, Process};
use bifro_api_types::{Problem, Timestamp, Unanswered};
use bifro_core::ids::{NodeId, keyed_hash};
use bifro_core::time::Instant;
use core::time::Duration;
use proptest::prelude::*;
use std::string::ToString;
use std::vec::Vec;
use std::{format, vec};

const NOW: Timestamp = Timestamp(1_900_000_000_000);

fn read(json: &str) -> Record {
    serde_json::from_str(json).expect("a record")
}

fn takes(table: &mut Table, record: &Record, now: Timestamp) -> bool {
    table.merge(vec![record.clone()], now).iter().any(|change| change.after.is_some())
}

fn write(table: &mut Table, key: Key<'_>, value: Option<u8>) -> Record {
    let record = table.stamp(key, &value, NOW);
    assert!(takes(table, &record, NOW));
    record
}

/// Returns the number of records that were sent.
fn fetch(table: &mut Table, other: &Table) -> usize {
    let (mut from, mut sent) = (other.answer(&Question::Digest(table.digest())).next, 0);
    while let Some(key) = from {
        let Differences { entries, next } = other.answer(&table.question(key.clone()));
        assert!(next.as_ref().is_none_or(|next| *next > key), "it makes progress");
        (from, sent) = (next, sent + entries.len());
        table.merge(entries, NOW);
    }
    sent
}

#[test]
fn both_spellings_are_written_as_they_are_read() {
    for json in [
        r#"["user/t/a",5,{"r":["r"],"h":"x"}]"#,
        r#"{"key":"a","version":[5,7],"value":{"n":1},"forget_at":null}"#,
        r#"{"key":"b","version":[6,7],"value":null,"forget_at":"1970-01-01T00:00:09.000Z","owner":"t"}"#,
    ] {
        assert_eq!(serde_json::to_string(&read(json)).expect("JSON"), json);
    }
}

#[test]
fn an_account_has_the_digest_that_release_0_5_gives_it() {
    let bytes = b"\x05\0\0\0\0\0\0\0\x08\0user/t/a{\"h\":\"x\"}";
    assert_eq!(read(r#"["user/t/a",5,{"h":"x"}]"#).digest(), keyed_hash(0, &[bytes]));
}

#[test]
fn nodes_agree_whatever_the_order_of_writes_and_a_deletion_stays() {
    let writes = [
        r#"{"key":"a","version":[5,1],"value":3,"forget_at":null}"#,
        r#"{"key":"a","version":[5,2],"value":1,"forget_at":null}"#,
        r#"{"key":"a","version":[5,2],"value":2,"forget_at":null}"#,
        r#"{"key":"b","version":[3,1],"value":3,"forget_at":null}"#,
        r#"{"key":"b","version":[4,1],"value":null,"forget_at":"1970-01-01T00:00:09.000Z"}"#,
    ]
    .map(read);
    let (mut one, mut other, now) = (Table::default(), Table::default(), Timestamp(50));
    writes.iter().for_each(|write| assert!(takes(&mut one, write, now)));
    let taken = Vec::from_iter(writes.iter().rev().map(|write| takes(&mut other, write, now)));
    assert_eq!(taken, [true, false, true, false, false]);
    assert_eq!(one.digest(), other.digest());
    assert_eq!((one.get("a").and_then(Record::value), one.deleted_at("b")), (Some(2), Some(4)));
    assert!(!takes(&mut one, &writes[4], Timestamp(9_000)), "a slower node does not bring it back");
    assert_eq!(one.digest(), writes[2].digest());
}

proptest! {
    #[test]
    fn two_nodes_agree_after_each_has_fetched_from_the_other(
        writes in prop::collection::vec((0..3_u8, 0..2_u8, 0..40_u8, 0..30_u8), 0..300),
    ) {
        let mut tables = [Table::default(), Table::default()];
        for (writer, tenant, name, what) in writes {
            let (tenant, name) = (&*tenant.to_string(), &*name.to_string());
            let key = if what == 0 { Key::Gone(tenant) } else { Key::User { tenant, name } };
            let record = write(&mut tables[usize::from(writer % 2)], key, (!(1..8).contains(&what)).then_some(what));
            if writer == 2 {
                tables[1].merge(vec![record], NOW);
            }
        }
        let [mut one, mut other] = tables;
        fetch(&mut one, &other);
        fetch(&mut other, &one);
        let contents = |table: &Table| serde_json::to_string(&Vec::from_iter(table.below("", ""))).expect("JSON");
        prop_assert_eq!((contents(&one), one.digest()), (contents(&other), other.digest()));
    }
}

#[test]
fn one_missed_write_costs_one_run() {
    let mut table = Table::default();
    (0..500).for_each(|n| _ = write(&mut table, Key::User { tenant: "t", name: &n.to_string() }, Some(1)));
    let mut behind = table.clone();
    write(&mut table, Key::User { tenant: "t", name: "250" }, None);
    assert_eq!((fetch(&mut behind, &table), behind.digest()), (4, table.digest()));
}

#[test]
fn a_deleted_tenant_loses_the_usage_that_a_fast_clock_has_dated() {
    let mut table = Table::default();
    for (day, tenant) in [(0, "t"), (9, "t"), (9, "u")] {
        write(&mut table, Key::Usage { day: day_of(NOW) + day, tenant, node: "n" }, Some(1));
    }
    write(&mut table, Key::Gone("t"), Some(1));
    let kept = format!("{}u/n", Key::of_day(day_of(NOW) + 9));
    assert_eq!(Vec::from_iter(table.below("", "").map(Record::key)), ["gone/t", &kept]);
}

#[test]
fn an_account_needs_two_disks_unless_the_cluster_has_fewer() {
    // Each answer is a disk, a node without a disk, or a failure.
    let succeeds = |shelf, own: char, others: &str, absent: usize| {
        let answer = |kind| if kind == 'f' { Err(Problem::storage("full")) } else { Ok(kind == 'd') };
        let is_alone = others.is_empty() && absent == 0;
        let mut copies = Copies::new(shelf, vec![Unanswered::of(NodeId(9), "dead"); absent], is_alone);
        others.chars().for_each(|kind| copies.handle_answer(NodeId(2), answer(kind)));
        copies.check().is_ok() && copies.conclude(NodeId(1), answer(own)).is_ok()
    };
    for (own, others, absent, of_directory, of_accounts) in [
        ('d', "", 0, true, true),
        ('d', "d", 1, true, true),
        ('d', "v", 0, true, true),
        ('f', "dd", 0, true, true),
        ('d', "", 2, true, false),
        ('d', "f", 0, true, false),
        ('v', "d", 1, true, false),
        ('f', "d", 0, true, false),
        ('f', "v", 0, false, false),
    ] {
        let found = [Shelf::Directory, Shelf::Accounts].map(|shelf| succeeds(shelf, own, others, absent));
        assert_eq!(found, [of_directory, of_accounts], "{own} {others} {absent}");
    }
}

#[test]
fn after_a_pause_logins_wait_for_a_new_comparison_but_not_for_ever_for_a_silent_node() {
    let live = Vec::from_iter((1..=3).map(|n| Process { id: NodeId(n), nonce: n }));
    let (members, mut node) = (Members { me: live[0], live: live.clone(), absent: 0 }, CatchUp::default());
    let at = |seconds| Instant::default() + Duration::from_secs(seconds);
    let before = node.look(&members, &live[1..], 0, at(0)).fetches;
    let after = node.look(&members, &live[1..], 1, at(5)).fetches;
    before.into_iter().for_each(|fetch| node.handle_fetched(fetch, true, at(5)));
    assert_eq!(
        node.look(&members, &live[1..], 1, at(5)),
        Look { fetches: vec![], trusted_for: None, is_fetching: true }
    );

    node.handle_fetched(after[0], true, at(6));
    node.handle_fetched(after[1], false, at(7));
    let again = Look { fetches: vec![after[1]], trusted_for: None, is_fetching: false };
    assert_eq!(node.look(&members, &live[1..], 1, at(8)), again);
    assert!(node.look(&members, &live[1..], 1, at(9)).trusted_for > Some(Duration::ZERO));
}

#[test]
fn all_nodes_must_answer_unless_most_are_intact() {
    let enough = |(intact, damaged, silent)| {
        let mut sources = Sources::new(silent);
        (0..intact).for_each(|_| sources.count(Ok(())));
        (0..damaged).for_each(|_| sources.count(Err(Problem::storage("it is damaged"))));
        sources.are_enough()
    };
    assert_eq!([(1, 0, 0), (1, 1, 0), (3, 0, 1)].map(enough), [true; 3]);
    assert_eq!([(0, 0, 0), (0, 2, 0), (1, 0, 1), (2, 1, 1)].map(enough), [false; 4]);
}
