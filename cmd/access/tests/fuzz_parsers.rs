//! Random declarations, payloads and rules. No parser may panic, and each result is compared with a simple model.

#[path = "../../../core/mqtt/tests/fuzzing/mod.rs"]
mod fuzzing;

use bifro_access::acl::{AclAuthorizer, AclConfig};
use bifro_connect::{Trial, target};
use bifro_core::client::{ClientInfo, Transport, Version};
use bifro_core::plugin::{Action, Authorizer, Verdict};
use bifro_core::queue::PartitionEntry;
use bifro_core::rng::Prng;
use fuzzing::{below, fuzz};
use serde_json::{Value, json};

const KEYS: [&str; 14] = ["a", "b", "in", "0", "-1", "length", "a.b", "a-b", "a[0]", "größe", "", "}", "\"'\\", "a|b?"];

const TEMPLATE_PARTS: &str = r#"${ ${ ${ } } } $${ json json item topic level property raw. payload time_ns index . . a b 0
    -1 [ ] [0] ["a"] ['b'] [" ? | |number |rfc3339 |unix_ms |json |csv " ' \ , : { é 😀 .length = 99999999999999999999"#;

const CONDITION_PARTS: &str = r#"json json.a json.b[0] json["a"] item level[2] topic payload property.a .a .0 [ ] [-1] ( ) has( size(
    int( double( string( .contains( .length ! - + * / % == != < >= && || ? : in , 0 1 2.5 1e999 9223372036854775807 1u
    "a" 'b' " ' """ r"\" b"a" \ // null true { } é _0 _0.v"#;

const RULE_PARTS: &str = r##"user= user=a client=c tenant=t peer= peer=10.0.0.0/8 peer=::/129 group= group=+ eq dollar " "" \
    \" # + / a $ %c %u % ${ } ${clientid} ${claim.a} ${cert_dn} $queue/ $share/ é ="##;

fn pick<'a, T>(rng: &mut Prng, of: &'a [T]) -> &'a T {
    &of[below(rng, of.len())]
}

fn soup(rng: &mut Prng, parts: &str) -> String {
    let parts = Vec::from_iter(parts.split_whitespace().chain([" "; 4]));
    (0..=rng.below(12)).map(|_| *pick(rng, &parts)).collect()
}

fn value(rng: &mut Prng, depth: u64) -> Value {
    match rng.below(6 + 2 * depth) {
        0 => pick(rng, &[json!(null), json!(true), json!(-2.5), json!(u64::MAX), json!(i64::MIN)]).clone(),
        1..=3 => json!(rng.below(4)),
        4 | 5 => json!(pick(rng, &KEYS)),
        6 | 7 => (0..rng.below(4)).map(|_| value(rng, depth - 1)).collect(),
        _ => Value::Object((0..rng.below(5)).map(|_| ((*pick(rng, &KEYS)).into(), value(rng, depth - 1))).collect()),
    }
}

fn damage(rng: &mut Prng, mut bytes: Vec<u8>) -> Vec<u8> {
    for _ in 0..rng.below(4) {
        let (from, byte) = (below(rng, bytes.len() + 1), rng.next_u64() as u8);
        let (to, words): (_, [&[u8]; 8]) =
            (bytes.len().min(from + below(rng, 3)), [&[byte], &[byte], b"", b"NaN", b"-inf", b"\"", b"\\ud800", b"["]);
        bytes.splice(from..to, pick(rng, &words).iter().copied());
    }
    bytes
}

/// The payload of the first record, if a connector with these keys is valid and gives one.
fn run(keys: &Value, topic: &str, payload: &[u8]) -> Option<String> {
    let mut config = json!({ "name": "c", "kind": "local", "filters": ["spBv1.0/#"], "topic": "out" });
    config.as_object_mut()?.extend(keys.as_object()?.clone());
    let config = serde_json::from_value(config).ok()?;
    let target = target(&config).ok()?;
    let shown = Trial::new(&config, PartitionEntry::new(topic, payload)).ok()?.preview(&*target).records?;
    Some(shown.split("\n\nPUBLISH out").next()?.split_once("\n\n")?.1.to_owned())
}

fn parsed(text: &str) -> Value {
    serde_json::from_str(text).unwrap_or_else(|error| panic!("{error}: {text}"))
}

#[test]
fn each_spelling_of_a_path_finds_its_value() {
    fuzz(|rng| {
        let whole = value(rng, 4);
        let (mut path, mut part) = ("json".to_owned(), &whole);
        loop {
            let at = below(rng, 4);
            let spellings = if let Some((key, member)) = part.as_object().and_then(|it| it.iter().nth(at)) {
                part = member;
                let dotted = (!key.is_empty() && key.chars().all(char::is_alphanumeric)).then(|| format!(".{key}"));
                Vec::from_iter(dotted.into_iter().chain([format!("[{}]", json!(key))]))
            } else if let Some(array) = part.as_array().filter(|array| at < array.len()) {
                part = &array[at];
                vec![format!(".{at}"), format!("[{at}]"), format!("[-{}]", array.len() - at)]
            } else {
                break;
            };
            path += &spellings[below(rng, spellings.len())];
        }
        let when = if part.is_u64() && *part != u64::MAX { format!("{path} == {part}") } else { "true".into() };
        let found =
            run(&json!({ "when": when, "body": format!("[${{{path}}}]") }), "a/b", whole.to_string().as_bytes());
        // A key such as `a[0]` hides the index of `a`, unless `a` has brackets too.
        let is_hidden = path.contains(".a[0]") && whole.to_string().contains(r#""a[0]""#);
        assert!(is_hidden || found.as_deref().map(parsed) == Some(json!([part])), "{path} in {whole}: {found:?}");
    });
}

#[test]
fn damaged_json_has_its_value_or_none() {
    fuzz(|rng| {
        let text = value(rng, 4).to_string();
        let payload = damage(rng, text.into_bytes());
        let found = run(&json!({ "body": "[${json}]" }), "a", &payload);
        if let Ok(expected) = serde_json::from_slice::<Value>(&payload) {
            assert_eq!(found.as_deref().map(parsed), Some(json!([expected])));
        }
        run(&json!({ "each": pick(rng, &["json", "json.a", "senml"]), "when": "item.a > 1" }), "a", &payload);
    });
}

#[test]
fn no_value_breaks_a_json_template() {
    fuzz(|rng| {
        let (soup, payload) = (soup(rng, TEMPLATE_PARTS), value(rng, 3).to_string());
        for key in ["body", "topic", "each"] {
            run(&json!({ key: soup }), "a/b", payload.as_bytes());
        }
        let field = soup.replace(['{', '}'], "");
        for body in [format!("[${{json{field}}}]"), format!(r#"{{"a": "b ${{{field}}}"}}"#)] {
            run(&json!({ "body": body }), "a/\"b", payload.as_bytes()).as_deref().map(parsed);
        }
    });
}

#[test]
fn no_condition_holds_together_with_its_opposite() {
    fuzz(|rng| {
        let (when, payload) = (soup(rng, CONDITION_PARTS), value(rng, 3).to_string());
        let holds = |when: &str| run(&json!({ "when": when }), "a/1", payload.as_bytes()).is_some();
        assert!(!(holds(&when) && holds(&format!("!({when}\n)"))), "{when} for {payload}");
    });
}

#[test]
fn damaged_binary_payloads_give_json_or_nothing() {
    const SCHEMA: &str = "syntax = 'proto3'; message M { sint64 a = 1; repeated M b = 2; map<string, float> c = 3; }";
    let samples: [(Value, &[u8]); 3] = [
        (json!({ "decode": "cbor" }), b"\xbf\x01\xc4\x82\x21\x19\x6a\xb3\x61a\x9f\xf9\x7e\x00\x5f\x41\x00\xff\xc2\x41\x01\xff\xff"),
        (json!({ "decode": "protobuf", "schema": SCHEMA }), b"\x08\x05\x12\x04\x12\x02\x08\x01\x1a\x08\x0a\x01k\x15\0\0\xc0\x7f"),
        (
            json!({ "decode": "sparkplug" }),
            b"\x12\x0a\x0a\x01a\x20\x17\x82\x01\x02\xa9\xff\x12\x11\x0a\x01t\x20\x13\x92\x01\x09\x12\x07\x0a\x01m\x20\x02\x50\x07",
        ),
    ];
    let topic = "spBv1.0/g/NBIRTH/n";
    assert!(samples.iter().all(|(keys, payload)| run(keys, topic, payload).is_some()));
    fuzz(|rng| {
        let (keys, payload) = pick(rng, &samples);
        let found = run(keys, topic, &damage(rng, payload.to_vec()));
        assert!(found.is_none_or(|json| serde_json::from_str::<Box<serde_json::value::RawValue>>(&json).is_ok()));
    });
}

#[test]
fn a_wrong_rule_names_its_line_and_a_deny_allows_nothing() {
    let dir = tempfile::tempdir().unwrap();
    let config = AclConfig { file: Some(dir.path().join("rules")) };
    let client = ClientInfo {
        tenant: "t".into(),
        user: "a".into(),
        client_id: "c".into(),
        version: Version::V5,
        transport: Transport::Tcp,
        peer: None,
        rules: [].into(),
        expires_at: None,
        credentials: Default::default(),
    };
    fuzz(|rng| {
        let effect = *pick(rng, &["allow", "deny"]);
        let line = format!("{effect} {} {}", pick(rng, &["all", "publish", "subscribe"]), soup(rng, RULE_PARTS));
        std::fs::write(config.file.as_ref().unwrap(), format!("# rules\n{line}\n")).unwrap();
        match AclAuthorizer::load(&config) {
            Err(error) => assert!(error.to_string().contains("rules:2: "), "{line}: {error}"),
            Ok(rules) => {
                for (action, topic) in [(Action::Publish, "a"), (Action::Subscribe, "#"), (Action::Subscribe, "$a/c")] {
                    assert!(rules.check(&client, action, topic) == Verdict::Denied || effect == "allow", "{line}");
                }
            }
        }
    });
}
