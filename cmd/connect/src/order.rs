//! Checks that the records with one key at the target come from one partition.
//!
//! Partitions are written independently. Otherwise an upsert could end with an older value, and Kafka's consumers
//! would get the records of a key out of order.

use crate::ConfigError;
use crate::path::Step;
use crate::template::{Field, Template};
use bifro_api_types::connectors::{ConnectorConfig, ConnectorKind};
use bifro_core::queue::KEY_LEVEL_MAX;

/// The first words of the problem of a key that cannot keep its order.
pub const SCATTERED_KEY: &str = "one key can come from several partitions";

/// What the key of a record tells about the topic of its message.
struct Key<'a> {
    fields: Vec<Field>,
    /// The levels of each filter.
    filters: Vec<Vec<&'a str>>,
    is_sparkplug: bool,
}

impl Key<'_> {
    /// The levels of all topics, if they have the same number.
    fn depth(&self) -> Option<usize> {
        let depth = self.filters.first()?.len();
        self.filters.iter().all(|levels| levels.len() == depth && !levels.contains(&"#")).then_some(depth)
    }

    /// Whether the key contains this level, counted from 1.
    fn names(&self, level: usize) -> bool {
        let in_json = |key| self.is_sparkplug && self.fields.contains(&Field::Json(vec![Step::bare(key)]));
        let from_end = self.depth().and_then(|depth| depth.checked_sub(level)).map(|rest| -1 - rest.cast_signed());
        [Some(level.cast_signed()), from_end].into_iter().flatten().any(|it| self.fields.contains(&Field::Level(it)))
            || level == 2 && in_json("group")
            || level == 4 && in_json("node")
    }

    /// Whether all topics are equal in this level.
    fn is_constant(&self, level: usize) -> bool {
        let first = self.filters.first().and_then(|levels| levels.get(level - 1));
        first.is_some_and(|first| {
            !["+", "#"].contains(first) && self.filters.iter().all(|levels| levels.get(level - 1) == Some(first))
        })
    }

    /// Whether equal keys have equal values of `partition_by`.
    fn decides(&self, partition_by: Option<&str>) -> bool {
        let knows = |level| self.names(level) || self.is_constant(level);
        match partition_by.and_then(|by| by.strip_prefix("topic.")?.parse::<usize>().ok()) {
            _ if self.fields.iter().any(|field| matches!(field, Field::Topic | Field::Id)) => true,
            Some(level @ 1..) => knows(level),
            _ => self.depth().is_some_and(|depth| (1..=depth).all(knows)),
        }
    }
}

pub(crate) fn check(config: &ConnectorConfig) -> Result<(), ConfigError> {
    let (name, templates, harm) = match config.kind {
        ConnectorKind::Postgres => {
            let columns = crate::postgres::templates(config).into_iter();
            let keys = columns.filter(|(name, _)| config.upsert.iter().any(|key| key == name));
            ("upsert", Vec::from_iter(keys.map(|(_, template)| template)), "an older value could replace a newer one")
        }
        // Kafka keeps an order only within each of its topics.
        ConnectorKind::Kafka if config.key.is_some() => (
            "key",
            config.key.iter().chain(&config.topic).map(String::as_str).collect(),
            "its records could arrive out of order",
        ),
        _ => return Ok(()),
    };
    let queue = config.queue();
    if templates.is_empty() || queue.partitions == Some(1) {
        return Ok(());
    }
    let templates = Vec::from_iter(templates.into_iter().flat_map(|text| Template::parse(name, text, "")));
    let key = Key {
        fields: templates.iter().flat_map(Template::fields).map(|(_, field)| field.clone()).collect(),
        filters: config.filters.iter().map(|filter| filter.split('/').collect()).collect(),
        is_sparkplug: config.is_sparkplug(),
    };
    if key.decides(queue.partition_by.as_deref()) {
        return Ok(());
    }
    let level = (1..=usize::from(KEY_LEVEL_MAX)).rev().find(|level| key.names(*level) && !key.is_sparkplug);
    let remedy = level.map_or_else(|| "partitions = 1".to_owned(), |level| format!("partition_by = \"topic.{level}\""));
    Err(ConfigError::new(name, format!("{SCATTERED_KEY}, so {harm}: set {remedy}")))
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{Value, json};

    #[test]
    fn a_key_must_stay_in_one_partition() {
        let (by_level, single) = ("partition_by = \"topic.2\"", "partitions = 1");
        let sparkplug = json!({ "decode": "sparkplug" });
        for (key, filters, more, remedy) in [
            ("${topic}", json!(["#"]), json!({}), None),
            ("${topic.2}", json!(["s/+/state"]), json!({}), None),
            ("${topic[-1]}", json!(["s/+"]), json!({}), None),
            ("${topic.1} ${topic.2}", json!(["a/+", "b/+"]), json!({}), None),
            ("${json.id}", json!(["all"]), json!({}), None),
            ("${topic.2}", json!(["s/+/a", "s/+/b"]), json!({}), Some(by_level)),
            ("${topic.2}", json!(["s/#"]), json!({}), Some(by_level)),
            ("${topic.2}", json!(["s/#"]), json!({ "partition_by": "topic.3" }), Some(by_level)),
            ("${topic.2}", json!(["s/#"]), json!({ "partition_by": "topic.2" }), None),
            ("${json.id}", json!(["s/+"]), json!({}), Some(single)),
            ("${json.id}", json!(["s/+"]), json!({ "partitions": 1 }), None),
            ("${json.node} ${item.name}", json!(["spBv1.0/#"]), sparkplug.clone(), None),
            ("${item.name}", json!(["spBv1.0/#"]), sparkplug, Some(single)),
        ] {
            let upsert = json!({ "kind": "postgres", "upsert": ["k"], "columns": { "k": key, "v": "${topic}" } });
            for mut config in [upsert, json!({ "kind": "kafka", "key": key })] {
                (config["name"], config["filters"]) = (Value::from("c"), filters.clone());
                config.as_object_mut().unwrap().extend(more.as_object().unwrap().clone());
                let error = check(&serde_json::from_value(config.clone()).unwrap()).err();
                let found = error.as_ref().and_then(|error| Some(error.problem.split_once(": set ")?.1));
                assert_eq!(found, remedy, "{config}");
            }
        }
    }
}
