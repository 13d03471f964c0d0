//! Records stay within what the client or the listener asks for.

use super::super::hello::{HELLO_RECORDS_MAX, join};
use super::*;

/// A hello in records of `step` bytes, with nothing but these extensions.
fn hello(extensions: &[u8], step: usize) -> Vec<u8> {
    let body = [&[3; 34][..], &[0, 0, 2, 0x13, 1, 1, 0, 0, extensions.len() as u8], extensions].concat();
    let message = [&[1, 0, 0, body.len() as u8], &body[..]].concat();
    message.chunks(step).flat_map(|part| [&[22, 3, 1, 0, part.len() as u8], part].concat()).collect()
}

#[test]
fn the_smaller_valid_request_counts_however_the_hello_is_split() {
    let cases: [(&[u8], _); 6] = [
        (&[], None),
        (&[0, 1, 0, 1, 2], Some(1024)),
        (&[0, 1, 0, 1, 5], None),
        (&[0, 28, 0, 2, 0, 64], Some(63)),
        (&[0, 28, 0, 2, 0, 63], None),
        (&[0, 28, 0, 2, 4, 1, 0, 1, 0, 1, 1], Some(512)),
    ];
    for (extensions, expected) in cases {
        for step in [2, 3, 200] {
            let message = join(&hello(extensions, step)).expect("complete");
            assert_eq!(Hello::read(&message).record_bytes(), expected, "{extensions:?}");
        }
    }
    assert_eq!(join(&hello(&[], 1)).map(|message| message.len()), Some(HELLO_RECORDS_MAX));
}

#[test]
fn a_listeners_limit_holds_for_all_encrypted_records() {
    let authority = Authority::new();
    let mut identity = authority.issue("localhost");
    identity.chain += &authority.certificate();
    let certificates = vec![identity.source()];
    let stages = stages(&TlsSource { certificates, record_bytes_max: Some(512), ..TlsSource::default() });
    for version in VERSIONS {
        let (mut server, mut net) = (pipeline(&stages), Vec::new());
        let mut client = TlsClient::new(authority.client(None, version), "localhost");
        for round in 0..4 {
            let start = net.len();
            server.receive(&client.outgoing(), &mut Vec::new(), &mut net).expect("no error");
            if round >= 2 {
                server.send(&wire(&[7; 5_000]), &mut net).expect("sent");
            }
            client.incoming(&net[start..]);
        }
        assert_eq!(client.received, [7; 10_000]);
        let mut records = &net[..];
        while let Some(&[kind, ..]) = records.split_off(..3) {
            let body = hello::field::<2>(&mut records);
            let is_whole_certificate =
                || kind == 22 && body[0] == 11 && hello::field::<3>(&mut &body[1..]).len() + 4 == body.len();
            assert!(body.len() <= 512 + 24 || is_whole_certificate(), "{version:?}");
        }
    }
}
