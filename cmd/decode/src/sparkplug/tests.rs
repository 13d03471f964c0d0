//! Values, and which birth holds when.

use super::wire::{self, Cell, DataSet, Metric, Property, PropertySet, Row, Template};
use super::*;
use crate::{Error, PAYLOAD_BYTES_MAX};
use bytes::Bytes;
use prost::Message;
use serde_json::{Value, json};
use std::io::Write;

const INT16: u32 = 2;

fn nested(message: &impl Message) -> Bytes {
    message.encode_to_vec().into()
}

fn payload(seq: Option<u64>, metrics: &[Metric]) -> Vec<u8> {
    let metrics = metrics.iter().map(nested).collect();
    wire::Payload { timestamp: Some(1_000), seq, metrics, ..wire::Payload::default() }.encode_to_vec()
}

fn typed(datatype: u32) -> Metric {
    Metric { name: "m".into(), datatype, ..Metric::default() }
}

fn shown(viewer: &mut Viewer, topic: &str, payload: &[u8]) -> Value {
    let json = viewer.show(&format!("spBv1.0/plant/{topic}"), payload, PAYLOAD_BYTES_MAX).expect("it is Sparkplug");
    serde_json::from_str::<Value>(&json).unwrap()["metrics"].take()
}

/// The value of a metric, or its problem.
fn value(metric: Metric) -> Value {
    let metric = shown(&mut Viewer::default(), "NDATA/n", &payload(None, &[metric]))[0].take();
    metric.get("value").unwrap_or(&metric["problem"]).clone()
}

#[test]
fn each_type_has_its_value() {
    let int = |datatype, raw| Metric { int: Some(raw), ..typed(datatype) };
    let packed = |datatype, bytes: &'static [u8]| Metric { bytes: Some(bytes.into()), ..typed(datatype) };
    let unfit = |name: &str| json!(format!("metric \"m\": its value does not fit its type {name}"));
    let row = Row { cells: vec![nested(&Cell { int: Some(0xff), ..Cell::default() }), Bytes::new()] };
    let set = DataSet { columns: vec!["a".into(), "b".into()], types: vec![1, 12], rows: vec![nested(&row)] };
    for (metric, expected) in [
        (int(INT16, 0xffa9), json!(-87)),
        (int(INT16, 0xffff_ffa9), json!(-87)),
        (int(INT16, (-87_i64).cast_unsigned()), json!(-87)),
        (int(INT16, 0x1_0000), unfit("Int16")),
        (int(3, 0xffa9), json!(65_449)),
        (int(6, 0xffa9), json!(65_449)),
        (int(5, 300), unfit("UInt8")),
        (Metric { long: Some(u64::MAX), ..typed(4) }, json!(-1)),
        (Metric { long: Some(u64::MAX), ..typed(8) }, json!(u64::MAX)),
        (Metric { long: Some(4_000_000_000), ..typed(7) }, json!(4_000_000_000_u32)),
        (Metric { float: Some(21.3), ..typed(0) }, json!(21.3)),
        (Metric { double: Some(f64::NAN), ..typed(10) }, json!("NaN")),
        (Metric { float: Some(1.0), ..typed(INT16) }, unfit("Int16")),
        (Metric { is_null: true, ..int(INT16, 0) }, Value::Null),
        (Metric { text: Some(Bytes::from_static(b"\xff")), ..typed(12) }, unfit("String")),
        (
            Metric { timestamp: Some(1 << 50), ..int(INT16, 0) },
            json!("metric \"m\": its time is not in milliseconds since 1970"),
        ),
        (int(0, 0xffa9), json!("metric \"m\": its type is unknown")),
        (Metric { text: Some(Bytes::from_static(b"on\0\0")), ..typed(12) }, json!("on")),
        (packed(17, b"\0\xff"), json!("AP8=")),
        (packed(23, b"\xa9\xff\x01\0"), json!([-87, 1])),
        (packed(23, b"\xa9"), unfit("Int16Array")),
        (packed(30, b"\x66\x66\xaa\x41"), json!([21.3])),
        (packed(32, b"\x03\0\0\0\xa0"), json!([true, false, true])),
        (packed(32, b"\x09\0\0\0\xa0"), unfit("BooleanArray")),
        (packed(33, b"a\0\0bc\0"), json!(["a", "", "bc"])),
        (Metric { data_set: Some(nested(&set)), ..typed(16) }, json!([{ "a": -1, "b": null }])),
    ] {
        assert_eq!(value(metric.clone()), expected, "{metric:?}");
    }
}

#[test]
fn members_of_templates_are_metrics() {
    let instance = |metric: Metric, member: Metric, is_definition| Metric {
        template: Some(nested(&Template { metrics: vec![nested(&member)], is_definition })),
        ..metric
    };
    let (pump, viewer) = (Metric { name: "pump".into(), alias: Some(4), ..typed(19) }, &mut Viewer::default());
    let birth = [instance(typed(19), typed(INT16), true), instance(pump, typed(INT16), false)];
    assert_eq!(shown(viewer, "NBIRTH/n", &payload(Some(0), &birth)).as_array().map(Vec::len), Some(1));
    let quality = nested(&Property { datatype: 3, int: Some(192), ..Property::default() });
    let properties = Some(nested(&PropertySet { keys: vec!["Quality".into()], values: vec![quality] }));
    let parent = Metric { alias: Some(4), timestamp: Some(7), ..Metric::default() };
    let data = instance(parent, Metric { int: Some(0xffff), properties, ..typed(0) }, false);
    let expected = json!([{
        "name": "pump/m", "type": "Int16", "value": -1, "number": -1, "time_ms": 7, "historical": false,
        "time": "1970-01-01T00:00:00.007Z", "properties": { "Quality": 192 }, "quality": "GOOD", "transient": false
    }]);
    assert_eq!(shown(viewer, "NDATA/n", &payload(Some(1), &[data])), expected);
    let deep = (0..1_000).fold(typed(INT16), |member, _| instance(typed(19), member, false));
    let deep = Payload::parse(&payload(None, &[deep]), PAYLOAD_BYTES_MAX).unwrap();
    assert_eq!(deep.resolve(None).unwrap_err(), Error::TooDeep);
}

#[test]
fn a_packed_payload_is_unpacked_up_to_the_limit() {
    let plain = payload(None, &vec![Metric { boolean: Some(true), ..typed(11) }; 100]);
    let mut gzip = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
    let mut zlib = flate2::write::ZlibEncoder::new(Vec::new(), flate2::Compression::fast());
    gzip.write_all(&plain).and_then(|()| zlib.write_all(&plain)).unwrap();
    for body in [gzip.finish().unwrap(), zlib.finish().unwrap()] {
        let (uuid, body) = (Some("SPBV1.0_COMPRESSED".into()), Some(body.into()));
        let packed = wire::Payload { uuid, body, ..wire::Payload::default() }.encode_to_vec();
        assert_eq!(shown(&mut Viewer::default(), "NDATA/n", &packed)[99]["number"], 1);
        assert!(matches!(Payload::parse(&packed, plain.len() - 1), Err(Error::TooLarge(..))));
    }
    let many = b"\x12\0".repeat(METRICS_MAX + 1);
    assert_eq!(Payload::parse(&many, PAYLOAD_BYTES_MAX).unwrap_err(), Error::TooLarge(METRICS_MAX, "metrics"));
    for other in [&br#"{"metrics":[]}"#[..], b"hi", b"21.5"] {
        assert!(matches!(Payload::parse(other, PAYLOAD_BYTES_MAX), Err(Error::Malformed(_))), "{other:?}");
    }
}

/// A message of a script: its topic, its `seq`, and for a birth the name that it gives to the alias 1.
type Step = (&'static str, Option<u64>, &'static str);

fn scan(births: &mut Births, place: u64, replay: Option<u64>, (topic, seq, name): Step) -> bool {
    let metric = match name.strip_prefix("bdSeq ") {
        Some(number) => Metric { name: "bdSeq".into(), long: number.parse().ok(), ..typed(4) },
        None => Metric { name: name.into(), ..typed(INT16) },
    };
    let bytes = if name == "garbage" { name.into() } else { payload(seq, &[Metric { alias: Some(1), ..metric }]) };
    let (topic, parsed) = (format!("spBv1.0/plant/{topic}"), Payload::parse(&bytes, PAYLOAD_BYTES_MAX));
    births.scan(
        place,
        Source { replay, ..Source::default() },
        Topic::parse(&topic).as_ref().map(|topic| (topic, parsed.as_ref().ok())),
        place,
    )
}

fn name_at(births: &Births, place: u64, is_copy: bool, topic: &str) -> Result<String, Doubt> {
    let table = births.table(place, is_copy, &Topic::parse(&format!("spBv1.0/plant/{topic}")).unwrap())?;
    let definition = table.find(&Metric { alias: Some(1), ..Metric::default() }).ok_or(Doubt::NotAnnounced)?;
    Ok(String::from_utf8(definition.name.clone()).unwrap())
}

const SCRIPT: [(Step, Result<&str, Doubt>); 24] = [
    (("DDATA/n/d", Some(9), ""), Err(Doubt::NoBirth)),
    (("NBIRTH/n", Some(254), "bdSeq 0"), Ok("bdSeq")),
    (("DBIRTH/n/d", Some(255), "first"), Ok("first")),
    (("DDATA/n/d", Some(0), ""), Ok("first")),
    (("DCMD/n/d", Some(77), ""), Ok("first")),
    (("NDEATH/n", None, "bdSeq 255"), Ok("bdSeq")),
    (("DBIRTH/n/d", Some(1), "second"), Ok("second")),
    (("DDATA/other/d", Some(2), ""), Err(Doubt::NoBirth)),
    (("DDATA/n/d", Some(2), ""), Ok("second")),
    (("DDATA/n/d", Some(4), ""), Err(Doubt::Gap)),
    (("DDATA/n/d", Some(5), ""), Err(Doubt::Gap)),
    (("DBIRTH/n/d", Some(9), "third"), Ok("third")),
    (("NDATA/n", Some(10), ""), Err(Doubt::Gap)),
    (("NBIRTH/n", Some(0), "bdSeq 1"), Ok("bdSeq")),
    (("DDATA/n/d", Some(1), ""), Err(Doubt::NoBirth)),
    (("DBIRTH/n/d", Some(2), "fourth"), Ok("fourth")),
    (("DDEATH/n/d", Some(3), ""), Err(Doubt::Death)),
    (("DBIRTH/n/d", Some(4), "fifth"), Ok("fifth")),
    (("DBIRTH/n/d", Some(5), "garbage"), Err(Doubt::BadBirth)),
    (("DBIRTH/n/d", Some(6), "sixth"), Ok("sixth")),
    (("NDEATH/n", None, "bdSeq 1"), Err(Doubt::Death)),
    (("DDATA/n/d", Some(7), ""), Err(Doubt::Death)),
    (("NBIRTH/n", None, "no seq"), Ok("no seq")),
    (("NDATA/n", None, ""), Ok("no seq")),
];

/// The reader may change before any message, and then the old births may be forgotten and the journal replaced.
#[test]
fn each_message_finds_its_own_birth_whenever_it_is_read() {
    for (change_at, forgets) in (0..SCRIPT.len() as u64).flat_map(|at| [(at, false), (at, true)]) {
        let (mut births, mut journal) = (Births::default(), Vec::new());
        for (place, (step, _)) in (0..).zip(SCRIPT) {
            if place == change_at {
                if forgets {
                    births.forget_before(place);
                    journal = births.copy();
                }
                births = Births::default();
                journal.iter().for_each(|entry| births.apply(entry).unwrap());
            }
            scan(&mut births, place, None, step);
            journal.extend(births.take_changes());
        }
        for (place, (step, expected)) in (0..).zip(SCRIPT) {
            scan(&mut births, place, None, step);
            let (found, expected) = (name_at(&births, place, false, step.0), expected.map(str::to_owned));
            let may_be_forgotten = forgets && found.is_err() && (place < change_at || expected.is_err());
            assert!(found == expected || may_be_forgotten, "{change_at} {forgets} {place}: {found:?}");
        }
        assert_eq!(births.take_changes(), None);
    }
}

#[test]
fn dropped_messages_and_copies_never_lend_a_birth() {
    let births = &mut Births::default();
    scan(births, 0, None, ("NBIRTH/n", Some(0), "live"));
    scan(births, 1, Some(7), ("NDATA/n", Some(1), ""));
    scan(births, 2, Some(7), ("NBIRTH/n", Some(0), "old"));
    scan(births, 3, None, ("NDATA/n", Some(1), ""));
    scan(births, 4, Some(7), ("NDATA/n", Some(1), ""));
    scan(births, 5, Some(8), ("NDATA/n", Some(2), ""));
    scan(births, 7, None, ("NDATA/n", Some(2), ""));
    let found =
        [(1, true), (3, false), (4, true), (5, true), (7, false)].map(|(at, it)| name_at(births, at, it, "NDATA/n"));
    assert_eq!(found, [Err(Doubt::NoBirth), Ok("live".into()), Ok("old".into()), Err(Doubt::Gap), Err(Doubt::Gap)]);
}

#[test]
fn at_the_limit_old_births_end_before_new_ones_are_refused() {
    let births = &mut Births::default();
    assert!((0..1_000).all(|place| scan(births, place, None, ("NBIRTH/n", Some(0), "again"))));
    let topics = (1_000..1_100).map(|place| (place, &*format!("NBIRTH/{place}").leak()));
    let refused = topics.filter(|&(place, topic)| !scan(births, place, None, (topic, Some(0), "new"))).count();
    assert!(refused > 0 && births.bytes <= TABLE_BYTES_MAX);
    assert!(!scan(births, 1_100, None, ("NBIRTH/n", Some(0), "other")));
    assert_eq!(name_at(births, 1_100, false, "NDATA/n"), Err(Doubt::Full));
}

#[test]
fn a_known_gap_and_a_second_client_end_the_aliases_although_seq_fits() {
    let [birth, data] = ["spBv1.0/plant/NBIRTH/n", "spBv1.0/plant/NDATA/n"].map(|topic| Topic::parse(topic).unwrap());
    let sent = Payload::parse(&payload(None, &[Metric { alias: Some(1), ..typed(3) }]), PAYLOAD_BYTES_MAX).unwrap();
    let own = Source { client_id: "a", ..Source::default() };
    for (source, expected) in [
        (own, Ok("m".to_owned())),
        (Source { follows_gap: true, ..own }, Err(Doubt::Gap)),
        (Source { client_id: "b", ..own }, Err(Doubt::Twins)),
    ] {
        let births = &mut Births::default();
        births.scan(0, own, Some((&birth, Some(&sent))), 0);
        births.scan(1, source, Some((&data, Some(&sent))), 0);
        assert_eq!(name_at(births, 1, false, "NDATA/n"), expected);
    }
}

#[test]
fn a_death_needs_no_birth_for_its_alias() {
    let death = payload(None, &[Metric { alias: Some(1), long: Some(3), ..Metric::default() }]);
    assert_eq!(shown(&mut Viewer::default(), "NDEATH/n", &death)[0]["name"], "bdSeq");
}

#[test]
fn an_alias_of_two_metrics_names_neither() {
    let (viewer, both) =
        (&mut Viewer::default(), ["a", "b"].map(|name| Metric { name: name.into(), alias: Some(0), ..typed(3) }));
    shown(viewer, "NBIRTH/n", &payload(Some(0), &both));
    let data = ["", "b"].map(|name| Metric { name: name.into(), alias: Some(0), int: Some(5), ..Metric::default() });
    let metrics = shown(viewer, "NDATA/n", &payload(Some(1), &data));
    assert_eq!(
        (&metrics[0], &metrics[1]["type"]),
        (&json!({ "problem": "alias 0: its name is unknown", "raw": 5 }), &json!("Int32"))
    );
}

fn properties(key: &str, value: &Property) -> Option<Bytes> {
    Some(nested(&PropertySet { keys: vec![key.into()], values: vec![nested(value)] }))
}

#[test]
fn a_value_that_is_not_good_is_set_apart() {
    for (code, expected) in [
        (192, json!(["GOOD", 7, 7, null])),
        (0, json!(["BAD", null, null, 7])),
        (500, json!(["STALE", null, null, 7])),
        (0x8000_0203, json!(["BAD", null, null, 7])),
    ] {
        let properties = properties("Quality", &Property { int: Some(code), ..Property::default() });
        let (name, member) = ("t".into(), Metric { int: Some(7), ..typed(INT16) });
        let template = Some(nested(&Template { metrics: vec![nested(&member)], is_definition: false }));
        let metrics =
            [Metric { properties: properties.clone(), ..member }, Metric { name, properties, template, ..typed(19) }];
        let found = shown(&mut Viewer::default(), "NDATA/n", &payload(None, &metrics));
        for metric in [&found[0], &found[1]] {
            assert_eq!(json!(["quality", "value", "number", "untrusted_value"].map(|key| &metric[key])), expected);
        }
    }
}

#[test]
fn a_property_without_a_type_is_shown_unless_its_sign_is_unknown() {
    for (property, expected) in [
        (Property { int: Some(3), ..Property::default() }, json!({ "p": 3 })),
        (Property { text: Some("bar".into()), ..Property::default() }, json!({ "p": "bar" })),
        (Property { int: Some(0xffff_ffff), ..Property::default() }, json!({})),
    ] {
        let metric = Metric { properties: properties("p", &property), ..typed(INT16) };
        assert_eq!(shown(&mut Viewer::default(), "NDATA/n", &payload(None, &[metric]))[0]["properties"], expected);
    }
}

#[test]
fn each_death_gives_a_metric_with_the_time_of_the_death() {
    let session = [Metric { name: "bdSeq".into(), long: Some(1), timestamp: Some(5), ..typed(8) }];
    for (topic, metrics, expected) in
        [("NDEATH/n", &session[..], json!(["bdSeq", 9_000])), ("DDEATH/n/d", &[], json!(["DDEATH", 1_000]))]
    {
        let topic = format!("spBv1.0/plant/{topic}");
        let (topic, death) = (Topic::parse(&topic).unwrap(), Payload::parse(&payload(None, metrics), 100).unwrap());
        let json = death.sent_on(&topic).to_json(&topic, Some(9_000), None).unwrap();
        let metric = serde_json::from_str::<Value>(&json).unwrap()["metrics"][0].take();
        assert_eq!(json!([metric["name"], metric["time_ms"]]), expected);
    }
}

/// Scans messages after the births of the edge node and its device `d`. Each has a new reader. Returns what the first
/// message has found, and whether the aliases of the edge node hold at the end.
fn reordered(steps: &[(&str, u64)]) -> (Missing, bool) {
    let all = [("NBIRTH/n", 254), ("DBIRTH/n/d", 255)].iter().chain(steps);
    let all = Vec::from_iter(all.map(|(topic, seq)| {
        (format!("spBv1.0/plant/{topic}"), payload(Some(*seq), &[Metric { alias: Some(1), ..typed(INT16) }]))
    }));
    let stream = Vec::from_iter((0..).zip(&all).map(|(place, (topic, payload))| Ahead {
        place,
        source: Source::default(),
        topic: Topic::parse(topic).unwrap(),
        payload,
    }));
    let (mut births, mut found) = (Births::default(), Vec::new());
    for (at, Ahead { place, source, topic, payload }) in stream.iter().enumerate() {
        let payload = Payload::parse(payload, PAYLOAD_BYTES_MAX).unwrap();
        let missing = births.missing(*source, (topic, &payload), stream[at + 1..].iter().copied());
        let overtaken = if let Missing::Late(places) = &missing { &places[..] } else { &[] };
        births.scan(*place, Source { overtaken, ..*source }, Some((topic, Some(&payload))), 0);
        births.take_changes();
        std::mem::take(&mut births).copy().iter().for_each(|entry| births.apply(entry).unwrap());
        found.push(missing);
    }
    (found.swap_remove(2), name_at(&births, u64::MAX, false, "NDATA/n").is_ok())
}

#[test]
fn late_messages_keep_the_aliases_unless_their_order_changes_a_birth() {
    let (data, of_device) = ("NDATA/n", "DDATA/n/d");
    assert_eq!(reordered(&[(data, 1), (data, 0), (data, 2)]), (Missing::Late(vec![3]), true));
    let mixed = [(data, 2), (data, 4), ("NDATA/other", 0), (data, 1), (of_device, 0), (data, 3), (data, 5)];
    assert_eq!(reordered(&mixed), (Missing::Late(vec![5, 6]), true));
    assert_eq!(reordered(&[("DBIRTH/n/e", 1), (of_device, 0)]), (Missing::Late(vec![3]), true));
    assert_eq!(reordered(&[("DBIRTH/n/d", 1), (of_device, 0)]), (Missing::Settled, false));
    assert_eq!(reordered(&[(of_device, 1), ("DBIRTH/n/d", 0)]), (Missing::Settled, false));
    assert_eq!(reordered(&[(data, 1), ("NBIRTH/n", 0)]).0, Missing::Settled);
    assert_eq!(reordered(&[(data, 1), (data, 2)]), (Missing::Awaited, false));
    let whole_turn = Vec::from_iter((1..=256).map(|seq| (data, seq % 256)));
    assert_eq!(reordered(&whole_turn), (Missing::Settled, false));
}
