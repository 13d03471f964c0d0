//! The record layer of TLS 1.3 against rustls's, and against records that no client would send.

use super::super::records::{ALERT, APPLICATION_DATA, HANDSHAKE, TrafficKey};
use super::*;
use crate::stage::tls::classical_provider;
use rustls::{CipherSuite, ClientConfig};

const SUITES: [CipherSuite; 3] = [
    CipherSuite::TLS13_AES_128_GCM_SHA256,
    CipherSuite::TLS13_AES_256_GCM_SHA384,
    CipherSuite::TLS13_CHACHA20_POLY1305_SHA256,
];

/// A type and a content.
type Record<'a> = (u8, &'a [u8]);

/// Both ends of a session whose records rustls has handed over.
fn established(suite: CipherSuite) -> (Box<Pipeline>, TlsClient) {
    let mut provider = classical_provider();
    provider.cipher_suites.retain(|one| one.suite() == suite);
    let authority = Authority::new();
    let builder = ClientConfig::builder_with_provider(provider.into()).with_protocol_versions(&[&TLS13]);
    let mut config = builder.expect("a version").with_root_certificates(authority.roots()).with_no_client_auth();
    config.enable_secret_extraction = true;
    let mut server = pipeline(&tls_stages(&[&authority.issue("localhost")], ClientAuth::Off));
    let mut client = TlsClient::new(config, "localhost");
    client.converse(&mut server, usize::MAX).expect("no error");
    assert_eq!(send(&mut server, &mut client, b"first"), b"first");
    records(&mut server);
    (server, client)
}

fn records(server: &mut Pipeline) -> &mut Records {
    match &mut server.tls.as_mut().expect("a TLS stage").layer {
        Layer::Own(records) => records,
        _ => panic!("rustls still has the session"),
    }
}

/// Returns what the client makes of it.
fn send(server: &mut Pipeline, client: &mut TlsClient, plain: &[u8]) -> Vec<u8> {
    let mut net = Vec::new();
    server.send(&wire(plain), &mut net).expect("sent");
    client.incoming(&net);
    assert_eq!(client.error, None);
    std::mem::take(&mut client.received)
}

/// Sends records with the client's key. Returns the application bytes.
fn forge(contents: &[Record<'_>]) -> Result<Vec<u8>, String> {
    let (mut server, client) = established(SUITES[0]);
    let secrets = client.connection.dangerous_extract_secrets().expect("enabled");
    let (mut key, mut up, mut app) = (TrafficKey::new(secrets.tx).expect("a key"), Vec::new(), Vec::new());
    for &(kind, content) in contents {
        key.seal(kind, &mut up, |record| record.extend_from_slice(content));
    }
    server.receive(&up, &mut app, &mut Vec::new()).map_err(|error| error.to_string())?;
    Ok(app)
}

#[test]
fn every_cipher_carries_every_length_both_ways_however_it_is_split() {
    for suite in SUITES {
        let (mut server, mut client) = established(suite);
        for (length, step) in [(1, 1), (300, 7), (16_383, 4_096), (16_384, 5), (16_385, 16_406), (70_000, usize::MAX)] {
            // Zeros at the end of a record must not be taken for padding.
            let plain: Vec<u8> = (0..length).map(|n| u8::from(n % 1_000 == 1)).collect();
            client.write(&plain);
            assert_eq!(client.converse(&mut server, step).expect("no error"), plain);
            assert_eq!(send(&mut server, &mut client, &plain), plain);
            assert_eq!(server.tls.as_ref().map(|tls| tls.pending.capacity()), Some(0));
        }
        client.write(b"last");
        client.connection.send_close_notify();
        assert_eq!(client.converse(&mut server, usize::MAX).expect("no error"), b"last");
        assert!(server.peer_closed() && client.closed);
    }
}

#[test]
fn keys_are_updated_when_the_client_asks_and_before_they_wear_out() {
    for suite in SUITES {
        let (mut server, mut client) = established(suite);
        let overhead = |server: &mut Pipeline, client: &mut TlsClient| {
            let mut net = Vec::new();
            server.send(&wire(b"x"), &mut net).expect("sent");
            client.incoming(&net);
            assert_eq!(std::mem::take(&mut client.received), b"x");
            net.len() - 1
        };
        let (plain, with_update) = (22, 22 + 27);
        for _ in 0..3 {
            client.connection.refresh_traffic_keys().expect("TLS 1.3");
            client.write(b"ping");
            assert_eq!(client.converse(&mut server, 3).expect("no error"), b"ping");
            assert_eq!([(); 2].map(|()| overhead(&mut server, &mut client)), [with_update, plain]);
        }
        records(&mut server).records_per_key = 4;
        let sizes = [(); 5].map(|()| overhead(&mut server, &mut client));
        assert_eq!(sizes, [plain, with_update, plain, plain, with_update]);
    }
}

#[test]
fn the_handover_waits_for_a_split_record_and_loses_no_key_update() {
    let authority = Authority::new();
    let mut server = pipeline(&tls_stages(&[&authority.issue("localhost")], ClientAuth::Off));
    let mut client = TlsClient::new(authority.client(None, &TLS13), "localhost");
    client.converse(&mut server, usize::MAX).expect("no error");
    for round in 0..3 {
        client.connection.refresh_traffic_keys().expect("TLS 1.3");
        client.write(CONNECT);
        let (up, mut app, mut net) = (client.outgoing(), Vec::new(), Vec::new());
        for part in up.chunks(up.len() - 1) {
            server.receive(part, &mut app, &mut net).expect("no error");
            client.incoming(&std::mem::take(&mut net));
            assert_eq!(send(&mut server, &mut client, b"answer"), b"answer", "{round}");
        }
        assert_eq!(app, CONNECT);
        records(&mut server);
    }
}

#[test]
fn a_changed_repeated_or_overlong_record_gives_no_bytes_and_an_alert() {
    type Change = fn(&mut Vec<u8>);
    let changes: [(Change, _, &[u8]); 6] = [
        (|up| up[0] = 20, AlertDescription::UnexpectedMessage, b""),
        (|up| up[2] ^= 1, AlertDescription::BadRecordMac, b""),
        (|up| up[3] = 0x42, AlertDescription::RecordOverflow, b""),
        (|up| up[4] = 0, AlertDescription::BadRecordMac, b""),
        (|up| up[9] ^= 1, AlertDescription::BadRecordMac, b""),
        (|up| up.extend_from_within(..), AlertDescription::BadRecordMac, CONNECT),
    ];
    for (change, expected, passed) in changes {
        let (mut server, mut client) = established(SUITES[0]);
        client.write(CONNECT);
        let (mut up, mut app, mut net) = (client.outgoing(), Vec::new(), Vec::new());
        change(&mut up);
        server.receive(&up, &mut app, &mut net).expect_err("refused");
        client.incoming(&net);
        assert_eq!((alert(&client), &*app), (Some(expected), passed));
    }
}

#[test]
fn padding_empty_records_and_a_split_key_update_are_accepted() {
    let data = (APPLICATION_DATA, &b"data"[..]);
    assert_eq!(forge(&[(0, b"data\x17\0\0")]).expect("padded"), b"data");
    assert_eq!(forge(&[(ALERT, &[1, 90]), data, (ALERT, &[1, 0]), data]).expect("closed"), b"data");
    let mut pauses = vec![(APPLICATION_DATA, &[][..]); RECORDS_WITHOUT_DATA_MAX.into()];
    pauses.push(data);
    assert_eq!(forge(&pauses.repeat(2)).expect("within the limit"), b"datadata");
    let stale_key = forge(&[(HANDSHAKE, &[24, 0]), (HANDSHAKE, &[0, 1, 0]), data]);
    assert!(stale_key.expect_err("the key has changed").contains("BadRecordMac"));
}

#[test]
fn records_that_are_out_of_place_end_the_session() {
    let empty = vec![(APPLICATION_DATA, &[][..]); usize::from(RECORDS_WITHOUT_DATA_MAX) + 1];
    let cases: [(&[Record<'_>], _); 10] = [
        (&empty, "more than 32 records in a row without data"),
        (&[(APPLICATION_DATA, &[1; RECORD_PLAIN_BYTES + 1])], "RecordOverflow"),
        (&[(0, &[0, 0])], "UnexpectedMessage"),
        (&[(20, &[1])], "UnexpectedMessage"),
        (&[(HANDSHAKE, &[])], "UnexpectedMessage"),
        (&[(HANDSHAKE, &[1, 0, 0, 1, 0])], "UnexpectedMessage"),
        (&[(HANDSHAKE, &[24, 0, 0, 1, 0, 24])], "UnexpectedMessage"),
        (&[(HANDSHAKE, &[24, 0]), (APPLICATION_DATA, b"x")], "UnexpectedMessage"),
        (&[(HANDSHAKE, &[24, 0, 0, 1, 2])], "IllegalParameter"),
        (&[(ALERT, &[2, 80])], "InternalError"),
    ];
    for (contents, expected) in cases {
        let error = forge(contents).expect_err(expected);
        assert!(error.contains(expected), "{error}");
    }
}
