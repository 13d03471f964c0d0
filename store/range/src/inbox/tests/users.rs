//! Users who have the same client id.

use super::durable::Kept;
use super::*;
use bifro_core::settings::SessionOwner;

/// Attaches a user's client `c`; none if there was no session.
fn subscriptions(inbox: &mut Driven, conn: u32, user: &str, clean_start: bool) -> Option<Vec<String>> {
    inbox.attach(conn, &by_user(user), clean_start);
    let attached = &inbox.attached;
    attached.present.then(|| attached.subscriptions.iter().map(|(full, _)| String::from(&**full)).collect())
}

#[test]
fn each_user_has_a_session_and_none_ends_or_sees_anothers() {
    let mut inbox = Driven::new();
    for (conn, user) in [(1, "ann"), (2, "bob"), (3, "")] {
        assert_eq!(subscriptions(&mut inbox, conn, user, false), None);
        assert_eq!(inbox.attached.is_apart, user != "ann", "the first has the client id");
        inbox.subscribe(&format!("of/{user}"), QOS1);
        assert_eq!(inbox.detach(&by_user(user), for_s(100)), ["detached"]);
    }
    assert_eq!(inbox.used(Resource::TotalPersistentSessions), 3);
    for (conn, user) in [(4, ""), (5, "ann"), (6, "bob")] {
        assert_eq!(subscriptions(&mut inbox, conn, user, false), Some(vec![format!("of/{user}")]));
    }
    assert_eq!(subscriptions(&mut inbox, 7, "bob", true), None, "a clean start ends one's own");
    let discard = |user| {
        move |this: &mut Driven, effects: &mut Vec<InboxEffect>| {
            this.table.discard(this.now, TO, Some(&this.tenant), &by_user(user), effects);
        }
    };
    assert_eq!(inbox.run(discard("carol")), ["detached"]);
    assert_eq!(inbox.run(discard("ann")), ["remove route of/ann", "event mqtt_session_stop", "detached"]);
    assert_eq!(subscriptions(&mut inbox, 8, "", false), Some(vec!["of/".to_owned()]));
    assert_eq!(subscriptions(&mut inbox, 9, "bob", false), Some(vec![]), "though the client id is free");
}

/// [MQTT5-3.8.3-3]
#[test]
fn no_local_leaves_out_ones_own_messages_and_not_those_of_the_other_user() {
    let mut inbox = Driven::new();
    let own_key = |user: &str| publisher_key(SEED, "t", &by_user(user).id_of_user());
    for (conn, user) in [(1, "ann"), (2, "bob")] {
        inbox.attach(conn, &by_user(user), false);
        inbox.subscribe("a/b", SubOptions { no_local: true, ..QOS1 });
    }
    let of_ann = message_with("ann's", QoS::AtLeastOnce, None, key_of(&by_user("ann")));
    assert_eq!(inbox.insert(&of_ann), ["push 2 0:ann's", "inserted Ok(())"]);
    let of_bob = message_with("bob's", QoS::AtLeastOnce, None, own_key("bob"));
    assert_eq!(inbox.insert(&of_bob), ["push 1 0:bob's", "inserted Ok(())"]);
}

#[test]
fn a_session_that_belongs_to_its_client_id_goes_to_whoever_connects_with_it() {
    let settings = TenantSettings { session_owner: SessionOwner::ClientId, ..TenantSettings::default() };
    let mut inbox = Driven::with(settings, &QuotaLimits::default());
    inbox.attach(1, &by_user("ann"), false);
    inbox.subscribe("a", QOS1);
    assert_eq!(subscriptions(&mut inbox, 2, "bob", false), Some(vec!["a".to_owned()]));
    assert!(!inbox.attached.is_apart);
}

#[test]
fn the_sessions_of_two_users_are_both_restored_where_sessions_belong_to_client_ids() {
    let settings = TenantSettings { session_owner: SessionOwner::ClientId, ..TenantSettings::default() };
    let mut inbox = Driven::with(settings, &QuotaLimits::default());
    for user in ["ann", "bob", "bob", "ann"] {
        inbox.operate(bifro_core::admin::SessionOp::Create(by_user(user), None));
    }
    assert_eq!(inbox.used(Resource::TotalPersistentSessions), 2);
}

#[test]
fn a_user_keeps_a_session_from_before_they_belonged_to_client_ids() {
    let mut inbox = Driven::new();
    for (conn, user) in [(1, "ann"), (2, "bob")] {
        inbox.attach(conn, &by_user(user), false);
        inbox.subscribe(&format!("of/{user}"), QOS1);
        inbox.detach(&by_user(user), for_s(100));
    }
    let settings = TenantSettings { session_owner: SessionOwner::ClientId, ..TenantSettings::default() };
    inbox.tenant = Driven::with(settings, &QuotaLimits::default()).tenant;
    assert_eq!(subscriptions(&mut inbox, 3, "bob", false), Some(vec!["of/bob".to_owned()]));
    assert_eq!(subscriptions(&mut inbox, 4, "carol", false), Some(vec!["of/ann".to_owned()]));
}

/// The first user's record has the plain client id. The other has an id that no client can use, even in the previous
/// release.
#[test]
fn another_process_finds_the_sessions_of_both_users() {
    let attach = |kept: &mut Kept, index: u32, user: &str| {
        let (terms, tenant) = (AttachTerms { clean_start: false, expiry_s: 100, will: None }, kept.tenant.clone());
        let lines = kept.run(|kept, effects| {
            kept.table.attach(kept.now, TO, applicant(conn(index)), &by_user(user), &tenant, terms, effects);
        });
        lines.into_iter().find(|line| line.starts_with("attached")).expect("nobody refuses it")
    };
    let mut kept = Kept::new();
    for (index, user) in [(1, "ann"), (2, "bob")] {
        assert_eq!(attach(&mut kept, index, user), "attached present=false");
    }
    let (mut kept, _) = kept.recovered();
    kept.table.validate();
    let mut ids: Vec<_> = kept.table.inboxes.iter().map(|inbox| String::from(inbox.id())).collect();
    ids.sort();
    assert_eq!(ids, ["c", "c\0bob"]);
    for (index, user) in [(3, "bob"), (4, "ann")] {
        assert_eq!(attach(&mut kept, index, user), "attached present=true");
    }
    assert_eq!(attach(&mut kept, 5, "carol"), "attached present=false");
}
