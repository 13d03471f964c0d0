//! Who may do what, under rules as operators write them.

use super::*;
use crate::auth::testing::TempFile;
use bifro_core::client::{Peer, Transport, Version};
use bifro_core::rng::Prng;

fn peer(ip: &str) -> Option<Peer> {
    Some(Peer { ip: ip.parse().expect("an address"), port: 5000 })
}

fn client(user: &str, client_id: &str) -> ClientInfo {
    ClientInfo {
        tenant: "acme".into(),
        user: user.into(),
        client_id: client_id.into(),
        version: Version::V5,
        transport: Transport::Tcp,
        peer: peer("10.1.2.3"),
        rules: [].into(),
        expires_at: None,
        credentials: Default::default(),
    }
}

fn acl(text: &str) -> AclAuthorizer {
    let file = TempFile::new(text);
    AclAuthorizer::load(&AclConfig { file: Some(file.path().to_owned()) }).expect("loads")
}

fn rule(effect: Effect, action: Option<Action>, pattern: &str) -> Rule {
    Rule { effect, action, pattern: pattern.into() }
}

use Action::{Publish, Subscribe};
use Verdict::{Allowed, Beyond, Denied, Partly};

#[test]
fn without_any_rules_everything_is_allowed() {
    let open = AclAuthorizer::load(&AclConfig::default()).expect("nothing to load");
    for topic in ["a", "#", "$SYS/#"] {
        assert_eq!(open.check(&client("", "c"), Subscribe, topic), Allowed);
    }
}

#[test]
fn only_a_rule_that_names_a_queue_opens_it() {
    let device = client("queue", "c");
    for broad in ["dollar #", "dollar +/#", "dollar +/+", "dollar +/orders", "$%u/#"] {
        let acl = acl(&format!("allow all {broad}"));
        assert_eq!([Subscribe, Publish].map(|action| acl.check(&device, action, "$queue/orders")), [Denied, Allowed]);
        for filter in ["$queue/orders", "$share/$queue:orders/#"] {
            assert!(acl.explain(&device, Subscribe, filter).is_some_and(|why| why.ends_with("NAME $queue/orders`")));
        }
    }
    for naming in ["$queue/orders", "$queue/#", "$queue/+", "eq $queue/orders"] {
        let acl = acl(&format!("allow all dollar #\nallow subscribe {naming}"));
        assert_eq!(acl.check(&device, Subscribe, "$queue/orders"), Allowed, "{naming}");
    }
    let rules = [notes::note("dollar", ""), rule(Effect::Allow, None, "#")].into();
    let superuser = ClientInfo { rules, ..device.clone() };
    assert_eq!(AclAuthorizer::default().check(&superuser, Subscribe, "$queue/orders"), Denied);
    assert_eq!(acl("allow subscribe $queue/#").check(&superuser, Subscribe, "$queue/orders"), Allowed);
    assert_eq!(AclAuthorizer::default().check(&device, Subscribe, "$queue/orders"), Allowed, "there are no rules");
}

#[test]
fn a_customer_cannot_escape_the_file_by_naming_a_user_after_rows_of_the_database() {
    let rules = [notes::note(notes::ROWS, "1"), rule(Effect::Allow, None, "#")].into();
    let mut user = ClientInfo { rules, ..client("backend", "c") };
    let acl = acl("deny all secret");
    assert_eq!(acl.check(&user, Publish, "secret"), Allowed);
    user.credentials.proof = Proof::User(bifro_core::credentials::U56::from_bits(1));
    assert_eq!(["secret", "other"].map(|topic| acl.check(&user, Publish, topic)), [Denied, Allowed]);
}

#[test]
fn a_file_without_rules_denies_everything() {
    for text in ["", "\n\n", "# nothing\n   # here\n"] {
        let closed = acl(text);
        assert_eq!(closed.check(&client("alice", "c"), Publish, "a"), Denied);
        assert_eq!(closed.check(&client("alice", "c"), Subscribe, "#"), Denied);
    }
}

#[test]
fn a_refusal_is_explained_by_the_line_that_decides() {
    let file = TempFile::new("# rules\nallow publish user=alice a/#\ndeny all secret/#\nallow subscribe #\n");
    let acl = AclAuthorizer::load(&AclConfig { file: Some(file.path().to_owned()) }).expect("loads");
    let told = |client: &ClientInfo, action, topic| {
        assert_eq!(acl.check(client, action, topic), Denied);
        acl.explain(client, action, topic).expect("there are rules").replace(&*file.path().to_string_lossy(), "FILE")
    };
    let alice = client("alice", "c");
    assert_eq!(told(&alice, Subscribe, "secret/x"), "FILE:3");
    assert_eq!(told(&alice, Publish, "b"), "FILE: no rule allows it");
    let own = ClientInfo { rules: [rule(Effect::Deny, None, "b")].into(), ..alice };
    assert!(told(&own, Publish, "b").starts_with("the client's own rule for \"b\""));
}

#[test]
fn a_malformed_line_or_an_unreadable_file_loads_nothing() {
    let load = |file: TempFile| AclAuthorizer::load(&AclConfig { file: Some(file.path().to_owned()) });
    let error = load(TempFile::new("allow all #\n\nallow sometimes #\n")).expect_err("line 3 is malformed").to_string();
    assert!(error.contains(":3: ") && error.contains("`publish`, `subscribe` or `all`"), "{error}");
    let config = AclConfig { file: Some("/nonexistent/acl".into()) };
    assert!(AclAuthorizer::load(&config).expect_err("no such file").to_string().contains("cannot be read"));
    assert!(load(TempFile::bytes(b"allow all \xff\n")).is_err());
}

#[test]
fn the_first_rule_that_applies_decides() {
    let acl = acl("deny publish a/private/#\nallow publish a/#\ndeny all a/b\nallow subscribe a/#\n");
    let alice = client("alice", "c");
    for (action, topic, verdict) in [
        (Publish, "a/private/x", Denied),
        (Publish, "a/b", Allowed),
        (Subscribe, "a/b", Denied),
        (Subscribe, "a/c", Allowed),
        (Subscribe, "a/private/x", Allowed),
        (Publish, "b", Denied),
    ] {
        assert_eq!(acl.check(&alice, action, topic), verdict, "{action:?} {topic}");
    }
}

#[test]
fn conditions_choose_whom_a_rule_is_for_and_keep_the_files_order() {
    let acl = acl("deny all user=bob a/bob\n\
                   allow all client=gateway a/#\n\
                   allow all user=alice tenant=acme a/alice/#\n\
                   allow all user=alice tenant=other b/#\n\
                   allow publish peer=10.0.0.0/8 c\n\
                   allow all user=\"\" public\n\
                   deny all client=gateway x\n\
                   allow all user=bob client=gateway x\n\
                   allow all user=bob a/#\n");
    for (user, id, topic, verdict) in [
        ("bob", "c", "a/bob", Denied),
        ("bob", "gateway", "a/bob", Denied),
        ("bob", "c", "a/x", Allowed),
        ("carol", "gateway", "a/bob", Allowed),
        ("alice", "c", "a/alice/x", Allowed),
        ("alice", "c", "b/x", Denied),
        ("carol", "c", "c", Allowed),
        ("", "c", "public", Allowed),
        ("alice", "c", "public", Denied),
        ("bob", "gateway", "x", Denied),
    ] {
        assert_eq!(acl.check(&client(user, id), Publish, topic), verdict, "{user} {id} {topic}");
    }
    let mut elsewhere = client("carol", "c");
    elsewhere.peer = peer("192.0.2.1");
    assert_eq!(acl.check(&elsewhere, Publish, "c"), Denied);
    elsewhere.peer = None;
    assert_eq!(acl.check(&elsewhere, Publish, "c"), Denied);
}

#[test]
fn names_stand_in_for_placeholders() {
    let acl = acl("allow publish %t/%u/%c/up\nallow subscribe \"100%/%x/#\"\nallow all dev-%c-x\n");
    let meter = client("alice", "m7");
    assert_eq!(acl.check(&meter, Publish, "acme/alice/m7/up"), Allowed);
    assert_eq!(acl.check(&meter, Publish, "acme/alice/m8/up"), Denied);
    assert_eq!(acl.check(&meter, Subscribe, "100%/%x/a"), Allowed);
    assert_eq!(acl.check(&meter, Publish, "dev-m7-x"), Allowed);
    let long = client("alice", &"m".repeat(1_000));
    assert_eq!(acl.check(&long, Publish, &format!("acme/alice/{}/up", long.client_id)), Allowed);
}

/// CVE-2017-7650.
#[test]
fn names_with_wildcards_or_slashes_open_nothing() {
    let acl = acl("allow all user/%u/#\nallow all id/%c\nallow all %c/own\n");
    for name in ["#", "+", "a/b", "a+", "+/+", "/", "", "x/#"] {
        let hostile = client(name, name);
        for topic in ["user/alice/x", "id/alice", "user//x", "id/", "id/a/b", "user/a/b", "alice/own", "/own", "id/a+"]
        {
            assert_eq!(acl.check(&hostile, Publish, topic), Denied, "{name:?} publishes to {topic}");
            assert_eq!(acl.check(&hostile, Subscribe, topic), Denied, "{name:?} subscribes to {topic}");
        }
        for filter in ["user/#", "user/+/#", "id/+", "#", "+/own"] {
            assert_eq!(acl.check(&hostile, Subscribe, filter), Denied, "{name:?} subscribes to {filter}");
        }
    }
    assert_eq!(acl.check(&client("alice", "$SYS"), Publish, "$SYS/own"), Denied);
    assert_eq!(acl.check(&client("alice", "$SYS"), Publish, "id/$SYS"), Allowed);
}

/// A deny with such a name denies more, not less.
#[test]
fn names_with_wildcards_or_slashes_do_not_escape_a_deny() {
    let acl = acl("deny publish lock/%c/cmd\nallow all #\n");
    assert_eq!(acl.check(&client("a", "c1"), Publish, "lock/c1/cmd"), Denied);
    assert_eq!(acl.check(&client("a", "c1"), Publish, "lock/c2/cmd"), Allowed);
    for name in ["+", "#", "x/y", ""] {
        assert_eq!(acl.check(&client("a", name), Publish, "lock/c1/cmd"), Denied, "{name:?}");
        assert_eq!(acl.check(&client("a", name), Publish, "other"), Allowed, "{name:?}");
    }
}

#[test]
fn a_subscription_is_allowed_only_as_a_whole() {
    let acl = acl("allow subscribe a/+\nallow subscribe b/#\n");
    let alice = client("alice", "c");
    for (filter, verdict) in [
        ("a/x", Allowed),
        ("a/+", Allowed),
        ("a/#", Beyond),
        ("b/#", Allowed),
        ("b", Allowed),
        ("+/x", Beyond),
        ("#", Beyond),
        ("c/#", Denied),
        ("$SYS/#", Denied),
    ] {
        assert_eq!(acl.check(&alice, Subscribe, filter), verdict, "{filter}");
    }
}

#[test]
fn a_deny_that_overlaps_makes_each_delivery_a_question() {
    let acl = acl("deny subscribe a/secret/#\nallow subscribe a/#\n");
    let alice = client("alice", "c");
    assert_eq!(acl.check(&alice, Subscribe, "a/#"), Partly);
    assert_eq!(acl.check(&alice, Subscribe, "a/+/x"), Partly);
    assert_eq!(acl.check(&alice, Subscribe, "a/open/#"), Allowed);
    assert_eq!(acl.check(&alice, Subscribe, "a/secret/#"), Denied);
    assert_eq!(acl.check(&alice, Subscribe, "a/secret/x"), Denied, "a delivery");
    assert_eq!(acl.check(&alice, Subscribe, "a/open/x"), Allowed, "a delivery");
}

#[test]
fn denials_reach_dollar_topics_and_permissions_do_not() {
    let open = acl("allow all #\n");
    let alice = client("alice", "c");
    assert_eq!(open.check(&alice, Subscribe, "$SYS/#"), Denied);
    assert_eq!(open.check(&alice, Publish, "$SYS/x"), Denied);
    let closed = acl("deny all #\nallow all $SYS/#\n");
    for topic in ["$SYS/#", "$SYS/x", "$SYS", "$", "a", "#"] {
        assert_eq!(closed.check(&alice, Subscribe, topic), Denied, "{topic}");
    }
    let except = acl("deny all +/x\nallow all $SYS/#\n");
    assert_eq!(except.check(&alice, Subscribe, "$SYS/#"), Partly);
    assert_eq!(except.check(&alice, Subscribe, "$SYS/y"), Allowed);
}

#[test]
fn a_clients_own_rules_come_before_the_file() {
    let acl = acl("deny all a\nallow all b\n");
    let mut alice = client("alice", "c");
    alice.rules = [rule(Effect::Allow, Some(Publish), "a"), rule(Effect::Deny, None, "b")].into();
    assert_eq!(acl.check(&alice, Publish, "a"), Allowed);
    assert_eq!(acl.check(&alice, Subscribe, "a"), Denied);
    assert_eq!(acl.check(&alice, Publish, "b"), Denied);
}

/// What a token lists is all there is, whatever the file or its absence would allow.
#[test]
fn a_closed_list_leaves_nothing_to_others() {
    let mut alice = client("alice", "c1");
    alice.rules = [rule(Effect::Allow, Some(Subscribe), "a/%c/#"), rule(Effect::Deny, None, "#")].into();
    for acl in [acl("allow all #\nallow all $SYS/#\n"), AclAuthorizer::default()] {
        assert_eq!(acl.check(&alice, Subscribe, "a/c1/x"), Allowed);
        assert_eq!(acl.check(&alice, Subscribe, "a/c1/#"), Allowed);
        assert_eq!(acl.check(&alice, Subscribe, "a/#"), Beyond);
        for topic in ["a/c2/x", "a/c2/#", "$SYS/x", "b"] {
            assert_eq!(acl.check(&alice, Subscribe, topic), Denied, "{topic}");
        }
        assert_eq!(acl.check(&alice, Publish, "a/c1/x"), Denied);
    }
    let mut listed = client("alice", "c1");
    listed.rules = [rule(Effect::Allow, None, "a")].into();
    assert_eq!(AclAuthorizer::default().check(&listed, Publish, "b"), Denied, "rules, but none applies");
}

/// A new file is a new authorizer, and what it takes away is gone for existing clients.
#[test]
fn a_permission_that_a_new_file_lacks_is_revoked() {
    let file = TempFile::new("allow all a/#\n");
    let config = AclConfig { file: Some(file.path().to_owned()) };
    let before = AclAuthorizer::load(&config).expect("loads");
    file.rewrite("allow all b/#\n");
    let after = AclAuthorizer::load(&config).expect("loads");
    let alice = client("alice", "c");
    assert_eq!((before.check(&alice, Subscribe, "a/x"), after.check(&alice, Subscribe, "a/x")), (Allowed, Denied));
}

#[test]
fn a_large_file_is_found_by_name() {
    let mut text = String::from("deny all secret\n");
    for n in 0..50_000 {
        text.push_str(&format!("allow all user=u{n} home/u{n}/#\n"));
    }
    let acl = acl(&text);
    assert_eq!(acl.check(&client("u49999", "c"), Publish, "home/u49999/x"), Allowed);
    assert_eq!(acl.check(&client("u49999", "c"), Publish, "home/u1/x"), Denied);
}

/// How many rules are looked at for a question, of 50,000.
#[test]
fn rules_for_others_and_other_topics_are_not_looked_at() {
    let looked_at = |line: &dyn Fn(usize) -> String, topic: &str| {
        let text: Vec<String> = (0..50_000).map(line).collect();
        let acl = acl(&(text.join("\n") + "\nallow all #\n"));
        let looked_at = std::cell::Cell::new(0);
        let look = |one: &FileRule| {
            looked_at.set(looked_at.get() + 1);
            &*one.rule.pattern == "#"
        };
        let file = acl.file.as_ref().expect("it was loaded");
        assert!(file.first_covering(&client("alice", "c"), topic, look).is_some());
        looked_at.get()
    };
    assert_eq!(looked_at(&|n| format!("allow all tenant=t{n} a/#"), "a/b"), 1, "rules of other tenants");
    assert_eq!(
        looked_at(&|n| format!("allow all tenant=t{n} user=alice a/#"), "a/b"),
        1,
        "who have a user of that name"
    );
    assert_eq!(looked_at(&|n| format!("deny publish secret/{n}/#"), "secret/7/x"), 2, "rules for all, by topic");
    assert_eq!(looked_at(&|n| format!("deny publish +/{n}/%c"), "x/7/c"), 2);
    assert_eq!(looked_at(&|n| format!("deny all secret/{n}/#"), "#"), 1, "a subscription");
}

/// What the file means, as the documentation has it: the first rule that applies decides, one after the other.
fn walked(rules: &[Walked], client: &ClientInfo, action: Action, topic: &str) -> Verdict {
    let mut check = Check::new(client, action, topic, None);
    let names = [&*client.tenant, &*client.user, &*client.client_id];
    let is_for =
        |wanted: &[Option<&str>; 3]| wanted.iter().zip(names).all(|(wanted, name)| wanted.is_none_or(|w| w == name));
    let terms = |eq| Terms { matching: if eq { Matching::Exact } else { Matching::Filter }, ..Terms::default() };
    let decides =
        rules.iter().filter(|(wanted, ..)| is_for(wanted)).find(|(_, rule, eq)| check.applies(rule, terms(*eq)));
    check.verdict(decides.map_or(Effect::Deny, |(_, rule, _)| rule.effect))
}

/// The tenant, user and client that a rule is for, the rule, and whether it has `eq`.
type Walked = ([Option<&'static str>; 3], Rule, bool);

/// Names as clients have them, and as they should not.
const NAMES: [&str; 7] = ["a", "b", "", "$a", "a/b", "+", "#"];

fn pick<'a>(rng: &mut Prng, of: &[&'a str]) -> &'a str {
    of[usize::try_from(rng.next_u64() % of.len() as u64).expect("a place in it")]
}

/// One to four levels, of which the last may be another.
fn some_levels(rng: &mut Prng, levels: &[&str], last: &[&str]) -> String {
    let above = (0..rng.next_u64() % 4).map(|_| pick(rng, levels)).collect::<Vec<_>>();
    let path = [above, vec![pick(rng, last)]].concat().join("/");
    if path.is_empty() { "a".to_owned() } else { path }
}

/// One rule in a hundred words: as a line of the file, and as [`walked`] takes it.
fn some_rule(rng: &mut Prng) -> (String, Walked) {
    let levels = ["a", "b", "$a", "+", "%u", "%t", "${claim.a/b}", "${cert_dns}", ""];
    let pattern = some_levels(rng, &levels, &["a", "b", "$a", "+", "#", "#", "%c", "x%u", ""]);
    let (effect, action) = (pick(rng, &["allow", "deny"]), pick(rng, &["publish", "subscribe", "all", "all"]));
    let mut line = format!("{effect} {action} ");
    let names =
        [("tenant", &["acme", "other"][..]), ("user", &NAMES[..]), ("client", &NAMES[..])].map(|(condition, names)| {
            let name = pick(rng, names);
            let name = rng.next_u64().is_multiple_of(3).then_some(name)?;
            line.push_str(&format!("{condition}=\"{name}\" "));
            Some(name)
        });
    let effect = if effect == "allow" { Effect::Allow } else { Effect::Deny };
    let action = [("publish", Publish), ("subscribe", Subscribe)].into_iter().find(|(name, _)| *name == action);
    let eq = pick(rng, &["eq", "", "", ""]);
    let rule = rule(effect, action.map(|(_, action)| action), &pattern);
    (line + &format!("{eq} \"{pattern}\"\n"), (names, rule, !eq.is_empty()))
}

#[test]
fn rules_that_are_found_say_what_rules_that_are_gone_through_say() {
    for seed in 0..3_000 {
        let mut rng = Prng::new(seed);
        let (lines, rules): (Vec<String>, Vec<Walked>) = (0..30).map(|_| some_rule(&mut rng)).unzip();
        let acl = acl(&format!("# literal\n{}", lines.join("# literal\n")));
        for _ in 0..20 {
            let topic = some_levels(&mut rng, &["a", "b", "$a", "+", ""], &["a", "b", "$a", "+", "#", "xa", ""]);
            let mut client = client(pick(&mut rng, &NAMES), pick(&mut rng, &NAMES));
            client.rules = ["claim.a/b", "cert_dns"].map(|name| notes::note(name, pick(&mut rng, &NAMES))).into();
            let manner = Manner::subscription(QoS::AtMostOnce, None);
            let found = [acl.check(&client, Publish, &topic), acl.check_filter(&client, &topic, manner)];
            let expected = [Publish, Subscribe].map(|action| walked(&rules, &client, action, &topic));
            assert_eq!(found, expected, "seed {seed}: {topic}");
        }
    }
}
