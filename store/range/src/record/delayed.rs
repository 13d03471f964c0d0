//! A delayed message on its way to its range, and in its record.
//!
//! It travels as an ordinary publish, the *envelope*. So it has the order, the retries and the QoS 2 of any other. The
//! envelope's topic begins with [`ENVELOPE_PREFIX`], and its sender field has all that a publish lacks.

use super::{Reader, Writer, decode_client, encode_client, read_message, write_message};
use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;
use bifro_core::changes::RecordError;
use bifro_core::client::{Client, ClientInfo};
use bifro_core::delayed::{Delay, DelayedMessage, ENVELOPE_PREFIX};
use bifro_core::message::{Flags, Message, MessageView, QoS};
use bifro_core::time::Instant;
use core::time::Duration;

/// The parts of an envelope that differ from its message.
#[derive(Debug)]
pub struct DelayEnvelope {
    topic: String,
    header: Vec<u8>,
}

impl DelayEnvelope {
    /// Wraps a message that has `TOPIC` as its topic. `received_at` is the date of `now`.
    pub fn new(delay: Delay, view: &MessageView<'_>, client: &ClientInfo, now: Instant, received_at: Instant) -> Self {
        let mut header = Vec::new();
        let mut writer = Writer::begin(&mut header);
        writer.u8(matches!(delay, Delay::Until(_)).into());
        writer.u64(match delay {
            Delay::For(time) => time.as_micros() as u64,
            Delay::Until(date) => date.as_micros(),
        });
        writer.u8(view.qos as u8);
        writer.u8(view.retain.into());
        write_terms(&mut writer, client, received_at, view.expiry_at.map(|at| at.since(now)));
        Self { topic: [ENVELOPE_PREFIX, view.topic].concat(), header }
    }

    /// The message to route in place of `view`.
    pub fn around<'a>(&'a self, view: &MessageView<'a>) -> MessageView<'a> {
        MessageView { topic: &self.topic, sender: &self.header, retain: false, expiry_at: None, ..*view }
    }

    /// Whether a message is an envelope.
    #[inline]
    pub fn is_one(message: &Message) -> bool {
        message.topic_bytes().first() == ENVELOPE_PREFIX.as_bytes().first()
    }

    /// # Errors
    /// If it is not an envelope of this release.
    pub(crate) fn open(envelope: &Message) -> Result<(Delay, DelayedMessage), RecordError> {
        let view = envelope.view();
        let topic = view.topic.strip_prefix(ENVELOPE_PREFIX).filter(|topic| !topic.is_empty());
        let (topic, mut reader) = (topic.ok_or(RecordError::Value("topic"))?, Reader::new(view.sender)?);
        let delay = match (reader.flag()?, reader.u64()?) {
            (false, micros) => Delay::For(Duration::from_micros(micros)),
            (true, micros) => Delay::Until(Instant::from_micros(micros)),
        };
        let (qos, retain) = (QoS::from_bits(reader.u8()?).ok_or(RecordError::Value("QoS"))?, reader.flag()?);
        let flags = view.flags.without(Flags::WILL);
        let message = MessageView { topic, qos, retain, sender: &[], flags, ..view }.to_message();
        let terms = read_terms(&mut reader)?;
        reader.finish().map(|()| (delay, with_terms(terms, message)))
    }
}

type Terms = (Client, Instant, Option<Duration>);

fn write_terms(writer: &mut Writer<'_>, client: &ClientInfo, received_at: Instant, lifetime: Option<Duration>) {
    writer.bytes(&encode_client(client));
    writer.instant(received_at);
    writer.maybe_instant(lifetime.map(|time| Instant::default() + time));
}

fn read_terms(reader: &mut Reader<'_>) -> Result<Terms, RecordError> {
    let (client, received_at) = (decode_client(reader.bytes()?)?, reader.instant()?);
    Ok((client, received_at, reader.maybe_instant()?.map(|end| end.since(Instant::default()))))
}

fn with_terms((client, received_at, lifetime): Terms, message: Arc<Message>) -> DelayedMessage {
    DelayedMessage { client, received_at, lifetime, message }
}

/// A blob is only named.
pub(crate) fn write_delayed(out: &mut Vec<u8>, delayed: &DelayedMessage) {
    let mut writer = Writer::begin(out);
    write_terms(&mut writer, &delayed.client, delayed.received_at, delayed.lifetime);
    write_message(&mut writer, &delayed.message.unloaded());
}

pub(crate) fn read_delayed(value: &[u8]) -> Result<DelayedMessage, RecordError> {
    let mut reader = Reader::new(value)?;
    let (terms, message) = (read_terms(&mut reader)?, read_message(&mut reader)?);
    reader.finish().map(|()| with_terms(terms, message))
}
