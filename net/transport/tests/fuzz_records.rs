//! Gives the same random records to the broker's record layer of TLS 1.3 and to rustls's. Both must pass the same bytes
//! and end alike. `BIFRO_FUZZ_SECONDS` (default 1) is how long it runs, `BIFRO_FUZZ_SEED` (default 1) the first seed.

use bifro_core::rng::Prng;
use bifro_mqtt::wire::Wire;
use bifro_transport::stage::tls::{CertificateSource, PemFile, TlsCell, TlsSource, load};
use bifro_transport::stage::{ListenerStages, Pipeline};
use ring::{aead, hkdf};
use rustls::{ClientConfig, ClientConnection, Connection, KeyLog, RootCertStore, ServerConnection};
use std::io::Read;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

const KEY_UPDATE: [u8; 4] = [24, 0, 0, 1];

/// The client's first traffic secret of the latest handshake.
#[derive(Debug, Default)]
struct Secret(Mutex<Vec<u8>>);

impl KeyLog for Secret {
    fn log(&self, label: &str, _: &[u8], secret: &[u8]) {
        if label == "CLIENT_TRAFFIC_SECRET_0" {
            *self.0.lock().expect("one thread") = secret.to_vec();
        }
    }
}

/// HKDF-Expand-Label (RFC 8446, 7.1) with SHA-256.
fn expand(secret: &[u8], label: &str, length: u8) -> Vec<u8> {
    let info = [&[0, length, 6 + label.len() as u8][..], b"tls13 ", label.as_bytes(), &[0]];
    let (key, mut block) = (hkdf::Prk::new_less_safe(hkdf::HKDF_SHA256, secret), [0; 32]);
    key.expand(&info, hkdf::HKDF_SHA256).and_then(|okm| okm.fill(&mut block)).expect("one block");
    block[..length.into()].to_vec()
}

/// Seals the records of `seed` with AES-128. A few stay below the limits on records without data, which differ.
fn records(seed: u64, mut secret: Vec<u8>) -> Vec<u8> {
    let (mut rng, mut bytes, mut sequence, mut handshake) = (Prng::new(seed), Vec::new(), 0, Vec::new());
    for is_last in [false, false, false, false, true] {
        let (kind, content) = match if is_last { 0 } else { rng.below(12) } {
            0..=2 => (23, (0..=rng.below(300)).map(|_| rng.below(3) as u8).collect()),
            3 => (23, vec![7; [0, 16_383, 16_384, 16_385][rng.below(4) as usize]]),
            4..=6 => (22, [&KEY_UPDATE[handshake.len().min(4)..], &[rng.below(9) as u8 / 4]].concat()),
            7 => (22, KEY_UPDATE[..=rng.below(4) as usize].to_vec()),
            8 => (21, [[1, 0], [1, 90], [2, 40], [1, 40]][rng.below(4) as usize].to_vec()),
            9 => (20 + rng.below(6) as u8, vec![1; 3 + rng.below(4) as usize]),
            _ => (23, Vec::new()),
        };
        let padding = if content.len() < 16_000 { rng.below(3) as usize } else { 0 };
        let mut body = [&content[..], &[kind], &vec![0; padding]].concat();
        let [high, low] = (body.len() as u16 + 16).to_be_bytes();
        let header = [23, 3, 3, high, low];
        let key = aead::UnboundKey::new(&aead::AES_128_GCM, &expand(&secret, "key", 16)).expect("a key");
        let mut nonce = expand(&secret, "iv", 12);
        nonce[11] ^= sequence;
        let nonce = aead::Nonce::try_assume_unique_for_key(&nonce).expect("a nonce");
        aead::LessSafeKey::new(key).seal_in_place_append_tag(nonce, aead::Aad::from(header), &mut body).expect("short");
        let damaged = rng.below(body.len() as u64) as usize;
        body[damaged] ^= u8::from(rng.below(30) == 0);
        bytes.extend(header.into_iter().chain(body));
        sequence += 1;
        handshake.extend(content.into_iter().filter(|_| kind == 22));
        if handshake.len() > KEY_UPDATE.len() {
            (secret, sequence, handshake) = (expand(&secret, "traffic upd", 32), 0, Vec::new());
        }
    }
    bytes
}

#[derive(Debug, Default, PartialEq)]
struct Outcome {
    data: Vec<u8>,
    is_closed: bool,
    has_failed: bool,
}

fn feed(connection: &mut Connection, mut bytes: &[u8]) -> Outcome {
    let mut outcome = Outcome::default();
    while !bytes.is_empty() && !outcome.is_closed && !outcome.has_failed {
        connection.read_tls(&mut bytes).expect("memory");
        match connection.process_new_packets() {
            Ok(state) => outcome.is_closed = state.peer_has_closed(),
            Err(_) => outcome.has_failed = true,
        }
        let _would_block = connection.reader().read_to_end(&mut outcome.data);
    }
    outcome
}

fn output(connection: &mut Connection) -> Vec<u8> {
    let mut bytes = Vec::new();
    while connection.wants_write() {
        connection.write_tls(&mut bytes).expect("memory");
    }
    bytes
}

#[test]
fn the_record_layer_agrees_with_rustls() {
    let made = rcgen::generate_simple_self_signed(["localhost".to_owned()]).expect("a certificate");
    let pem = |text: String| PemFile { name: "pem".to_owned(), bytes: text.into_bytes() };
    let source = CertificateSource { chain: pem(made.cert.pem()), key: pem(made.signing_key.serialize_pem()) };
    let tls = load(&TlsSource { certificates: vec![source], no_tickets: true, ..TlsSource::default() }).expect("valid");
    let stages = ListenerStages { tls: Some(Arc::new(TlsCell::new(tls.clone()))), ..ListenerStages::default() };
    let (mut roots, mut provider) = (RootCertStore::empty(), bifro_transport::stage::tls::classical_provider());
    roots.add(made.cert.der().clone()).expect("a root");
    provider.cipher_suites = vec![rustls::crypto::ring::cipher_suite::TLS13_AES_128_GCM_SHA256];
    provider.kx_groups.truncate(1);
    let builder = ClientConfig::builder_with_provider(provider.into()).with_safe_default_protocol_versions();
    let mut config = builder.expect("TLS 1.3").with_root_certificates(roots).with_no_client_auth();
    let secret = Arc::new(Secret::default());
    config.key_log = secret.clone();
    let (config, name) = (Arc::new(config), || "localhost".try_into().expect("a name"));
    let connect = || Connection::from(ClientConnection::new(config.clone(), name()).expect("a client"));
    let sealed = |seed| records(seed, secret.0.lock().expect("one thread").clone());

    let setting = |name| std::env::var(name).ok().and_then(|value| value.parse().ok()).unwrap_or(1);
    let end = Instant::now() + Duration::from_secs(setting("BIFRO_FUZZ_SECONDS"));
    for seed in (setting("BIFRO_FUZZ_SEED")..).take_while(|_| Instant::now() < end) {
        let mut client = connect();
        let mut server = Connection::from(ServerConnection::new(tls.config.clone()).expect("a server"));
        for _ in 0..2 {
            feed(&mut server, &output(&mut client));
            feed(&mut client, &output(&mut server));
        }
        let expected = feed(&mut server, &sealed(seed));

        let (mut client, mut pipeline) = (connect(), Pipeline::new(&stages, None).expect("a TLS stage"));
        let (mut ours, mut net, mut rng) = (Outcome::default(), Vec::new(), Prng::new(seed).derive(1));
        for _ in 0..2 {
            pipeline.receive(&output(&mut client), &mut ours.data, &mut net).expect("a handshake");
            feed(&mut client, &std::mem::take(&mut net));
        }
        let mut send = |pipeline: &mut Pipeline, net: &mut Vec<u8>| {
            let plain = vec![rng.below(2) as u8; 1 + rng.below(40_000) as usize];
            pipeline.send(&Wire::from(plain.clone()), net).expect("established");
            assert!(feed(&mut client, &std::mem::take(net)).data == plain, "BIFRO_FUZZ_SEED={seed}");
        };
        // The first send hands the session over to the broker's record layer.
        send(&mut pipeline, &mut net);
        let bytes = sealed(seed);
        let mut pieces = bytes.chunks(1 + seed as usize % 700);
        ours.has_failed = pieces.any(|piece| pipeline.receive(piece, &mut ours.data, &mut net).is_err());
        ours.is_closed = pipeline.peer_closed();
        assert_eq!(ours, expected, "BIFRO_FUZZ_SEED={seed}");
        if !ours.has_failed && !ours.is_closed {
            send(&mut pipeline, &mut net);
        }
    }
}
