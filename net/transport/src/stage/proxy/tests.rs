//! PROXY headers as proxies, and as attackers, send them.

use super::*;
use crate::stage::{ListenerStages, Pipeline};
use bifro_core::plugin::ClientCertificate;
use proptest::prelude::*;

fn config() -> ProxyConfig {
    ProxyConfig { trusted: vec!["127.0.0.0/8".parse().expect("a network")], verifies_clients: false }
}

fn proxy_ip() -> Option<IpAddr> {
    Some("127.0.0.1".parse().expect("an address"))
}

fn address(text: &str) -> Source {
    Source::Client(text.parse().expect("a socket address"))
}

/// Feeds `bytes` in pieces of `step`; the source and the bytes that were left for the next stage.
fn feed(bytes: &[u8], step: usize) -> Result<Option<(Source, Vec<u8>)>, ProxyError> {
    let mut header = ProxyHeader::expect(&config(), proxy_ip());
    let mut at = 0;
    for piece in bytes.chunks(step) {
        if let Some((source, used)) = header.receive(piece)? {
            return Ok(Some((source, bytes[at + used..].to_vec())));
        }
        at += piece.len();
        assert!(header.held.len() <= PROXY_V2_BYTES_MAX);
    }
    Ok(None)
}

fn whole(bytes: &[u8]) -> Result<Source, ProxyError> {
    let outcome = feed(bytes, bytes.len())?;
    assert_eq!(outcome.is_some(), feed(bytes, 1)?.is_some(), "splitting must not matter");
    Ok(outcome.expect("complete").0)
}

fn v2(command: u8, family: u8, rest: &[u8]) -> Vec<u8> {
    let length = u16::try_from(rest.len()).expect("fits");
    [V2_SIGNATURE, &[command, family], &length.to_be_bytes(), rest].concat()
}

const INET: &[u8] = &[203, 0, 113, 7, 192, 0, 2, 1, 0xC0, 0x01, 0x07, 0x5B];

#[test]
fn version_1_names_the_client_in_both_families() {
    assert_eq!(whole(b"PROXY TCP4 203.0.113.7 192.0.2.1 49153 1883\r\n"), Ok(address("203.0.113.7:49153")));
    assert_eq!(whole(b"PROXY TCP6 2001:db8::7 2001:db8::1 49153 1883\r\n"), Ok(address("[2001:db8::7]:49153")));
}

#[test]
fn version_1_unknown_speaks_for_somebody_without_an_address() {
    assert_eq!(whole(b"PROXY UNKNOWN\r\n"), Ok(Source::Unknown));
    assert_eq!(whole(b"PROXY UNKNOWN ffff::1 ffff::2 1 2\r\n"), Ok(Source::Unknown));
    assert_eq!(whole(b"PROXY UNKNOWN a b c d e +f\r\n"), Ok(Source::Unknown), "the rest is to be ignored");
}

#[test]
fn version_1_lines_that_are_not_as_specified_are_refused() {
    for line in [
        &b"PROXY TCP4 203.0.113.7 192.0.2.1 49153\r\n"[..],
        b"PROXY TCP4 203.0.113.7 192.0.2.1 49153 1883 x\r\n",
        b"PROXY TCP4 203.0.113.7 192.0.2.1 049153 1883\r\n",
        b"PROXY TCP4 203.0.113.7 192.0.2.1 +4915 1883\r\n",
        b"PROXY TCP4 203.0.113.7 192.0.2.1 70000 1883\r\n",
        b"PROXY TCP4 203.0.113.7  192.0.2.1 1 1883\r\n",
        b"PROXY TCP4 2001:db8::7 192.0.2.1 1 1883\r\n",
        b"PROXY TCP6 203.0.113.7 ::1 1 1883\r\n",
        b"PROXY UDP4 203.0.113.7 192.0.2.1 1 1883\r\n",
        b"PROXY TCP4 203.0.113.7 192.0.2.1 1 1883\n",
        b"PROXY TCP4 203.0.113.7 192.0.2.1 1 1883 \n",
        b"PROXY TCP4 \xFF\xFE 192.0.2.1 1 1883\r\n",
        b"PROXY \r\n",
    ] {
        assert_eq!(whole(line), Err(ProxyError::Line), "{}", line.escape_ascii());
    }
}

#[test]
fn version_1_longer_than_107_bytes_is_refused_without_waiting_for_its_end() {
    let mut line = b"PROXY UNKNOWN ".to_vec();
    line.resize(PROXY_V1_BYTES_MAX - 2, b'x');
    line.extend_from_slice(b"\r\n");
    assert_eq!(whole(&line), Ok(Source::Unknown), "107 bytes are allowed");
    line.insert(20, b'x');
    assert_eq!(feed(&line, 1), Err(ProxyError::TooLong));
    assert_eq!(feed(&[b"PROXY ".as_slice(), &[b'x'; 101]].concat(), 7), Err(ProxyError::TooLong));
}

#[test]
fn version_2_names_the_client_in_both_families() {
    assert_eq!(whole(&v2(0x21, 0x11, INET)), Ok(address("203.0.113.7:49153")));
    let mut inet6 = [0; 36];
    inet6[..4].copy_from_slice(&[0x20, 0x01, 0x0d, 0xb8]);
    inet6[15] = 7;
    inet6[32..34].copy_from_slice(&49153_u16.to_be_bytes());
    assert_eq!(whole(&v2(0x21, 0x21, &inet6)), Ok(address("[2001:db8::7]:49153")));
}

#[test]
fn version_2_local_keeps_the_sockets_address_unspecified_and_unix_have_none() {
    assert_eq!(whole(&v2(0x20, 0x00, &[])), Ok(Source::Connection));
    assert_eq!(whole(&v2(0x20, 0xFF, &[1, 2, 3])), Ok(Source::Connection), "LOCAL ignores the rest");
    assert_eq!(whole(&v2(0x21, 0x00, &[])), Ok(Source::Unknown));
    assert_eq!(whole(&v2(0x21, 0x00, &[0x02, 0])), Err(ProxyError::Field), "fields are read without addresses too");
    assert_eq!(whole(&v2(0x21, 0x31, &[0; 216])), Ok(Source::Nameless));
}

#[test]
fn version_2_skips_additional_fields() {
    let fields = [INET, &[0x02, 0, 4, b'h', b'o', b's', b't'], &[0x04, 0, 0], &[0xEA, 0, 1, 9]].concat();
    assert_eq!(whole(&v2(0x21, 0x11, &fields)), Ok(address("203.0.113.7:49153")));
}

#[test]
fn version_2_fields_that_overrun_the_header_are_refused() {
    for fields in [&[0x02, 0, 4, b'x'][..], &[0x02, 0], &[0x02], &[0x02, 0xFF, 0xFF], &[FIELD_CRC, 0, 1, 0]] {
        assert_eq!(whole(&v2(0x21, 0x11, &[INET, fields].concat())), Err(ProxyError::Field), "{fields:?}");
    }
}

const FIELD_CRC: u8 = 0x03;

#[test]
fn version_2_checksum_is_verified_where_present() {
    let mut header = v2(0x21, 0x11, &[INET, &[FIELD_CRC, 0, 4, 0, 0, 0, 0], &[0x04, 0, 1, 7]].concat());
    let at = V2_FIXED_BYTES + INET.len() + 3;
    let sum = crc32c::crc32c(&header);
    header[at..at + 4].copy_from_slice(&sum.to_be_bytes());
    assert_eq!(whole(&header), Ok(address("203.0.113.7:49153")));
    header[V2_FIXED_BYTES] ^= 1;
    assert_eq!(whole(&header), Err(ProxyError::Checksum));
}

#[test]
fn version_2_with_reserved_values_or_too_short_is_refused() {
    for header in [
        v2(0x11, 0x11, INET),
        v2(0x22, 0x11, INET),
        v2(0x21, 0x12, INET),
        v2(0x21, 0x41, INET),
        v2(0x21, 0x11, &INET[..11]),
        v2(0x21, 0x21, &[0; 35]),
        v2(0x21, 0x31, &[0; 215]),
    ] {
        assert_eq!(whole(&header), Err(ProxyError::Binary));
    }
}

#[test]
fn version_2_longer_than_allowed_is_refused_at_its_length_field() {
    let header = v2(0x21, 0x11, &vec![0; PROXY_V2_BYTES_MAX]);
    assert_eq!(feed(&header[..V2_FIXED_BYTES], 1), Err(ProxyError::TooLong));
}

#[test]
fn an_untrusted_peer_is_refused() {
    let stranger = Some("198.51.100.9".parse().expect("an address"));
    assert!(config().refuses(stranger));
    let mut header = ProxyHeader::expect(&config(), stranger);
    assert_eq!(header.receive(b"PROXY TCP4 1.2.3.4 5.6.7.8 1 2\r\n"), Err(ProxyError::Untrusted));
}

#[test]
fn trust_covers_mapped_addresses_and_unix_sockets() {
    assert!(!config().refuses(Some("::ffff:127.0.0.9".parse().expect("an address"))));
    assert!(config().refuses(Some("::1".parse().expect("an address"))));
    assert!(!config().refuses(None));
}

#[test]
fn a_connection_without_a_header_is_refused() {
    assert_eq!(feed(b"\x10\x0c", 1), Err(ProxyError::Missing));
    assert_eq!(feed(b"PROXX TCP4", 3), Err(ProxyError::Missing));
}

proptest! {
    #[test]
    fn any_split_leaves_exactly_what_follows_the_header(
        tail in proptest::collection::vec(any::<u8>(), 0..40), step in 1_usize..60, binary: bool,
    ) {
        let header = if binary {
            v2(0x21, 0x11, &[INET, &[0x04, 0, 2, 0, 0]].concat())
        } else {
            b"PROXY TCP4 203.0.113.7 192.0.2.1 49153 1883\r\n".to_vec()
        };
        let bytes = [header.as_slice(), &tail].concat();
        prop_assert_eq!(feed(&bytes, step), Ok(Some((address("203.0.113.7:49153"), tail))));
    }

    #[test]
    fn arbitrary_bytes_never_panic(bytes in proptest::collection::vec(any::<u8>(), 0..300), prefix in 0_usize..3) {
        let prefix: &[u8] = [&b""[..], V1_PREFIX, V2_SIGNATURE][prefix];
        let bytes = [prefix, &bytes].concat();
        prop_assert_eq!(feed(&bytes, 1), feed(&bytes, 64));
    }
}

fn tlv(kind: u8, value: &[u8]) -> Vec<u8> {
    [&[kind][..], &u16::try_from(value.len()).expect("fits").to_be_bytes(), value].concat()
}

/// What a listener learns from a header with these fields.
fn introduced(verifies_clients: bool, command: u8, fields: &[u8]) -> Introduction {
    let proxy = Some(ProxyConfig { verifies_clients, ..config() }.into());
    let stages = ListenerStages { proxy, ..ListenerStages::default() };
    let mut pipeline = Pipeline::new(&stages, proxy_ip().map(|ip| (ip, 1).into())).expect("a stage");
    pipeline.receive(&v2(command, 0x11, &[INET, fields].concat()), &mut Vec::new(), &mut Vec::new()).expect("valid");
    pipeline.introduce()
}

#[test]
fn a_common_name_counts_only_if_the_proxy_has_verified_it() {
    let ssl = |flags: u8, error: u8, rest: &[u8]| tlv(0x20, &[&[flags, 0, 0, 0, error], rest].concat());
    let name = [tlv(0x21, b"TLSv1.3"), tlv(0x22, b"ann")].concat();
    for flags in 0..8 {
        let expected = [3, 5, 7].contains(&flags).then(|| ClientCertificate::CommonName("ann".into()));
        assert_eq!(introduced(true, 0x21, &ssl(flags, 0, &name)).certificate, expected, "{flags}");
    }
    for (what, fields) in [
        ("an error", ssl(7, 21, &name)),
        ("no name", ssl(7, 0, b"")),
        ("two names", ssl(7, 0, &name.repeat(2))),
        ("no text", ssl(7, 0, &tlv(0x22, b"\xff"))),
        ("cut off", ssl(7, 0, &name[..name.len() - 1])),
        ("too short", tlv(0x20, &[7])),
        ("outside its field", name.clone()),
    ] {
        assert_eq!(introduced(true, 0x21, &fields).certificate, None, "{what}");
    }
    assert_eq!(introduced(false, 0x21, &ssl(7, 0, &name)).certificate, None, "the listener has not asked for it");
    assert_eq!(introduced(true, 0x20, &ssl(7, 0, &name)).certificate, None, "the proxy's own connection");
}

#[test]
fn a_server_name_has_one_spelling_and_the_length_of_a_host_name() {
    let name = |sent: &[u8]| introduced(false, 0x21, &tlv(0x02, sent)).server_name;
    assert_eq!(name(b"MQTT.Example.com.").as_deref(), Some("mqtt.example.com"));
    assert_eq!([name(b""), name(b"\xff"), name(&[b'a'; 254])], [None, None, None]);
}
