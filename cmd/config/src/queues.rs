//! `[[queue]]` and `[[connector]]`. The API has the same keys and the same checks.

use super::document::Document;
use super::error::{ConfigError, ConfigErrors};
use bifro_api_types::connectors::ConnectorConfig;
use bifro_api_types::queues::{QueueConfig, WhenFull};
use bifro_connect::ConfigError as KeyError;
use bifro_core::jobs::JobTerms;
use bifro_core::limits::TOPIC_LEVELS_HARD_MAX;
use bifro_core::queue::{KEY_LEVEL_MAX, PARTITIONS_MAX, PartitionId, Share, Terms};
use bifro_core::tenant::{DEFAULT_TENANT, check_name};
use bifro_mqtt::topic::{ParsedFilter, TopicLimits};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::time::Duration;

const NAME_BYTES_MAX: usize = 128;
const FILTERS_MAX: usize = 256;
const FILTER_LIMITS: TopicLimits =
    TopicLimits { bytes_max: 4_096, levels_max: TOPIC_LEVELS_HARD_MAX, level_bytes_max: 4_096 };

/// A queue for workers, or a connector with its queue.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Definition {
    /// A queue for workers.
    Queue(QueueConfig),
    /// A connector, with its queue.
    Connector(Box<ConnectorConfig>),
}

/// The checked keys of a queue.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Shape {
    /// Its tenant.
    pub tenant: String,
    /// With all defaults.
    pub config: QueueConfig,
    /// The share of the first partition.
    pub first: Share,
    /// Without a revision.
    pub terms: Terms,
    /// How its workers are served.
    pub jobs: JobTerms,
}

impl Shape {
    /// The ids of its partitions.
    pub fn partitions(&self) -> impl Iterator<Item = PartitionId> {
        let id = |index| PartitionId { queue: self.config.name.clone(), share: Share { index, ..self.first } };
        (0..self.first.partitions).map(id)
    }

    /// Whether a partition is of this layout.
    pub fn has(&self, share: Share) -> bool {
        Share { index: 0, ..share } == self.first
    }
}

/// Checks the name of a queue or connector.
pub fn check_queue_name(name: &str) -> Result<(), KeyError> {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte);
    if (1..=NAME_BYTES_MAX).contains(&name.len()) && name.bytes().all(is_allowed) {
        return Ok(());
    }
    Err(KeyError::new("name", format!("allowed are 1 to {NAME_BYTES_MAX} ASCII letters, digits, `-`, `_` and `.`")))
}

fn key_level(partition_by: &str) -> Result<u8, KeyError> {
    let level = |text: &str| text.parse().ok().filter(|level| (1..=KEY_LEVEL_MAX).contains(level));
    let level = if partition_by == "topic" { Some(0) } else { partition_by.strip_prefix("topic.").and_then(level) };
    let problem = || format!("write \"topic\", or a level from \"topic.1\" to \"topic.{KEY_LEVEL_MAX}\"");
    level.ok_or_else(|| KeyError::new("partition_by", problem()))
}

fn check_filters(filters: &[String]) -> Result<(), KeyError> {
    if filters.len() > FILTERS_MAX {
        return Err(KeyError::new("filters", format!("a queue has at most {FILTERS_MAX} filters: use wildcards")));
    }
    filters.iter().enumerate().try_for_each(|(at, filter)| {
        let problem = match ParsedFilter::parse(filter, &FILTER_LIMITS) {
            Ok(parsed) if parsed.group.is_none() => return Ok(()),
            Ok(_) => "a queue cannot be in a shared group: leave out `$share/NAME/`".to_owned(),
            Err(error) => error.to_string(),
        };
        Err(KeyError::new(&format!("filters[{at}]"), problem))
    })
}

/// Only the default of `ack_timeout_s` is written into `config`, so that it stays equal to stored declarations.
fn job_terms(config: &mut QueueConfig) -> Result<JobTerms, KeyError> {
    let ack_timeout_s = *config.ack_timeout_s.get_or_insert(60);
    let (deliveries_max, window) = (config.max_deliveries.unwrap_or(5), config.jobs_per_worker.unwrap_or(64));
    let counts =
        [("ack_timeout_s", ack_timeout_s), ("max_deliveries", deliveries_max), ("jobs_per_worker", window.into())];
    if let Some((key, _)) = counts.iter().find(|(_, count)| *count == 0) {
        return Err(KeyError::new(key, "it must be at least 1"));
    }
    let retry_delay = Duration::from_millis(config.retry_delay_ms.unwrap_or(1_000).into());
    let ack_timeout = Duration::from_secs(ack_timeout_s.into());
    let (is_paced, keeps_order) = (config.jobs_per_worker.is_none(), config.keep_order.unwrap_or(true));
    Ok(JobTerms { ack_timeout, deliveries_max, retry_delay, window, is_paced, keeps_order })
}

impl Definition {
    /// The connector, if it is one.
    pub fn connector(&self) -> Option<&ConnectorConfig> {
        match self {
            Self::Queue(_) => None,
            Self::Connector(config) => Some(config),
        }
    }

    /// Checks all keys.
    pub fn check(&self) -> Result<Shape, KeyError> {
        let shape = self.shape()?;
        match self {
            Self::Connector(config) => bifro_connect::check(config)?,
            Self::Queue(config) if config.filters.is_empty() => {
                return Err(KeyError::new("filters", "name the topics that the queue gets, such as [\"jobs/#\"]"));
            }
            Self::Queue(_) => {}
        }
        Ok(shape)
    }

    /// Checks the keys of the queue.
    pub fn shape(&self) -> Result<Shape, KeyError> {
        let mut config = match self {
            Self::Queue(config) => config.clone(),
            Self::Connector(config) => config.queue(),
        };
        let tenant = config.tenant.get_or_insert_with(|| DEFAULT_TENANT.to_owned()).clone();
        let partitions = *config.partitions.get_or_insert(4);
        let max_mib = *config.max_mib.get_or_insert(4_096);
        let jobs = job_terms(&mut config)?;
        let key_level = key_level(config.partition_by.get_or_insert_with(|| "topic".to_owned()))?;
        check_queue_name(&config.name)?;
        check_name(&tenant).map_err(|problem| KeyError::new("tenant", problem))?;
        check_filters(&config.filters)?;
        if !(1..=PARTITIONS_MAX).contains(&partitions) {
            return Err(KeyError::new("partitions", format!("allowed is 1 to {PARTITIONS_MAX}")));
        }
        if max_mib == 0 {
            return Err(KeyError::new("max_mib", "it must be at least 1"));
        }
        let terms = Terms {
            filters: BTreeSet::from_iter(&config.filters).into_iter().cloned().collect(),
            bytes_max: (u64::from(max_mib) << 20) / u64::from(partitions),
            drops_oldest: config.when_full == WhenFull::DropOldest,
            keep_s: config.keep_s.unwrap_or(0),
            revision: 0,
        };
        let first = Share { partitions, key_level, index: 0 };
        Ok(Shape { tenant, config, first, terms, jobs })
    }
}

/// The paths that a connector names.
pub fn files_of(config: &mut ConnectorConfig) -> impl Iterator<Item = &mut String> {
    let ConnectorConfig { password_file, secret_file, ca_file, cert_file, key_file, schema_file, .. } = config;
    [password_file, secret_file, ca_file, cert_file, key_file, schema_file].into_iter().flatten()
}

/// The queues and connectors of a file.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct QueuesConfig {
    /// `[[queue]]`.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub queue: Vec<QueueConfig>,
    /// `[[connector]]`.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub connector: Vec<ConnectorConfig>,
}

impl QueuesConfig {
    /// Takes the tables out of the document, and checks them.
    pub(super) fn take(document: &mut Document<'_>) -> Result<Self, ConfigErrors> {
        let all: Self = document.take_keys(&["queue", "connector"])?;
        let paths = |table: &'static str, count| (0..count).map(move |at| format!("{table}[{at}]"));
        let paths = paths("queue", all.queue.len()).chain(paths("connector", all.connector.len()));
        let (mut names, mut wrong) = (BTreeSet::new(), Vec::<ConfigError>::new());
        for (path, definition) in paths.zip(all.definitions()) {
            let KeyError { key, problem } = match definition.check() {
                Ok(shape) if names.insert((shape.tenant.clone(), shape.config.name.clone())) => continue,
                Ok(_) => KeyError::new("name", "the tenant has another queue or connector with this name"),
                Err(error) => error,
            };
            wrong.push(document.error(&format!("{path}.{key}"), problem));
        }
        if wrong.is_empty() { Ok(all) } else { Err(ConfigErrors(wrong)) }
    }

    /// All queues and connectors of the file.
    pub fn definitions(&self) -> impl Iterator<Item = Definition> {
        let connectors = self.connector.iter().map(|config| Definition::Connector(config.clone().into()));
        self.queue.iter().cloned().map(Definition::Queue).chain(connectors)
    }

    pub(super) fn files(&mut self) -> impl Iterator<Item = &mut String> {
        self.connector.iter_mut().flat_map(files_of)
    }

    pub(super) fn without_secrets(&self) -> Self {
        Self { queue: self.queue.clone(), connector: self.connector.iter().map(super::secrets::hide).collect() }
    }
}

#[cfg(test)]
mod tests {
    use crate::{Environment, Loaded, Source};

    const HOOK: &str = "[[connector]]\nname = \"hook\"\nkind = \"http\"\nfilters = [\"t/#\"]\nurl = \"http://h/in\"\n";

    #[test]
    fn mistakes_name_line_and_key() {
        let many = format!("[[queue]]\nname = \"q\"\nfilters = {:?}", vec!["a"; 257]);
        for (text, line, key) in [
            (format!("{HOOK}partitions = 65"), 6, "connector[0].partitions"),
            (format!("{HOOK}partition_by = \"client\""), 6, "connector[0].partition_by"),
            (format!("{HOOK}max_mib = 0"), 6, "connector[0].max_mib"),
            (format!("{HOOK}table = \"t\""), 6, "connector[0].table"),
            (format!("{HOOK}body = \"${{what}}\""), 6, "connector[0].body"),
            (format!("{HOOK}when = 'json.mode != 1'"), 6, "connector[0].when"),
            (format!("{HOOK}body = 'it is {{{{t}}}}'"), 6, "connector[0].body"),
            (format!("{HOOK}ca_file = 'ca.pem'"), 6, "connector[0].ca_file"),
            (format!("{HOOK}filter = []"), 6, "connector[0].filter"),
            (format!("{HOOK}{HOOK}"), 7, "connector[1].name"),
            ("[[queue]]\nname = \"a/b\"\nfilters = [\"x\"]".to_owned(), 2, "queue[0].name"),
            ("[[queue]]\nname = \"q\"\nfilters = [\n\"x\",\n\"a/#/b\"]".to_owned(), 5, "queue[0].filters[1]"),
            (
                "[[queue]]\nname = \"q\"\nfilters = [\"x\"]\njobs_per_worker = 0".to_owned(),
                4,
                "queue[0].jobs_per_worker",
            ),
            (many, 3, "queue[0].filters"),
        ] {
            let errors = Loaded::parse(&text, Source::Defaults).expect_err(&text).0;
            assert_eq!((errors[0].line, &*errors[0].key), (Some(line), key), "{text}: {errors:?}");
        }
    }

    #[test]
    fn variables_declare_queues_and_set_keys_of_connectors() {
        let variables = Environment::of(&[
            ("BIFRO_QUEUE__0__NAME", "jobs"),
            ("BIFRO_QUEUE__0__FILTERS", "[\"j/#\"]"),
            ("BIFRO_CONNECTOR__0__NAME", "db"),
            ("BIFRO_CONNECTOR__0__KIND", "postgres"),
            ("BIFRO_CONNECTOR__0__FILTERS", "[\"t/#\"]"),
            ("BIFRO_CONNECTOR__0__URL", "postgres://u@db/d"),
            ("BIFRO_CONNECTOR__0__PASSWORD", "4242"),
            ("BIFRO_CONNECTOR__0__TABLE", "t"),
            ("BIFRO_CONNECTOR__0__COLUMNS__DEVICE", "${topic.2}"),
        ]);
        let queues = Loaded::load_with(Source::Defaults, &variables).expect("they are in order").queues;
        let connector = &queues.connector[0];
        assert_eq!((&*queues.queue[0].name, connector.password.as_deref()), ("jobs", Some("4242")));
        assert_eq!(connector.columns["device"], "${topic.2}");
    }

    #[test]
    fn the_printed_configuration_has_no_secret() {
        let text = format!("{HOOK}user = \"u\"\npassword = \"hush\"\nheaders = {{ X-Key = \"hush\" }}");
        let printed = Loaded::parse(&text, Source::Defaults).expect("it is in order").to_annotated_toml();
        assert!(printed.contains("[[connector]]") && !printed.contains("hush"), "{printed}");
        let errors = Loaded::parse(&format!("{HOOK}password = 4242"), Source::Defaults).expect_err("it has no quotes");
        assert!(!errors.to_string().contains("4242"), "{errors}");
    }
}
