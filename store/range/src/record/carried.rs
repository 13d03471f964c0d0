//! Standalone encodings of messages and clients, for sending to another node.
//!
//! A message's expiry refers to the sender's clock, which may differ from the receiver's. So the encoding includes the
//! send time, and the receiver adds the remaining lifetime to its own time. Transit time is not deducted, as for
//! messages forwarded to live subscribers. The expiry of a client's credentials comes from their issuer, so it is sent
//! unchanged.

use super::stored::read_view;
use super::{Reader, Writer, read_client, write_client, write_view};
use alloc::sync::Arc;
use alloc::vec::Vec;
use bifro_core::changes::RecordError;
use bifro_core::client::{Client, ClientInfo};
use bifro_core::credentials::{Credentials, Words};
use bifro_core::message::{Message, MessageView};
use bifro_core::time::Instant;

/// Encodes a message that is sent at `now`. A blob is only named.
pub fn encode_message(message: &Message, now: Instant) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(message.own_bytes());
    let mut writer = Writer::begin(&mut bytes);
    let view = message.view();
    write_view(&mut writer, if view.blob.is_some() { MessageView { payload: &[], ..view } } else { view });
    writer.u64(now.as_micros());
    bytes
}

/// Decodes a message and converts its expiry to the local clock.
///
/// # Errors
/// If the bytes are not exactly one message.
pub fn decode_message(bytes: &[u8], now: Instant) -> Result<Arc<Message>, RecordError> {
    let mut reader = Reader::new(bytes)?;
    let read = read_view(&mut reader)?;
    let sent_at = reader.instant()?;
    reader.finish()?;
    Ok(to_local_clock(read.view(), sent_at, now))
}

/// Converts a message's expiry from the sender's clock, which showed `sent_at`, to the local clock.
pub(crate) fn to_local_clock(view: MessageView<'_>, sent_at: Instant, now: Instant) -> Arc<Message> {
    let expiry_at = view.expiry_at.map(|at| now + at.since(sent_at));
    MessageView { expiry_at, ..view }.to_message()
}

/// Encodes a client, including its tenant's name and any credentials.
pub fn encode_client(client: &ClientInfo) -> Vec<u8> {
    let mut bytes = Vec::new();
    let mut writer = Writer::begin(&mut bytes);
    write_client(&mut writer, client);
    client.credentials.to_words().into_iter().flatten().for_each(|word| writer.u64(word));
    bytes
}

/// Decodes a client from another node.
///
/// # Errors
/// If the bytes are not exactly one client.
pub fn decode_client(bytes: &[u8]) -> Result<Client, RecordError> {
    let mut reader = Reader::new(bytes)?;
    let mut client = read_client(&mut reader)?;
    let words: Words = core::iter::from_fn(|| reader.u64().ok()).collect();
    Arc::make_mut(&mut client).credentials = Credentials::from_words(&words);
    reader.finish()?;
    Ok(client)
}

#[cfg(test)]
mod tests {
    use super::*;
    use bifro_core::client::{Transport, Version};
    use bifro_core::ids::PublisherKey;
    use bifro_core::message::QoS;
    use core::time::Duration;

    const SENT_AT: Instant = Instant::from_micros(50_000_000);
    const HERE: Instant = Instant::from_micros(9_000_000);

    fn view(expiry_at: Option<Instant>) -> MessageView<'static> {
        MessageView {
            properties: &[1, 1],
            retain: true,
            expiry_at,
            ..MessageView::new("a/b", b"payload", QoS::ExactlyOnce, PublisherKey(7))
        }
    }

    #[test]
    fn a_message_arrives_whole_and_with_what_is_left_of_its_expiry() {
        let left = |expiry_at| {
            let bytes = encode_message(&view(expiry_at).to_message(), SENT_AT);
            let message = decode_message(&bytes, HERE).expect("just written");
            let expected = MessageView { expiry_at: message.view().expiry_at, ..view(None) };
            assert_eq!(alloc::format!("{:?}", message.view()), alloc::format!("{expected:?}"));
            message.view().expiry_at
        };
        assert_eq!(left(None), None);
        assert_eq!(left(Some(SENT_AT + Duration::from_secs(3))), Some(HERE + Duration::from_secs(3)));
        assert_eq!(left(Some(SENT_AT - Duration::from_secs(3))), Some(HERE), "what has expired stays so");
    }

    #[test]
    fn whatever_is_cut_short_or_goes_on_is_refused() {
        let client = ClientInfo {
            tenant: "t".into(),
            user: "ann".into(),
            client_id: "c".into(),
            version: Version::V5,
            transport: Transport::Tls,
            peer: None,
            rules: [].into(),
            expires_at: Some(SENT_AT),
            credentials: Default::default(),
        };
        let mut client = encode_client(&client);
        let mut message = encode_message(&view(Some(SENT_AT)).to_message(), SENT_AT);
        assert_eq!(decode_client(&client).expect("just written").expires_at, Some(SENT_AT));
        for len in 0..client.len() {
            assert_eq!(decode_client(&client[..len]).expect_err("cut off"), RecordError::Truncated);
        }
        for len in 0..message.len() {
            assert_eq!(decode_message(&message[..len], HERE).expect_err("cut off"), RecordError::Truncated);
        }
        client.push(0);
        message.push(0);
        assert_eq!(decode_client(&client).expect_err("one byte more"), RecordError::Trailing);
        assert_eq!(decode_message(&message, HERE).expect_err("one byte more"), RecordError::Trailing);
    }
}
