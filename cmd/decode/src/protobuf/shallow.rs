//! Decodes a message one level at a time.
//!
//! The library needs several hundred bytes for each message, although two bytes of a payload can be one. So nested
//! messages stay bytes until they are written. What the library must decode at once is estimated first, and is limited.

use crate::{DEPTH_MAX, Error};
use prost::DecodeError;
use prost::encoding::{DecodeContext, WireType, decode_key, decode_varint, key_len, skip_field};
use prost_reflect::{DynamicMessage, FieldDescriptor, Kind, MessageDescriptor, Value};
use std::collections::BTreeMap;

/// Memory for a message and those around it at most.
pub(super) const MEMORY_BYTES_MAX: usize = 64 << 20;

const VALUE_BYTES: usize = size_of::<Value>();
/// The fields of a message are in a B-tree, whose smallest node has room for eleven.
const MESSAGE_BYTES: usize = 13 * VALUE_BYTES;

/// Where in a payload a message stands.
#[derive(Clone, Copy)]
pub(super) struct Place<'a> {
    /// The type of the whole payload, for errors.
    root: &'a str,
    depth: usize,
    /// The memory of the messages around it.
    bytes: usize,
}

impl<'a> Place<'a> {
    pub(super) const fn top(root: &'a str) -> Self {
        Self { root, depth: 1, bytes: 0 }
    }

    pub(super) const fn deeper(self) -> Result<Self, Error> {
        if self.depth < DEPTH_MAX { Ok(Self { depth: self.depth + 1, ..self }) } else { Err(Error::TooDeep) }
    }

    /// The same place, with more memory in use.
    pub(super) fn holding(self, bytes: usize) -> Result<Self, Error> {
        Error::check_size(self.bytes + bytes, MEMORY_BYTES_MAX, "bytes of memory for decoding")?;
        Ok(Self { bytes: self.bytes + bytes, ..self })
    }

    fn malformed(self, error: &DecodeError) -> Error {
        Error::malformed(format!("{error}; it must be one {}, without base64 or a length before it", self.root))
    }
}

/// One field as it is sent.
struct Sent<'a> {
    number: u32,
    wire_type: WireType,
    whole: &'a [u8],
    /// Without its key and its length.
    value: &'a [u8],
}

impl<'a> Sent<'a> {
    fn take(bytes: &mut &'a [u8]) -> Result<Self, DecodeError> {
        let whole = *bytes;
        let (number, wire_type) = decode_key(bytes)?;
        let after_key = *bytes;
        skip_field(wire_type, number, bytes, DecodeContext::default())?;
        let mut value = &after_key[..after_key.len() - bytes.len()];
        match wire_type {
            WireType::LengthDelimited => _ = decode_varint(&mut value)?,
            WireType::StartGroup => value = &value[..value.len() - key_len(number)],
            _ => {}
        }
        Ok(Self { number, wire_type, whole: &whole[..whole.len() - bytes.len()], value })
    }

    /// Adds the memory that the library needs for it. `kind` is `None` if the schema lacks the field.
    fn count<'p>(&self, kind: Option<Kind>, place: Place<'p>) -> Result<Place<'p>, Error> {
        let values = match (self.wire_type, &kind) {
            (WireType::StartGroup, _) | (WireType::LengthDelimited, Some(Kind::Message(_))) => {
                let (mut inner, mut bytes) = (place.deeper()?.holding(MESSAGE_BYTES)?, self.value);
                while !bytes.is_empty() {
                    let sent = Self::take(&mut bytes).map_err(|error| place.malformed(&error))?;
                    let message = kind.as_ref().and_then(Kind::as_message);
                    inner = sent.count(message.and_then(|message| kind_of(message, sent.number)), inner)?;
                }
                return Ok(Place { depth: place.depth, ..inner });
            }
            // It gets a list of its own.
            (_, None) => 4,
            (WireType::LengthDelimited, Some(packed)) => match packed.wire_type() {
                WireType::Varint => self.value.iter().filter(|&&byte| byte < 0x80).count(),
                WireType::ThirtyTwoBit => self.value.len() / 4,
                WireType::SixtyFourBit => self.value.len() / 8,
                _ => 1,
            },
            _ => 1,
        };
        // The bytes are copied for the library, and by it.
        place.holding(values * VALUE_BYTES + 2 * self.whole.len())
    }
}

fn kind_of(message: &MessageDescriptor, number: u32) -> Option<Kind> {
    message.get_field(number).map(|field| field.kind()).or_else(|| Some(message.get_extension(number)?.kind()))
}

/// The bytes of the messages that are not decoded yet, by the number of their field. They are the elements of a list,
/// or the parts of one message.
pub(super) type Nested<'a> = BTreeMap<u32, Vec<&'a [u8]>>;

/// Decodes a message, and returns the place with its memory. With `leaves_nested`, its own fields that hold messages
/// are left in [`Nested`], except for maps and groups.
pub(super) fn decode<'a, 'p>(
    descriptor: &MessageDescriptor,
    mut bytes: &'a [u8],
    leaves_nested: bool,
    mut place: Place<'p>,
) -> Result<(DynamicMessage, Nested<'a>, Place<'p>), Error> {
    let (mut own, mut nested) = (Vec::new(), Nested::new());
    while !bytes.is_empty() {
        let sent = Sent::take(&mut bytes).map_err(|error| place.malformed(&error))?;
        let field = descriptor.get_field(sent.number);
        // The last member of a oneof wins.
        if let Some(oneof) = field.as_ref().and_then(FieldDescriptor::containing_oneof) {
            oneof
                .fields()
                .filter(|other| other.number() != sent.number)
                .for_each(|other| _ = nested.remove(&other.number()));
        }
        let is_message =
            |field: &FieldDescriptor| field.kind().as_message().is_some() && !field.is_map() && !field.is_group();
        match field.filter(|field| leaves_nested && sent.wire_type == WireType::LengthDelimited && is_message(field)) {
            Some(field) => {
                place = place.holding(size_of::<&[u8]>())?;
                nested.entry(sent.number).or_default().push(sent.value);
                // An empty message in its place makes the library forget the other members.
                if field.containing_oneof().is_some() {
                    prost::encoding::bytes::encode(sent.number, &Vec::new(), &mut own);
                }
            }
            None => {
                place = sent.count(kind_of(descriptor, sent.number), place)?;
                own.extend_from_slice(sent.whole);
            }
        }
    }
    let message = DynamicMessage::decode(descriptor.clone(), &*own).map_err(|error| place.malformed(&error))?;
    Ok((message, nested, place))
}
