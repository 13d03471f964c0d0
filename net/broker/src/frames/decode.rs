//! Reads frames. A malformed one is `None`.

use super::*;

fn origin(reader: &mut Reader<'_>) -> Option<Origin> {
    let range = RangeIdx(reader.array().map(u16::from_le_bytes)?);
    let mut half = || reader.array().map(u32::from_le_bytes);
    let inbox = (range, Slot { index: half()?, generation: half()? });
    let epoch = reader.number()?;
    let packet_id = reader.array().map(u16::from_le_bytes)?;
    Some(Origin { inbox, epoch, packet_id, nth: reader.number()?, group: 0, attempt: reader.number()? })
}

/// What is left to read.
struct Reader<'a>(&'a [u8]);

impl<'a> Reader<'a> {
    fn take(&mut self, length: usize) -> Option<&'a [u8]> {
        self.0.split_off(..length)
    }

    fn array<const N: usize>(&mut self) -> Option<[u8; N]> {
        self.take(N)?.try_into().ok()
    }

    fn byte(&mut self) -> Option<u8> {
        self.array::<1>().map(|[byte]| byte)
    }

    fn number(&mut self) -> Option<u64> {
        self.array().map(u64::from_le_bytes)
    }

    fn instant(&mut self) -> Option<Instant> {
        self.number().map(Instant::from_micros)
    }

    fn bytes(&mut self) -> Option<&'a [u8]> {
        let length = u32::from_le_bytes(self.array()?);
        self.take(length as usize)
    }

    fn text(&mut self) -> Option<&'a str> {
        let length = u16::from_le_bytes(self.array()?);
        std::str::from_utf8(self.take(length.into())?).ok()
    }
}

/// The receiver's copy of the last reusable head, while a batch is decoded.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Last<'a> {
    head: &'a [u8],
    forward: Option<Forward<'a>>,
}

impl<'a> Last<'a> {
    /// Restores the head saved from the previous batch. `head` is empty if there was none.
    pub(crate) fn of(head: &'a [u8]) -> Self {
        // A reusable head has no expiry, so the time does not matter.
        Self { head, forward: forward(&mut Reader(head), DELIVER, Instant::from_micros(0)) }
    }

    /// The bytes to save for the next batch.
    pub(crate) const fn head(&self) -> &'a [u8] {
        self.head
    }

    fn note(&mut self, body: &'a [u8], forward: &Forward<'a>) {
        if has_reusable_head(forward) {
            self.head = &body[..body.len() - forward.message.payload.len()];
            self.forward = Some(*forward);
        }
    }

    /// The message with this head. Its payload is not kept between batches.
    pub(crate) const fn forward(&self) -> Option<&Forward<'a>> {
        self.forward.as_ref()
    }
}

/// Takes the next frame off a batch. Returns `None` if the batch is malformed.
pub(crate) fn next<'a>(batch: &mut &'a [u8], now: Instant, last: &mut Last<'a>) -> Option<Frame<'a>> {
    let (length, rest) = batch.split_first_chunk::<PREFIX_BYTES>()?;
    let (frame, rest) = rest.split_at_checked(u32::from_le_bytes(*length) as usize)?;
    let (&kind, body) = frame.split_first()?;
    *batch = rest;
    let mut reader = Reader(body);
    match kind {
        SERVICE_PART => Some(Frame::ServicePart(body)),
        SERVICE => Some(Frame::Service { tenant: reader.text()?, bytes: reader.0 }),
        DELIVER => {
            let forward = forward(&mut reader, DELIVER, now)?;
            last.note(body, &forward);
            Some(Frame::Deliver(forward))
        }
        DELIVER_MORE => Some(Frame::DeliverMore(body)),
        kind @ (DELIVER_SHARED | DELIVER_ONCE | DELIVER_SHARED_ONCE) => {
            forward(&mut reader, kind, now).map(Frame::Deliver)
        }
        OFFER => {
            let worst = *STANDINGS.get(usize::from(reader.byte()?))?;
            let kind = reader.byte().filter(|kind| matches!(*kind, DELIVER_SHARED | DELIVER_SHARED_ONCE))?;
            forward(&mut reader, kind, now).map(|forward| Frame::Offer { forward, worst })
        }
        DELIVER_TO_RANGES | DELIVER_TO_RANGES_ONCE => {
            let count = usize::from(u16::from_le_bytes(reader.array()?));
            let (ranges, _) = reader.take(2 * count)?.as_chunks();
            let kind = if kind == DELIVER_TO_RANGES { DELIVER } else { DELIVER_ONCE };
            forward(&mut reader, kind, now).map(|forward| Frame::ForRanges { forward, ranges })
        }
        MISSED => {
            Some(Frame::Missed { publish: reader.number()?, range: RangeIdx(u16::from_le_bytes(reader.array()?)) })
        }
        TAKEN => {
            let (publishes, rest) = body.as_chunks();
            rest.is_empty().then_some(Frame::Taken(publishes))
        }
        NOTED => {
            let (publish, live, (ranges, rest)) = (reader.number()?, reader.byte()? != 0, reader.0.as_chunks());
            rest.is_empty().then_some(Frame::Noted { publish, live, ranges })
        }
        FORGET => {
            let (publish, origin) = (reader.number()?, origin(&mut reader)?);
            let (in_doubt, (others, rest)) = (reader.byte()? != 0, reader.0.as_chunks());
            let others = others.iter().map(|packet_id| u16::from_le_bytes(*packet_id)).collect();
            rest.is_empty().then_some(Frame::Forget { publish, over: Over { origin, others, in_doubt } })
        }
        INQUIRE => {
            let (publish, origin, content) = (reader.number()?, origin(&mut reader)?, reader.number()?);
            reader.0.is_empty().then_some(Frame::Inquire { publish, inquiry: Inquiry { origin, content } })
        }
        FOUND => {
            let (publish, (groups, rest)) = (reader.number()?, reader.0.as_chunks());
            rest.is_empty().then_some(Frame::Found { publish, groups })
        }
        ASK_DATE => {
            let asked_at = reader.instant()?;
            reader.0.is_empty().then_some(Frame::AskDate { asked_at })
        }
        DATE => {
            let (asked_at, date) = (reader.instant()?, reader.instant()?);
            reader.0.is_empty().then_some(Frame::Date { asked_at, date })
        }
        PACED => Some(Frame::Paced { publish: reader.number()?, is_behind: reader.byte()? != 0 }),
        BARRIER => Some(Frame::Barrier { publish: reader.number()?, publisher: PublisherKey(reader.number()?) }),
        GAP => Some(Frame::Gap { at: reader.instant()?, sent_at: reader.instant()? }),
        PROGRESS => Some(Frame::Progress { publish: reader.number()? }),
        REFUSED => Some(Frame::Refused { publish: reader.number()?, refusal: ForwardError::of(reader.byte()?) }),
        _ => None,
    }
}

/// Takes the next frame off a batch if it is a bare payload, and returns the payload.
pub(crate) fn next_more<'a>(batch: &mut &'a [u8]) -> Option<&'a [u8]> {
    let (length, rest) = batch.split_first_chunk::<PREFIX_BYTES>()?;
    let (frame, rest) = rest.split_at_checked(u32::from_le_bytes(*length) as usize)?;
    let (_, payload) = frame.split_first().filter(|(kind, _)| **kind == DELIVER_MORE)?;
    *batch = rest;
    Some(payload)
}

fn forward<'a>(reader: &mut Reader<'a>, kind: u8, now: Instant) -> Option<Forward<'a>> {
    let (publish, tenant) = (reader.number()?, reader.text()?);
    let group = match kind {
        DELIVER_SHARED | DELIVER_SHARED_ONCE => Some((reader.text()?, reader.text()?, reader.byte()? != 0)),
        _ => None,
    };
    let origin = match kind {
        DELIVER_ONCE | DELIVER_SHARED_ONCE => Some(origin(reader)?),
        _ => None,
    };
    let flags = reader.byte()?;
    let (lasting, qos) =
        if flags & QOS == QOS { Flags::split_lasting(reader.byte()?) } else { (Flags::NONE, flags & QOS) };
    let flag = |bit, flag| if flags & bit == 0 { Flags::NONE } else { flag };
    let left = Some(reader.number()?).filter(|&left| left != NEVER);
    let publisher = PublisherKey(reader.number()?);
    let topic = reader.text().filter(|topic| !topic.is_empty())?;
    let properties = reader.bytes()?;
    let sender = if flags & SENDER == 0 { &[] } else { reader.bytes()? };
    let blob = if flags & BLOB == 0 {
        None
    } else {
        Some(std::mem::take(&mut reader.0).as_array().filter(|id| BlobId::decode(*id).is_some())?)
    };
    let message = MessageView {
        topic,
        properties,
        payload: reader.0,
        blob: None,
        sender,
        qos: QoS::from_bits(qos)?,
        retain: flags & RETAIN != 0,
        flags: lasting.with(flag(WILL, Flags::WILL)).with(flag(DELAYED, Flags::DELAYED)),
        expiry_at: left.map(|left| now + std::time::Duration::from_micros(left)),
        publisher,
    };
    Some(Forward { publish, tenant, unsynced: flags & UNSYNCED != 0, group, origin, message, blob })
}
