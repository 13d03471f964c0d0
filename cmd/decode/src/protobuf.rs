//! Protobuf, with the user's schema. Fields have the names of the schema, and an enum has the name of its value.
//!
//! A field without `optional` is not sent if it is 0, false or empty, so the JSON has that default.

use crate::json::Writer;
use crate::{DEPTH_MAX, Error};
use prost_reflect::{
    Cardinality, DescriptorPool, DynamicMessage, MessageDescriptor, ReflectMessage, SerializeOptions, Value,
};
use protox::file::{File, FileResolver, GoogleFileResolver};
use serde_json::ser::Formatter;
use std::io;

/// Bytes of a payload at most. The library takes up to 64 times as much memory.
pub const PAYLOAD_BYTES_MAX: usize = crate::PAYLOAD_BYTES_MAX / 4;

/// The name of the schema in its error messages.
const FILE_NAME: &str = "schema.proto";

const DURATION: &str = "google.protobuf.Duration";

const NO_EDITIONS: &str = r#"editions are not supported: begin the schema with syntax = "proto2"; or "proto3""#;

const OPTIONS: SerializeOptions =
    SerializeOptions::new().stringify_64_bit_integers(false).use_proto_field_name(true).skip_default_fields(false);

/// One type of message.
#[derive(Clone, Debug)]
pub struct Schema(MessageDescriptor);

/// Has the schema and Google's well-known types. So an import cannot read a file.
struct Sources(String);

impl FileResolver for Sources {
    fn open_file(&self, name: &str) -> Result<File, protox::Error> {
        if name == FILE_NAME { File::from_source(name, &self.0) } else { GoogleFileResolver::new().open_file(name) }
    }
}

impl Schema {
    /// Takes the text of a `.proto` file. `message` may be omitted if the file has only one.
    ///
    /// # Errors
    /// The line and the cause.
    pub fn compile(source: &str, message: Option<&str>) -> Result<Self, String> {
        let mut compiler = protox::Compiler::with_file_resolver(Sources(source.to_owned()));
        compiler.open_file(FILE_NAME).map_err(|error| {
            // Only this form has the line.
            let problem = format!("{error:?}").replace(&format!("{FILE_NAME}:"), "line ");
            let remedy = "; only google/protobuf/… can be imported. For several files, use the output of \
                          `protoc --include_imports -o FILE` as schema_file";
            match problem.split_once("invalid group name") {
                // The library has this text for a wrong path too.
                Some((line, _)) if !source.contains("group ") => format!("{line}the import is not found{remedy}"),
                _ if error.is_file_not_found() => problem + remedy,
                _ if problem.contains("found 'edition'") => NO_EDITIONS.to_owned(),
                _ => problem,
            }
        })?;
        Self::find(&compiler.descriptor_pool(), message)
    }

    /// Takes what `protoc -o` writes. `None` if the bytes are something else.
    pub fn of_descriptors(bytes: &[u8], message: Option<&str>) -> Option<Result<Self, String>> {
        let set: prost_reflect::prost_types::FileDescriptorSet = prost::Message::decode(bytes).ok()?;
        if set.file.iter().any(|file| file.syntax() == "editions") {
            return Some(Err(NO_EDITIONS.to_owned()));
        }
        let has_files = !set.file.is_empty();
        // The library panics while it describes some mistakes.
        let build = || DescriptorPool::from_file_descriptor_set(set).map_err(|error| error.to_string());
        let pool =
            has_files.then(|| std::panic::catch_unwind(build).unwrap_or_else(|_| Err("it is damaged".into())))?;
        let pool = pool.map_err(|problem| format!("{problem}: run protoc with --include_imports"));
        Some(pool.and_then(|pool| Self::find(&pool, message)))
    }

    fn find(pool: &DescriptorPool, name: Option<&str>) -> Result<Self, String> {
        let own = || pool.all_messages().filter(|it| !it.is_map_entry() && it.package_name() != "google.protobuf");
        if let Some(exact) = name.and_then(|name| pool.get_message_by_name(name)) {
            return Ok(Self(exact));
        }
        // The last file is the one that imports the others.
        let is_main =
            |it: &MessageDescriptor| it.parent_message().is_none() && Some(it.parent_file()) == pool.files().last();
        let mut found = own().filter(|it| name.map_or_else(|| is_main(it), |name| it.name() == name));
        match (found.next(), found.next()) {
            (Some(only), None) => Ok(Self(only)),
            _ if own().next().is_none() => Err("it declares no message".to_owned()),
            _ => {
                let names = Vec::from_iter(
                    own()
                        .filter(is_main)
                        .chain(own().filter(|it| !is_main(it)))
                        .take(20)
                        .map(|it| it.full_name().to_owned()),
                );
                Err(format!("set schema_message to one of its messages: {}", names.join(", ")))
            }
        }
    }

    /// Fields that the schema lacks are left out, because newer devices may send more.
    ///
    /// # Errors
    /// If the payload is no such message.
    pub fn to_json(&self, payload: &[u8]) -> Result<String, Error> {
        Error::check_size(payload.len(), PAYLOAD_BYTES_MAX, "bytes")?;
        let message = DynamicMessage::decode(self.0.clone(), payload).map_err(|error| {
            Error::malformed(format!("{error}; it must be one {}, without base64 or a length before it", self.0.name()))
        })?;
        check_type(&message)?;
        if self.0.parent_pool().get_message_by_name(DURATION).is_some() && has_bad_duration(&message) {
            return Err(Error::malformed("the seconds and the nanoseconds of a duration have different signs"));
        }
        let (mut out, mut depth) = (Writer::default(), 0);
        let mut serializer = serde_json::Serializer::with_formatter(&mut out, Nesting(&mut depth));
        let written = message.serialize_with_options(&mut serializer, &OPTIONS);
        out.check_size()?;
        written.map_err(|error| if depth > DEPTH_MAX { Error::TooDeep } else { Error::malformed(error) })?;
        out.finish()
    }
}

/// Many payloads of other types decode without an error, and would give zeros.
fn check_type(message: &DynamicMessage) -> Result<(), Error> {
    let descriptor = message.descriptor();
    if message.fields().next().is_none() && message.unknown_fields().next().is_some() {
        return Err(Error::malformed(format!("it has no field of {}", descriptor.full_name())));
    }
    let mut required = descriptor.fields().filter(|field| field.cardinality() == Cardinality::Required);
    let missing = required.find(|field| !message.has_field(field));
    missing.map_or(Ok(()), |field| Err(Error::malformed(format!("it lacks the required field {}", field.name()))))
}

/// The library would give such a duration the wrong sign.
fn has_bad_duration(message: &DynamicMessage) -> bool {
    fn is_within(value: &Value) -> bool {
        match value {
            Value::Message(message) => has_bad_duration(message),
            Value::List(values) => values.iter().any(is_within),
            Value::Map(values) => values.values().any(is_within),
            _ => false,
        }
    }
    let sign = |value: &Value| value.as_i64().or_else(|| value.as_i32().map(i64::from)).unwrap_or(0).signum();
    let mut values = message.fields().map(|(_, value)| value);
    if message.descriptor().full_name() == DURATION {
        matches!(Vec::from_iter(values.map(sign))[..], [1, -1] | [-1, 1])
    } else {
        values.any(is_within)
    }
}

/// Counts the open objects. The library decodes each `Any` when it writes it, with no limit for all of them together.
struct Nesting<'a>(&'a mut usize);

impl Formatter for Nesting<'_> {
    fn begin_object<W: ?Sized + io::Write>(&mut self, writer: &mut W) -> io::Result<()> {
        *self.0 += 1;
        if *self.0 > DEPTH_MAX { Err(io::ErrorKind::InvalidData.into()) } else { writer.write_all(b"{") }
    }

    fn end_object<W: ?Sized + io::Write>(&mut self, writer: &mut W) -> io::Result<()> {
        *self.0 -= 1;
        writer.write_all(b"}")
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use prost::Message;
    use prost_reflect::prost_types::{Any, Duration, FileDescriptorProto, FileDescriptorSet};

    const METER: &str = r#"syntax = "proto3";
        package acme;
        import "google/protobuf/timestamp.proto";
        import "google/protobuf/any.proto";
        message Reading {
            enum Mode { IDLE = 0; BUSY = 1; }
            uint64 serial_no = 1;
            float celsius = 2;
            optional sint32 offset = 3;
            Mode mode = 4;
            google.protobuf.Timestamp at = 5;
            google.protobuf.Any extra = 6;
        }"#;

    #[test]
    fn fields_have_their_names_defaults_and_all_digits() {
        let schema = Schema::compile(METER, None).unwrap();
        let full =
            b"\x08\xff\xff\xff\xff\xff\xff\xff\xff\xff\x01\x15\x66\x66\xaa\x41\x18\x05\x20\x01\x2a\x02\x08\x3c\x78\x01";
        let expected = r#"{"serial_no":18446744073709551615,"celsius":21.3,"offset":-3,"mode":"BUSY","at":"1970-01-01T00:01:00Z"}"#;
        assert_eq!(schema.to_json(full).as_deref(), Ok(expected));
        assert_eq!(schema.to_json(b"\x08\x07").as_deref(), Ok(r#"{"serial_no":7,"celsius":0.0,"mode":"IDLE"}"#));
    }

    #[test]
    fn another_payload_gives_no_zeros() {
        let schema = Schema::compile(METER, Some("Reading")).unwrap();
        for payload in [&br#"{"celsius":21.5}"#[..], b"\x78\x01", b"\x15\x66", b"\x0d\0\0\0\0", b"ON"] {
            assert!(matches!(schema.to_json(payload), Err(Error::Malformed(_))), "{payload:?}");
        }
        let span = Schema::compile("import 'google/protobuf/duration.proto';", Some(DURATION)).unwrap();
        let of = |seconds, nanos| span.to_json(&Duration { seconds, nanos }.encode_to_vec()).is_ok();
        assert_eq!([of(1, -1), of(-1, -1), of(-1, 0), of(0, 0)], [false, true, true, true]);
        let old = Schema::compile("message Old { required int32 a = 1; optional int32 b = 2; }", None).unwrap();
        assert_eq!(old.to_json(b"\x10\x01"), Err(Error::malformed("it lacks the required field a")));
    }

    #[test]
    fn limits_hold() {
        let wrap = |value| Any { type_url: "type.googleapis.com/google.protobuf.Any".into(), value }.encode_to_vec();
        let nested = (0..2_000).fold(Vec::new(), |inner, _| wrap(inner));
        let any = Schema::compile(METER, Some("google.protobuf.Any")).unwrap();
        assert_eq!(any.to_json(&nested), Err(Error::TooDeep));
        assert!(matches!(any.to_json(&vec![0; PAYLOAD_BYTES_MAX + 1]), Err(Error::TooLarge(_, "bytes"))));
        let wide = format!("syntax = 'proto3'; message A {{ repeated A a = 1; int32 {} = 2; }}", "b".repeat(10_000));
        let payload = b"\x0a\x00".repeat(4_000);
        assert!(matches!(Schema::compile(&wide, None).unwrap().to_json(&payload), Err(Error::TooLarge(..))));
    }

    #[test]
    fn a_schema_reads_no_file_and_its_mistakes_are_named() {
        for (source, message, expected) in [
            ("\nimport \"Cargo.toml\";", None, "line 2:1: import 'Cargo.toml' not found; only google"),
            ("import \"src/lib.rs\";", None, "line 1:1: import 'src/lib.rs' not found"),
            ("syntax = \"proto3\";\nmessage A { flaot b = 1; }", None, "line 2:13: name 'flaot' is not defined"),
            ("message A {} message B {}", None, "set schema_message to one of its messages: A, B"),
            (METER, Some("Readings"), "set schema_message to one of its messages: acme.Reading"),
            ("", None, "it declares no message"),
            ("import \"../a.proto\";", None, "line 1:8: the import is not found; only google"),
            ("edition = \"2023\";", None, "editions are not supported"),
        ] {
            let error = Schema::compile(source, message).unwrap_err();
            assert!(error.starts_with(expected), "{error}");
        }
    }

    #[test]
    fn descriptors_serve_like_their_source() {
        let descriptors = Schema::compile(METER, None).unwrap().0.parent_pool().encode_to_vec();
        let schema = Schema::of_descriptors(&descriptors, Some("acme.Reading")).unwrap().unwrap();
        assert!(schema.to_json(b"\x08\x07").unwrap().contains("serial_no"));
        for syntax in ["editions", "other"] {
            let file =
                FileDescriptorProto { name: Some("a".into()), syntax: Some(syntax.into()), ..Default::default() };
            assert!(
                Schema::of_descriptors(&FileDescriptorSet { file: vec![file] }.encode_to_vec(), None).unwrap().is_err()
            );
        }
        assert!(Schema::of_descriptors(format!("\n{METER}").as_bytes(), None).is_none());
    }
}
