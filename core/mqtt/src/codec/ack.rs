//! PUBACK, PUBREC, PUBREL, PUBCOMP (sections 3.4 to 3.7), DISCONNECT (3.14) and AUTH (3.15): the packets whose end
//! may be left out in MQTT 5.

use super::reader::Reader;
use super::writer::{put_packet, put_properties};
use super::{DecodeError, PacketType};
use crate::packet::{Ack, Auth, Disconnect, PacketId};
use crate::property::{Properties, PropertyOwner};
use crate::reason::Reason;
use alloc::vec::Vec;
use bifro_core::client::Version;

/// Which acknowledgement of a PUBLISH. The value is the first byte of the packet.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[expect(missing_docs, reason = "the names are those of the specification")]
#[repr(u8)]
pub enum AckKind {
    PubAck = PacketType::PubAck.first_byte(),
    PubRec = PacketType::PubRec.first_byte(),
    PubRel = PacketType::PubRel.first_byte(),
    PubComp = PacketType::PubComp.first_byte(),
}

/// Appends a successful acknowledgement: four bytes, identical in all versions.
#[inline]
pub fn encode_ack(kind: AckKind, packet_id: PacketId, out: &mut Vec<u8>) {
    let [high, low] = packet_id.get().to_be_bytes();
    out.extend_from_slice(&[kind as u8, 2, high, low]);
}

/// Bytes of an acknowledgement without reason code and properties.
pub const PLAIN_ACK_BYTES: usize = 4;

/// The identifiers of the PUBACKs of [`PLAIN_ACK_BYTES`] with which `bytes` begins.
#[inline]
pub fn plain_pubacks(bytes: &[u8]) -> impl Iterator<Item = PacketId> {
    bytes.as_chunks::<PLAIN_ACK_BYTES>().0.iter().map_while(|&[first, length, high, low]| {
        PacketId::new(u16::from_be_bytes([high, low])).filter(|_| [first, length] == [AckKind::PubAck as u8, 2])
    })
}

/// Appends a PINGRESP.
pub fn encode_ping_resp(out: &mut Vec<u8>) {
    out.extend_from_slice(&[PacketType::PingResp.first_byte(), 0]);
}

/// Decodes the rest of a packet: the optional tail that only MQTT 5 has. An empty tail means success, and a property
/// length of zero may be omitted.
fn decode_end(
    mut body: Reader<'_>,
    version: Version,
    packet: PacketType,
    owner: PropertyOwner,
) -> Result<(Reason, Properties<'_>), DecodeError> {
    if version != Version::V5 {
        return body.finish().map(|()| (Reason::SUCCESS, Properties::default()));
    }
    let reason = if body.is_empty() { Reason::SUCCESS } else { Reason(body.u8()?) };
    // [MQTT5-3.4.2-1] [MQTT5-3.5.2-1] [MQTT5-3.6.2-1] [MQTT5-3.7.2-1] [MQTT5-3.14.2-1] [MQTT5-3.15.2-1]
    if !reason.is_allowed_in(packet) {
        return Err(DecodeError::ReasonUnknown { code: reason.0 });
    }
    let properties = if body.is_empty() { Properties::default() } else { body.properties(owner)? };
    body.finish()?;
    Ok((reason, properties))
}

/// Appends that tail in its shortest form.
fn put_end(out: &mut Vec<u8>, reason: Reason, properties: Properties<'_>) {
    let has_properties = !properties.raw().is_empty();
    if reason != Reason::SUCCESS || has_properties {
        out.push(reason.0);
    }
    if has_properties {
        put_properties(out, properties);
    }
}

/// Decodes the body of an acknowledgement of type `packet`.
pub(super) fn decode(packet: PacketType, mut body: Reader<'_>, version: Version) -> Result<Ack<'_>, DecodeError> {
    let packet_id = body.packet_id()?;
    let (reason, properties) = decode_end(body, version, packet, PropertyOwner::Ack)?;
    Ok(Ack { packet_id, reason, properties })
}

/// Appends an acknowledgement.
pub(super) fn encode(kind: AckKind, ack: &Ack<'_>, version: Version, out: &mut Vec<u8>) {
    put_packet(out, kind as u8, |out| {
        out.extend_from_slice(&ack.packet_id.get().to_be_bytes());
        if version == Version::V5 {
            put_end(out, ack.reason, ack.properties);
        }
    });
}

/// Decodes the body of a DISCONNECT.
pub(super) fn decode_disconnect(body: Reader<'_>, version: Version) -> Result<Disconnect<'_>, DecodeError> {
    let (reason, properties) = decode_end(body, version, PacketType::Disconnect, PropertyOwner::Disconnect)?;
    Ok(Disconnect { reason, properties })
}

/// Appends a DISCONNECT.
pub(super) fn encode_disconnect(disconnect: &Disconnect<'_>, version: Version, out: &mut Vec<u8>) {
    put_packet(out, PacketType::Disconnect.first_byte(), |out| {
        if version == Version::V5 {
            put_end(out, disconnect.reason, disconnect.properties);
        }
    });
}

/// Decodes the body of an AUTH. An empty one means success; any other names its method (section 3.15.2.2.2).
pub(super) fn decode_auth(body: Reader<'_>) -> Result<Auth<'_>, DecodeError> {
    let is_empty = body.is_empty();
    let (reason, properties) = decode_end(body, Version::V5, PacketType::Auth, PropertyOwner::Auth)?;
    if !is_empty && properties.authentication_method().is_none() {
        return Err(DecodeError::AuthMethodMissing);
    }
    Ok(Auth { reason, properties })
}

/// Appends an AUTH.
pub(super) fn encode_auth(auth: &Auth<'_>, out: &mut Vec<u8>) {
    put_packet(out, PacketType::Auth.first_byte(), |out| put_end(out, auth.reason, auth.properties));
}
