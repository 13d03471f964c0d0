//! Finds what the syntax of a declaration allows, but what cannot do what its author means.
//!
//! The API and the file refuse such a declaration. If an earlier release has stored one, its connector is held.

use super::{Array, Selection};
use crate::ConfigError;
use crate::path::Step;
use crate::template::{self, Field};
use bifro_api_types::connectors::{ConnectorConfig, ConnectorKind, PayloadFormat};

const OF_MESSAGE: [&str; 8] = ["group", "node", "device", "message", "time", "time_ms", "seq", "metrics"];
const OF_METRIC: [&str; 11] = [
    "name",
    "type",
    "value",
    "number",
    "quality",
    "untrusted_value",
    "time",
    "time_ms",
    "historical",
    "transient",
    "properties",
];

/// What to write instead, by key. It needs no secrets and no files, so it can judge a declaration as the API shows it.
pub fn mistakes(config: &ConnectorConfig) -> Vec<ConfigError> {
    let Selection { each, when, .. } = match Selection::new(config) {
        Ok(selection) => selection,
        Err(error) => return vec![error],
    };
    let mut found = Vec::new();
    let mut add =
        |key: &str, mistake: Option<String>| found.extend(mistake.map(|mistake| ConfigError::new(key, mistake)));
    for (key, template) in template::all(config) {
        add(
            &key,
            template.fields().find_map(|(name, field)| Some(format!("${{{name}}}: {}", of_field(config, field)?))),
        );
        let foreign = template.texts().find_map(|text| foreign_placeholder(text, key == "topic"));
        add(&key, foreign.map(|it| format!("{it} would be sent as it is: write a placeholder such as ${{json.a}}, ${{topic.2}} or ${{client_id}}")));
    }
    if let Some((_, Array::At(path))) = &each {
        add("each", path.iter().find_map(Step::mistake));
    }
    if let Some(when) = &when {
        let unknown = when.fields().find_map(|(name, field)| Some(format!("{name}: {}", of_field(config, field)?)));
        add("when", unknown.or_else(|| when.surprise(|field| may_be_missing(config, field))));
    }
    found.extend(template::precision_mistake(&config.url).filter(|_| config.format.as_deref() == Some("influx")));
    found.extend(idle_keys(config));
    found.extend(crate::order::check(config).err());
    found
}

/// Finds a placeholder of another program, such as `{{name}}`, `{topic.2}`, `$json.a` or `%c`.
fn foreign_placeholder(text: &str, is_topic: bool) -> Option<&str> {
    let is_path = |text: &str| match text.split_once('.') {
        Some(("json" | "item" | "payload", key)) => !key.is_empty() && !key.contains([' ', '/']),
        Some(("topic", level)) => level.parse::<u8>().is_ok(),
        _ => false,
    };
    let is_name =
        |text: &str| is_path(text) || ["topic", "payload", "client_id", "clientid", "user", "username"].contains(&text);
    let is_in_braces = |word: &&str| word.strip_circumfix('{', '}').is_some_and(is_name);
    let is_of_topic = |level: &&str| matches!(level.as_bytes(), [b'%', b'c' | b'u'] | [b'$', b'1'..=b'9']);
    let words = || text.split([' ', '"', '/', '=', ',', ':']);
    (text.find("{{").and_then(|at| text.get(at..at + text[at..].find("}}")? + 2)))
        .or_else(|| words().find(|word| is_in_braces(word) || word.strip_prefix('$').is_some_and(is_path)))
        .or_else(|| text.split('"').find(|whole| is_path(whole)))
        .or_else(|| text.split('/').find(is_of_topic).filter(|_| is_topic))
}

/// The keys that another one leaves without effect.
fn idle_keys(it: &ConnectorConfig) -> impl Iterator<Item = ConfigError> {
    let is_plain = it.url.starts_with("http://") || it.url.contains("sslmode=disable");
    let (sends_nothing, gets_nothing) =
        (it.filters.is_empty(), it.kind == ConnectorKind::Kafka && it.incoming.is_empty());
    let (without_tls, only_out, only_in) =
        ("url turns TLS off", "it is for what goes out, and filters is empty", "incoming is empty");
    [
        ("ca_file", it.ca_file.is_some() && is_plain, without_tls),
        ("cert_file", it.cert_file.is_some() && is_plain, without_tls),
        ("when", it.when.is_some() && sends_nothing, only_out),
        ("each", it.each.is_some() && sends_nothing, only_out),
        ("body", it.body.is_some() && sends_nothing, only_out),
        ("topic", it.topic.is_some() && sends_nothing, only_out),
        ("rate", it.rate.is_some() && sends_nothing, only_out),
        ("qos", it.qos.is_some() && gets_nothing, only_in),
        ("start", it.start.is_some() && gets_nothing, only_in),
        ("incoming_topic", it.incoming_topic.is_some() && gets_nothing, only_in),
    ]
    .into_iter()
    .filter(|(_, is_idle, _)| *is_idle)
    .map(|(key, _, why)| ConfigError::new(key, format!("it has no effect, because {why}: remove it")))
}

fn of_field(config: &ConnectorConfig, field: &Field) -> Option<String> {
    field.steps().iter().find_map(Step::mistake).or_else(|| {
        let (known, root) = match field {
            Field::Json(_) if config.is_sparkplug() => (&OF_MESSAGE[..], "json"),
            Field::Item(_) if config.is_sparkplug() => (&OF_METRIC[..], "item"),
            _ => return None,
        };
        let key = field.steps().first()?.key.split('[').next()?;
        (!known.contains(&key)).then(|| format!("with Sparkplug, {root} has the keys {}", known.join(", ")))
    })
}

fn may_be_missing(config: &ConnectorConfig, field: &Field) -> bool {
    let levels = |filter: &String| filter.split('/').filter(|level| *level != "#").count();
    match (field, field.steps()) {
        (Field::Level(level), _) => config.filters.iter().any(|filter| levels(filter) < level.unsigned_abs()),
        (Field::Json(_) | Field::Item(_), [step]) if config.is_sparkplug() => &*step.key == "untrusted_value",
        (Field::Item(_), [step]) if config.each.as_deref() == Some("senml") => !["n", "t"].contains(&&*step.key),
        // A field that a device leaves out usually has its default.
        (Field::Json(_) | Field::Item(_), _) if config.decode == Some(PayloadFormat::Protobuf) => false,
        _ => field.may_be_missing(),
    }
}
