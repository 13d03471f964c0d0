//! A message as JSON, by Protobuf's own mapping except for numbers.
//!
//! The library's mapping would shorten floats, and write null for `NaN` in a wrapper type.

use super::shallow::{self, Nested, Place};
use crate::Error;
use crate::json::Writer;
use prost_reflect::prost_types::{Any, Duration};
use prost_reflect::{
    Cardinality, DynamicMessage, FieldDescriptor, Kind, MapKey, MessageDescriptor, ReflectMessage, Value,
};
use std::collections::BTreeMap;

/// How JSON shows a type of message.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Form {
    Object,
    /// As its only field.
    Wrapper,
    /// As the message within it, with the key `@type`.
    Any,
    Duration,
    /// As the library writes it.
    Special,
}

impl Form {
    fn of(descriptor: &MessageDescriptor) -> Self {
        match descriptor.full_name().strip_prefix("google.protobuf.") {
            Some("Any") => Self::Any,
            Some("Duration") => Self::Duration,
            Some("Timestamp" | "FieldMask" | "Struct" | "Value" | "ListValue" | "Empty") => Self::Special,
            Some("DoubleValue" | "FloatValue" | "BoolValue" | "StringValue" | "BytesValue") => Self::Wrapper,
            Some("Int32Value" | "Int64Value" | "UInt32Value" | "UInt64Value") => Self::Wrapper,
            _ => Self::Object,
        }
    }
}

/// Decodes a message, and writes it.
pub(super) fn write(
    descriptor: &MessageDescriptor,
    bytes: &[u8],
    place: Place<'_>,
    out: &mut Writer,
) -> Result<(), Error> {
    let (message, nested, place) = shallow::decode(descriptor, bytes, Form::of(descriptor) == Form::Object, place)?;
    write_decoded(&message, &nested, place, out)
}

fn write_decoded(
    message: &DynamicMessage,
    nested: &Nested<'_>,
    place: Place<'_>,
    out: &mut Writer,
) -> Result<(), Error> {
    out.check_size()?;
    match Form::of(&message.descriptor()) {
        Form::Object => {
            out.raw("{");
            write_fields(message, nested, place, out)?;
            out.raw("}");
            Ok(())
        }
        Form::Wrapper => {
            let field = message.descriptor().get_field(1).ok_or_else(|| Error::malformed("a wrapper has no value"))?;
            write_value(&message.get_field(&field), &field.kind(), place, out)
        }
        Form::Any => write_any(message, place, out),
        Form::Duration => check_signs(message).and_then(|()| write_special(message, out)),
        Form::Special => write_special(message, out),
    }
}

/// The library would give such a duration the wrong sign.
fn check_signs(duration: &DynamicMessage) -> Result<(), Error> {
    let Duration { seconds, nanos } = duration.transcode_to().map_err(Error::malformed)?;
    if seconds.signum() * i64::from(nanos.signum()) < 0 {
        return Err(Error::malformed("the seconds and the nanoseconds of a duration have different signs"));
    }
    Ok(())
}

fn write_special(message: &DynamicMessage, out: &mut Writer) -> Result<(), Error> {
    let written = serde_json::to_writer(&mut *out, message);
    out.check_size().and(written.map_err(Error::malformed))
}

fn write_any(message: &DynamicMessage, place: Place<'_>, out: &mut Writer) -> Result<(), Error> {
    let Any { type_url, value } = message.transcode_to().map_err(Error::malformed)?;
    let name = type_url.rsplit('/').next().unwrap_or_default();
    let descriptor = message.descriptor().parent_pool().get_message_by_name(name);
    let descriptor = descriptor.ok_or_else(|| Error::malformed(format!("the schema lacks the type {name:.100}")))?;
    let place = place.holding(value.len())?;
    out.raw("{");
    out.member("@type", &type_url);
    if Form::of(&descriptor) == Form::Object {
        let (inner, nested, place) = shallow::decode(&descriptor, &value, true, place)?;
        write_fields(&inner, &nested, place, out)?;
    } else {
        out.key("value");
        write(&descriptor, &value, place.deeper()?, out)?;
    }
    out.raw("}");
    Ok(())
}

fn write_fields(
    message: &DynamicMessage,
    nested: &Nested<'_>,
    place: Place<'_>,
    out: &mut Writer,
) -> Result<(), Error> {
    for field in message.descriptor().fields() {
        if let Some(parts) = nested.get(&field.number()) {
            out.key(field.name());
            write_nested(&field, parts, place.deeper()?, out)?;
        } else if message.has_field(&field) || !field.supports_presence() {
            out.key(field.name());
            write_value(&message.get_field(&field), &field.kind(), place, out)?;
        } else if field.cardinality() == Cardinality::Required {
            return Err(Error::malformed(format!("it lacks the required field {}", field.name())));
        }
    }
    for (extension, value) in message.extensions() {
        out.key(extension.json_name());
        write_value(value, &extension.kind(), place, out)?;
    }
    Ok(())
}

fn write_nested(field: &FieldDescriptor, parts: &[&[u8]], place: Place<'_>, out: &mut Writer) -> Result<(), Error> {
    let Kind::Message(descriptor) = &field.kind() else { unreachable!("only messages are left nested") };
    match parts {
        _ if field.is_list() => {
            out.raw("[");
            for element in parts {
                out.element();
                write(descriptor, element, place, out)?;
            }
            out.raw("]");
        }
        [whole] => write(descriptor, whole, place, out)?,
        _ => {
            let merged = parts.concat();
            write(descriptor, &merged, place.holding(merged.len())?, out)?;
        }
    }
    out.check_size()
}

fn write_value(value: &Value, kind: &Kind, place: Place<'_>, out: &mut Writer) -> Result<(), Error> {
    match value {
        Value::Bool(truth) => out.value(truth),
        Value::I32(number) => out.value(number),
        Value::I64(number) => out.value(number),
        Value::U32(number) => out.value(number),
        Value::U64(number) => out.value(number),
        Value::F32(number) => out.float(*number),
        Value::F64(number) => out.double(*number),
        Value::String(text) => out.value(text),
        Value::Bytes(bytes) => out.bytes(bytes),
        Value::EnumNumber(number) => match kind.as_enum().and_then(|all| all.get_value(*number)) {
            Some(known) if known.full_name() == "google.protobuf.NULL_VALUE" => out.raw("null"),
            Some(known) => out.value(known.name()),
            None => out.value(number),
        },
        Value::Message(message) => write_decoded(message, &Nested::new(), place.deeper()?, out)?,
        Value::List(values) => {
            out.raw("[");
            for value in values {
                out.element();
                write_value(value, kind, place, out)?;
            }
            out.raw("]");
        }
        Value::Map(members) => {
            let kind = kind.as_message().expect("the type of a map is its entry").map_entry_value_field().kind();
            out.raw("{");
            for (key, value) in BTreeMap::from_iter(members) {
                out.key(&key_text(key));
                write_value(value, &kind, place.deeper()?, out)?;
            }
            out.raw("}");
        }
    }
    out.check_size()
}

fn key_text(key: &MapKey) -> String {
    match key {
        MapKey::Bool(truth) => truth.to_string(),
        MapKey::I32(number) => number.to_string(),
        MapKey::I64(number) => number.to_string(),
        MapKey::U32(number) => number.to_string(),
        MapKey::U64(number) => number.to_string(),
        MapKey::String(text) => text.clone(),
    }
}
