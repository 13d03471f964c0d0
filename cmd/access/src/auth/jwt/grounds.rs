//! The [grounds](crate::auth::grounds) of tokens. Each is an issuer, a key and an audience that are accepted together.
//!
//! All keys at a URL count as one key. The issuer rotates them, and that is no reason to disconnect anybody.

use super::claims::elements;
use super::keys::Claims;
use super::{Jwt, Keys};
use crate::auth::grounds::Grounds;
use bifro_core::credentials::Fingerprint;
use serde_json::Value;

/// A login remembers so many values of `iss`, and of `aud`.
const NAMES_MAX: usize = 8;

/// Stands for the issuer of a single key that accepts every `iss`.
const ANY_ISSUER: &str = "\0";

/// Stands for all keys at a URL.
const FETCHED: Fingerprint = Fingerprint::from_bits(0);

fn combined(issuers: &[&str], keys: &[Fingerprint], audiences: &[&str]) -> Vec<Fingerprint> {
    let mut grounds = Vec::new();
    for issuer in issuers {
        for key in keys.iter().map(|key| key.to_bits().to_be_bytes()) {
            let ground = |audience: &&str| Fingerprint::of(&[issuer.as_bytes(), &key, audience.as_bytes()]);
            grounds.extend(audiences.iter().map(ground));
        }
    }
    grounds
}

/// An empty name stands for a missing claim.
fn or_absent<'a>(names: impl Iterator<Item = &'a str>) -> Vec<&'a str> {
    let names = Vec::from_iter(names);
    if names.is_empty() { vec![""] } else { names }
}

/// The values of a claim, beginning with the accepted ones.
fn named<'a>(claims: &'a Claims, claim: &str, accepted: &[String]) -> Vec<&'a str> {
    let names = claims.get(claim).into_iter().flat_map(elements).filter_map(Value::as_str);
    let (first, rest): (Vec<_>, Vec<_>) = names.partition(|name| accepted.iter().any(|it| it == name));
    or_absent(first.into_iter().chain(rest).take(NAMES_MAX))
}

impl Jwt {
    /// All that this table accepts.
    pub(super) fn grounds(&self) -> Vec<Fingerprint> {
        let keys = match &self.keys {
            Keys::Fixed(set) => set.fingerprints().collect(),
            Keys::Remote(_) => vec![FETCHED],
        };
        let config = &self.config;
        let any = (config.issuers().is_empty() && !config.has_key_set()).then_some(ANY_ISSUER);
        let issuers = or_absent(config.issuers().iter().map(String::as_str).chain(any));
        combined(&issuers, &keys, &or_absent(config.audience.iter().map(String::as_str)))
    }

    /// All under which a table would accept a token that `key` has verified.
    pub(super) fn grounds_of(&self, claims: &Claims, key: Fingerprint) -> Grounds {
        let mut issuers = named(claims, "iss", self.config.issuers());
        let audiences = named(claims, "aud", &self.config.audience);
        let mut grounds = combined(&issuers, &[FETCHED], &audiences);
        issuers.push(ANY_ISSUER);
        grounds.extend(combined(&issuers, &[key], &audiences));
        Grounds(grounds)
    }
}
