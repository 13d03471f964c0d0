//! The keys and signatures that client certificates may have, and why the others are refused.
//!
//! ring verifies all that it can, because it is several times faster. It lacks P-521, and ECDSA with SHA-512.

use p521::ecdsa::signature::{self, hazmat::PrehashVerifier};
use ring::digest::{self, SHA256, SHA384, SHA512};
use rustls::SignatureScheme;
use rustls::crypto::WebPkiSupportedAlgorithms;
use rustls::pki_types::{AlgorithmIdentifier, InvalidSignature, SignatureVerificationAlgorithm, alg_id};
use std::ops::RangeInclusive;
use webpki::{RawPublicKeyEntity, ring as fast};
use x509_parser::asn1_rs::FromDer;
use x509_parser::public_key::RSAPublicKey;
use x509_parser::signature_algorithm::RsaSsaPssParams;
use x509_parser::x509::{self, SubjectPublicKeyInfo};

pub(super) const KEYS: &str = "RSA with 2048 to 8192 bits, P-256, P-384, P-521 or Ed25519";

const RSA_BITS: RangeInclusive<usize> = 2_048..=8_192;
const RSA_PSS: &str = "1.2.840.113549.1.1.10";

type Algorithm = &'static dyn SignatureVerificationAlgorithm;

/// Checks a signature, given the key and the hash of the message.
type VerifyHash = fn(&[u8], &[u8], &[u8]) -> Result<(), signature::Error>;

/// A curve's identifier and its check.
macro_rules! curve {
    ($id:ident, $library:ident) => {
        (alg_id::$id, |key, hash, signature| {
            let signature = $library::ecdsa::Signature::from_der(signature)?;
            $library::ecdsa::VerifyingKey::from_sec1_bytes(key)?.verify_prehash(hash, &signature)
        })
    };
}

#[derive(Debug)]
struct Ecdsa {
    curve: (AlgorithmIdentifier, VerifyHash),
    id: AlgorithmIdentifier,
    hash: &'static digest::Algorithm,
}

static P256_SHA512: Ecdsa = Ecdsa { curve: curve!(ECDSA_P256, p256), id: alg_id::ECDSA_SHA512, hash: &SHA512 };
static P384_SHA512: Ecdsa = Ecdsa { curve: curve!(ECDSA_P384, p384), id: alg_id::ECDSA_SHA512, hash: &SHA512 };
static P521_SHA256: Ecdsa = Ecdsa { curve: curve!(ECDSA_P521, p521), id: alg_id::ECDSA_SHA256, hash: &SHA256 };
static P521_SHA384: Ecdsa = Ecdsa { curve: curve!(ECDSA_P521, p521), id: alg_id::ECDSA_SHA384, hash: &SHA384 };
static P521_SHA512: Ecdsa = Ecdsa { curve: curve!(ECDSA_P521, p521), id: alg_id::ECDSA_SHA512, hash: &SHA512 };

impl SignatureVerificationAlgorithm for Ecdsa {
    fn verify_signature(&self, key: &[u8], message: &[u8], signature: &[u8]) -> Result<(), InvalidSignature> {
        (self.curve.1)(key, digest::digest(self.hash, message).as_ref(), signature).map_err(|_| InvalidSignature)
    }

    fn public_key_alg_id(&self) -> AlgorithmIdentifier {
        self.curve.0
    }

    fn signature_alg_id(&self) -> AlgorithmIdentifier {
        self.id
    }
}

/// RSA-PSS with a key that is marked for this padding alone (RFC 4055, 1.2). Only the key's identifier differs.
#[derive(Debug)]
struct PssKey(Algorithm);

static PSS_KEY_SHA256: PssKey = PssKey(fast::RSA_PSS_2048_8192_SHA256_LEGACY_KEY);
static PSS_KEY_SHA384: PssKey = PssKey(fast::RSA_PSS_2048_8192_SHA384_LEGACY_KEY);
static PSS_KEY_SHA512: PssKey = PssKey(fast::RSA_PSS_2048_8192_SHA512_LEGACY_KEY);

impl SignatureVerificationAlgorithm for PssKey {
    fn verify_signature(&self, key: &[u8], message: &[u8], signature: &[u8]) -> Result<(), InvalidSignature> {
        self.0.verify_signature(key, message, signature)
    }

    fn public_key_alg_id(&self) -> AlgorithmIdentifier {
        // `RSA_PSS` in DER.
        AlgorithmIdentifier::from_slice(b"\x06\x09\x2a\x86\x48\x86\xf7\x0d\x01\x01\x0a")
    }

    fn signature_alg_id(&self) -> AlgorithmIdentifier {
        self.0.signature_alg_id()
    }
}

/// The schemes are in the order of preference. TLS 1.3 uses only the first algorithm of a scheme.
pub(super) static ALGORITHMS: WebPkiSupportedAlgorithms = WebPkiSupportedAlgorithms {
    all: &[
        fast::ECDSA_P256_SHA256,
        fast::ECDSA_P256_SHA384,
        fast::ECDSA_P384_SHA256,
        fast::ECDSA_P384_SHA384,
        fast::ED25519,
        fast::RSA_PKCS1_2048_8192_SHA256,
        fast::RSA_PKCS1_2048_8192_SHA384,
        fast::RSA_PKCS1_2048_8192_SHA512,
        fast::RSA_PKCS1_2048_8192_SHA256_ABSENT_PARAMS,
        fast::RSA_PKCS1_2048_8192_SHA384_ABSENT_PARAMS,
        fast::RSA_PKCS1_2048_8192_SHA512_ABSENT_PARAMS,
        fast::RSA_PSS_2048_8192_SHA256_LEGACY_KEY,
        fast::RSA_PSS_2048_8192_SHA384_LEGACY_KEY,
        fast::RSA_PSS_2048_8192_SHA512_LEGACY_KEY,
        &PSS_KEY_SHA256,
        &PSS_KEY_SHA384,
        &PSS_KEY_SHA512,
        &P256_SHA512,
        &P384_SHA512,
        &P521_SHA512,
        &P521_SHA384,
        &P521_SHA256,
    ],
    mapping: &[
        (SignatureScheme::ECDSA_NISTP384_SHA384, &[fast::ECDSA_P384_SHA384, fast::ECDSA_P256_SHA384, &P521_SHA384]),
        (SignatureScheme::ECDSA_NISTP256_SHA256, &[fast::ECDSA_P256_SHA256, fast::ECDSA_P384_SHA256, &P521_SHA256]),
        (SignatureScheme::ED25519, &[fast::ED25519]),
        (SignatureScheme::RSA_PSS_SHA512, &[fast::RSA_PSS_2048_8192_SHA512_LEGACY_KEY]),
        (SignatureScheme::RSA_PSS_SHA384, &[fast::RSA_PSS_2048_8192_SHA384_LEGACY_KEY]),
        (SignatureScheme::RSA_PSS_SHA256, &[fast::RSA_PSS_2048_8192_SHA256_LEGACY_KEY]),
        (SignatureScheme::RSA_PKCS1_SHA512, &[fast::RSA_PKCS1_2048_8192_SHA512]),
        (SignatureScheme::RSA_PKCS1_SHA384, &[fast::RSA_PKCS1_2048_8192_SHA384]),
        (SignatureScheme::RSA_PKCS1_SHA256, &[fast::RSA_PKCS1_2048_8192_SHA256]),
        (SignatureScheme::ECDSA_NISTP521_SHA512, &[&P521_SHA512, &P384_SHA512, &P256_SHA512]),
        // rsa_pss_pss_sha256 (RFC 8446, 4.2.3), for which rustls has no name. It offers that only in TLS 1.3.
        (SignatureScheme::Unknown(0x0809), &[&PSS_KEY_SHA256]),
    ],
};

/// Whether `key`, a SubjectPublicKeyInfo, has made `signature` with one of `algorithms`.
pub(super) fn has_signed(key: &[u8], algorithms: &[Algorithm], message: &[u8], signature: &[u8]) -> bool {
    RawPublicKeyEntity::try_from(&key.into())
        .is_ok_and(|key| algorithms.iter().any(|it| key.verify_signature(*it, message, signature).is_ok()))
}

/// Why nothing that this key signs can be accepted, if so.
pub(super) fn key_problem(key: &SubjectPublicKeyInfo<'_>) -> Option<String> {
    let (bytes, parameters) = (&key.subject_public_key.data, key.algorithm.parameters.as_ref());
    let kind = match key.algorithm.algorithm.to_id_string().as_str() {
        RSA_PSS if parameters.is_some() => "an RSA-PSS key with fixed parameters".to_owned(),
        "1.2.840.113549.1.1.1" | RSA_PSS => {
            let modulus = RSAPublicKey::from_der(bytes).map_or(&[][..], |(_, key)| key.modulus);
            match 8 * modulus.iter().skip_while(|&&byte| byte == 0).count() {
                bits if RSA_BITS.contains(&bits) => return None,
                bits => format!("an RSA key of {bits} bits"),
            }
        }
        "1.2.840.10045.2.1" => {
            match parameters.and_then(|it| it.as_oid().ok()).map(|it| it.to_id_string()).as_deref() {
                // SEC 1, 2.3.3: an uncompressed point begins with 4.
                _ if bytes.first() != Some(&4) => "a compressed elliptic key".to_owned(),
                Some("1.2.840.10045.3.1.7" | "1.3.132.0.34" | "1.3.132.0.35") => return None,
                Some("1.3.132.0.10") => "a key of the curve secp256k1".to_owned(),
                Some(curve) if curve.starts_with("1.3.36.3.3.2.8.") => "a key of a Brainpool curve".to_owned(),
                curve => format!("a key of the curve {}", curve.unwrap_or("with explicit parameters")),
            }
        }
        "1.3.101.112" => return None,
        "1.3.101.113" => "an Ed448 key".to_owned(),
        other => format!("a key of the type {other}"),
    };
    Some(format!("has {kind}; the broker supports {KEYS}"))
}

/// Why a signature with this algorithm is not accepted, if so.
pub(super) fn signature_problem(algorithm: &x509::AlgorithmIdentifier<'_>) -> Option<String> {
    let salt = || Some(RsaSsaPssParams::try_from(algorithm.parameters.as_ref()?).ok()?.salt_length());
    let id = algorithm.algorithm.to_id_string();
    let name = match id.as_str() {
        "1.2.840.113549.1.1.11" | "1.2.840.113549.1.1.12" | "1.2.840.113549.1.1.13" => return None,
        "1.2.840.10045.4.3.2" | "1.2.840.10045.4.3.3" | "1.2.840.10045.4.3.4" | "1.3.101.112" => return None,
        RSA_PSS if matches!(salt(), Some(32 | 48 | 64)) => return None,
        RSA_PSS => {
            let problem = "is signed with RSA-PSS and a salt that is not as long as SHA-256, SHA-384 or SHA-512; let \
                           OpenSSL sign it with `-sha256 -sigopt rsa_pss_saltlen:digest`";
            return Some(problem.to_owned());
        }
        "1.2.840.113549.1.1.4" => "MD5, which can be forged",
        "1.2.840.113549.1.1.5" | "1.2.840.10045.4.1" => "SHA-1, which can be forged",
        "1.2.840.113549.1.1.14" | "1.2.840.10045.4.3.1" => "SHA-224",
        other if other.starts_with("2.16.840.1.101.3.4.3.") => "SHA-3, DSA or ML-DSA",
        other => other,
    };
    Some(format!("is signed with {name}; sign it with SHA-256, SHA-384 or SHA-512"))
}
