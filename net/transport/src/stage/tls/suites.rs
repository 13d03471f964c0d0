//! Chooses the cipher suite: ChaCha20 for a client that prefers it, which tells that it lacks hardware for AES, and
//! else AES-128. Most clients list AES-256 first, whose SHA-384 makes a handshake a seventh dearer.

use super::hello::Hello;
use rustls::crypto::ring::cipher_suite::*;
use rustls::crypto::ring::kx_group::{SECP256R1, SECP384R1, X25519};
use rustls::crypto::{CryptoProvider, ring};
use rustls::{CipherSuite, NamedGroup, SupportedCipherSuite};

/// The broker's order of preference.
static PREFERRED: [SupportedCipherSuite; 9] = [
    TLS13_AES_128_GCM_SHA256,
    TLS13_AES_256_GCM_SHA384,
    TLS13_CHACHA20_POLY1305_SHA256,
    TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256,
    TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256,
    TLS_ECDHE_ECDSA_WITH_AES_256_GCM_SHA384,
    TLS_ECDHE_RSA_WITH_AES_256_GCM_SHA384,
    TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305_SHA256,
    TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305_SHA256,
];

/// The suites that do not use AES.
const CHACHA: [CipherSuite; 3] = [
    CipherSuite::TLS13_CHACHA20_POLY1305_SHA256,
    CipherSuite::TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305_SHA256,
    CipherSuite::TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305_SHA256,
];

/// The cryptography of ring, which has no post-quantum group. A client sends a key for the first group, so the cheap
/// ones come first.
pub fn classical_provider() -> CryptoProvider {
    #[expect(deprecated, reason = "rustls warns of the missing group; listeners add it")]
    let provider = ring::default_provider();
    CryptoProvider { kx_groups: vec![X25519, SECP256R1, SECP384R1], ..provider }
}

pub(super) fn provider() -> CryptoProvider {
    let mut provider = classical_provider();
    provider.cipher_suites = PREFERRED.to_vec();
    #[cfg(target_arch = "x86_64")]
    if let Some(faster) = super::x25519::group() {
        provider.kx_groups.retain(|group| group.name() != faster.name());
        provider.kx_groups.insert(0, faster);
        provider.kx_groups.insert(0, &super::hybrid::X25519MlKem768);
    }
    provider
}

/// Whether the broker's order applies instead of the client's.
pub(super) fn overrules(hello: &Hello<'_>) -> bool {
    let is_known = |suite: &CipherSuite| PREFERRED.iter().any(|known| known.suite() == *suite);
    hello.suites().find(is_known).is_some_and(|first| !CHACHA.contains(&first))
}

/// Whether P-384 is offered to this client. rustls prefers it to X25519 and P-256, even at the price of a retry, and it
/// takes many times their CPU time. So it is only for a client that has neither, or has sent a key for P-384 alone.
pub(super) fn needs_p384(hello: &Hello<'_>) -> bool {
    let is_cheap = |group| matches!(group, NamedGroup::X25519 | NamedGroup::secp256r1);
    let has_key = hello.shared_groups().any(|group| group == NamedGroup::secp384r1);
    !hello.groups().any(is_cheap) || (has_key && !hello.shared_groups().any(is_cheap))
}
