//! Chooses the cipher suite: ChaCha20 for a client that prefers it, which tells that it lacks hardware for AES, and
//! else AES-128. Most clients list AES-256 first, whose SHA-384 makes a handshake a seventh dearer.

use super::hello::Hello;
use rustls::crypto::ring::cipher_suite::*;
use rustls::crypto::{CryptoProvider, ring};
use rustls::{CipherSuite, SupportedCipherSuite};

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

/// The length of a ticket's binder if its session had SHA-384.
const SHA384_BYTES: usize = 48;

pub(super) fn provider() -> CryptoProvider {
    let mut provider = ring::default_provider();
    provider.cipher_suites = PREFERRED.to_vec();
    #[cfg(target_arch = "x86_64")]
    if let Some(faster) = super::x25519::group() {
        provider.kx_groups.retain(|group| group.name() != faster.name());
        provider.kx_groups.insert(0, faster);
    }
    provider
}

/// Whether the broker's order applies instead of the client's.
///
/// A ticket from a session with SHA-384 needs the client's. Otherwise OpenSSL drops it at a HelloRetryRequest, which
/// rustls takes for a fault.
pub(super) fn overrules(hello: &Hello<'_>) -> bool {
    let is_known = |suite: &CipherSuite| PREFERRED.iter().any(|known| known.suite() == *suite);
    let prefers_aes = hello.suites().find(is_known).is_some_and(|first| !CHACHA.contains(&first));
    prefers_aes && hello.binder().is_none_or(|binder| binder.len() != SHA384_BYTES)
}
