//! The record of a queued message.

use super::accounts::{Kind, key};
use super::queue::{Resident, SharedSources, Stored};
use super::summaries::key_of_readers;
use crate::dist::RouteFilter;
use crate::record::{Reader, Writer, read_message, write_message};
use alloc::sync::Arc;
use alloc::vec::Vec;
use bifro_core::changes::RecordError;
use bifro_core::ids::InboxSeq;
use bifro_core::message::{Message, QoS};
use bifro_core::ports::{GroupName, InboxMessage};
use bifro_core::span::Span;
use core::num::NonZeroU32;
use smallvec::SmallVec;

const RETAIN: u8 = 1;
const CHECK_DELIVERY: u8 = 2;
const SHARED_MESSAGE: u8 = 4;
/// It has neither subscription ids nor groups.
const PLAIN: u8 = 8;

pub(super) fn write_queued(writer: &mut Writer<'_>, Resident { message, shared }: &Resident, stored: Stored) {
    let is_plain = message.subscription_ids.is_empty() && shared.is_empty();
    let flags = [
        (message.retain, RETAIN),
        (message.check_delivery, CHECK_DELIVERY),
        (matches!(stored, Stored::Shared(_)), SHARED_MESSAGE),
        (is_plain, PLAIN),
    ];
    writer.u8(message.qos as u8);
    writer.u8(flags.into_iter().map(|(is_set, flag)| u8::from(is_set) * flag).sum());
    if !is_plain {
        writer.count(message.subscription_ids.len());
        message.subscription_ids.iter().for_each(|id| writer.u32(id.get()));
        write_sources(writer, shared);
    }
    match stored {
        Stored::Shared(number) => writer.u64(number),
        Stored::Inline | Stored::Nowhere => write_message(writer, &message.message),
    }
}

/// The start of a record. The message follows, unless it is [shared](super::shared).
#[derive(Debug)]
pub(super) struct Envelope {
    qos: QoS,
    flags: u8,
    subscription_ids: SmallVec<NonZeroU32, 1>,
    sources: SharedSources,
    pub(super) stored: Stored,
}

impl Envelope {
    pub(super) fn read(value: &mut Reader<'_>) -> Result<Self, RecordError> {
        let (qos, flags) = (read_qos(value)?, value.u8()?);
        let (mut subscription_ids, mut sources) = (SmallVec::new(), SharedSources::new());
        if flags & PLAIN == 0 {
            for _ in 0..value.count()? {
                subscription_ids.push(NonZeroU32::new(value.u32()?).ok_or(RecordError::Value("subscription id"))?);
            }
            sources = read_sources(value)?;
        }
        let stored = if flags & SHARED_MESSAGE == 0 { Stored::Inline } else { Stored::Shared(value.u64()?) };
        Ok(Self { qos, flags, subscription_ids, sources, stored })
    }

    /// Reads the message too, unless it is shared.
    pub(super) fn read_whole(value: &mut Reader<'_>) -> Result<(Self, Option<Arc<Message>>), RecordError> {
        let envelope = Self::read(value)?;
        let message = (envelope.stored == Stored::Inline).then(|| read_message(value)).transpose()?;
        Ok((envelope, message))
    }

    pub(super) fn with(self, seq: InboxSeq, message: Arc<Message>) -> Resident {
        let Self { qos, flags, subscription_ids, sources, .. } = self;
        let (retain, check_delivery) = (flags & RETAIN != 0, flags & CHECK_DELIVERY != 0);
        let message = InboxMessage { seq: Some(seq), message, qos, retain, subscription_ids, check_delivery };
        Resident { message, shared: sources }
    }
}

/// Adds the records that a fetched one refers to: the readers of its shared message, and then that message.
pub fn referenced_by(fetched: &[u8], value: &[u8], spans: &mut Vec<Span>) {
    let is_queued = fetched.first() == Some(&(Kind::Queued as u8));
    let envelope = || Reader::new(value).and_then(|mut value| Envelope::read(&mut value)).ok();
    if let Some(Envelope { stored: Stored::Shared(number), .. }) = is_queued.then(envelope).flatten() {
        spans.push(Span::only(&key_of_readers(number)));
        spans.push(Span::only(&key(Kind::Message, None, &number.to_be_bytes())));
    }
}

pub(super) fn read_qos(value: &mut Reader<'_>) -> Result<QoS, RecordError> {
    QoS::from_bits(value.u8()?).ok_or(RecordError::Value("QoS"))
}

fn write_sources(writer: &mut Writer<'_>, sources: &SharedSources) {
    writer.count(sources.len());
    for source in sources {
        let RouteFilter { filter, group } = &**source;
        writer.bytes(filter.as_bytes());
        writer.u8(u8::from(group.is_some()));
        if let Some(group) = group {
            writer.bytes(group.name.as_bytes());
            writer.u8(u8::from(group.ordered));
        }
    }
}

fn read_sources(value: &mut Reader<'_>) -> Result<SharedSources, RecordError> {
    let mut sources = SharedSources::new();
    for _ in 0..value.count()? {
        let filter = value.str()?.into();
        let group =
            if value.flag()? { Some(GroupName { name: value.str()?.into(), ordered: value.flag()? }) } else { None };
        sources.push(Arc::new(RouteFilter { filter, group }));
    }
    Ok(sources)
}
