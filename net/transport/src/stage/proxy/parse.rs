//! What a complete header says about the client. The crate `ppp` parses it.

use super::{ProxyError, Source, V2_FIXED_BYTES};
use crate::stage::{Introduction, server_name};
use bifro_core::plugin::ClientCertificate;
use ppp::v1;
use ppp::v2::{self, Protocol, Type, TypeLengthValue, TypeLengthValues};

/// Version 2 and the command LOCAL, in the byte after the signature.
const V2_LOCAL: u8 = 0x20;
/// The kind and the length before the value of a field.
const FIELD_HEAD_BYTES: usize = 3;

/// Flags of [`Type::SSL`]: the client uses TLS.
const USES_TLS: u8 = 0b001;
/// It has presented a certificate on this connection, or earlier in the session that it resumes.
const HAS_CERTIFICATE: u8 = 0b110;

/// Reads a line of version 1, up to its line feed.
pub(super) fn line(line: &[u8]) -> Result<Source, ProxyError> {
    // Unlike the specification, `ppp` takes a space for the carriage return, and a port with a sign.
    match line.strip_suffix(b"\r\n") {
        Some(text) if text.starts_with(b"PROXY UNKNOWN ") => return Ok(Source::Unknown),
        Some(text) if !text.contains(&b'+') => {}
        _ => return Err(ProxyError::Line),
    }
    Ok(match v1::Header::try_from(line).map_err(|_| ProxyError::Line)?.addresses {
        v1::Addresses::Tcp4(ends) => Source::Client((ends.source_address, ends.source_port).into()),
        v1::Addresses::Tcp6(ends) => Source::Client((ends.source_address, ends.source_port).into()),
        v1::Addresses::Unknown => Source::Unknown,
    })
}

/// Reads a whole header of version 2.
pub(super) fn binary(bytes: &[u8], reported: &mut Introduction) -> Result<Source, ProxyError> {
    // The proxy's own connection, such as a health check. The rest is to be ignored, even if it is malformed.
    if bytes[v2::PROTOCOL_PREFIX.len()] == V2_LOCAL {
        return Ok(Source::Connection);
    }
    let header = v2::Header::try_from(bytes).map_err(|_| ProxyError::Binary)?;
    let source = match (header.protocol, header.addresses) {
        (Protocol::Stream, v2::Addresses::IPv4(ends)) => Source::Client((ends.source_address, ends.source_port).into()),
        (Protocol::Stream, v2::Addresses::IPv6(ends)) => Source::Client((ends.source_address, ends.source_port).into()),
        (Protocol::Stream, v2::Addresses::Unix(_)) => Source::Nameless,
        (Protocol::Unspecified, v2::Addresses::Unspecified) => Source::Unknown,
        // Datagrams cannot have come over this stream, and the other pairs are reserved.
        _ => return Err(ProxyError::Binary),
    };
    // `Header::tlvs` finds no fields in a header without addresses.
    *reported = read_fields(bytes, V2_FIXED_BYTES + header.addresses.len())?;
    Ok(source)
}

/// Reads the additional fields from `at` to the end, and verifies the checksum if there is one.
fn read_fields(header: &[u8], mut at: usize) -> Result<Introduction, ProxyError> {
    let mut reported = Introduction::default();
    for field in TypeLengthValues::from(&header[at..]) {
        let TypeLengthValue { kind, value } = field.map_err(|_| ProxyError::Field)?;
        at += FIELD_HEAD_BYTES;
        if kind == Type::Authority as u8 {
            reported.server_name = server_name(&value);
        } else if kind == Type::SSL as u8 {
            reported.certificate = verified_certificate(&value);
        } else if kind == Type::CRC32C as u8 {
            let expected = u32::from_be_bytes(value[..].try_into().map_err(|_| ProxyError::Field)?);
            // The sender computed it with the field's value as zeros.
            let parts = [&header[..at], &[0; 4], &header[at + 4..]];
            if parts.into_iter().fold(0, crc32c::crc32c_append) != expected {
                return Err(ProxyError::Checksum);
            }
        }
        at += value.len();
    }
    Ok(reported)
}

/// The certificate in a field of [`Type::SSL`], if the proxy has verified it and reports exactly one Common Name.
fn verified_certificate(value: &[u8]) -> Option<ClientCertificate> {
    let (&[flags, ref error @ ..], fields) = value.split_first_chunk::<5>()?;
    // Without a certificate there is no error either.
    if flags & USES_TLS == 0 || flags & HAS_CERTIFICATE == 0 || *error != [0; 4] {
        return None;
    }
    let mut name = None;
    for field in TypeLengthValues::from(fields) {
        let field = field.ok()?;
        if field.kind == Type::SSLCommonName as u8 {
            if name.is_some() {
                return None;
            }
            name = Some(field.value);
        }
    }
    Some(ClientCertificate::CommonName(std::str::from_utf8(&name?).ok()?.into()))
}
