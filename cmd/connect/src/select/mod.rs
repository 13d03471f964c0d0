//! Which records a message gives: the keys `each` and `when`.

mod absence;
mod binding;
mod condition;
mod habits;
mod mistakes;
pub(crate) mod senml;
mod syntax;
#[cfg(test)]
mod tests;
mod watch;

pub use mistakes::mistakes;
pub use watch::Findings;
pub(crate) use watch::Watch;

use crate::json::Json;
use crate::path::{Path, Step, follow, take_path};
use crate::template::{self, Field};
use crate::{ConfigError, Decoded, Limit, Record, postgres};
use bifro_api_types::connectors::{ConnectorConfig, ConnectorKind};
use bifro_core::queue::PartitionEntry;
use bifro_mqtt::property::{Properties, PropertyId, PropertyValue, PropertyWriter};
use condition::Condition;
use std::collections::BTreeSet;

/// Elements of the array at most. All their indexes fit into [`ELEMENTS_PROPERTY`].
const ELEMENTS_MAX: usize = 10_000;

/// Bytes of `each` and of `when` at most.
const SOURCE_BYTES_MAX: usize = 4_096;

/// The first user property of a dead letter that is only partly undelivered, such as `json.values:3,7`. A replay of the
/// letter gives only these elements. A publisher can use the name too, but cannot set [`PartitionEntry::is_partial`].
const ELEMENTS_PROPERTY: &str = "bifro-elements";

enum Array {
    At(Path),
    Senml,
    /// The metrics of Sparkplug. Their decoder limits their number.
    Metrics,
}

/// The default gives each message as one record.
#[derive(Default)]
pub(crate) struct Selection {
    /// With its source.
    each: Option<(String, Array)>,
    when: Option<Condition>,
    /// Metrics of Sparkplug with this flag are left out.
    unwanted_flag: Option<&'static str>,
}

/// A record that is wanted, or one for which the condition fails with a reason.
pub(crate) type Selected<'a> = (Record<'a>, Result<(), String>);

fn check_array(message: &Decoded<'_>, name: &str, value: Json<'_>) -> Result<(), String> {
    match value.members().len() {
        _ if !value.is_array() => {
            Err(format!("each: {name} is not an array: remove each, and name its members in templates"))
        }
        ..=ELEMENTS_MAX => Ok(()),
        count => message
            .exceed(Limit::Elements, format!("each: {name} has {count} elements, and the limit is {ELEMENTS_MAX}")),
    }
}

fn array(source: &str) -> Result<Array, ConfigError> {
    match source.strip_prefix("json").map(|mut rest| (take_path(&mut rest), rest)) {
        Some((path, "")) => Ok(Array::At(path)),
        _ if source == "senml" => Ok(Array::Senml),
        _ => Err(ConfigError::new("each", "name an array, such as \"json\" or \"json.readings\", or write \"senml\"")),
    }
}

/// Whether a record replaces an earlier one, as in an upsert without a time in its key.
pub fn keeps_last_values(config: &ConnectorConfig) -> bool {
    const TIMES: [&str; 3] = ["${item.time", "${json.time", "${time"];
    let has_time = |(name, template): &(&str, &str)| {
        config.upsert.iter().any(|key| key == name) && TIMES.iter().any(|time| template.contains(time))
    };
    !config.upsert.is_empty() && !postgres::templates(config).iter().any(has_time)
}

/// The flag of the metrics that the target must not get. A history does not want transient ones (Sparkplug 3.0,
/// "Metric"). In a table of last values, historical ones would replace newer values.
fn unwanted_flag(config: &ConnectorConfig) -> Option<&'static str> {
    match config.kind {
        _ if !config.is_sparkplug() => None,
        ConnectorKind::Postgres if keeps_last_values(config) => Some("historical"),
        ConnectorKind::Postgres => Some("transient"),
        _ => (config.format.as_deref() == Some("influx")).then_some("transient"),
    }
}

fn property(value: &str) -> Vec<u8> {
    let mut bytes = Vec::new();
    PropertyWriter::new(&mut bytes).pair(PropertyId::UserProperty, ELEMENTS_PROPERTY, value);
    bytes
}

impl Selection {
    /// The selection of a connector.
    ///
    /// # Errors
    /// If `each` or `when` is wrong.
    pub(crate) fn new(config: &ConnectorConfig) -> Result<Self, ConfigError> {
        for (key, source) in [("each", &config.each), ("when", &config.when)] {
            if source.as_ref().is_some_and(|it| it.len() > SOURCE_BYTES_MAX || it.contains('\0')) {
                return Err(ConfigError::new(key, format!("it can have {SOURCE_BYTES_MAX} bytes, and no NUL")));
            }
        }
        let each = config.each.as_ref().map(|source| Ok((source.clone(), array(source)?))).transpose()?;
        let each = each.or_else(|| config.is_sparkplug().then(|| ("json.metrics".to_owned(), Array::Metrics)));
        let when = config.when.as_ref().map(|source| Condition::parse(source, each.is_some())).transpose();
        let when = when.map_err(|problem| ConfigError::new("when", problem))?;
        // A condition that names the flag decides itself.
        let names =
            |flag| when.iter().flat_map(Condition::fields).any(|(_, it)| *it == Field::Item(vec![Step::bare(flag)]));
        let unwanted_flag = unwanted_flag(config).filter(|flag| !names(*flag));
        Ok(Self { each, when, unwanted_flag })
    }

    /// Whether messages have elements.
    pub(crate) const fn has_items(&self) -> bool {
        self.each.is_some()
    }

    /// Begins to watch the fields of the declaration.
    pub(crate) fn watch(&self, config: &ConnectorConfig) -> Watch {
        let watched = |(name, field): (&str, &Field)| field.may_be_missing().then(|| (name.to_owned(), field.clone()));
        let mut watch = Watch::default();
        watch.in_when.extend(self.when.iter().flat_map(Condition::fields).filter_map(watched));
        template::all(config)
            .for_each(|(_, template)| watch.in_templates.extend(template.fields().filter_map(watched)));
        watch
    }

    /// Takes [`ELEMENTS_PROPERTY`] off an entry. Returns its indexes, unless they are those of another array.
    pub(crate) fn unmark<'a>(&self, entry: PartitionEntry<'a>) -> (PartitionEntry<'a>, Option<BTreeSet<u32>>) {
        let is_marked = entry.is_partial && !matches!(self.each, Some((_, Array::Metrics)));
        let mark = Properties::new(entry.properties).iter().next().filter(|_| is_marked);
        let Some((_, PropertyValue::Pair(ELEMENTS_PROPERTY, value))) = mark else { return (entry, None) };
        let list = self.each.as_ref().and_then(|(source, _)| value.strip_prefix(source)?.strip_prefix(':'));
        let only = list.and_then(|list| list.split(',').map(|index| index.parse().ok()).collect());
        let properties = &entry.properties[property(value).len()..];
        (PartitionEntry { properties, is_partial: false, ..entry }, only)
    }

    /// The properties of a dead letter for some elements of a message.
    pub(crate) fn mark(&self, message: &Decoded<'_>, elements: &BTreeSet<u32>) -> Vec<u8> {
        let source = self.each.as_ref().map_or("", |(source, _)| source);
        let list = Vec::from_iter(elements.iter().map(u32::to_string)).join(",");
        [&property(&format!("{source}:{list}")), message.whole().properties].concat()
    }

    /// Appends the records of a message. If there are none, the message is left out. Returns how many it has examined.
    pub(crate) fn select<'a>(
        &self,
        message: &'a Decoded<'a>,
        only: Option<&BTreeSet<u32>>,
        watch: &mut Watch,
        out: &mut Vec<Selected<'a>>,
    ) -> usize {
        let mut budget = condition::READ_BYTES_MAX;
        let mut test = |record: Record<'a>| self.when.as_ref().map_or(Ok(true), |it| it.test(&record, &mut budget));
        let mut add = |record, verdict: Result<bool, String>| {
            if let Ok(has_matched) = verdict {
                watch.see(&record, has_matched);
            }
            if verdict != Ok(false) {
                out.push((record, verdict.map(drop)));
            }
        };
        let (whole, array) = (message.whole(), self.each.as_ref().map(|(source, array)| find(message, source, array)));
        match message.decoded().transpose().and(array.transpose()) {
            Ok(None) => add(whole, test(whole)),
            Ok(Some(array)) => {
                let is_wanted = |it: &Record<'_>| only.zip(it.id.item).is_none_or(|(only, at)| only.contains(&at));
                for record in message.elements(array).filter(|it| is_wanted(it) && !self.omits(it)) {
                    add(record, self.check(&record).and_then(|()| test(record)));
                }
                return array.members().len();
            }
            // A message that the condition rules out needs no array, and no decoding.
            Err(reason) => add(whole, if test(whole) == Ok(false) { Ok(false) } else { Err(reason) }),
        }
        1
    }

    fn omits(&self, record: &Record<'_>) -> bool {
        let flag = record.item.zip(self.unwanted_flag).and_then(|(metric, flag)| metric.member(flag));
        flag.is_some_and(|it| it.raw() == "true")
    }

    /// Fails for an element that stands for its problem.
    fn check(&self, record: &Record<'_>) -> Result<(), String> {
        let problem = match self.each {
            Some((_, Array::Senml)) => record.item,
            Some((_, Array::Metrics)) => record.item.and_then(|metric| metric.member("problem")),
            _ => None,
        };
        problem.map(Json::string).transpose()?.flatten().map_or(Ok(()), |problem| Err(problem.into_owned()))
    }
}

fn find<'a>(message: &'a Decoded<'_>, source: &str, array: &Array) -> Result<Json<'a>, String> {
    let missing = || format!("each: the message has no {source}");
    let checked = |array| check_array(message, source, array).map(|()| array);
    let array = match array {
        Array::At(path) => checked(follow(message.json()?, path).ok_or_else(missing)?)?,
        Array::Senml => checked(message.senml()?)?,
        Array::Metrics => message.json()?.member("metrics").ok_or_else(missing)?,
    };
    let repeated = PartitionEntry { payload: &[], ..*message.whole() }.bytes();
    message.check_repeated(repeated, array.members().len()).map(|()| array)
}
