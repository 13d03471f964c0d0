//! Tokens that were made for another service or by another issuer, when the configuration names neither.

use super::*;

#[test]
fn a_token_with_an_audience_that_is_not_configured_is_refused_with_the_remedy() {
    let (mut plane, _secret) = secret_plane("");
    granted(plane.ask(bearer(&hs256(&claims()))));
    for audience in [json!("canteen"), json!(["canteen", "mqtt"]), json!([])] {
        let told = reason(plane.ask(bearer(&hs256(&claims_with("aud", audience)))));
        assert!(told.contains("which auth.jwt.audience does not list") && told.ends_with("set it there"), "{told}");
    }
}

#[test]
fn a_secret_stands_for_its_issuer_but_a_key_set_does_not() {
    let named = claims_with("iss", json!("another customer"));
    granted(secret_plane("").0.ask(bearer(&hs256(&named))));
    let (key, jwk) = ed25519("k");
    let file = TempFile::new(&set(&[&jwk]));
    let mut plane = Plane::new(&config(&format!("jwks_file = '{}'", file.path().display())), &[ProviderKind::Jwt]);
    let told = reason(plane.ask(bearer(&sign(Algorithm::EdDSA, Some("k"), &named, &key))));
    assert!(told.contains("which auth.jwt.issuer does not list"), "{told}");
}

#[test]
fn an_identity_provider_needs_a_condition_that_tells_the_brokers_tokens_from_others() {
    for key in ["issuer_url", "jwks_url"] {
        let check = |more: &str| config(&format!("{key} = 'https://id.example'\n{more}")).check();
        assert!(check("").is_err_and(|error| error.to_string().contains("auth.jwt.audience: missing")));
        for condition in ["audience = ['mqtt']", MARKED, "client_id_claim = 'device'"] {
            check(condition).expect(condition);
        }
    }
}
