//! A *record* is what a sink writes: a whole message, or one element of an array in it.

use crate::Limit;
use crate::json::{Document, Json};
use bifro_api_types::Timestamp;
use bifro_core::queue::{EntryId, PartitionEntry};
use bifro_decode::sparkplug;
use bifro_mqtt::property::{Properties, PropertyId, PropertyValue, PropertyWriter};
use bifro_mqtt::sender;
use std::fmt;
use std::ops::Deref;
use std::sync::OnceLock;

/// Bytes at most that one value of a message may have in all the message's records together.
const REPEATED_BYTES_MAX: usize = 16 << 20;

/// The user property with the id of the record from which a message was made.
pub(crate) const ID_PROPERTY: &str = "bifro-id";

/// A user property, and in Kafka a header, for each connector that a message has passed. It reveals loops.
pub(crate) const VIA: &str = "bifro-via";

/// The reason of the dead letter of an expired message.
pub(crate) const EXPIRED: &str = "it has expired before its delivery; a replay delivers it nevertheless";

/// A message whose payload is parsed when that is first needed, and only once. A binary one is JSON already.
#[derive(Debug)]
pub struct Decoded<'a> {
    entry: PartitionEntry<'a>,
    json: OnceLock<Result<Document, String>>,
    senml: OnceLock<Result<Document, String>>,
    exceeded: OnceLock<Limit>,
    /// See [`Record::trusted_properties`]. `None` if the entry's own are right.
    restamped: OnceLock<Option<Vec<u8>>>,
    is_binary: bool,
    /// With the names and types of its birth.
    pub(crate) sparkplug: Option<sparkplug::Payload>,
}

fn root(parsed: &Result<Document, String>) -> Result<Json<'_>, String> {
    parsed.as_ref().map(Document::root).map_err(String::clone)
}

impl<'a> Decoded<'a> {
    /// Parses nothing yet.
    pub fn new(entry: PartitionEntry<'a>) -> Self {
        let (json, senml, exceeded) = (OnceLock::new(), OnceLock::new(), OnceLock::new());
        Self { entry, json, senml, exceeded, restamped: OnceLock::new(), is_binary: false, sparkplug: None }
    }

    /// A message whose payload has the `format`, and gives this JSON.
    pub(crate) fn binary(entry: PartitionEntry<'a>, format: &str, json: Result<String, bifro_decode::Error>) -> Self {
        let message = Self { is_binary: true, ..Self::new(entry) };
        let json = json.map(Document::of).or_else(|error| {
            let reason = format!("the payload cannot be decoded as {format}: {error}");
            match error {
                bifro_decode::Error::Malformed(_) => Err(reason),
                bifro_decode::Error::TooDeep => message.exceed(Limit::PayloadNesting, reason),
                bifro_decode::Error::TooLarge(..) => message.exceed(Limit::PayloadBytes, reason),
            }
        });
        Self { json: json.into(), ..message }
    }

    /// The JSON of a binary payload.
    pub(crate) fn decoded(&self) -> Option<Result<Json<'_>, String>> {
        self.is_binary.then(|| self.json())
    }

    /// The message as one record.
    pub fn whole(&self) -> Record<'_> {
        let PartitionEntry { id: EntryId { incarnation, number }, payload, .. } = self.entry;
        let payload = self.decoded().and_then(Result::ok).map_or(payload, |json| json.raw().as_bytes());
        Record { id: RecordId { incarnation, number, item: None }, payload, message: self, item: None, siblings: 1 }
    }

    /// A record for each element of an array.
    pub(crate) fn elements(&'a self, array: Json<'a>) -> impl Iterator<Item = Record<'a>> {
        let (id, siblings) = (self.whole().id, array.members().len());
        (0..).zip(array.members()).map(move |(index, item)| Record {
            id: RecordId { item: Some(index), ..id },
            payload: item.raw().as_bytes(),
            message: self,
            item: Some(item),
            siblings,
        })
    }

    pub(crate) fn json(&self) -> Result<Json<'_>, String> {
        root(self.json.get_or_init(|| Document::parse(self.entry.payload)))
    }

    /// The payload as a resolved SenML pack.
    pub(crate) fn senml(&self) -> Result<Json<'_>, String> {
        root(self.senml.get_or_init(|| crate::select::senml::resolve(self)))
    }

    /// Fails with `reason`, and remembers the limit. It is counted with the dead letter, and not with each attempt.
    pub(crate) fn exceed<T>(&self, limit: Limit, reason: String) -> Result<T, String> {
        self.exceeded.get_or_init(|| limit);
        Err(reason)
    }

    /// The first limit that the message has exceeded.
    pub(crate) fn exceeded(&self) -> Option<Limit> {
        self.exceeded.get().copied()
    }

    /// Keeps a small message from growing into gigabytes.
    pub(crate) fn check_repeated(&self, bytes: usize, elements: usize) -> Result<(), String> {
        if elements > 1 && bytes * elements > REPEATED_BYTES_MAX {
            let limit = REPEATED_BYTES_MAX >> 20;
            let reason = format!("{elements} records would each repeat {bytes} bytes: the limit is {limit} MiB in all");
            return self.exceed(Limit::RepeatedBytes, reason);
        }
        Ok(())
    }
}

/// Names a record for good.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct RecordId {
    /// See [`EntryId::incarnation`].
    pub incarnation: u64,
    /// See [`EntryId::number`].
    pub number: u64,
    /// The index of the element.
    pub item: Option<u32>,
}

impl fmt::Display for RecordId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        EntryId { incarnation: self.incarnation, number: self.number }.fmt(f)?;
        self.item.map_or(Ok(()), |index| write!(f, "-{index}"))
    }
}

/// It has its own id and payload. All other fields are those of its message.
#[derive(Clone, Copy, Debug)]
pub struct Record<'a> {
    /// Its id.
    pub id: RecordId,
    /// The element as JSON, or else the message's payload, decoded if it is binary.
    pub payload: &'a [u8],
    pub(crate) message: &'a Decoded<'a>,
    pub(crate) item: Option<Json<'a>>,
    /// The length of the array.
    siblings: usize,
}

/// The properties of an entry that names a sender, with the sender that the broker knows.
fn restamp(entry: &PartitionEntry<'_>) -> Vec<u8> {
    let (mut properties, time) = (Vec::new(), Timestamp(entry.received_at_us / 1_000));
    sender::copy_others(entry.properties, &mut properties);
    sender::append(&mut properties, &time.to_string(), entry.client_id, entry.user);
    properties
}

impl<'a> Record<'a> {
    /// The properties for a target. It would take those of the [`sender`] for facts, so a publisher cannot choose them.
    pub(crate) fn trusted_properties(&self) -> Properties<'a> {
        let Decoded { entry, restamped, .. } = self.message;
        let restamped = restamped.get_or_init(|| sender::is_named(entry.properties).then(|| restamp(entry)));
        Properties::new(restamped.as_deref().unwrap_or(entry.properties))
    }

    /// The time of receipt. Its last digits come from the id. Otherwise a time series would keep only one of the
    /// messages of a burst.
    pub(crate) fn time_ns(&self) -> u64 {
        self.received_at_us.saturating_mul(1_000).saturating_add(self.id.number % 1_000)
    }

    /// The properties of a message that is made of it, with its id. Those that describe the payload stay only with it.
    pub(crate) fn passed_properties(&self, keeps_payload: bool) -> Vec<u8> {
        let mut block = Vec::with_capacity(self.properties.len() + 64);
        let mut writer = PropertyWriter::new(&mut block);
        let is_replaced = !keeps_payload || self.message.is_binary;
        for (id, value) in self.trusted_properties().iter() {
            match (id, value) {
                (PropertyId::PayloadFormatIndicator | PropertyId::ContentType, _) if is_replaced => continue,
                (_, PropertyValue::Byte(byte)) => writer.byte(id, byte),
                (_, PropertyValue::Str(text)) => writer.str(id, text),
                (_, PropertyValue::Binary(bytes)) => writer.binary(id, bytes),
                (_, PropertyValue::Pair(name, value)) if name != ID_PROPERTY => writer.pair(id, name, value),
                _ => continue,
            };
        }
        writer.pair(PropertyId::UserProperty, ID_PROPERTY, &self.id.to_string());
        block
    }

    /// The device of a Sparkplug metric that the death of its edge node has made stale. The topic does not name it.
    pub(crate) fn stale_device(&self) -> Option<Json<'a>> {
        self.item.filter(|_| self.message.sparkplug.is_some())?.member("device")
    }

    /// Checks the size of something that each record of the message repeats.
    pub(crate) fn check_repeated(&self, bytes: usize) -> Result<(), String> {
        self.message.check_repeated(bytes, self.siblings)
    }
}

impl<'a> Deref for Record<'a> {
    type Target = PartitionEntry<'a>;

    fn deref(&self) -> &Self::Target {
        &self.message.entry
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_target_gets_the_sender_that_the_broker_knows() {
        let shown = |names: &[&str]| {
            let mut properties = Vec::new();
            for name in names {
                PropertyWriter::new(&mut properties).pair(PropertyId::UserProperty, name, "admin");
            }
            let entry = PartitionEntry::new("t", b"");
            let message =
                Decoded::new(PartitionEntry { client_id: "c", user: "eve", properties: &properties, ..entry });
            let pairs = message.whole().trusted_properties().user_properties();
            Vec::from_iter(pairs.map(|(name, value)| format!("{name}={value}"))).join(" ")
        };
        assert_eq!(shown(&["unit"]), "unit=admin");
        assert_eq!(
            shown(&["Bifro-User", "unit"]),
            "unit=admin bifro-time=1970-01-01T00:00:00.000Z bifro-client-id=c bifro-user=eve"
        );
    }
}
