//! Keys that verify tokens, each restricted to the algorithms of its type.

use super::signature;
use crate::auth::config::JwtConfig;
use crate::auth::error::LoadError;
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use bifro_core::credentials::Fingerprint;
use bifro_transport::files;
use jsonwebtoken::jwk::{AlgorithmParameters, EllipticCurve, Jwk, PublicKeyUse};
use jsonwebtoken::{Algorithm, DecodingKey};
use serde::Deserialize;
use serde::de::{DeserializeOwned, IgnoredAny};
use serde_json::value::RawValue;
use serde_json::{Map, Value};
use std::path::Path;
use std::str::FromStr;

/// Largest key file or key set.
pub(super) const KEYS_BYTES_MAX: usize = 256 << 10;

/// Maximum keys in a set. A token without a key id is tried against all of them.
const KEYS_MAX: usize = 64;

/// Shortest secret, in bytes: RFC 7518 section 3.2 for HS256.
const SECRET_BYTES_MIN: usize = 32;

/// The claims of a verified token.
pub(super) type Claims = Map<String, Value>;

/// Why a token failed verification.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Unverified {
    /// Not a token, or one that demands an extension.
    Malformed,
    /// Signed with an algorithm that is not accepted, or not possible with the key.
    Algorithm,
    /// Signed with a key that is not in the set.
    UnknownKey,
    /// The signature is wrong.
    Signature,
}

impl Unverified {
    /// The reason for the log, where the keys are those of `config`.
    pub(super) fn explain(self, config: &JwtConfig) -> String {
        if self == Self::Algorithm {
            let key = config.key("algorithms");
            return format!("the token is signed by an algorithm that the keys, or {key}, do not permit");
        }
        format!("{}{}", self.reason(), config.mention())
    }

    pub(super) const fn reason(self) -> &'static str {
        match self {
            Self::Malformed => "the token is malformed, or demands an extension",
            Self::Algorithm => "the token is signed by an algorithm that the keys do not permit",
            Self::UnknownKey => "the token is signed with a key that is not among those configured",
            Self::Signature => "the token's signature is wrong: it was made with another key, or changed since",
        }
    }
}

type PemParser = fn(&[u8]) -> jsonwebtoken::errors::Result<DecodingKey>;

/// One key.
struct VerifyingKey {
    id: Option<String>,
    /// The only algorithm that its curve or its issuer permits.
    algorithm: Option<Algorithm>,
    key: DecodingKey,
    fingerprint: Fingerprint,
}

impl VerifyingKey {
    /// # Errors
    /// Why the key would refuse every token.
    fn new(id: Option<String>, wanted: Option<Algorithm>, key: DecodingKey) -> Result<Self, &'static str> {
        let fingerprint = signature::fingerprint(&key);
        let key = Self { id, algorithm: signature::sole_algorithm(&key)?.or(wanted), key, fingerprint };
        wanted.is_none_or(|wanted| key.supports(wanted)).ok_or("has an alg that does not fit its type or curve")?;
        Ok(key)
    }

    fn supports(&self, algorithm: Algorithm) -> bool {
        self.key.family() == algorithm.family() && self.algorithm.is_none_or(|only| only == algorithm)
    }
}

/// The keys of one issuer.
pub(super) struct KeySet {
    keys: Vec<VerifyingKey>,
    /// Which keys of a key set were skipped and why, each after a semicolon.
    skipped: String,
}

#[derive(Deserialize)]
struct Header {
    alg: String,
    kid: Option<String>,
    crit: Option<Value>,
}

/// Parsing fails if a token has one of these twice. Its issuer may have put unchecked text into the JSON.
#[derive(Deserialize)]
#[expect(dead_code, reason = "only the parser's verdict is used")]
struct SingleClaims {
    iss: Option<IgnoredAny>,
    sub: Option<IgnoredAny>,
    aud: Option<IgnoredAny>,
    exp: Option<IgnoredAny>,
    nbf: Option<IgnoredAny>,
}

#[derive(Deserialize)]
struct RawKeySet<'a> {
    #[serde(borrow)]
    keys: Vec<&'a RawValue>,
}

impl KeySet {
    /// One secret.
    pub(super) fn from_secret_file(path: &Path) -> Result<Self, LoadError> {
        let secret = files::read_secret(path, KEYS_BYTES_MAX)?;
        if secret.len() < SECRET_BYTES_MIN {
            let problem = format!("a secret of {} bytes is too short; use {SECRET_BYTES_MIN} or more", secret.len());
            return Err(LoadError::content(path, problem));
        }
        let text = String::from_utf8_lossy(&secret);
        if ["PUBLIC KEY-----", "CERTIFICATE-----", "\"kty\""].iter().any(|mark| text.contains(mark)) {
            let problem =
                "is a public key, so anybody who knows it could make tokens; name it as public_key_file or jwks_file";
            return Err(LoadError::content(path, problem));
        }
        if secret.is_ascii() && (secret.trim_ascii() != secret || secret.contains(&b'\n')) {
            tracing::warn!("{}:1: blanks at its ends and further lines count as part of the secret", path.display());
        }
        Self::of(path, DecodingKey::from_secret(&secret).map_err(|error| LoadError::content(path, error.to_string()))?)
    }

    /// One public key in PEM.
    pub(super) fn from_pem_file(path: &Path) -> Result<Self, LoadError> {
        let pem = files::read_pem(path, KEYS_BYTES_MAX)?;
        if pem.windows(11).any(|window| window == b"PRIVATE KEY") {
            return Err(LoadError::content(path, "holds a private key; give the broker the public key only"));
        }
        let parsers: [PemParser; 3] = [DecodingKey::from_rsa_pem, DecodingKey::from_ec_pem, DecodingKey::from_ed_pem];
        let found = parsers.into_iter().find_map(|parse| parse(&pem).ok());
        let key =
            found.ok_or_else(|| LoadError::content(path, "no PEM public key for RSA, P-256, P-384 or Ed25519"))?;
        Self::of(path, key)
    }

    /// A key set in a file, which may hold secrets.
    pub(super) fn from_jwks_file(path: &Path) -> Result<Self, LoadError> {
        let text = files::read_text(path, KEYS_BYTES_MAX)?;
        let set = Self::from_jwks(text.as_bytes(), true).map_err(|problem| LoadError::content(path, problem))?;
        set.log_skipped(&path.display().to_string(), None);
        Ok(set)
    }

    /// Parses a key set. Skips keys that cannot verify tokens, and symmetric keys unless `is_private` is set.
    ///
    /// # Errors
    /// What is wrong with it, as a sentence; also if no key remains.
    pub(super) fn from_jwks(bytes: &[u8], is_private: bool) -> Result<Self, String> {
        let bytes = bytes.strip_prefix("\u{feff}".as_bytes()).unwrap_or(bytes);
        let raw: RawKeySet<'_> =
            serde_json::from_slice(bytes).map_err(|error| format!("not a JSON Web Key Set ({error})"))?;
        if raw.keys.len() > KEYS_MAX {
            return Err(format!("{} keys, but {KEYS_MAX} are possible at most", raw.keys.len()));
        }
        let (mut keys, mut problems) = (Vec::new(), String::new());
        for (at, key) in raw.keys.into_iter().enumerate() {
            match from_jwk(key, is_private) {
                Ok(key) => keys.push(key),
                Err(problem) => {
                    // `key` borrows from `bytes`, so its address gives the offset.
                    let before = &bytes[..key.get().as_ptr().addr() - bytes.as_ptr().addr()];
                    let line = before.split(|&byte| byte == b'\n').count();
                    problems += &format!("; line {line}: keys[{at}] {problem}");
                }
            }
        }
        if keys.is_empty() {
            return Err(format!("no key in it that can verify tokens{problems}"));
        }
        Ok(Self { keys, skipped: problems })
    }

    /// Logs the skipped keys, unless `before` has skipped the same ones.
    pub(super) fn log_skipped(&self, source: &str, before: Option<&Self>) {
        if !self.skipped.is_empty() && before.is_none_or(|before| before.skipped != self.skipped) {
            tracing::warn!("{source}: some keys cannot verify tokens and are skipped{}", self.skipped);
        }
    }

    fn of(path: &Path, key: DecodingKey) -> Result<Self, LoadError> {
        let key = VerifyingKey::new(None, None, key).map_err(|problem| LoadError::content(path, problem))?;
        Ok(Self { keys: vec![key], skipped: String::new() })
    }

    /// Whether some key can verify `algorithm`.
    pub(super) fn supports(&self, algorithm: Algorithm) -> bool {
        self.keys.iter().any(|key| key.supports(algorithm))
    }

    pub(super) fn fingerprints(&self) -> impl Iterator<Item = Fingerprint> {
        self.keys.iter().map(|key| key.fingerprint)
    }

    /// Verifies a token's signature and returns its claims. Does not check times, issuer or audience.
    ///
    /// # Errors
    /// [`Unverified`].
    pub(super) fn verify(&self, token: &str, accepted: &[Algorithm]) -> Result<Claims, Unverified> {
        self.verify_with_key(token, accepted).map(|(claims, _)| claims)
    }

    /// As [`Self::verify`]. Also returns the key that has verified the token.
    pub(super) fn verify_with_key(
        &self,
        token: &str,
        accepted: &[Algorithm],
    ) -> Result<(Claims, Fingerprint), Unverified> {
        let header = header(token).ok_or(Unverified::Malformed)?;
        if header.crit.is_some() {
            return Err(Unverified::Malformed); // RFC 7515 section 4.1.11: none is understood.
        }
        let algorithm = Algorithm::from_str(&header.alg).map_err(|_| Unverified::Algorithm)?;
        if !accepted.is_empty() && !accepted.contains(&algorithm) {
            return Err(Unverified::Algorithm);
        }
        let mut failure = Unverified::UnknownKey;
        for key in &self.keys {
            if header.kid.as_ref().zip(key.id.as_ref()).is_some_and(|(wanted, id)| wanted != id) {
                continue;
            }
            if !key.supports(algorithm) {
                failure = Unverified::Algorithm;
                continue;
            }
            match verified_claims(token, algorithm, &key.key) {
                Some(claims) => return Ok((claims, key.fingerprint)),
                None => failure = Unverified::Signature,
            }
        }
        Err(failure)
    }
}

fn verified_claims(token: &str, algorithm: Algorithm, key: &DecodingKey) -> Option<Claims> {
    let (signed, signature) = token.rsplit_once('.')?;
    let is_valid = signature::is_valid(algorithm, key, signed.as_bytes(), &URL_SAFE_NO_PAD.decode(signature).ok()?);
    let (_, payload) = signed.split_once('.').filter(|_| is_valid)?;
    parse_part::<SingleClaims>(payload).and_then(|_| parse_part(payload))
}

/// # Errors
/// Why the key is left out.
fn from_jwk(text: &RawValue, is_private: bool) -> Result<VerifyingKey, &'static str> {
    let unknown = "needs a known alg, and as strings kty RSA with n and e, EC with crv, x and y, OKP with crv and x, or oct with k";
    let jwk: Jwk = serde_json::from_str(text.get()).and_then(serde_json::from_value).map_err(|_| unknown)?;
    if matches!(jwk.common.public_key_use, Some(PublicKeyUse::Encryption)) {
        return Err("is for encryption");
    }
    let algorithm = jwk.common.key_algorithm.map(|algorithm| Algorithm::from_str(&algorithm.to_string()));
    let algorithm = algorithm.transpose().map_err(|_| "has an alg that is unknown or does not sign")?;
    if let AlgorithmParameters::OctetKey(secret) = &jwk.algorithm {
        let secret = URL_SAFE_NO_PAD.decode(&secret.value).ok().filter(|secret| is_private && !secret.is_empty());
        let secret = secret.ok_or("is a secret, which must be Base64url and come from a file")?;
        if secret.len() < SECRET_BYTES_MIN {
            return Err("is a short secret, which anybody with a token could guess; use 32 random bytes or more");
        }
    }
    let key = match &jwk.algorithm {
        AlgorithmParameters::RSA(rsa) => {
            unsigned(&rsa.n).zip(unsigned(&rsa.e)).map(|(n, e)| DecodingKey::from_rsa_raw_components(&n, &e))
        }
        AlgorithmParameters::EllipticCurve(point) => {
            let bytes = match point.curve {
                EllipticCurve::P256 => 32,
                EllipticCurve::P384 => 48,
                _ => return Err("has another curve than P-256 and P-384"),
            };
            let coordinates = coordinate(&point.x, bytes).zip(coordinate(&point.y, bytes));
            coordinates.and_then(|(x, y)| DecodingKey::from_ec_components(&x, &y).ok())
        }
        AlgorithmParameters::Other(_) => return Err(unknown),
        _ => DecodingKey::from_jwk(&jwk).ok(),
    };
    let key = key.ok_or("has a value that is too long, or not Base64url")?;
    VerifyingKey::new(jwk.common.key_id, algorithm, key)
}

/// Decodes a number and drops leading zeros. Some issuers write a sign byte (RFC 7518 section 6.3.1.1), padding or
/// plain Base64.
fn unsigned(text: &str) -> Option<Vec<u8>> {
    let text = text.trim_end_matches('=').replace('+', "-").replace('/', "_");
    Some(URL_SAFE_NO_PAD.decode(text).ok()?.into_iter().skip_while(|&byte| byte == 0).collect())
}

/// Encodes a coordinate again with exactly `bytes` bytes. Some issuers leave out its leading zeros.
fn coordinate(text: &str, bytes: usize) -> Option<String> {
    let digits = unsigned(text)?;
    Some(URL_SAFE_NO_PAD.encode([vec![0; bytes.checked_sub(digits.len())?], digits].concat()))
}

fn parse_part<T: DeserializeOwned>(part: &str) -> Option<T> {
    serde_json::from_slice(&URL_SAFE_NO_PAD.decode(part).ok()?).ok()
}

fn header(token: &str) -> Option<Header> {
    parse_part(token.split_once('.')?.0)
}

/// The `iss` of a token that nobody has verified yet. It is good for choosing the keys, and for nothing else.
pub(super) fn claimed_issuer(token: &str) -> Option<Value> {
    parse_part::<Claims>(token.split('.').nth(1)?)?.remove("iss")
}

/// Whether `text` has three dot-separated parts and begins with a JWT header. Such text is not treated as a password.
pub(super) fn looks_like_token(text: &str) -> bool {
    text.split('.').count() == 3 && header(text).is_some()
}

/// Reads the names of `algorithms`.
///
/// # Errors
/// [`LoadError::Setting`] for an unknown name, including `none`.
pub(super) fn parse_algorithms(config: &JwtConfig) -> Result<Vec<Algorithm>, LoadError> {
    let parse = |name: &String| {
        let known = "HS, RS or PS with 256, 384 or 512 (such as RS256), ES256, ES384 or EdDSA";
        let problem = format!("{name:?} is not a known algorithm; use {known}");
        Algorithm::from_str(name).map_err(|_| LoadError::setting(config.key("algorithms"), problem))
    };
    config.algorithms.iter().map(parse).collect()
}
