//! Signatures and the form of tokens.

use super::*;

/// A key set, and one token for each algorithm. Another implementation signed them: the `crypto` module of Node.js.
const SAMPLES: &str = include_str!("algorithms.json");

#[test]
fn every_algorithm_accepts_its_token_and_no_changed_one() {
    let keys = KeySet::from_jwks(SAMPLES.as_bytes(), true).expect("a key set");
    let samples: Value = serde_json::from_str(SAMPLES).expect("JSON");
    let tokens = samples["tokens"].as_object().expect("an object");
    assert_eq!(tokens.len(), 12);
    for (name, token) in tokens {
        let (accepted, token) = ([name.parse().expect("an algorithm")], token.as_str().expect("text"));
        assert_eq!(keys.verify(token, &accepted).expect(name)["sub"], "alice");

        let [header, payload, signature] = token.split('.').collect::<Vec<_>>()[..] else { panic!("{token}") };
        let other = URL_SAFE_NO_PAD.encode(r#"{"sub":"admin"}"#);
        let bytes = URL_SAFE_NO_PAD.decode(signature).expect("Base64");
        let shortened = URL_SAFE_NO_PAD.encode(&bytes[..bytes.len() - 1]);
        for changed in [
            format!("{header}.{other}.{signature}"),
            format!("{header}.{payload}.{shortened}"),
            format!("{header}.{payload}."),
            format!("{header}.{payload}"),
            format!("{header}.{other}.{payload}.{signature}"),
            format!("{token}.{signature}"),
        ] {
            assert!(keys.verify(&changed, &accepted).is_err(), "{name}: {changed}");
        }
    }
}

#[test]
fn a_token_with_a_registered_claim_twice_is_refused() {
    let keys = KeySet::from_jwks(SAMPLES.as_bytes(), true).expect("a key set");
    let is_accepted = |claims: String| {
        let token = sign_with_header(Algorithm::HS256, &json!({"alg": "HS256"}), &claims, SECRET.as_bytes());
        keys.verify(&token, &[]).is_ok()
    };
    for name in ["iss", "sub", "aud", "exp", "nbf"] {
        for first in ["1", "null"] {
            assert!(is_accepted(format!(r#"{{"{name}":{first},"other":2}}"#)), "{name}");
            assert!(!is_accepted(format!(r#"{{"{name}":{first},"{name}":2}}"#)), "{name}");
        }
    }
}
