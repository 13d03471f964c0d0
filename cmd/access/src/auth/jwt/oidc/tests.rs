//! Sign-ins at a mock of a provider, whose tokens can be wrong. The dashboard's test has a real provider.

use super::super::tests::sign;
use super::*;
use axum::routing::{get, post};
use axum::{Json, Router};
use bifro_api_types::keys::Role;
use jsonwebtoken::Algorithm;
use ring::signature::{Ed25519KeyPair, KeyPair};
use serde_json::json;

const NOW_S: u64 = 1_800_000_000;
const VERIFIER: &str = "what only the browser knows";

fn config(issuer_url: &str) -> OidcConfig {
    let grants = r#"
        client_id = "dashboard"
        grant = [
            { claim = "email", value = "root@example.com", role = "admin" },
            { claim = "realm.roles", value = "support", role = "operator", tenant_claim = "org" },
            { claim = "groups", value = "acme", role = "viewer", tenant = "acme" },
        ]"#;
    OidcConfig { issuer_url: issuer_url.to_owned(), ..toml::from_str(grants).expect("a table") }
}

fn new_key() -> Vec<u8> {
    Ed25519KeyPair::generate_pkcs8(&ring::rand::SystemRandom::new()).expect("a key").as_ref().to_vec()
}

/// Signs in with a good token, to which `changes` are applied. The member `signer` makes a stranger sign it.
async fn sign_in(changes: Value, userinfo: Value) -> Result<Person, Failure> {
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.expect("a port");
    let issuer = format!("http://{}/", listener.local_addr().expect("an address"));
    let mut claims = json!({
        "iss": issuer, "aud": "dashboard", "sub": "7", "iat": NOW_S, "exp": NOW_S + 60, "groups": ["staff", "acme"],
        "nonce": derive("nonce ", VERIFIER),
    });
    let members = claims.as_object_mut().expect("an object");
    members.extend(changes.as_object().cloned().expect("an object"));
    members.retain(|_, value| !value.is_null());
    let key = new_key();
    let public = URL_SAFE_NO_PAD.encode(Ed25519KeyPair::from_pkcs8(&key).expect("a key").public_key());
    let signer = if changes.get("signer").is_some() { new_key() } else { key };
    let token = sign(Algorithm::EdDSA, None, &claims, &signer);
    let document = json!({
        "issuer": issuer, "authorization_endpoint": format!("{issuer}auth"), "jwks_uri": format!("{issuer}keys"),
        "token_endpoint": format!("{issuer}token"), "userinfo_endpoint": format!("{issuer}me"),
    });
    let answer = |body: Value| move || std::future::ready(Json(body.clone()));
    // The document does not say that this client must send its secret in the form.
    let redeem = async move |form: String| match form.ends_with("&client_secret=new") {
        true => Json(json!({ "id_token": token, "access_token": "a" })),
        false => Json(json!({ "error": "invalid_client" })),
    };
    let router = Router::new()
        .route("/.well-known/openid-configuration", get(answer(document)))
        .route("/keys", get(answer(json!({ "keys": [{ "kty": "OKP", "crv": "Ed25519", "x": public }] }))))
        .route("/token", post(redeem))
        .route("/me", get(answer(userinfo)));
    tokio::spawn(axum::serve(listener, router).into_future());
    let secret = std::env::temp_dir().join(format!("bifro-oidc-{}", derive("", &issuer)));
    std::fs::write(&secret, "old\n").expect("a file");
    let config = OidcConfig { client_secret_file: secret.to_str().map(str::to_owned), ..config(&issuer) };
    let provider = Provider::load(&config).expect("a good secret");
    std::fs::write(&secret, "new\n").expect("a file");
    let (verifier, state) = (VERIFIER.to_owned(), derive("state ", VERIFIER));
    let callback = Callback { code: "c".to_owned(), state, verifier, redirect_uri: issuer };
    let now = Instant::from_micros(NOW_S * 1_000_000);
    let of_a_stranger = Callback { verifier: "another browser".to_owned(), ..callback.clone() };
    assert!(provider.finish(&of_a_stranger, now).await.is_err_and(|it| it.to_string().contains("has not begun")));
    let outcome = provider.finish(&callback, now).await;
    std::fs::remove_file(secret).expect("the file exists");
    outcome
}

#[tokio::test]
async fn a_wrong_token_lets_nobody_in() {
    assert!(sign_in(json!({}), json!({ "sub": "7" })).await.is_ok_and(|person| person.rights.is_ok()));
    for (changes, named) in [
        (json!({ "iss": "https://other.example" }), "its iss is"),
        (json!({ "aud": "other" }), "its aud is"),
        (json!({ "aud": ["dashboard", "other"], "azp": "other" }), "its azp is"),
        (json!({ "nonce": "old" }), "its nonce"),
        (json!({ "nonce": null }), "\"nonce\" is missing"),
        (json!({ "exp": NOW_S - 61 }), "expired"),
        (json!({ "exp": null }), "lacks iat or exp"),
        (json!({ "iat": NOW_S + 61 }), "in the future"),
        (json!({ "nbf": NOW_S + 61 }), "becomes valid"),
        (json!({ "signer": "stranger" }), "signature is wrong"),
        (json!({ "sub": "8" }), "another person"),
    ] {
        let outcome = sign_in(changes, json!({ "sub": "7" })).await;
        assert!(matches!(&outcome, Err(Failure::Unproven(why)) if why.contains(named)), "{named}: {outcome:?}");
    }
}

#[tokio::test]
async fn the_first_grant_that_fits_decides() {
    let rights = |role, tenant: Option<&str>| Some(Rights { role, tenant: tenant.map(str::to_owned) });
    let support = json!({ "roles": ["support"] });
    let root = json!({ "email": "root@example.com", "email_verified": true });
    for (changes, mut userinfo, name, expected) in [
        (json!({}), json!({ "groups": [] }), "7", rights(Role::Viewer, Some("acme"))),
        (json!({}), root.clone(), "root@example.com", rights(Role::Admin, None)),
        (json!({ "email": "root@example.com" }), root.clone(), "root@example.com", rights(Role::Admin, None)),
        (json!({}), json!({ "email": "root@example.com" }), "7", None),
        (json!({ "email_verified": true }), json!({ "email": "root@example.com" }), "7", None),
        (
            json!({ "email": "root@example.com" }),
            json!({ "email": "own@example.com", "email_verified": true }),
            "7",
            None,
        ),
        (json!({ "_claim_names": { "realm": "source" } }), json!({}), "7", None),
        (json!({ "_claim_names": { "real": "source" } }), json!({}), "7", rights(Role::Viewer, Some("acme"))),
        (json!({ "_claim_names": { "realm": "source" } }), root.clone(), "root@example.com", rights(Role::Admin, None)),
        (json!({ "realm": support, "org": "globex" }), json!({}), "7", rights(Role::Operator, Some("globex"))),
        (json!({ "realm": support }), json!({}), "7", None),
        (json!({ "realm": support, "org": "" }), json!({}), "7", None),
        (json!({ "groups": "acme-old" }), json!({ "email": "a\nb", "email_verified": "true" }), "ab", None),
        (json!({ "groups": [], "email": "root@example.com", "email_verified": false }), json!({}), "7", None),
        (json!({ "groups": [], "email": "root@example.com" }), json!({ "email_verified": false }), "7", None),
        (
            json!({ "realm": support, "org": { "globex": {} }, "preferred_username": "ann" }),
            json!({}),
            "ann",
            rights(Role::Operator, Some("globex")),
        ),
        (json!({ "realm": support, "org": ["globex"] }), json!({}), "7", rights(Role::Operator, Some("globex"))),
        (json!({ "realm": support, "org": ["globex", "acme"] }), json!({}), "7", None),
    ] {
        userinfo["sub"] = "7".into();
        let person = sign_in(changes.clone(), userinfo).await.expect("a good token");
        assert_eq!((&*person.name, person.rights.ok()), (name, expected), "{changes}");
    }
}

#[tokio::test]
async fn a_broken_userinfo_refuses_only_those_whose_rights_depend_on_it() {
    let root = json!({ "email": "root@example.com", "email_verified": true, "groups": null });
    assert!(sign_in(root, json!("a token")).await.is_ok_and(|person| person.rights.is_ok()));
    let outcome = sign_in(json!({}), json!("a token")).await;
    assert!(matches!(&outcome, Err(Failure::Provider(why)) if why.contains("ask_userinfo")), "{outcome:?}");
}

#[test]
fn a_refusal_shows_the_claims_that_the_grants_read() {
    let mut config = config("");
    config.grant[1].claim = "access.my.app.roles".into();
    let claims = json!({ "email": "a@b", "email_verified": false, "access": { "my.app": { "roles": "/support" } } });
    let why = grants::decide(&config, claims.as_object().expect("an object")).expect_err("no grant fits");
    assert!(why.contains(r#"access.my.app.roles is "/support", email is not verified, groups is missing"#), "{why}");
}

#[test]
fn a_table_that_cannot_work_is_refused_by_its_key() {
    type Mistake = fn(&mut OidcConfig);
    let mistakes: [(Mistake, &str); 9] = [
        (|config| config.name_claim.clear(), "name_claim"),
        (|config| config.grant[1].tenant_claim = Some(String::new()), "grant[1].tenant_claim"),
        (|config| config.issuer_url.clear(), "issuer_url"),
        (|config| config.client_id.clear(), "client_id"),
        (|config| config.scopes.clear(), "scopes"),
        (|config| config.lifetime_s = 43_201, "lifetime_s"),
        (|config| config.grant.clear(), "grant"),
        (|config| config.grant[2].role = "veiwer".into(), "grant[2].role"),
        (|config| config.grant[1].tenant = Some("acme".into()), "grant[1].tenant_claim"),
    ];
    for (mistake, key) in mistakes {
        let mut config = config("https://login.example.com");
        check(&config).expect("a good table");
        mistake(&mut config);
        assert!(check(&config).is_err_and(|error| error.to_string().contains(&format!("admin.oidc.{key}"))), "{key}");
    }
}
