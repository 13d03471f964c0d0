//! Each token meets the keys and the settings of its own issuer, and no others.

use super::*;

/// An identity provider whose keys are in a file.
struct Customer {
    name: &'static str,
    key: Vec<u8>,
    file: TempFile,
}

impl Customer {
    /// All have the same key id, so it cannot be what tells them apart.
    fn new(name: &'static str) -> Self {
        let (key, jwk) = ed25519("k");
        Self { name, key, file: TempFile::new(&set(&[&jwk])) }
    }

    fn keys(&self) -> String {
        format!("jwks_file = '{}'", self.file.path().display())
    }

    fn table(&self, extra: &str) -> String {
        format!("[[jwt_issuer]]\nissuer = ['{}']\n{}\n{extra}\n", self.name, self.keys())
    }

    fn sign(&self, claims: &Value) -> String {
        sign(Algorithm::EdDSA, Some("k"), claims, &self.key)
    }

    fn token_of(&self, issuer: Value) -> AuthRequest {
        bearer(&self.sign(&claims_with("iss", issuer)))
    }
}

fn auth(text: &str) -> AuthConfig {
    toml::from_str(text).expect("valid")
}

fn plane(text: &str) -> Plane {
    Plane::new(&auth(text), &[ProviderKind::Jwt])
}

#[test]
fn a_token_is_checked_only_with_the_keys_of_the_issuer_it_names() {
    let (acme, globex) = (Customer::new("acme"), Customer::new("globex"));
    let mut plane = plane(&(acme.table("") + &globex.table("")));
    granted(plane.ask(acme.token_of(json!("acme"))));
    granted(plane.ask(globex.token_of(json!("globex"))));
    let told = reason(plane.ask(acme.token_of(json!("globex"))));
    assert!(told.contains("signature is wrong") && told.ends_with("(auth.jwt_issuer[1])"), "{told}");
    for (issuer, expected) in [
        (json!("initech"), "the token's iss is \"initech\", which no issuer"),
        (json!("ACME"), "which no issuer"),
        (json!(["acme", "globex"]), "which no issuer"),
        (Value::Null, "the token has no iss"),
    ] {
        let told = reason(plane.ask(acme.token_of(issuer)));
        assert!(told.contains(expected), "{told}");
    }
}

#[test]
fn a_single_listed_issuer_still_has_to_be_named() {
    let acme = Customer::new("acme");
    let mut plane = plane(&acme.table(""));
    granted(plane.ask(acme.token_of(json!("acme"))));
    let told = reason(plane.ask(acme.token_of(json!("globex"))));
    assert!(told.contains("which auth.jwt_issuer[0].issuer does not list"), "{told}");
}

#[test]
fn each_issuer_has_its_own_audience_and_claim_names() {
    let (acme, globex) = (Customer::new("acme"), Customer::new("globex"));
    let first = acme.table("audience = ['a']\ntenant_claim = 'org'");
    let mut plane = plane(&(first + &globex.table("audience = ['g']\nuser_claim = 'serial'")));
    let token = |by: &Customer, aud: &str| {
        bearer(
            &by.sign(&json!({"iss": by.name, "aud": aud, "sub": "ann", "serial": "7", "org": "o", "exp": NOW_S + 60})),
        )
    };
    let grant = granted(plane.ask(token(&acme, "a")));
    assert_eq!((&*grant.user, grant.tenant.as_deref()), ("ann", Some("o")));
    let grant = granted(plane.ask(token(&globex, "g")));
    assert_eq!((&*grant.user, grant.tenant.as_deref()), ("7", None));
    let told = reason(plane.ask(token(&globex, "a")));
    assert!(told.contains("which auth.jwt_issuer[1].audience does not list"), "{told}");
}

#[test]
fn an_issuer_with_a_tenant_cannot_reach_another() {
    let (acme, globex) = (Customer::new("acme"), Customer::new("globex"));
    let mut plane = plane(&(acme.table("tenant = 'acme'") + &globex.table("tenant = 'globex'")));
    let token = acme.sign(&json!({"iss": "acme", "sub": "alice", "tenant": "globex", "exp": NOW_S + 60}));
    assert_eq!(granted(plane.ask(bearer(&token))).tenant.as_deref(), Some("acme"));
    let again = |tenant: &str| again_as(tenant, "alice", "JWT", Some(token.as_bytes()));
    granted(plane.ask(again("acme")));
    assert_eq!(refused(plane.ask(again("globex"))), Refusal::NotAuthorized);
}

#[test]
fn the_plain_table_gets_the_other_tokens_only_if_it_names_no_issuer() {
    let (own, acme) = (Customer::new("own"), Customer::new("acme"));
    let with = |extra: &str| plane(&format!("[jwt]\n{}\n{extra}\n{}", own.keys(), acme.table("tenant = 'acme'")));
    let mut open = with("");
    assert_eq!(granted(open.ask(own.token_of(Value::Null))).tenant, None);
    assert_eq!(refused(open.ask(acme.token_of(Value::Null))), Refusal::BadCredentials);
    assert!(reason(open.ask(own.token_of(json!("anybody")))).contains("which auth.jwt.issuer does not list"));
    assert_eq!(refused(open.ask(own.token_of(json!("acme")))), Refusal::BadCredentials, "there is no second try");
    let mut named = with("issuer = ['own']");
    granted(named.ask(own.token_of(json!("own"))));
    assert_eq!(refused(named.ask(own.token_of(json!("anybody")))), Refusal::BadCredentials);
}

#[test]
fn a_reload_adds_and_removes_issuers_and_keeps_fetched_keys() {
    let (acme, (key, jwk), runtime) = (Customer::new("acme"), ed25519("k"), Runtime::start());
    let server = Issuer::start(&runtime, set(&[&jwk]));
    let remote = format!("[[jwt_issuer]]\nissuer = ['remote']\njwks_url = '{}'\n{MARKED}\n", server.url);
    let chains = [vec![ProviderKind::Jwt]];
    let mut plane = Plane::on(runtime, &auth(&remote), &chains[0]);
    let token = bearer(&sign(Algorithm::EdDSA, Some("k"), &claims_with("iss", json!("remote")), &key));
    granted(plane.ask(token.clone()));
    plane.plane.reload(&auth(&(acme.table("") + &remote)), &chains, &[]).expect("valid");
    granted(plane.ask(acme.token_of(json!("acme"))));
    granted(plane.ask(token.clone()));
    assert_eq!(server.fetched(), 1, "the table has moved, and its keys with it");
    plane.plane.reload(&auth(&acme.table("")), &chains, &[]).expect("valid");
    assert_eq!(refused(plane.ask(token)), Refusal::BadCredentials);
}

#[test]
fn an_issuer_without_keys_keeps_only_its_own_clients_out() {
    let (acme, runtime) = (Customer::new("acme"), Runtime::start());
    let server = Issuer::start(&runtime, "garbage".to_owned());
    let text = format!("{}[[jwt_issuer]]\nissuer = ['down']\njwks_url = '{}'\n{MARKED}", acme.table(""), server.url);
    let mut plane = Plane::on(runtime, &auth(&text), &[ProviderKind::Jwt]);
    assert_eq!(refused(plane.ask(acme.token_of(json!("down")))), Refusal::Unavailable);
    assert!(server.fetched() > 0);
    granted(plane.ask(acme.token_of(json!("acme"))));
}

#[test]
fn the_number_of_issuers_is_limited() {
    let check = |count: usize| {
        let tables: Vec<_> = (0..count).map(|n| format!("[[jwt_issuer]]\nissuer = ['{n}']\njwks_file = 'f'")).collect();
        auth(&tables.join("\n")).check()
    };
    check(tables::ISSUERS_MAX).expect("at the limit");
    let told = check(tables::ISSUERS_MAX + 1).expect_err("beyond it").to_string();
    assert!(told.contains("auth.jwt_issuer[256]: at most 256"), "{told}");
}
