//! Checks a token's signature with `ring`. `jsonwebtoken` only reads the keys: to check, it needs a second library of
//! ciphers, or a provider that is set for the whole process.

use bifro_core::credentials::Fingerprint;
use jsonwebtoken::{Algorithm, AlgorithmFamily, DecodingKey, DecodingKeyKind};
use ring::signature::{self, RsaParameters, RsaPublicKeyComponents, UnparsedPublicKey};
use ring::{agreement, digest, hmac};
use x509_parser::prelude::FromDer;
use x509_parser::public_key::RSAPublicKey;

/// The only algorithm that an elliptic key verifies. `None` for a key that verifies all of its family.
///
/// # Errors
/// Why the key would refuse every token.
pub(super) fn sole_algorithm(key: &DecodingKey) -> Result<Option<Algorithm>, &'static str> {
    match (key.family(), key.kind()) {
        (AlgorithmFamily::Rsa, _) => {
            let is_right = (2048..=8192).contains(&(8 * digits(key).len()));
            is_right.ok_or("is an RSA key of the wrong size; use 2048 to 8192 bits").map(|()| None)
        }
        (AlgorithmFamily::Ec, DecodingKeyKind::SecretOrDer(point)) => {
            let curves = [(Algorithm::ES256, &agreement::ECDH_P256), (Algorithm::ES384, &agreement::ECDH_P384)];
            let found = curves.into_iter().find(|(_, curve)| is_on_curve(point, curve));
            found.map(|(algorithm, _)| Some(algorithm)).ok_or("is not a key of the curve P-256 or P-384; use one")
        }
        _ => Ok(None),
    }
}

/// It is the same whether the key comes from a PEM file or from a key set, and it does not reveal a secret.
pub(super) fn fingerprint(key: &DecodingKey) -> Fingerprint {
    Fingerprint::of(&[digest::digest(&digest::SHA256, digits(key)).as_ref()])
}

/// The modulus of an RSA key, or the bytes of any other, without leading zeros.
fn digits(key: &DecodingKey) -> &[u8] {
    let bytes: &[u8] = match (key.family(), key.kind()) {
        (_, DecodingKeyKind::RsaModulusExponent { n, .. }) => n,
        (AlgorithmFamily::Rsa, DecodingKeyKind::SecretOrDer(der)) => {
            RSAPublicKey::from_der(der).map_or(&[], |(_, key)| key.modulus)
        }
        (_, DecodingKeyKind::SecretOrDer(bytes)) => bytes,
    };
    &bytes[bytes.iter().take_while(|&&byte| byte == 0).count()..]
}

/// `ring` checks a point only when it uses it, so this tries a key agreement.
fn is_on_curve(point: &[u8], curve: &'static agreement::Algorithm) -> bool {
    let own = agreement::EphemeralPrivateKey::generate(curve, &ring::rand::SystemRandom::new());
    own.and_then(|own| agreement::agree_ephemeral(own, &agreement::UnparsedPublicKey::new(curve, point), |_| ()))
        .is_ok()
}

/// Whether `signature` is right for `signed`. The caller has checked that `key` is a key for `algorithm`.
pub(super) fn is_valid(algorithm: Algorithm, key: &DecodingKey, signed: &[u8], signature: &[u8]) -> bool {
    let bytes = key.try_get_as_bytes();
    let secret =
        |hash| bytes.as_ref().is_ok_and(|key| hmac::verify(&hmac::Key::new(hash, key), signed, signature).is_ok());
    let public =
        |scheme| bytes.as_ref().is_ok_and(|key| UnparsedPublicKey::new(scheme, key).verify(signed, signature).is_ok());
    let rsa = |scheme: &'static RsaParameters| match key.kind() {
        DecodingKeyKind::SecretOrDer(_) => public(scheme),
        DecodingKeyKind::RsaModulusExponent { n, e } => {
            RsaPublicKeyComponents { n, e }.verify(scheme, signed, signature).is_ok()
        }
    };
    match algorithm {
        Algorithm::HS256 => secret(hmac::HMAC_SHA256),
        Algorithm::HS384 => secret(hmac::HMAC_SHA384),
        Algorithm::HS512 => secret(hmac::HMAC_SHA512),
        Algorithm::RS256 => rsa(&signature::RSA_PKCS1_2048_8192_SHA256),
        Algorithm::RS384 => rsa(&signature::RSA_PKCS1_2048_8192_SHA384),
        Algorithm::RS512 => rsa(&signature::RSA_PKCS1_2048_8192_SHA512),
        Algorithm::PS256 => rsa(&signature::RSA_PSS_2048_8192_SHA256),
        Algorithm::PS384 => rsa(&signature::RSA_PSS_2048_8192_SHA384),
        Algorithm::PS512 => rsa(&signature::RSA_PSS_2048_8192_SHA512),
        Algorithm::ES256 => public(&signature::ECDSA_P256_SHA256_FIXED),
        Algorithm::ES384 => public(&signature::ECDSA_P384_SHA384_FIXED),
        Algorithm::EdDSA => public(&signature::ED25519),
        _ => false,
    }
}
