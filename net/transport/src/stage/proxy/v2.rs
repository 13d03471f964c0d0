//! Version 2: a binary header with addresses and additional fields (TLVs): a checksum, and what TLS has shown.

use super::{ProxyError, Source, V2_FIXED_BYTES};
use crate::stage::{Introduction, server_name};
use bifro_core::plugin::ClientCertificate;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};

const FIELD_AUTHORITY: u8 = 0x02;
const FIELD_CRC32C: u8 = 0x03;
const FIELD_SSL: u8 = 0x20;
const FIELD_SSL_COMMON_NAME: u8 = 0x22;

/// Flags of [`FIELD_SSL`]: the client uses TLS.
const USES_TLS: u8 = 0b001;
/// It has presented a certificate on this connection, or earlier in the session that it resumes.
const HAS_CERTIFICATE: u8 = 0b110;

/// The source named by a complete header: signature and length have been checked.
pub(super) fn parse(header: &[u8], reported: &mut Introduction) -> Result<Source, ProxyError> {
    let rest = &header[V2_FIXED_BYTES..];
    match header[12] {
        // LOCAL: the proxy's own connection, say a health check. The rest is to be ignored, whatever it says.
        0x20 => return Ok(Source::Connection),
        0x21 => {}
        _ => return Err(ProxyError::Binary),
    }
    let (source, fields_at) = match header[13] {
        0x00 => (Source::Unknown, 0),
        0x11 => {
            let [a, b, c, d, _, _, _, _, port @ .., _, _] = *rest.first_chunk::<12>().ok_or(ProxyError::Binary)?;
            let address = Ipv4Addr::new(a, b, c, d);
            (Source::Client(SocketAddr::new(address.into(), u16::from_be_bytes(port))), 12)
        }
        0x21 => {
            let block = rest.first_chunk::<36>().ok_or(ProxyError::Binary)?;
            let address = *block.first_chunk::<16>().ok_or(ProxyError::Binary)?;
            let port = u16::from_be_bytes([block[32], block[33]]);
            (Source::Client(SocketAddr::new(Ipv6Addr::from(address).into(), port)), 36)
        }
        0x31 => (Source::Nameless, 216),
        // Datagram transports cannot have come over this stream; other values are reserved and to be refused.
        _ => return Err(ProxyError::Binary),
    };
    *reported = read_fields(header, V2_FIXED_BYTES + fields_at)?;
    Ok(source)
}

/// Reads the additional fields from `at` to the end, and verifies the checksum if there is one.
fn read_fields(header: &[u8], at: usize) -> Result<Introduction, ProxyError> {
    let mut rest = header.get(at..).ok_or(ProxyError::Binary)?;
    let mut reported = Introduction::default();
    while !rest.is_empty() {
        match take_field(&mut rest)? {
            (FIELD_AUTHORITY, name) => reported.server_name = server_name(name),
            (FIELD_SSL, value) => reported.certificate = verified_certificate(value),
            (FIELD_CRC32C, value) => {
                let expected = u32::from_be_bytes(value.try_into().map_err(|_| ProxyError::Field)?);
                let before = &header[..header.len() - rest.len() - value.len()];
                // The sender computed it with the field's value as zeros.
                if crc32c(before.iter().chain(&[0; 4]).chain(rest)) != expected {
                    return Err(ProxyError::Checksum);
                }
            }
            _ => {}
        }
    }
    Ok(reported)
}

/// Takes the kind and the value of the next field.
fn take_field<'a>(rest: &mut &'a [u8]) -> Result<(u8, &'a [u8]), ProxyError> {
    let Some(&[kind, high, low]) = rest.split_off(..3) else { return Err(ProxyError::Field) };
    Ok((kind, rest.split_off(..usize::from(u16::from_be_bytes([high, low]))).ok_or(ProxyError::Field)?))
}

/// The certificate in a [`FIELD_SSL`], if the proxy has verified it and reports exactly one Common Name.
fn verified_certificate(value: &[u8]) -> Option<ClientCertificate> {
    let (&[flags, ref error @ ..], mut rest) = value.split_first_chunk::<5>()?;
    // Without a certificate there is no error either.
    if flags & USES_TLS == 0 || flags & HAS_CERTIFICATE == 0 || *error != [0; 4] {
        return None;
    }
    let mut name = None;
    while !rest.is_empty() {
        let (kind, value) = take_field(&mut rest).ok()?;
        if kind == FIELD_SSL_COMMON_NAME && name.replace(value).is_some() {
            return None;
        }
    }
    Some(ClientCertificate::CommonName(std::str::from_utf8(name?).ok()?.into()))
}

/// CRC-32 with Castagnoli's polynomial, bit by bit: headers are short and come once per connection.
pub(super) fn crc32c<'a>(bytes: impl Iterator<Item = &'a u8>) -> u32 {
    const POLYNOMIAL_REFLECTED: u32 = 0x82F6_3B78;
    !bytes.fold(!0_u32, |sum, byte| {
        (0..8).fold(sum ^ u32::from(*byte), |sum, _| (sum >> 1) ^ (POLYNOMIAL_REFLECTED & (sum & 1).wrapping_neg()))
    })
}
