//! The wire forms of the types inside inbox requests and answers. Each type is destructured completely, so a new field
//! does not compile until it has a wire form.

use crate::inbox::ExchangeStep;
use bifro_core::ids::{InboxSeq, RangeIdx, Slot};
use bifro_core::message::QoS;
use bifro_core::ports::{
    AttachTerms, Attached, DetachState, FutureWill, InFlight, InHand, InboxMessage, Left, OpenLookup, Origin,
    PortError, RetainedRest, SubOptions,
};
use bifro_core::time::Instant;
use bifro_range::inbox::OwnerRef;
use bifro_range::record::{decode_client, decode_message, encode_client, encode_message};
use serde::{Deserialize, Serialize};
use std::num::{NonZeroU16, NonZeroU32};
use std::time::Duration;

/// The highest Subscription Identifier [MQTT5-3.8.2.1.2].
const SUBSCRIPTION_ID_MAX: u32 = 268_435_455;

fn micros(span: Duration) -> u64 {
    u64::try_from(span.as_micros()).unwrap_or(u64::MAX)
}

fn read_subscription_id(id: u32) -> Option<NonZeroU32> {
    NonZeroU32::new(id).filter(|id| id.get() <= SUBSCRIPTION_ID_MAX)
}

/// A [`Slot`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Place {
    index: u32,
    generation: u32,
}

impl From<Slot> for Place {
    fn from(Slot { index, generation }: Slot) -> Self {
        Self { index, generation }
    }
}

impl From<Place> for Slot {
    fn from(Place { index, generation }: Place) -> Self {
        Self { index, generation }
    }
}

/// An [`OwnerRef`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Owner {
    inbox: Place,
    epoch: u64,
}

impl From<OwnerRef> for Owner {
    fn from(OwnerRef { inbox, epoch }: OwnerRef) -> Self {
        Self { inbox: inbox.into(), epoch }
    }
}

impl From<Owner> for OwnerRef {
    fn from(Owner { inbox, epoch }: Owner) -> Self {
        Self { inbox: inbox.into(), epoch }
    }
}

/// An [`Origin`] without its group.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Source {
    range: u16,
    inbox: Place,
    epoch: u64,
    packet_id: u16,
    nth: u64,
    attempt: u64,
}

impl From<Origin> for Source {
    fn from(Origin { inbox: (range, inbox), epoch, packet_id, nth, group: _, attempt }: Origin) -> Self {
        Self { range: range.0, inbox: inbox.into(), epoch, packet_id, nth, attempt }
    }
}

impl From<Source> for Origin {
    fn from(Source { range, inbox, epoch, packet_id, nth, attempt }: Source) -> Self {
        Self { inbox: (RangeIdx(range), inbox.into()), epoch, packet_id, nth, group: 0, attempt }
    }
}

/// A [`ExchangeStep`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Exchange {
    Receive(Source),
    Release(Source),
    Forget(Source, bool),
    Inquire(Source),
    Give { of: Source, group: u64, nonce: u64 },
    Hold(Owner, u64),
}

impl From<ExchangeStep> for Exchange {
    fn from(step: ExchangeStep) -> Self {
        match step {
            ExchangeStep::Receive(origin) => Self::Receive(origin.into()),
            ExchangeStep::Release(origin) => Self::Release(origin.into()),
            ExchangeStep::Forget(origin, in_doubt) => Self::Forget(origin.into(), in_doubt),
            ExchangeStep::Inquire(origin) => Self::Inquire(origin.into()),
            ExchangeStep::Give(origin, nonce) => Self::Give { of: origin.into(), group: origin.group, nonce },
            ExchangeStep::Hold(owner, InboxSeq(seq)) => Self::Hold(owner.into(), seq),
        }
    }
}

impl Exchange {
    /// None if the step is for an inbox of another range.
    pub(crate) fn read(self, range: RangeIdx) -> Option<ExchangeStep> {
        match self {
            Self::Receive(of) if of.range == range.0 => Some(ExchangeStep::Receive(of.into())),
            Self::Release(of) if of.range == range.0 => Some(ExchangeStep::Release(of.into())),
            Self::Give { of, group, nonce } if of.range == range.0 => {
                Some(ExchangeStep::Give(Origin { group, ..of.into() }, nonce))
            }
            Self::Receive(_) | Self::Release(_) | Self::Give { .. } => None,
            Self::Inquire(of) => Some(ExchangeStep::Inquire(of.into())),
            Self::Forget(of, in_doubt) => Some(ExchangeStep::Forget(of.into(), in_doubt)),
            Self::Hold(owner, seq) => Some(ExchangeStep::Hold(owner.into(), InboxSeq(seq))),
        }
    }
}

/// A [`PortError`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum WirePortError {
    QuotaExceeded,
    NotOwner,
    Unavailable,
}

impl From<PortError> for WirePortError {
    fn from(error: PortError) -> Self {
        match error {
            PortError::QuotaExceeded => Self::QuotaExceeded,
            PortError::NotOwner => Self::NotOwner,
            // A group member declines only to its own node.
            PortError::Unavailable | PortError::Declined(_) => Self::Unavailable,
        }
    }
}

impl From<WirePortError> for PortError {
    fn from(refusal: WirePortError) -> Self {
        match refusal {
            WirePortError::QuotaExceeded => Self::QuotaExceeded,
            WirePortError::NotOwner => Self::NotOwner,
            WirePortError::Unavailable => Self::Unavailable,
        }
    }
}

/// [`SubOptions`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Options {
    qos: u8,
    no_local: bool,
    retain_as_published: bool,
    subscription_id: Option<u32>,
    check_deliveries: bool,
}

impl From<SubOptions> for Options {
    fn from(options: SubOptions) -> Self {
        let SubOptions { qos, no_local, retain_as_published, subscription_id, check_deliveries } = options;
        let subscription_id = subscription_id.map(NonZeroU32::get);
        Self { qos: qos as u8, no_local, retain_as_published, subscription_id, check_deliveries }
    }
}

impl Options {
    pub(crate) fn read(self) -> Option<SubOptions> {
        let Self { qos, no_local, retain_as_published, subscription_id, check_deliveries } = self;
        let subscription_id = match subscription_id {
            Some(id) => Some(read_subscription_id(id)?),
            None => None,
        };
        let qos = QoS::from_bits(qos)?;
        Some(SubOptions { qos, no_local, retain_as_published, subscription_id, check_deliveries })
    }
}

/// An [`InboxMessage`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Queued {
    seq: Option<u64>,
    #[serde(with = "serde_bytes")]
    pub(super) message: Vec<u8>,
    qos: u8,
    retain: bool,
    subscription_ids: Vec<u32>,
    check_delivery: bool,
}

impl Queued {
    pub(crate) fn of(queued: &InboxMessage, now: Instant) -> Self {
        let InboxMessage { seq, message, qos, retain, subscription_ids, check_delivery } = queued;
        Self {
            seq: seq.map(|seq| seq.0),
            message: encode_message(message, now),
            qos: *qos as u8,
            retain: *retain,
            subscription_ids: subscription_ids.iter().map(|id| id.get()).collect(),
            check_delivery: *check_delivery,
        }
    }

    pub(crate) fn read(self, now: Instant) -> Option<InboxMessage> {
        let Self { seq, message, qos, retain, subscription_ids, check_delivery } = self;
        Some(InboxMessage {
            seq: seq.map(InboxSeq),
            message: decode_message(&message, now).ok()?,
            qos: QoS::from_bits(qos)?,
            retain,
            subscription_ids: subscription_ids.into_iter().map(read_subscription_id).collect::<Option<_>>()?,
            check_delivery,
        })
    }

    pub(crate) fn of_all(queued: &[InboxMessage], now: Instant) -> Vec<Self> {
        queued.iter().map(|queued| Self::of(queued, now)).collect()
    }

    pub(crate) fn read_all(queued: Vec<Self>, now: Instant) -> Option<Vec<InboxMessage>> {
        queued.into_iter().map(|queued| queued.read(now)).collect()
    }
}

/// A [`FutureWill`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Will {
    delay_us: u64,
    expiry_us: Option<u64>,
    #[serde(with = "serde_bytes")]
    message: Vec<u8>,
}

/// [`AttachTerms`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Terms {
    clean_start: bool,
    expiry_s: u32,
    will: Option<Will>,
}

impl Terms {
    pub(crate) fn of(terms: &AttachTerms, now: Instant) -> Self {
        let AttachTerms { clean_start, expiry_s, will } = terms;
        let will = will.as_ref().map(|FutureWill { delay, expiry, message }| Will {
            delay_us: micros(*delay),
            expiry_us: expiry.map(micros),
            message: encode_message(message, now),
        });
        Self { clean_start: *clean_start, expiry_s: *expiry_s, will }
    }

    pub(crate) fn read(self, now: Instant) -> Option<AttachTerms> {
        let Self { clean_start, expiry_s, will } = self;
        let will = match will {
            Some(Will { delay_us, expiry_us, message }) => Some(FutureWill {
                delay: Duration::from_micros(delay_us),
                expiry: expiry_us.map(Duration::from_micros),
                message: decode_message(&message, now).ok()?,
            }),
            None => None,
        };
        Some(AttachTerms { clean_start, expiry_s, will })
    }
}

/// [`Left`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
enum LeftBehind {
    Stored(u64),
    Unstored(Queued),
}

/// A [`DetachState`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct State {
    seqs: Vec<u64>,
    next: u64,
    received_qos2: Vec<u16>,
    in_flight: Vec<(u16, bool, LeftBehind)>,
    waiting: Vec<Queued>,
    /// Delay in microseconds, and message.
    will: Option<(u64, Vec<u8>)>,
    expiry_s: u32,
}

impl State {
    pub(crate) fn of(state: &DetachState, now: Instant) -> Self {
        // `lookups` travel beside it.
        let DetachState { in_hand, received_qos2, in_flight, waiting, lookups: _, will, expiry_s } = state;
        let in_flight = in_flight.iter().map(|(packet_id, released, left)| {
            let left = match left {
                Left::Stored(seq) => LeftBehind::Stored(seq.0),
                Left::Unstored(message) => LeftBehind::Unstored(Queued::of(message, now)),
            };
            (packet_id.get(), *released, left)
        });
        Self {
            seqs: in_hand.seqs.iter().map(|seq| seq.0).collect(),
            next: in_hand.next.0,
            received_qos2: received_qos2.clone(),
            in_flight: in_flight.collect(),
            waiting: Queued::of_all(waiting, now),
            will: will.as_ref().map(|(delay, message)| (micros(*delay), encode_message(message, now))),
            expiry_s: *expiry_s,
        }
    }

    pub(crate) fn read(self, now: Instant) -> Option<DetachState> {
        let Self { seqs, next, received_qos2, in_flight, waiting, will, expiry_s } = self;
        let in_hand = InHand { seqs: seqs.into_iter().map(InboxSeq).collect(), next: InboxSeq(next) };
        let in_flight = in_flight.into_iter().map(|(packet_id, released, left)| {
            let left = match left {
                LeftBehind::Stored(seq) => Left::Stored(InboxSeq(seq)),
                LeftBehind::Unstored(message) => Left::Unstored(Box::new(message.read(now)?)),
            };
            Some((NonZeroU16::new(packet_id)?, released, left))
        });
        let in_flight = in_flight.collect::<Option<_>>()?;
        let will = match will {
            Some((delay, message)) => Some((Duration::from_micros(delay), decode_message(&message, now).ok()?)),
            None => None,
        };
        let waiting = Queued::read_all(waiting, now)?;
        Some(DetachState { in_hand, received_qos2, in_flight, waiting, lookups: Vec::new(), will, expiry_s })
    }
}

/// An [`OpenLookup`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Lookup {
    full: String,
    /// Range, topic, and the messages and bytes that may still be found.
    rest: Option<(u16, String, u64, u64)>,
    cut: Option<u64>,
}

impl Lookup {
    pub(crate) fn of_all(lookups: &[OpenLookup]) -> Vec<Self> {
        let rest = |rest: &RetainedRest| (rest.range.0, rest.topic.to_string(), rest.within.0, rest.within.1);
        lookups
            .iter()
            .map(|it| Self {
                full: it.full.to_string(),
                rest: it.rest.as_deref().map(rest),
                cut: it.cut.map(|seq| seq.0),
            })
            .collect()
    }

    pub(crate) fn read_all(lookups: Vec<Self>) -> Option<Vec<OpenLookup>> {
        let rest = |(range, topic, messages, bytes): (u16, String, u64, u64)| {
            Box::new(RetainedRest { range: RangeIdx(range), topic: topic.into(), within: (messages, bytes) })
        };
        let read = |it: Self| {
            super::is_filter(&it.full).then(|| OpenLookup {
                full: it.full.into(),
                rest: it.rest.map(rest),
                cut: it.cut.map(InboxSeq),
            })
        };
        lookups.into_iter().map(read).collect()
    }
}

/// An [`Attached`] with what an earlier connection has passed on.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Inheritance {
    session: Session,
    is_apart: bool,
    lookups: Vec<Lookup>,
    /// Client and message.
    will: Option<(Vec<u8>, Vec<u8>)>,
}

impl Inheritance {
    pub(crate) fn of(attached: &Attached, now: Instant) -> Self {
        Self {
            session: Session::of(attached, now),
            is_apart: attached.is_apart,
            lookups: Lookup::of_all(&attached.lookups),
            will: attached.will.as_ref().map(|(client, will)| (encode_client(client), encode_message(will, now))),
        }
    }

    pub(crate) fn read(self, now: Instant) -> Option<Attached> {
        let will = match self.will {
            Some((client, will)) => Some((decode_client(&client).ok()?, decode_message(&will, now).ok()?)),
            None => None,
        };
        let (is_apart, lookups) = (self.is_apart, Lookup::read_all(self.lookups)?);
        Some(Attached { is_apart, lookups, will, ..self.session.read(now)? })
    }
}

/// An [`Attached`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Session {
    present: bool,
    inbox: Option<(u16, Place)>,
    epoch: u64,
    durable: bool,
    subscriptions: Vec<(String, Options)>,
    received_qos2: Vec<u16>,
    in_flight: Vec<(u16, bool, Queued)>,
    next: u64,
}

impl Session {
    pub(crate) fn of(attached: &Attached, now: Instant) -> Self {
        // The other fields travel beside it.
        let Attached { present, inbox, epoch, durable, subscriptions, received_qos2, in_flight, next, .. } = attached;
        let in_flight = in_flight
            .iter()
            .map(|InFlight { packet_id, released, message }| (packet_id.get(), *released, Queued::of(message, now)));
        Self {
            present: *present,
            inbox: inbox.map(|(range, slot)| (range.0, slot.into())),
            epoch: *epoch,
            durable: *durable,
            subscriptions: (subscriptions.iter())
                .map(|(filter, options)| (filter.to_string(), (*options).into()))
                .collect(),
            received_qos2: received_qos2.clone(),
            in_flight: in_flight.collect(),
            next: next.0,
        }
    }

    pub(crate) fn read(self, now: Instant) -> Option<Attached> {
        let Self { present, inbox, epoch, durable, subscriptions, received_qos2, in_flight, next } = self;
        let subscriptions = subscriptions.into_iter().map(|(filter, options)| Some((filter.into(), options.read()?)));
        let in_flight = in_flight.into_iter().map(|(packet_id, released, message)| {
            let packet_id = NonZeroU16::new(packet_id)?;
            Some(InFlight { packet_id, released, message: message.read(now)? })
        });
        Some(Attached {
            present,
            inbox: inbox.map(|(range, place)| (RangeIdx(range), place.into())),
            epoch,
            durable,
            subscriptions: subscriptions.collect::<Option<_>>()?,
            received_qos2,
            in_flight: in_flight.collect::<Option<_>>()?,
            next: InboxSeq(next),
            ..Attached::default()
        })
    }
}
