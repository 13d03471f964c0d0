//! Sign-ins at a mock of a provider, whose tokens can be wrong. The dashboard's test has a real provider.

use super::*;
use axum::routing::{get, post};
use axum::{Json, Router};
use bifro_api_types::keys::Role;
use jsonwebtoken::{Algorithm, EncodingKey, Header};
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
    let signer = EncodingKey::from_ed_der(&if changes.get("signer").is_some() { new_key() } else { key });
    let token = jsonwebtoken::encode(&Header::new(Algorithm::EdDSA), &claims, &signer).expect("a token");
    let document = json!({
        "issuer": issuer, "authorization_endpoint": format!("{issuer}auth"), "jwks_uri": format!("{issuer}keys"),
        "token_endpoint": format!("{issuer}token"), "userinfo_endpoint": format!("{issuer}me"),
    });
    let answer = |body: Value| move || std::future::ready(Json(body.clone()));
    let router = Router::new()
        .route("/.well-known/openid-configuration", get(answer(document)))
        .route("/keys", get(answer(json!({ "keys": [{ "kty": "OKP", "crv": "Ed25519", "x": public }] }))))
        .route("/token", post(answer(json!({ "id_token": token, "access_token": "a" }))))
        .route("/me", get(answer(userinfo)));
    tokio::spawn(axum::serve(listener, router).into_future());
    let provider = Provider::load(&config(&issuer)).expect("no files");
    let (verifier, state) = (VERIFIER.to_owned(), derive("state ", VERIFIER));
    let callback = Callback { code: "c".to_owned(), state, verifier, redirect_uri: issuer };
    let now = Instant::from_micros(NOW_S * 1_000_000);
    let of_a_stranger = Callback { verifier: "another browser".to_owned(), ..callback.clone() };
    assert!(provider.finish(&of_a_stranger, now).await.is_err_and(|it| it.to_string().contains("has not begun")));
    provider.finish(&callback, now).await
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
    for (changes, mut userinfo, name, expected) in [
        (json!({}), json!({ "groups": [] }), "7", rights(Role::Viewer, Some("acme"))),
        (json!({}), json!({ "email": "root@example.com" }), "root@example.com", rights(Role::Admin, None)),
        (json!({ "realm": support, "org": "globex" }), json!({}), "7", rights(Role::Operator, Some("globex"))),
        (json!({ "realm": support }), json!({}), "7", None),
        (json!({ "realm": support, "org": "" }), json!({}), "7", None),
        (json!({ "groups": "acme-old" }), json!({ "email": "a\nb" }), "ab", None),
        (
            json!({ "groups": [], "email": "root@example.com", "email_verified": false }),
            json!({}),
            "root@example.com",
            None,
        ),
    ] {
        userinfo["sub"] = "7".into();
        let person = sign_in(changes.clone(), userinfo).await.expect("a good token");
        assert_eq!((&*person.name, person.rights.ok()), (name, expected), "{changes}");
    }
}

#[test]
fn a_table_that_cannot_work_is_refused_by_its_key() {
    type Mistake = fn(&mut OidcConfig);
    let mistakes: [(Mistake, &str); 7] = [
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
