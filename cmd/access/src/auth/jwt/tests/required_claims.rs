//! Conditions on claims, and what the log says of those that fail.

use super::*;

/// Whether `request` is admitted under `condition` if the token's claim `name` is `value`.
fn admits_as(request: AuthRequest, condition: &str, name: &str, value: Value) -> bool {
    let config = config(&format!("secret_file = 'unread'\n[required_claims]\n{condition}"));
    config.check().expect("in order");
    let claims = claims_with(name, value);
    claims::to_grant(&config.jwt.expect("just set"), &request, claims.as_object().expect("an object"), NOW).is_ok()
}

#[test]
fn a_claim_equals_its_value_or_contains_it() {
    for (condition, name, value, admitted) in [
        ("env = 'prod'", "env", json!("prod"), true),
        ("env = 'prod'", "env", json!("Prod"), false),
        ("env = 'prod'", "env", json!("production"), false),
        ("env = 'prod'", "env", json!("not prod"), false),
        ("env = 'prod'", "env", Value::Null, false),
        ("env = 'prod'", "env", json!(["test", "prod"]), true),
        ("env = 'prod'", "env", json!([]), false),
        ("env = 'prod'", "env", json!([["prod"]]), false),
        ("env = 'prod'", "env", json!({"prod": "prod"}), false),
        ("team = 'Night Shift'", "team", json!("Night Shift"), true),
        ("ok = true", "ok", json!(true), true),
        ("ok = true", "ok", json!("true"), true),
        ("ok = true", "ok", json!(false), false),
        ("ok = true", "ok", json!(1), false),
        ("ok = false", "ok", Value::Null, false),
        ("level = '2'", "level", json!(2), true),
        ("level = 2", "level", json!(20), false),
        ("roles = ['a', 'b']", "roles", json!(["b", "c", "a"]), true),
        ("roles = ['a', 'b']", "roles", json!(["a"]), false),
        ("'realm.roles' = 'a'", "realm", json!({"roles": ["a"]}), true),
        ("'realm.roles' = 'a'", "realm", json!("a"), false),
        ("'https://id.example/plan' = 'a'", "https://id.example/plan", json!("a"), true),
        ("scope = 'mqtt'", "scope", json!("openid mqtt email"), true),
        ("scope = 'mqtt'", "scope", json!("openid mqtt:read"), false),
        ("scope = 'a b'", "scope", json!("b c a"), true),
        ("scope = 'a b'", "scope", json!("a"), false),
        ("scp = 'mqtt'", "scp", json!("user.read mqtt"), true),
        ("scp = 'mqtt'", "scp", json!(["mqtt"]), true),
    ] {
        assert_eq!(admits_as(plain_request(), condition, name, value.clone()), admitted, "{condition}: {value}");
    }
}

#[test]
fn placeholders_stand_for_what_the_client_has_sent() {
    for (client_id, username, name, pattern, value, admitted) in [
        ("c1", None, "device", "%c", "c1", true),
        ("c2", None, "device", "%c", "c1", false),
        ("c1", Some("ann"), "device", "ü/${username}/${clientid}/100%", "ü/ann/c1/100%", true),
        ("c1", Some("alice"), "sub", "%u", "alice", true),
        ("c1", Some("bob"), "sub", "%u", "alice", false),
        ("c1", None, "sub", "%u", "alice", false),
        ("c1", Some(""), "device", "x%u", "x", false),
        ("%u", Some("ann"), "device", "%c", "ann", false),
        ("c1", None, "scope", "device:%c", "device:c1 admin", true),
        ("c1 admin", None, "scope", "device:%c", "device:c1 admin", false),
    ] {
        let request = AuthRequest { client_id: client_id.into(), username: username.map(Box::from), ..plain_request() };
        let condition = format!("{name} = '{pattern}'");
        assert_eq!(admits_as(request, &condition, name, json!(value)), admitted, "{condition}: {client_id}");
    }
}

#[test]
fn the_refusal_names_the_claim_and_shows_neither_its_value_nor_the_token() {
    let (mut plane, _secret) = secret_plane("required_claims = { mail = '%u', sub = 'alice' }");
    let begins = "auth.jwt: the token of \"alice\" is refused: its claim \"mail\"";
    let token = hs256(&claims_with("mail", json!("ann@example.org")));
    let from = |username: Option<&str>| AuthRequest { username: username.map(Box::from), ..bearer(&token) };
    granted(plane.ask(from(Some("ann@example.org"))));
    for (request, what) in [
        (from(Some(&token)), "neither is nor contains \"%u\""),
        (from(None), "is compared with \"%u\", but the client sent no user name"),
        (bearer(&hs256(&claims())), "is missing"),
    ] {
        assert_eq!(reason(plane.ask(request)), format!("{begins} {what} (auth.jwt.required_claims)"));
    }
}
