//! Payloads in the shapes that devices send, through `each`, `when` and templates.

use super::*;
use crate::template::{Body, Points};

const TASMOTA: &str = r#"{"Time":"2026-03-01T12:00:00","SDS0X1":{"PM2.5":7.5,"PM10":12},"AM2301":{"Temperature":nan,
    "Humidity":null},"ENERGY":{"Power":[40,0,1200]},"a}|\"b":"NaN \\"}"#;
const ZIGBEE: &str = r#"{"battery":97,"contact":false,"last_seen":"2026-03-01T13:00:00.250+01:00","voltage":"3005",
    "state":"unavailable","update":{"state":"idle"}}"#;
const SHELLY: &str = r#"{"src":"plug-1","method":"NotifyStatus","params":{"ts":1772366400.25,"uptime":5120,
    "switch:0":{"apower":31.0,"errors":["overtemp"]}}}"#;
const THINGS: &str = r#"{"end_device_ids":{"device_id":"soil-3"},"received_at":"2026-03-01T12:00:00.123456789Z",
    "uplink_message":{"f_cnt":9007199254740993,"rx_metadata":[{"gateway_ids":{"gateway_id":"roof"},"rssi":-71},
    {"gateway_ids":{"gateway_id":"barn"},"rssi":-112},{"rssi":"weak"}]}}"#;
const SENML: &str = r#"[{"bn":"tank:","bt":1.7723664e9,"bu":"Cel","n":"top","v":21.50},{"n":"top","t":-5,"v":21},
    {"bn":"pump:","bv":100,"bt":0},{"n":"speed","u":"Hz","t":-1,"v":2}]"#;
const NANOS: &str = r#"[{"bt":1.7723664e9,"t":1e-9,"v":1},{"t":0.000000002,"v":2},{"t":-0.5,"v":3}]"#;

fn selection(each: &str, when: &str) -> Result<Selection, ConfigError> {
    let [each, when] = [each, when].map(|text| (!text.is_empty()).then(|| text.to_owned()));
    Selection::new(&ConnectorConfig { each, when, ..ConnectorConfig::default() })
}

fn message(payload: &str) -> Decoded<'_> {
    let entry = PartitionEntry::new("tele/attic", payload.as_bytes());
    Decoded::new(PartitionEntry { client_id: "c7", received_at_us: 1_800_000_000_000_000, ..entry })
}

/// The records, with `; ` between them. A bad one is `!` and its reason.
fn records(payload: &str, each: &str, when: &str, body: &str) -> String {
    let (message, body, mut selected) = (message(payload), Body::parse(body, "t").unwrap(), Vec::new());
    selection(each, when).unwrap().select(&message, None, &mut Watch::default(), &mut selected);
    let show = |(record, verdict): Selected<'_>| match verdict.and_then(|()| body.render(&record)) {
        Ok(bytes) => String::from_utf8_lossy(&bytes).into_owned(),
        Err(reason) => format!("!{reason}"),
    };
    Vec::from_iter(selected.into_iter().map(show)).join("; ")
}

#[track_caller]
fn assert_like(found: &str, expected: &str) {
    assert!(found == expected || expected.contains('!') && found.starts_with(expected), "{found}\nis not\n{expected}");
}

#[test]
fn a_clear_value_is_right_and_an_unclear_one_is_named() {
    for (payload, body, expected) in [
        (TASMOTA, r#"${json.SDS0X1["PM2.5"]} ${json['SDS0X1'].PM10} ${json.ENERGY.Power.2}"#, "7.5 12 1200"),
        (TASMOTA, r#"${json["a}|\"b"]}"#, "NaN \\"),
        (TASMOTA, "[${json.AM2301.Humidity},${json.no?|unix_s},${json.no|unix_s?}]", "[null,null,null]"),
        (TASMOTA, "${json.AM2301.Temperature?}", "!${json.AM2301.Temperature}: it has NaN"),
        (TASMOTA, "${json}", "!${json}: it has NaN"),
        (TASMOTA, "${json.Time|unix_s}", "!${json.Time}: it is neither a Unix time nor a time with a zone"),
        (TASMOTA, "${json.AM2301.Humidity|number}", "!the message has no value for ${json.AM2301.Humidity}"),
        (ZIGBEE, "[${json.voltage|number},${json.no?|number}]", "[3005,null]"),
        (ZIGBEE, "${json.state|number}", "!${json.state}: it is not a number"),
        (ZIGBEE, "${json.last_seen|unix_ms} ${time|unix_s}", "1772366400250 1800000000"),
        (SHELLY, "${json.params.ts|rfc3339} ${json.params.switch:0.apower}", "2026-03-01T12:00:00.250000Z 31.0"),
        (THINGS, "${json.received_at|rfc3339}", "2026-03-01T12:00:00.123456789Z"),
        ("2026-03-01T13:00:00+0100", "${payload|unix_s}", "1772366400"),
        (SHELLY, "${json.params.uptime|rfc3339}", "!${json.params.uptime}: the number is not a Unix time"),
        (THINGS, "${json.received_at|unix_ns} ${json.uplink_message.f_cnt}", "1772366400123456789 9007199254740993"),
        ("\u{feff}{\"v\":1,\"w\":-Infinity}\r\n\0", "${json.v}", "1"),
        (r#"{"v":1,"\u0076":2,"a|b":3,"c[0]":4}"#, "${json.v} ${json.a|b} ${json.c[0]}", "2 3 4"),
        (r#"{"v":1}{"v":2}"#, "${json.v}", "!${json.v}: the payload is not JSON"),
        (r#"{"v":21,5}"#, "${json.v}", "!${json.v}: the payload is not JSON"),
        ("a\"<\n", "${payload|csv},${payload|url}", "\"a\"\"<\n\",a%22%3C%0A"),
        ("a\"<\n", "${payload|xml},${payload|json}", r#"a&#34;&#60;&#10;,"a\"<\n""#),
    ] {
        assert_like(&records(payload, "", "", body), expected);
    }
}

#[test]
fn a_condition_selects_leaves_out_or_names_the_field() {
    for (payload, when, expected) in [
        (TASMOTA, r#"json.SDS0X1["PM2.5"] > 7 && json.SDS0X1.PM10 * 0.5 == 6 && json.ENERGY.Power[2] > 1e3"#, "yes"),
        (TASMOTA, "json.AM2301.Temperature > 30", "!when: json.AM2301.Temperature: it has NaN"),
        (TASMOTA, "json.AM2301.Humidity > 30", ""),
        (TASMOTA, "json.AM2301.Humidity == null && has(json.Time) && !has(json.a.b)", "yes"),
        (ZIGBEE, "json.temperature > 30", ""),
        (ZIGBEE, "json.temperature > 30 || !json.contact", "yes"),
        (ZIGBEE, "json.voltage > -1 && json.voltage == 3005 && json.voltage == '3005'", "yes"),
        (ZIGBEE, "json.state > 30", "!when: json.state is `unavailable`"),
        (ZIGBEE, "json.battery", "!when: json.battery is `97`: the result is neither"),
        (ZIGBEE, "json.battery in [96, 97] && type(json.state) == string && size(json.update) == 1", "yes"),
        (SHELLY, "'overtemp' in json.params['switch:0'].errors", "yes"),
        (THINGS, "json.uplink_message.f_cnt == 9007199254740992", ""),
        (r#"{"a":"9","b":"10"}"#, "json.a < json.b && json.a in [8, 9] && json.a + '/' + json.b == '9/10'", "yes"),
        (ZIGBEE, "json.battery * 2 + 1 == 195 && int(json.battery) % 2 == 1 && size(json.state) + 1 == 12", "yes"),
        ("31.5", "payload > 30 && json > 30 && qos == 1 && !retain && !has(property.site)", "yes"),
        ("ON", "payload == 'ON' && topic.startsWith('tele/') && level[2] == 'attic' && client_id == 'c7'", "yes"),
        ("Online", "json.v > 1 && topic.endsWith('SENSOR')", ""),
        ("Online", "json.v > 1", "!when: json.v: the payload is not JSON"),
    ] {
        assert_like(&records(payload, "", when, "yes"), expected);
    }
}

#[test]
fn templates_conditions_and_arrays_have_the_same_paths() {
    let payload =
        r#"{"list":[{"x":1},{"x":2}],"Motor[0]":3,"größe":4,"a-b":{"in":5},"@t":6,"box":{"length":7},"s":"äb"}"#;
    for (path, expected) in [
        ("json.list[0].x", 1),
        ("json.list.0.x", 1),
        ("json.list[-1].x", 2),
        (r#"json["list"][1]['x']"#, 2),
        (r#"json["Motor[0]"]"#, 3),
        ("json.größe", 4),
        (r#"json["a-b"].in"#, 5),
        ("json.@t", 6),
        ("json.box.length", 7),
        ("json.list.length", 2),
        ("json.s.length", 2),
    ] {
        let when = format!("has({path}) && {path} == {expected}");
        assert_eq!(records(payload, "", &when, &format!("${{{path}?}}")), expected.to_string(), "{path}");
    }
    for level in ["topic.2", "topic[2]", "level[2]", "level[-1]"] {
        assert_eq!(records("", "", &format!("{level} == 'attic'"), &format!("${{{level}}}")), "attic");
    }
    assert_eq!(records("[[1],[2,3]]", "json[-1]", "", "${item}"), "2; 3");
    assert_eq!(records(payload, "", "!has(json.list[2]) && !has(level[3]) && 'json.s' != json.s", "yes"), "yes");
}

#[test]
fn whole_numbers_mix_with_others() {
    let entry = PartitionEntry::new("meters/7", br#"{"id":7,"sum":5,"list":[2,3]}"#);
    for when in ["json.id == level[2]", "json.sum / size(json.list) == 2.5", "double(level[2]) / 2 == 3.5"] {
        let config = ConnectorConfig { when: Some(when.to_owned()), ..ConnectorConfig::default() };
        assert!(matches!(&crate::Trial::new(&config, entry).unwrap().records()[..], [(_, Ok(()))]), "{when}");
    }
}

#[test]
fn what_cannot_be_meant_is_refused_with_the_remedy() {
    let mistake = |keys: serde_json::Value| {
        let mut all = serde_json::json!({ "name": "a", "kind": "http", "url": "http://h", "filters": ["a/+/#"] });
        all.as_object_mut().unwrap().extend(keys.as_object().unwrap().clone());
        mistakes(&serde_json::from_value(all).unwrap()).first().map_or_default(ToString::to_string)
    };
    for (key, text, expected) in [
        ("when", "json.mode != 'test'", "without json.mode. To deliver them, write `(!has(json.mode) || …)`"),
        ("when", "json.error == null", "without json.error"),
        ("when", "json.v > 1 && !(property.source in ['a'])", "without property.source"),
        ("when", "!json.muted", "without json.muted"),
        ("when", "level[3] != 'availability'", "without level[3]"),
        ("when", "level[2] != 'test' && user != 'test' && json.v != null", ""),
        ("when", "!has(json.mode) || json.mode != 'test'", ""),
        ("when", "has(json['a-b']) && json['a-b'] != 1", ""),
        ("when", "json.t > 0 && json.t != 85", ""),
        ("when", "json.a != null && json.a != '' && json.b != null && !json.b", ""),
        ("body", "${json.t * 1.8}", "leave that to the target"),
        ("when", "json.a-json.b > 1 && json.c - 1 > 0", ""),
        ("when", "json.air.probe-1 > 5", r#"as in json.air["probe-1"]"#),
        ("when", "json.c * (9 / 5) > 1", "drops the remainder"),
        ("when", "topic == 'a/+/b'", "a topic has no wildcards"),
        ("when", "retain == 1", "true or false"),
        ("when", "json.a + 1", "neither true nor false"),
        ("body", "${json.air?.t?}", "one ? at the end"),
        ("body", "${json.t|int?}", "one conversion"),
        ("body", "${json.t|number|json?}", r#"write ["t|number"]"#),
        ("body", "${json.t ?? 0}", "with ? at its end"),
        ("body", r#"${json["a|b"]} ${json.Outdoor Temp (C)} ${json.l[0][1]|number?}"#, ""),
        ("when", "json.t > '30'", "without quotes"),
        ("when", "-80 < json.rssi < -40", "write a range"),
        ("when", "json.a == 'x' || 'y'", "its own comparison"),
        ("when", "type(json.a) == 'number'", "a type has no quotes"),
        ("when", "topic.contains('A|B')", "no regular expressions"),
        ("body", "it is {{ t }} C", "{{ t }} would be sent as it is"),
        ("body", "it is {json.t} C", "{json.t} would be sent"),
        ("body", "t=$json.t", "$json.t would be sent"),
        ("body", r#"{"t": "json.t"}"#, "json.t would be sent"),
        ("topic", "out/%c", "%c would be sent"),
        ("body", r#"{"a": {"b": "$${json.t} costs $1, see json.org"}}"#, ""),
        ("each", "json.list[*]", "`each` takes all elements"),
    ] {
        let found = mistake(serde_json::json!({ key: text }));
        assert!(found.contains(expected) && found.is_empty() == expected.is_empty(), "{text}: {found}");
    }
    assert!(mistake(serde_json::json!({ "format": "influx", "url": "http://h/write?precision=us" })).ends_with("=u"));
    assert!(mistake(serde_json::json!({ "decode": "sparkplug", "body": "${item.ts?}" })).contains("item has the keys"));
    assert_eq!(mistake(serde_json::json!({ "decode": "sparkplug", "when": "item.name != 'bdSeq'" })), "");
}

#[test]
fn a_value_has_the_type_of_what_it_is_compared_with() {
    let payload = r#"{"port":2,"on":true,"open":"false","one":1,"pm2.5":50,"ns":1772366400123456789}"#;
    let of_text = "json.port == '2' && json.port in ['1', '2'] && json.on == 'true' && json.port != 'x'";
    for when in [
        of_text,
        "json.on == 1 && json.ns / 1000000 > 5",
        "json.open == false && !json.open",
        "json.one && json.pm2.5 > 35",
    ] {
        assert_eq!(records(payload, "", when, "yes"), "yes", "{when}");
    }
    for (payload, expected) in [("{}", ""), (r#"{"a":null}"#, ""), (r#"{"a":false}"#, "yes")] {
        assert_eq!(records(payload, "", "json.a != null && !json.a", "yes"), expected);
    }
    let config = ConnectorConfig { when: Some("size(payload) == 2".to_owned()), ..ConnectorConfig::default() };
    assert!(matches!(
        &crate::Trial::new(&config, PartitionEntry::new("t", b"\0\xff")).unwrap().records()[..],
        [(_, Ok(()))]
    ));
    assert_eq!(records("true", "", "payload == true", "[${topic.2}] is on"), "[attic] is on");
}

#[test]
fn the_habits_of_other_languages_get_their_remedy() {
    for (when, remedy) in [
        ("json.a IS NOT NULL", "json.a != null"),
        ("json.a not in [1]", "!(json.a in"),
        ("json.a in ('x', 'y')", "square brackets"),
        ("(json.a ?? 1) > 0", "has(json.a) ? json.a"),
        ("json.a | float > 0", "no filters"),
        ("json.list.includes('a')", "in json.list"),
        ("json.list.some(it => it > 1)", "set each"),
        ("json.a & 4", "% 2 == 1"),
        ("level[0] == 'a'", "from 1 on"),
    ] {
        let problem = selection("", when).err().unwrap().to_string();
        assert!(problem.contains(remedy), "{when}: {problem}");
    }
    for remedy in ["int(json.a) / 4 % 2 == 1", "(has(json.b) ? json.b : 100) > 20", "type(json.a) == double"] {
        assert_eq!(records(r#"{"a":5}"#, "", remedy, "yes"), "yes", "{remedy}");
    }
}

#[test]
fn a_level_of_a_topic_is_one_plain_value() {
    let message = message(r#"{"null":null,"object":{},"name":"hall/lamp"}"#);
    let topic = |text| crate::template::Template::parse("", text, "").unwrap().render_topic(&message.whole());
    assert!(["${json.null}", "${json.object}", "${json.name}"].map(topic).iter().all(Result::is_err));
    assert_eq!(topic("${raw.json.name}/${json.null?}").unwrap(), "hall/lamp/");
}

#[test]
fn partitions_report_only_what_none_has_seen() {
    let (when, body) = (Some("json.t > 30 || json.alarm".to_owned()), Some("${json.unit?}".to_owned()));
    let config = ConnectorConfig { when, body, ..ConnectorConfig::default() };
    let selection = Selection::new(&config).unwrap();
    let findings = |payload| {
        let mut watch = selection.watch(&config);
        selection.select(&message(payload), None, &mut watch, &mut Vec::new());
        watch.take_news().unwrap()
    };
    let notice = |one, other| {
        findings(one).merge(findings(other)).notice().map(|it| it.replace("since the connector's last start, ", ""))
    };
    let never = "`when` has matched no message, and no message has had json.alarm";
    assert_eq!(notice(r#"{"t":1}"#, r#"{"T":40}"#).unwrap(), never);
    assert_eq!(notice(r#"{"alarm":false}"#, r#"{"t":40}"#).unwrap(), "no message has had json.unit");
    assert_eq!(notice(r#"{"alarm":true}"#, r#"{"t":40,"unit":"C"}"#), None);
}

#[test]
fn a_number_may_have_a_plus_or_be_padded() {
    for (text, number) in [("+2", "2"), (" 021.5", "21.5"), ("-.5", "-0.5"), ("000", "0"), ("+10.E+02", "10E+02")] {
        assert_eq!(records(text, "", &format!("payload == {number}"), "${payload|number}"), number);
    }
    for text in ["", "+", ".", "+-2", "0-2", "0x10", "1,5", "+inf", "nan", "01e999", "1.2.3"] {
        assert_eq!(records(text, "", "", "${payload|number}"), "!${payload}: it is not a number", "{text}");
    }
}

#[test]
fn a_publisher_cannot_mark_elements() {
    let (selection, properties) = (selection("json", "").unwrap(), &property("json:1")[..]);
    for (is_partial, expected) in [(false, (properties, None)), (true, (&[], Some([1].into())))] {
        let (entry, only) =
            selection.unmark(PartitionEntry { properties, is_partial, ..PartitionEntry::new("t", b"") });
        assert_eq!((entry.properties, only), expected);
    }
}

#[test]
fn each_element_is_a_record() {
    let (gateways, heard) = ("json.uplink_message.rx_metadata", "${json.end_device_ids.device_id} ${item.rssi}");
    let resolved = "tank:top 21.50 Cel 1772366400; tank:top 21 Cel 1772366395; pump:speed 102.0 Hz 1799999999";
    for (payload, each, when, body, expected) in [
        (TASMOTA, "json.ENERGY.Power", "item > 0", "${index}=${payload}", "0=40; 2=1200"),
        (THINGS, gateways, "item.rssi > -100", heard, "soil-3 -71; !when: item.rssi is `weak`"),
        (SENML, "senml", "", "${item.n} ${item.v} ${item.u} ${item.t|unix_s}", resolved),
        (r#"[{"v":7},{"v":1,"t":"now"}]"#, "senml", "", "${item.v}", "7; !SenML record 1: t is not a number"),
        (
            r#"[{"bv":20.1,"v":0.1},{"bv":10,"v":9007199254740993}]"#,
            "senml",
            "",
            "${item.v}",
            "20.2; 9007199254741003.0",
        ),
        (r#"[{"bv":0.0001,"v":0.0002},{"bv":0,"v":1e-30}]"#, "senml", "", "${item.v}", "0.0003; 1e-30"),
        (NANOS, "senml", "", "${item.t}", "1772366400.000000001; 1772366400.000000002; 1772366399.5"),
        ("[7]", "json", "", "${id}", "0000000000000000-0000000000000000-0"),
        ("[]", "json", "", "x", ""),
        (ZIGBEE, "json.update", "", "x", "!each: json.update is not an array"),
        (ZIGBEE, "json.values", "item > 0", "x", "!each: the message has no json.values"),
        (ZIGBEE, "json.values", "has(json.values) && item > 0", "x", ""),
    ] {
        assert_like(&records(payload, each, when, body), expected);
    }
}

#[test]
fn a_history_omits_transient_metrics_and_a_table_of_last_values_historical_ones() {
    use serde_json::json;
    // Three Booleans: a plain one, a transient one and a historical one.
    let payload = b"\x12\x05\x0a\x01p\x70\x01\x12\x07\x0a\x01t\x70\x01\x30\x01\x12\x07\x0a\x01h\x70\x01\x28\x01";
    for (mut keys, expected) in [
        (json!({ "kind": "postgres" }), &[0, 2][..]),
        (json!({ "kind": "postgres", "upsert": ["node", "name", "time"] }), &[0, 2]),
        (json!({ "kind": "postgres", "upsert": ["node", "name"] }), &[0, 1]),
        (json!({ "kind": "postgres", "when": "item.transient" }), &[1]),
        (json!({ "kind": "http", "format": "influx" }), &[0, 2]),
        (json!({ "kind": "kafka" }), &[0, 1, 2]),
    ] {
        (keys["name"], keys["decode"]) = ("c".into(), "sparkplug".into());
        let entry = PartitionEntry::new("spBv1.0/g/NDATA/n", payload);
        let trial = crate::Trial::new(&serde_json::from_value(keys.clone()).unwrap(), entry).unwrap();
        assert_eq!(Vec::from_iter(trial.records().iter().filter_map(|(it, _)| it.id.item)), expected, "{keys}");
    }
}

#[test]
fn limits_are_named() {
    let wide = |count, bytes| serde_json::json!({ "a": vec![0; count], "s": "x".repeat(bytes) }).to_string();
    assert_eq!(records(&wide(ELEMENTS_MAX, 0), "json.a", "index == 9999", "${index}"), "9999");
    assert_like(&records(&wide(ELEMENTS_MAX + 1, 0), "json.a", "", "x"), "!each: json.a has 10001 elements");
    assert_like(&records(&wide(200, 100_000), "json.a", "", "${json.s}"), "!${json.s}: 200 records would each repeat");
    assert_like(&records(&wide(100, 100_000), "json.a", "json.s == ''", "x"), "!when: json.s: a condition may read");
    let deep = format!("{{\"v\":1,\"deep\":{}{}}}", "[".repeat(50_000), "]".repeat(50_000));
    assert_eq!(records(&deep, "", "json.v == 1", "${json.v}"), "1");
    assert_like(&records(&deep, "", "size(json.deep) == 1", "x"), "!when: json.deep: it is nested more than");
    assert_eq!(records("1", "", &format!("json{} > 0", " + 1.0".repeat(22)), "yes"), "yes");
    assert_eq!(records("99", "", &Vec::from_iter((0..100).map(|n| format!("json == {n}"))).join("||"), "yes"), "yes");
    for when in
        ["(".repeat(4_000), "[".repeat(4_000), "1+".repeat(2_000) + "1", "a.".repeat(2_000) + "a", " ".repeat(5_000)]
    {
        assert_eq!(selection("", &when).err().unwrap().key, "when");
    }
}

#[test]
fn mistakes_are_found_at_the_declaration() {
    for (each, when, expected) in [
        ("readings", "", "each: name an array"),
        ("", "json.v = 1", "when: at column"),
        ("", "temperature > 30", "when: temperature is unknown"),
        ("", "json.DS18B20-1.Temperature > 30", "when: write a key with a hyphen"),
        ("", "json.count % 2 == 0", "when: % needs whole numbers"),
        ("", "item > 30", "when: item is unknown"),
        ("", "topic.matches('a')", "when: the function matches is unknown"),
        ("", "json.a.exists(x, x > 1)", "when: it cannot have loops"),
    ] {
        let error = selection(each, when).err().expect(expected).to_string();
        assert!(error.starts_with(expected), "{error}");
    }
}

#[test]
fn each_place_of_a_point_has_its_escapes() {
    let line = r#"${json.m},t=${json.t?} f=${json.f?},i=${json.i?}i,s="${json.s?}" ${json.at?}"#;
    for (payload, expected) in [
        (
            r#"{"m":"a b","t":"c,d=e","f":"1.5","i":21.0,"s":"\" \\","at":1772366400.25}"#,
            r#"a\ b,t=c\,d\=e f=1.5,i=21i,s="\" \\" 1772366400250"#,
        ),
        (r#"{"m":"a","f":"+021.5","i":"-07"}"#, "a f=21.5,i=-7i 1800000000000"),
        (r#"{"m":"a","t":"","i":-2}"#, "a i=-2i 1800000000000"),
        (r#"{"m":"a","f":1,"at":7}"#, "!${json.at}: it is neither a Unix time"),
        (r#"{"m":"a"}"#, "!the message has a value for none"),
        (r##"{"m":"#a","f":1}"##, "!the measurement cannot"),
        (r#"{"m":"a","f":"1,g=2"}"#, "!${json.f}: it is not a number"),
        (r#"{"m":"a","f":9007199254740993}"#, "!${json.f}: a float would change"),
        (r#"{"m":"a","i":21.5}"#, "!${json.i}: it is not a whole number"),
        (r#"{"m":"a","s":"\nb f=1"}"#, "!${json.s}: the line protocol cannot"),
        (r#"{"m":"a","t":"b\\","f":1}"#, "!${json.t}: a name or tag cannot"),
    ] {
        let point = Points::parse(line, "/write?db=a&precision=ms", "t").unwrap().render(&message(payload).whole());
        assert_like(point.map_or_else(|why| format!("!{why}"), |it| String::from_utf8(it).unwrap()).trim(), expected);
    }
}
