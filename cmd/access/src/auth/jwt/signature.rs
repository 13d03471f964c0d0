//! Checks a token's signature with `ring`. `jsonwebtoken` only reads the keys: to check, it needs a second library of
//! ciphers, or a provider that is set for the whole process.

use jsonwebtoken::{Algorithm, DecodingKey, DecodingKeyKind};
use ring::hmac;
use ring::signature::{self, RsaParameters, RsaPublicKeyComponents, UnparsedPublicKey};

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
