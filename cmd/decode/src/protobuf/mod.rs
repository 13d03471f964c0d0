//! Protobuf, with the user's schema. Fields have the names of the schema, and an enum has the name of its value.
//!
//! A field without `optional` is not sent if it is 0, false or empty, so the JSON has that default.

mod message;
mod shallow;

use crate::Error;
use crate::json::Writer;
use prost_reflect::{DescriptorPool, MessageDescriptor};
use protox::file::{File, FileResolver, GoogleFileResolver};
use shallow::Place;

/// Bytes of a payload at most.
pub const PAYLOAD_BYTES_MAX: usize = crate::PAYLOAD_BYTES_MAX / 4;

/// The name of the schema in its error messages.
const FILE_NAME: &str = "schema.proto";

const NO_EDITIONS: &str = r#"editions are not supported: begin the schema with syntax = "proto2"; or "proto3""#;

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
        let mut out = Writer::default();
        message::write(&self.0, payload, Place::top(self.0.name()), &mut out)?;
        out.finish()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use prost::Message;
    use prost_reflect::prost_types::{Any, Duration, FileDescriptorProto, FileDescriptorSet};

    const DURATION: &str = "google.protobuf.Duration";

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
        for payload in [&br#"{"celsius":21.5}"#[..], b"\x15\x66", b"\x0d\0\0\0\0", b"ON"] {
            assert!(matches!(schema.to_json(payload), Err(Error::Malformed(_))), "{payload:?}");
        }
        let span = Schema::compile("import 'google/protobuf/duration.proto';", Some(DURATION)).unwrap();
        let of = |seconds, nanos| span.to_json(&Duration { seconds, nanos }.encode_to_vec()).is_ok();
        assert_eq!([of(1, -1), of(-1, -1), of(-1, 0), of(0, 0)], [false, true, true, true]);
        let old = Schema::compile("message Old { required int32 a = 1; optional int32 b = 2; }", None).unwrap();
        assert_eq!(old.to_json(b"\x10\x01"), Err(Error::malformed("it lacks the required field a")));
    }

    #[test]
    fn a_message_with_only_a_new_field_has_its_defaults() {
        let door = Schema::compile("syntax = 'proto3'; message Door { bool open = 1; }", None).unwrap();
        assert_eq!(door.to_json(b"\x10\x57").as_deref(), Ok(r#"{"open":false}"#));
    }

    #[test]
    fn floats_are_exact_wherever_they_stand() {
        let source = "syntax = 'proto3'; import 'google/protobuf/wrappers.proto'; import 'google/protobuf/any.proto';
            message M { google.protobuf.FloatValue a = 1; repeated float b = 2; map<sint32, float> c = 3;
                google.protobuf.Any d = 4; }";
        let (nan, long) = (f32::NAN.to_le_bytes(), (1_234_567.0_f32 + 0.75).to_le_bytes());
        let type_url = "type.googleapis.com/google.protobuf.DoubleValue".to_owned();
        let any = Any { type_url, value: f64::INFINITY.encode_to_vec() }.encode_length_delimited_to_vec();
        let payload =
            [&b"\x0a\x05\x0d"[..], &nan, b"\x12\x04", &long, b"\x1a\x07\x08\x01\x15", &nan, b"\x22", &any].concat();
        let expected = concat!(
            r#"{"a":"NaN","b":[1234567.75],"c":{"-1":"NaN"},"#,
            r#""d":{"@type":"type.googleapis.com/google.protobuf.DoubleValue","value":"Infinity"}}"#
        );
        assert_eq!(Schema::compile(source, None).unwrap().to_json(&payload).as_deref(), Ok(expected));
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

    /// A field with a length.
    fn field(number: u32, value: &[u8]) -> Vec<u8> {
        let mut bytes = Vec::new();
        prost::encoding::bytes::encode(number, &value.to_vec(), &mut bytes);
        bytes
    }

    const NESTED: &str = "import 'google/protobuf/struct.proto';
        message M { optional uint32 n = 1; repeated M list = 2; optional M one = 3; oneof body { M a = 4; M b = 5; bool c = 6; }
            map<uint32, M> map = 7; optional google.protobuf.ListValue free = 8; repeated bool flags = 9;
            repeated group G = 10 { optional uint32 n = 1; } extensions 100 to 100; }
        extend M { repeated M more = 100; }";

    #[test]
    fn a_message_that_comes_in_parts_is_merged_and_the_last_member_of_a_oneof_wins() {
        let schema = Schema::compile(NESTED, Some("M")).unwrap();
        let json = |parts: &[&[u8]]| {
            let json = schema.to_json(&parts.concat()).unwrap();
            json.replace(r#","map":{},"flags":[],"g":[]"#, "").replace(r#""list":[],"#, "").replace(r#","list":[]"#, "")
        };
        let (n, list, c) = (&b"\x08\x07"[..], &field(2, b"\x08\x01"), &b"\x30\x01"[..]);
        assert_eq!(json(&[&field(3, n), &field(3, list)]), r#"{"one":{"n":7,"list":[{"n":1}]}}"#);
        assert_eq!(json(&[c, &field(4, list), &field(5, list), &field(4, n)]), r#"{"a":{"n":7}}"#);
        assert_eq!(json(&[&field(4, n), c]), r#"{"c":true}"#);
        assert!(schema.to_json(b"\x53\x08\x07\x54").unwrap().contains(r#""g":[{"n":7}]"#));
    }

    #[test]
    fn long_lists_of_messages_need_little_memory_and_all_else_has_a_limit() {
        let schema = Schema::compile(NESTED, Some("M")).unwrap();
        let many = |element: &[u8]| element.repeat((PAYLOAD_BYTES_MAX - 16) / element.len());
        let samples = many(&field(2, &field(3, b"\x08\x07")));
        let json = schema.to_json(&field(4, &field(3, &samples))).unwrap();
        assert_eq!(json.matches(r#""n":7"#).count(), samples.len() / 6);
        let too_large = Err(Error::TooLarge(shallow::MEMORY_BYTES_MAX, "bytes of memory for decoding"));
        for (name, payload) in [
            ("map", field(7, &field(2, &samples))),
            ("well-known type", field(8, &many(&field(1, b"\x20\x01")))),
            ("packed", field(9, &many(b"\x01"))),
            ("group", many(b"\x53\x08\x07\x54")),
            ("unknown group", many(b"\x7b\x08\x07\x7c")),
            ("extension", many(&field(100, b"\x08\x07"))),
        ] {
            assert_eq!(schema.to_json(&payload).map(|json| json.len()), too_large, "{name}");
        }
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
