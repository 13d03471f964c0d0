//! Chooses the cipher suite: ChaCha20 for a client that prefers it, which tells that it lacks hardware for AES, and
//! else AES-128. Most clients list AES-256 first, whose SHA-384 makes a handshake a seventh dearer.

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

/// Bytes before a ClientHello's session id: the headers of record and message, the version and the random.
const HELLO_HEAD_BYTES: usize = 5 + 4 + 2 + 32;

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

/// Whether the first suite that both sides know uses AES. `hello` is a connection's first bytes. They are not checked,
/// since the answer only selects an order: false leaves the choice to the client.
pub(super) fn prefers_aes(hello: &[u8]) -> bool {
    let is_known = |suite: &CipherSuite| PREFERRED.iter().any(|known| known.suite() == *suite);
    offered(hello).and_then(|mut suites| suites.find(is_known)).is_some_and(|first| !CHACHA.contains(&first))
}

fn offered(hello: &[u8]) -> Option<impl Iterator<Item = CipherSuite>> {
    let (&session_id_bytes, rest) = hello.get(HELLO_HEAD_BYTES..)?.split_first()?;
    let (&list_bytes, list) = rest.get(session_id_bytes.into()..)?.split_first_chunk()?;
    let suites = list.as_chunks().0.iter().take(usize::from(u16::from_be_bytes(list_bytes)) / 2);
    Some(suites.map(|&code| u16::from_be_bytes(code).into()))
}
