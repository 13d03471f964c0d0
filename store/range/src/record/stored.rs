//! Messages and the identities of their publishers, as they are stored.

use super::{Reader, Writer};
use alloc::sync::Arc;
use alloc::vec::Vec;
use bifro_core::blob::{Blob, BlobId};
use bifro_core::changes::RecordError;
use bifro_core::client::{Client, ClientInfo, Peer, Transport, Version};
use bifro_core::ids::PublisherKey;
use bifro_core::message::{Flags, Message, MessageView, QoS};
use bifro_core::plugin::{Action, Effect, Rule};
use core::net::{IpAddr, Ipv4Addr, Ipv6Addr};

/// Added to the QoS if the id of a blob stands in place of the payload. Only data format 3 has it.
const NAMES_BLOB: u8 = 1 << 7;

/// A message that was read without copying it.
pub(crate) struct ReadMessage<'a> {
    view: MessageView<'a>,
    blob: Option<Arc<Blob>>,
}

impl ReadMessage<'_> {
    #[inline]
    pub(crate) fn view(&self) -> MessageView<'_> {
        MessageView { blob: self.blob.as_ref(), ..self.view }
    }
}

pub(crate) fn write_message(writer: &mut Writer<'_>, message: &Message) {
    write_view(writer, message.view());
}

/// Writes the payload if the view has it, and otherwise the id of its blob.
#[inline]
pub(crate) fn write_view(writer: &mut Writer<'_>, view: MessageView<'_>) {
    writer.bytes(view.topic.as_bytes());
    writer.bytes(view.properties);
    if let Some(blob) = view.blob.filter(|_| view.payload.is_empty()) {
        writer.bytes(&blob.id().encode());
        writer.u8(view.qos as u8 | NAMES_BLOB);
    } else {
        writer.bytes(view.payload);
        writer.u8(view.qos as u8);
    }
    writer.u8(view.flags.lasting_bits() | u8::from(view.retain));
    writer.maybe_instant(view.expiry_at);
    writer.u64(view.publisher.0);
}

pub(crate) fn read_message(reader: &mut Reader<'_>) -> Result<Arc<Message>, RecordError> {
    read_view(reader).map(|read| read.view().to_message())
}

/// Reads a message without copying it.
pub(crate) fn read_view<'a>(reader: &mut Reader<'a>) -> Result<ReadMessage<'a>, RecordError> {
    let topic = reader.str()?;
    // `MessageView::to_message` assumes this.
    if topic.is_empty() || topic.len() > usize::from(u16::MAX) {
        return Err(RecordError::Value("topic"));
    }
    let (properties, mut payload, qos, mut blob) = (reader.bytes()?, reader.bytes()?, reader.u8()?, None);
    if qos & NAMES_BLOB != 0 {
        blob = Some(Blob::pending(BlobId::decode(core::mem::take(&mut payload)).ok_or(RecordError::Value("blob"))?));
    }
    let qos = QoS::from_bits(qos & !NAMES_BLOB).ok_or(RecordError::Value("QoS"))?;
    let (flags, retain @ (0 | 1)) = Flags::split_lasting(reader.u8()?) else { return Err(RecordError::Value("flag")) };
    let (retain, expiry_at, publisher) = (retain == 1, reader.maybe_instant()?, PublisherKey(reader.u64()?));
    let view = MessageView { properties, retain, flags, expiry_at, ..MessageView::new(topic, payload, qos, publisher) };
    Ok(ReadMessage { view, blob })
}

/// Writes the whole identity with its rules, because permissions are checked again when a stored message is delivered.
pub(crate) fn write_client(writer: &mut Writer<'_>, client: &ClientInfo) {
    writer.bytes(client.tenant.as_bytes());
    writer.bytes(client.user.as_bytes());
    writer.bytes(client.client_id.as_bytes());
    writer.u8(client.version as u8);
    writer.u8(match client.transport {
        Transport::Tcp => 0,
        Transport::Tls => 1,
        Transport::Ws => 2,
        Transport::Wss => 3,
        Transport::Unix => 4,
    });
    match client.peer {
        None => writer.u8(0),
        Some(Peer { ip: IpAddr::V4(ip), port }) => {
            writer.u8(4);
            ip.octets().into_iter().for_each(|octet| writer.u8(octet));
            writer.u16(port);
        }
        Some(Peer { ip: IpAddr::V6(ip), port }) => {
            writer.u8(6);
            ip.octets().into_iter().for_each(|octet| writer.u8(octet));
            writer.u16(port);
        }
    }
    writer.maybe_instant(client.expires_at);
    writer.count(client.rules.len());
    for rule in &client.rules {
        writer.u8(u8::from(rule.effect == Effect::Allow));
        writer.u8(match rule.action {
            None => 0,
            Some(Action::Publish) => 1,
            Some(Action::Subscribe) => 2,
        });
        writer.bytes(rule.pattern.as_bytes());
    }
}

pub(crate) fn read_client(reader: &mut Reader<'_>) -> Result<Client, RecordError> {
    let (tenant, user, client_id) = (reader.str()?, reader.str()?, reader.str()?);
    let version = match reader.u8()? {
        3 => Version::V31,
        4 => Version::V311,
        5 => Version::V5,
        _ => return Err(RecordError::Value("protocol version")),
    };
    let transport = match reader.u8()? {
        0 => Transport::Tcp,
        1 => Transport::Tls,
        2 => Transport::Ws,
        3 => Transport::Wss,
        4 => Transport::Unix,
        _ => return Err(RecordError::Value("transport")),
    };
    let ip: Option<IpAddr> = match reader.u8()? {
        0 => None,
        4 => Some(Ipv4Addr::from(reader.array::<4>()?).into()),
        6 => Some(Ipv6Addr::from(reader.array::<16>()?).into()),
        _ => return Err(RecordError::Value("address family")),
    };
    let peer = ip.map(|ip| reader.u16().map(|port| Peer { ip, port })).transpose()?;
    let expires_at = reader.maybe_instant()?;
    let mut rules = Vec::new();
    for _ in 0..reader.count()? {
        rules.push(read_rule(reader)?);
    }
    let (tenant, user, client_id) = (tenant.into(), user.into(), client_id.into());
    let (rules, credentials) = (rules.into_boxed_slice(), Default::default());
    Ok(Arc::new(ClientInfo { tenant, user, client_id, version, transport, peer, rules, expires_at, credentials }))
}

fn read_rule(reader: &mut Reader<'_>) -> Result<Rule, RecordError> {
    let effect = if reader.flag()? { Effect::Allow } else { Effect::Deny };
    let action = match reader.u8()? {
        0 => None,
        1 => Some(Action::Publish),
        2 => Some(Action::Subscribe),
        _ => return Err(RecordError::Value("action")),
    };
    Ok(Rule { effect, action, pattern: reader.str()?.into() })
}
