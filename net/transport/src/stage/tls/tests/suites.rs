//! Which cipher suite and which key exchange a client gets.

use super::super::hello::{Hello, join};
use super::*;
use crate::stage::tls::classical_provider;
use rustls::crypto::ring::cipher_suite::*;
use rustls::crypto::ring::kx_group;
use rustls::crypto::{CryptoProvider, SupportedKxGroup};
use rustls::{ClientConfig, HandshakeKind, NamedGroup, SupportedCipherSuite};

/// The client sends `piece_bytes` at a time.
fn chosen(offered: &[SupportedCipherSuite], piece_bytes: usize) -> SupportedCipherSuite {
    let provider = CryptoProvider { cipher_suites: offered.to_vec(), ..classical_provider() };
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
        assert_eq!(chosen(&[aes256, aes128], 1), aes128, "however the hello is split");
    }
}

#[test]
fn every_suite_of_the_provider_is_offered() {
    let (ours, all) = (super::super::suites::provider().cipher_suites, classical_provider().cipher_suites);
    assert!(ours.len() == all.len() && all.iter().all(|suite| ours.contains(suite)));
}

/// The group that a client with these groups gets without a second round trip.
fn agreed(offered: &[&'static dyn SupportedKxGroup], version: &'static rustls::SupportedProtocolVersion) -> NamedGroup {
    let provider = CryptoProvider { kx_groups: offered.to_vec(), ..classical_provider() };
    let authority = Authority::new();
    let builder = ClientConfig::builder_with_provider(provider.into()).with_protocol_versions(&[version]);
    let config = builder.expect("a version").with_root_certificates(authority.roots()).with_no_client_auth();
    let mut server = pipeline(&tls_stages(&[&authority.issue("localhost")], ClientAuth::Off));
    let mut client = TlsClient::new(config, "localhost");
    client.converse(&mut server, usize::MAX).expect("no error");
    assert!(!client.connection.is_handshaking());
    assert_eq!(client.connection.handshake_kind(), Some(HandshakeKind::Full));
    client.connection.negotiated_key_exchange_group().expect("established").name()
}

/// Left to itself, rustls asks for P-384 instead, which costs a round trip and many times the CPU time.
#[test]
fn the_key_that_a_client_sends_first_is_used() {
    assert_eq!(agreed(&classical_provider().kx_groups, &TLS13), NamedGroup::X25519);
}

#[test]
fn a_client_that_has_only_p384_gets_it() {
    for version in [&TLS12, &TLS13] {
        assert_eq!(agreed(&[kx_group::SECP384R1], version), NamedGroup::secp384r1);
    }
}

/// A client's side of X25519MLKEM768.
#[cfg(target_arch = "x86_64")]
mod hybrid {
    use super::*;
    use graviola::key_agreement::mlkem768::DecapKey;
    use rustls::Error;
    use rustls::crypto::{ActiveKeyExchange, SharedSecret};

    #[derive(Debug)]
    struct Group;

    struct Exchange {
        key: DecapKey,
        classical: Box<dyn ActiveKeyExchange>,
        share: Vec<u8>,
    }

    impl SupportedKxGroup for Group {
        fn start(&self) -> Result<Box<dyn ActiveKeyExchange>, Error> {
            let (key, classical) = (DecapKey::generate().expect("random bytes"), kx_group::X25519.start()?);
            let share = [&key.encapsulation_key().as_bytes(), classical.pub_key()].concat();
            Ok(Box::new(Exchange { key, classical, share }))
        }

        fn name(&self) -> NamedGroup {
            NamedGroup::X25519MLKEM768
        }
    }

    impl ActiveKeyExchange for Exchange {
        fn complete(self: Box<Self>, share: &[u8]) -> Result<SharedSecret, Error> {
            let (ciphertext, classical) = share.split_first_chunk::<1088>().expect("long enough");
            let (secret, classical) = (self.key.decaps(&(*ciphertext).into()), self.classical.complete(classical)?);
            Ok([&secret.as_ref()[..], classical.secret_bytes()].concat().into())
        }

        fn pub_key(&self) -> &[u8] {
            &self.share
        }

        fn group(&self) -> NamedGroup {
            NamedGroup::X25519MLKEM768
        }
    }

    #[test]
    fn it_is_agreed_where_the_cpu_has_the_instructions() {
        if crate::stage::tls::x25519::group().is_some() {
            assert_eq!(agreed(&[&Group, kx_group::X25519], &TLS13), NamedGroup::X25519MLKEM768);
        }
    }
}

proptest! {
    #[test]
    fn any_complete_record_can_be_looked_at(content in prop::collection::vec(prop_oneof![0..4_u8, Just(41), any::<u8>()], 0..255)) {
        let record = [&[22, 3, 1, 0, content.len() as u8], &content[..]].concat();
        let hello = Hello::read(&content);
        prop_assert!(2 * (hello.suites().count() + hello.groups().count() + hello.shared_groups().count()) <= content.len());
        prop_assert!(hello.record_bytes().is_none_or(|bytes| bytes >= 63));
        prop_assert!(join(&record).is_none_or(|message| message == content));
        prop_assert!(join(&record[..record.len() - 1]).is_none());
    }
}
