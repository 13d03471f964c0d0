//! The indexes follow the records, and rules apply in their order.

use super::*;
use crate::acl::{AclAuthorizer, AclConfig};
use crate::auth::weak::WeakLogin;
use bifro_api_types::rules::RuleScope;
use bifro_core::client::{ClientInfo, Transport, Version};
use bifro_core::plugin::{Action, Authorizer, Verdict};
use bifro_protocols::records::Table;
use proptest::prelude::*;

const NOW: Timestamp = Timestamp(1_900_000_000_000);

fn user(hash: &str, roles: &[&str]) -> StoredUser {
    StoredUser {
        hash: hash.to_owned(),
        roles: roles.iter().map(|&role| role.to_owned()).collect(),
        ..StoredUser::default()
    }
}

fn merge(snapshot: &mut Snapshot, record: &Record) -> Option<Consequences> {
    let mut table = Table::clone(snapshot);
    let changes = table.merge(vec![record.clone()], NOW);
    (!changes.is_empty()).then(|| snapshot.follow(&table, &changes))
}

fn write(snapshot: &mut Snapshot, key: Key<'_>, value: &impl serde::Serialize) -> (Record, Consequences) {
    let record = snapshot.stamp(key, value, NOW);
    let consequences = merge(snapshot, &record).expect("it is the newest");
    (record, consequences)
}

proptest! {
    #[test]
    fn the_sums_follow_the_records(writes in prop::collection::vec((0..2_u8, 0..40_u8, 0..30_u8), 0..300)) {
        let mut snapshot = Snapshot::default();
        for (tenant, name, what) in writes {
            let (tenant, name) = (&*tenant.to_string(), &*name.to_string());
            match what {
                0 => write(&mut snapshot, Key::Gone(tenant), &true),
                1..8 => write(&mut snapshot, Key::User { tenant, name }, &()),
                _ => write(&mut snapshot, Key::User { tenant, name }, &user(&what.to_string(), &[])),
            };
        }
        prop_assert_eq!(snapshot.total(), Snapshot::of(&snapshot).total());
        prop_assert_eq!(snapshot.total().users, snapshot.below("user/", "").filter(|it| !it.is_deleted()).count() as u64);
    }
}

#[test]
fn a_deleted_tenant_leaves_nothing_and_no_old_entry_returns() {
    let mut snapshot = Snapshot::default();
    let rules = Key::Rules { tenant: "t", scope: RuleScope::Role, name: "r" };
    let old = [
        write(&mut snapshot, Key::User { tenant: "t", name: "u" }, &user("h", &[])).0,
        write(&mut snapshot, rules, &["allow all #"]).0,
        write(&mut snapshot, Key::Usage { day: day_of(NOW) - 5, tenant: "t", node: "n" }, &1).0,
        write(&mut snapshot, Key::Total { tenant: "t", node: "n" }, &1).0,
    ];
    write(&mut snapshot, Key::User { tenant: "t2", name: "u" }, &user("h", &[]));
    assert_eq!(write(&mut snapshot, Key::Gone("t"), &true).1.gone, ["t".to_owned()].into());
    assert!(old.iter().all(|record| merge(&mut snapshot, record).is_none()));
    assert_eq!(Vec::from_iter(snapshot.below("", "").map(Record::key)), ["gone/t", "user/t2/u"]);
    assert!(snapshot.summary("t") == Summary::default() && snapshot.list("t", RuleScope::Role, "r").is_none());
    write(&mut snapshot, Key::User { tenant: "t", name: "u" }, &user("next owner", &[]));
}

#[test]
fn usage_that_a_node_saves_before_it_learns_of_a_deletion_is_void() {
    let (mut snapshot, away) = (Snapshot::default(), Snapshot::default());
    write(&mut snapshot, Key::Gone("t"), &true);
    let late = away.stamp(Key::Total { tenant: "t", node: "n" }, &56, Timestamp(NOW.0 + 30_000));
    assert!(merge(&mut snapshot, &late).is_none());
}

#[test]
fn clients_are_disconnected_unless_their_password_still_works() {
    let (mut snapshot, key) = (Snapshot::default(), Key::User { tenant: "t", name: "u" });
    let mut change = |user: Option<StoredUser>| {
        let (_, consequences) = write(&mut snapshot, key, &user);
        (!consequences.revoked.is_empty(), !consequences.reruled.is_empty())
    };
    assert_eq!(change(Some(user("a", &[]))), (false, false));
    assert_eq!(change(Some(user("a", &["role"]))), (false, true));
    assert_eq!(change(Some(StoredUser { old: Some(("a".to_owned(), NOW)), ..user("b", &["role"]) })), (false, false));
    assert_eq!(change(Some(user("c", &["role"]))), (true, false));
    assert_eq!(change(None), (true, false));
}

#[test]
fn a_stronger_hash_keeps_the_clients_and_undoes_no_change() {
    for weak in ["$md5-prefix$c2FsdHNhbHQ$AAAAAAAAAAAAAAAAAAAAAA", "$md5-disable$$AAAAAAAAAAAAAAAAAAAAAA"] {
        let (mut snapshot, key) = (Snapshot::default(), Key::User { tenant: "t", name: "u" });
        write(&mut snapshot, key, &user(weak, &["role"]));
        let login = WeakLogin { tenant: "t".into(), user: "u".into(), hash: weak.into(), password: [1].into() };
        let [entry, by_another_node] = [(); 2].map(|()| snapshot.with_stronger_hash(&login).expect("it is weak"));
        assert_eq!(entry.digest(), by_another_node.digest());
        let mut unaware = snapshot.clone();
        let (deletion, _) = write(&mut unaware, key, &());
        let consequences = merge(&mut snapshot, &entry).expect("it wins the tie");
        assert!(merge(&mut unaware, &entry).is_none());
        assert!(consequences.revoked.is_empty() && consequences.reruled.is_empty(), "{weak}");
        assert_eq!(snapshot.with_stronger_hash(&login), None);
        assert!(merge(&mut snapshot, &deletion).is_some());
    }
}

#[test]
fn a_new_user_applies_to_clients_that_are_connected_under_its_name() {
    let (mut snapshot, key) = (Snapshot::default(), Key::User { tenant: "t", name: "u" });
    let disabled = StoredUser { disabled: Some(crate::auth::users::DisabledBy::Tenant), ..user("a", &[]) };
    for history in ["never known", "deleted"] {
        assert!(write(&mut snapshot, key, &disabled).1.revoked["t"].contains("u"), "{history}");
        write(&mut snapshot, key, &());
    }
    let with_role = write(&mut snapshot, key, &user("a", &["guest"])).1;
    assert!(with_role.revoked.is_empty() && with_role.reruled.contains("t"));
}

#[tokio::test]
async fn format_1_is_read_and_written_and_old_usage_is_dropped() {
    const RECORDED: &str = "{\"format\":1}\n[[\"usage/000001/t/n1\",5,{}],[\"user/t/a\",5,{\"h\":\"x\",\"r\":[\"r\"],\"d\":\"platform\"}]]\n";
    let dir = tempfile::tempdir().expect("a directory");
    std::fs::write(dir.path().join(FILE), RECORDED).expect("it can be written");
    let accounts = Arc::new(Accounts::open(Some(dir.path()), Timestamp(0)).expect("format 1"));
    let disabled = Some(crate::auth::users::DisabledBy::Platform);
    assert_eq!(
        (accounts.user("t", "a"), accounts.snapshot().count()),
        (Some(StoredUser { disabled, ..user("x", &["r"]) }), 2)
    );
    let deletion = accounts.snapshot().stamp(Key::User { tenant: "t", name: "a" }, &(), NOW);
    accounts.merge(vec![deletion], NOW);
    assert!(accounts.store.save().await.expect("it is saved"));
    let written = std::fs::read_to_string(dir.path().join(FILE)).expect("it is there");
    assert_eq!(
        Vec::from_iter(written.lines().skip(1).map(str::trim_end)),
        [format!("[[\"user/t/a\",{},null]]", NOW.0)]
    );
    assert_eq!(accounts.snapshot().count(), 1);
}

#[test]
fn rules_apply_in_their_order_and_a_tenant_cannot_lift_a_deny_of_the_platform_or_the_file() {
    let (mut snapshot, accounts) = (Snapshot::default(), Arc::new(Accounts::open(None, NOW).expect("no file")));
    for (tenant, scope, name, rules) in [
        ("t", RuleScope::Platform, "", &["deny all fixed/#"][..]),
        ("t", RuleScope::User, "ann", &["# her own", "deny publish a/ann", "allow all fixed/x"]),
        ("t", RuleScope::Role, "meter", &["allow all a/#", "allow all secret/#"]),
        ("t", RuleScope::Tenant, "", &["deny all a/#", "allow all b"]),
        ("open", RuleScope::Platform, "", &["deny all fixed/#"]),
    ] {
        write(&mut snapshot, Key::Rules { tenant, scope, name }, &rules);
    }
    write(&mut snapshot, Key::User { tenant: "t", name: "ann" }, &user("h", &["unknown", "meter"]));
    accounts.snapshot.store(Arc::new(snapshot));
    let file = tempfile::NamedTempFile::new().expect("a file");
    std::fs::write(&file, "deny all secret/x\nallow all public\n").expect("it can be written");
    let load = |file| AclAuthorizer::load(&AclConfig { file }).expect("rules").with(accounts.clone());
    let (alone, with_file) = (load(None), load(Some(file.path().to_owned())));
    let client = |tenant: &str, user: &str| ClientInfo {
        tenant: tenant.into(),
        user: user.into(),
        client_id: "c".into(),
        version: Version::V5,
        transport: Transport::Tcp,
        peer: None,
        rules: [].into(),
        expires_at: None,
        credentials: Default::default(),
    };
    let (ann, bob, other) = (&client("t", "ann"), &client("t", "bob"), &client("open", "ann"));
    for (acl, client, topic, verdict, by) in [
        (&alone, ann, "fixed/x", Verdict::Denied, "the platform's rules, line 1: deny all fixed/#"),
        (&alone, ann, "a/ann", Verdict::Denied, "the rules of the user \"ann\", line 2"),
        (&alone, ann, "a/1", Verdict::Allowed, "the rules of the role \"meter\", line 1"),
        (&alone, bob, "a/1", Verdict::Denied, "the tenant's rules, line 1"),
        (&alone, bob, "b", Verdict::Allowed, "the tenant's rules, line 2"),
        (&alone, bob, "c", Verdict::Denied, "no rule"),
        (&alone, other, "c", Verdict::Allowed, ""),
        (&with_file, ann, "secret/x", Verdict::Denied, ":1"),
        (&with_file, ann, "secret/y", Verdict::Allowed, "the role"),
        (&with_file, ann, "secret/#", Verdict::Partly, "the role"),
        (&with_file, bob, "public", Verdict::Allowed, ":2"),
    ] {
        let action = if topic.contains('#') { Action::Subscribe } else { Action::Publish };
        let explained = acl.explain(client, action, topic).unwrap_or_default();
        assert!(acl.check(client, action, topic) == verdict && explained.contains(by), "{topic}: {explained}");
    }
}

#[tokio::test]
async fn a_write_that_is_repeated_before_it_is_saved_is_on_the_disk_at_its_answer() {
    let dir = tempfile::tempdir().expect("a directory");
    let open = || Accounts::open(Some(dir.path()), NOW).expect("it can be read");
    let accounts = open();
    let record = accounts.snapshot().stamp(Key::User { tenant: "t", name: "a" }, &user("h", &[]), NOW);
    accounts.merge(vec![record.clone()], NOW);
    accounts.merge(vec![record], NOW);
    assert!(accounts.store.save().await.expect("it is saved"));
    assert_eq!(open().user("t", "a"), Some(user("h", &[])));
}
