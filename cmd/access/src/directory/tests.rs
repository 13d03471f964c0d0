//! The indexes follow the records.

use super::keys::StoredKey;
use super::*;
use bifro_api_types::bans::{Ban, BanKind};
use bifro_api_types::keys::Role;
use bifro_process::Bans;

fn write(directory: &Directory, record: Record) {
    let mut records = vec![record];
    directory.stamp(&mut records, NodeId(1), Timestamp(0)).expect("there is room");
    assert_eq!(directory.merge(records, Timestamp(0)).len(), 1);
}

fn ban(kind: BanKind, value: &str, until: Option<u64>) -> Record {
    let (until, created_at, created_by) = (until.map(Timestamp), Timestamp(0), String::new());
    let ban =
        Ban { tenant: None, kind, value: value.to_owned(), until, reason: None, created_at, created_by, locked: false };
    Record::new([bans::RECORDS, value].concat(), &ban, None)
}

fn empty() -> Directory {
    Directory::open(None, Timestamp(0)).expect("there is no file")
}

#[test]
fn a_network_bans_its_addresses_in_any_spelling_and_no_others() {
    let directory = empty();
    for value in ["10.1.2.3/16", "::ffff:192.0.2.1", "fd00::/8"] {
        write(&directory, ban(BanKind::Address, value, None));
    }
    let index = directory.bans().expect("three bans");
    let is_banned = |address: &str| index.before_authentication("c", address.parse().ok()).is_some();
    assert!(["10.1.255.255", "::ffff:10.1.0.0", "192.0.2.1", "fd12::1"].into_iter().all(is_banned));
    assert!(!["10.2.0.0", "192.0.2.2", "fe00::1", "253.0.0.1", "a Unix socket"].into_iter().any(is_banned));
}

#[test]
fn a_ban_ends_when_it_is_removed_or_at_its_latest_time_and_returns_if_the_clock_does() {
    let directory = empty();
    let banned = || {
        let index = directory.bans().unwrap_or_default();
        ["a", "b", "c"].map(|id| index.before_authentication(id, None).is_some())
    };
    for (id, until) in [("a", Some(10)), ("b", Some(10)), ("b", Some(20)), ("c", None)] {
        write(&directory, ban(BanKind::ClientId, id, until));
    }
    assert_eq!((directory.end_bans(Timestamp(9)), banned()), (false, [true, true, true]));
    assert_eq!((directory.end_bans(Timestamp(10)), banned()), (true, [false, true, true]));
    write(&directory, Record::deletion([bans::RECORDS, "c"].concat(), Timestamp(0)));
    assert!(directory.end_bans(Timestamp(20)) && directory.bans().is_none());
    directory.review_bans(Timestamp(15));
    assert_eq!(banned(), [false, true, false]);
}

#[test]
fn a_revoked_key_frees_its_name_and_is_not_forgotten() {
    let directory = empty();
    let key = |tenant: Option<&str>| StoredKey {
        name: "ops".to_owned(),
        role: Role::Admin,
        tenant: tenant.map(str::to_owned),
        hash: String::new(),
        created_at: Timestamp(0),
        created_by: String::new(),
    };
    let state = || directory.keys(|keys| (keys.count, keys.cluster_admins, keys.has_name_of(&key(None))));
    assert_eq!(state(), (0, 0, false));
    write(&directory, Record::new(StoredKey::record("1"), &key(Some("acme")), None));
    assert_eq!(state(), (1, 0, false));
    write(&directory, Record::new(StoredKey::record("2"), &key(None), None));
    assert_eq!((state(), directory.keys(|keys| keys.ids_of("acme"))), ((2, 1, true), ["1".to_owned()].into()));
    for id in ["1", "2"] {
        write(&directory, Record::new(StoredKey::record(id), &(), None));
    }
    assert_eq!(state(), (0, 0, false));
}

#[test]
fn keys_have_room_beyond_the_limit_of_other_records() {
    let fits = |prefix: &str, count: usize| {
        let mut records = vec![Record::new(prefix.to_owned(), &(), None); count];
        empty().stamp(&mut records, NodeId(1), Timestamp(0)).is_ok()
    };
    assert_eq!([RECORDS_MAX, RECORDS_MAX + 1].map(|count| fits(bans::RECORDS, count)), [true, false]);
    let most = RECORDS_MAX + KEYS_RESERVE;
    assert_eq!([most, most + 1].map(|count| fits(StoredKey::RECORDS, count)), [true, false]);
}

#[test]
fn the_keys_of_one_tenant_leave_records_to_other_tenants_and_to_the_platform() {
    let (directory, by) =
        (empty(), |owner: Option<&str>, n: u64| Record::new(n.to_string(), &(), None).by(owner.map(Into::into)));
    directory.merge((0..TENANTS_RECORDS_MAX).map(|n| by(Some("loud"), n)).collect(), Timestamp(0));
    let fits = |owner, n| directory.stamp(&mut [by(owner, n)], NodeId(1), Timestamp(0)).is_ok();
    assert_eq!([Some("loud"), Some("quiet"), None].map(|owner| fits(owner, u64::MAX)), [false, true, true]);
    assert!(fits(Some("loud"), 0), "it can still change what it has");
}

#[test]
fn a_node_that_was_away_for_years_brings_back_nothing() {
    let (directory, key) = (empty(), [bans::RECORDS, "c"].concat());
    let years_later = Timestamp(0).after(100 * REMEMBERED_FOR);
    write(&directory, ban(BanKind::ClientId, "c", None));
    let (old_copy, _) = directory.read("", "", page);
    write(&directory, Record::deletion(key, Timestamp(0)));
    write(&directory, Record::new("brief".to_owned(), &true, Some(Timestamp(5))));
    write(&directory, Record::deletion("brief".to_owned(), Timestamp(0)));
    assert!(directory.merge(old_copy, years_later).is_empty() && directory.bans().is_none());
    assert_eq!(directory.table().count(), 1, "the deletion of a record that has ended anyway is forgotten");
}
