//! Which cipher suite a client gets.

use super::*;
use rustls::crypto::CryptoProvider;
use rustls::crypto::ring::cipher_suite::*;
use rustls::crypto::ring::default_provider;
use rustls::{ClientConfig, SupportedCipherSuite};

/// The client sends `piece_bytes` at a time.
fn chosen(offered: &[SupportedCipherSuite], piece_bytes: usize) -> SupportedCipherSuite {
    let provider = CryptoProvider { cipher_suites: offered.to_vec(), ..default_provider() };
    let authority = Authority::new();
    let builder = ClientConfig::builder_with_provider(provider.into()).with_protocol_versions(&[offered[0].version()]);
    let config = builder.expect("a version").with_root_certificates(authority.roots()).with_no_client_auth();
    let mut server = pipeline(&tls_stages(&[&authority.issue("localhost")], ClientAuth::Off));
    let mut client = TlsClient::new(config, "localhost");
    client.converse(&mut server, piece_bytes).expect("no error");
    client.connection.negotiated_cipher_suite().expect("established")
}

#[test]
fn a_client_gets_aes_128_unless_it_prefers_chacha_or_insists_on_aes_256() {
    let tls13 = [TLS13_AES_128_GCM_SHA256, TLS13_AES_256_GCM_SHA384, TLS13_CHACHA20_POLY1305_SHA256];
    let tls12 = [
        TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256,
        TLS_ECDHE_ECDSA_WITH_AES_256_GCM_SHA384,
        TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305_SHA256,
    ];
    for [aes128, aes256, chacha] in [tls13, tls12] {
        assert_eq!(chosen(&[aes256, chacha, aes128], usize::MAX), aes128);
        assert_eq!(chosen(&[chacha, aes256, aes128], usize::MAX), chacha);
        assert_eq!(chosen(&[aes256, chacha], usize::MAX), aes256);
        assert_eq!(chosen(&[aes256, aes128], 1), aes256, "a hello in pieces keeps the client's order");
    }
}

#[test]
fn every_suite_of_the_provider_is_offered() {
    let (ours, all) = (super::super::suites::provider().cipher_suites, default_provider().cipher_suites);
    assert!(ours.len() == all.len() && all.iter().all(|suite| ours.contains(suite)));
}
