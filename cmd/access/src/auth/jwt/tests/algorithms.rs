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

const RSA_1024: &str = "\
    MIGfMA0GCSqGSIb3DQEBAQUAA4GNADCBiQKBgQCfGPkc6/qxd/NVKYbICYSl8piK\
    CYnmPjrshVDMwVQCttyzno8KK+mdv9COLaQoSMFWDVlkJ7tsBGsVb951kBlim0kZ\
    f92/f5rvFu2nNiiINzDmp/2xJlUmguQZE3NICyxLxbe6qjG2iMaxsVr3obxRtFoP\
    RHICfoRQCAz4Xag6IQIDAQAB";
const P_521: &str = "\
    MIGbMBAGByqGSM49AgEGBSuBBAAjA4GGAAQBMQ+jRhrLODpnNnom7nWu5VpnmCCY\
    Eg9v/zJeclVYzroHbyWFCA/iJbHFWErCvi3UvDGvaLj/dptJCivW9pT2PjQB+wfc\
    QQx0O/b1BXA8A6d1Q4va/1I2xct6Lx7joiJtlt9NF5arC7Brf3AKexxepRsLc/eU\
    6QFjo8dxIN/+OZZj7as=";
/// Its points are as long as those of P-256.
const SECP256K1: &str = "\
    MFYwEAYHKoZIzj0CAQYFK4EEAAoDQgAEAIxZsWDPCBc8rqEe72nEU2xv61Hz6SOJ\
    nO1kuJHmH9OvNd4qziCS+fOPSaCdQblf+ndFeritGsT2B6gg6jmWKg==";

#[test]
fn a_key_that_would_refuse_every_token_is_refused() {
    for (key, remedy) in [(RSA_1024, "use 2048 to 8192 bits"), (P_521, "P-256 or P-384"), (SECP256K1, "P-256 or P-384")]
    {
        let file = TempFile::new(&format!("-----BEGIN PUBLIC KEY-----\n{key}\n-----END PUBLIC KEY-----\n"));
        let error = KeySet::from_pem_file(file.path()).err().expect(key).to_string();
        assert!(error.contains(remedy), "{error}");
    }
    let samples: Value = serde_json::from_str(SAMPLES).expect("JSON");
    let mut p256 = samples["keys"].as_array().expect("a list").iter().find(|key| key["crv"] == "P-256").cloned();
    p256.as_mut().expect("a sample")["alg"] = "ES384".into();
    let short = json!({"kty": "RSA", "n": URL_SAFE_NO_PAD.encode([0xff; 128]), "e": "AQAB"});
    let error = KeySet::from_jwks(json!({"keys": [p256, short]}).to_string().as_bytes(), false).err().expect("no key");
    assert!(
        error.contains("keys[0] has an alg that does not fit") && error.contains("keys[1] is an RSA key"),
        "{error}"
    );
}

#[test]
fn an_elliptic_key_fits_only_the_algorithm_of_its_curve() {
    let pair = rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P384_SHA384).expect("a key");
    let keys = KeySet::from_pem_file(TempFile::new(&pair.public_key_pem()).path()).expect("usable");
    assert_eq!([Algorithm::ES256, Algorithm::ES384].map(|algorithm| keys.supports(algorithm)), [false, true]);
}
