//! Connectors, which carry messages to and from other systems.

use crate::messages::NewMessage;
use crate::queues::{Queue, QueueConfig, QueueDeletion, QueueName, QueuesQuery, WhenFull};
use crate::request::{Body, Paged, Query};
use crate::{Changed, Page};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

endpoints! {
    /// List the connectors, in the order of tenant and name.
    ListConnectors: GET "/connectors", ClusterViewer, Paged<QueuesQuery> => Page<Connector>;
    /// Show a connector.
    ShowConnector: GET "/connector", ClusterViewer, Query<QueueName> => Connector;
    /// Make or change a connector, with the queue of the same name.
    ///
    /// A secret that is sent as it was shown, as `********`, keeps its value.
    SetConnector: PUT "/connector", ClusterAdmin, Body<ConnectorConfig> => Changed;
    /// Resume the connectors that are paused by a restore, or because the cluster is a copy.
    ///
    /// This does not change the key `paused`. Setting a connector never resumes it.
    ResumeConnectors: POST "/connectors/resume", ClusterAdmin, Body<Resumption> => Changed;
    /// Delete a connector with its queue. One that has messages or dead letters needs `force`.
    DeleteConnector: DELETE "/connector", ClusterAdmin, Query<QueueDeletion> => Changed;
    /// Try the target of a connector, and show a message as it would be written. No message is sent.
    TestConnector: POST "/connector/test", ClusterAdmin, Body<ConnectorTrial> => TrialResult;
}

/// Which connectors to resume.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct Resumption {
    /// Default: `default` with a name, and all tenants without one.
    pub tenant: Option<String>,
    /// Default: all connectors.
    pub name: Option<String>,
}

/// What a connector talks to.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
pub enum ConnectorKind {
    #[default]
    Http,
    Kafka,
    Local,
    Mqtt,
    Postgres,
}

impl ConnectorKind {
    pub const fn name(self) -> &'static str {
        match self {
            Self::Http => "http",
            Self::Kafka => "kafka",
            Self::Local => "local",
            Self::Mqtt => "mqtt",
            Self::Postgres => "postgres",
        }
    }
}

/// The format of the payloads that a connector reads.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
pub enum PayloadFormat {
    #[default]
    Json,
    Cbor,
    Protobuf,
    Sparkplug,
}

impl PayloadFormat {
    pub const fn name(self) -> &'static str {
        match self {
            Self::Json => "json",
            Self::Cbor => "cbor",
            Self::Protobuf => "protobuf",
            Self::Sparkplug => "sparkplug",
        }
    }
}

/// A connector, as `[[connector]]` declares it. The manual explains templates, and which keys each kind has.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct ConnectorConfig {
    pub name: String,
    pub kind: ConnectorKind,
    /// The address of the target. The kind `local` has none.
    #[serde(default)]
    pub url: String,
    /// Default: `default`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub tenant: Option<String>,
    /// The topic filters whose messages go to the target.
    #[serde(default)]
    pub filters: Vec<String>,
    /// What comes in from the target: its topic filters (mqtt), or its topics (kafka).
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub incoming: Vec<String>,
    /// Keep the messages in the queue, and do not contact the target.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub paused: bool,
    /// A payload of this format becomes JSON before anything else reads it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub decode: Option<PayloadFormat>,
    /// protobuf: the text of a `.proto` file.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub schema: Option<String>,
    /// protobuf: a `.proto` file, or a file that `protoc -o` has written.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub schema_file: Option<String>,
    /// protobuf: the type of the payloads, if the schema has several.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub schema_message: Option<String>,
    /// sparkplug: whether to ask an edge node for its births if they are missing. Default: true.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rebirth: Option<bool>,
    /// sparkplug: how long to wait for a message that another one has overtaken. Default: 2000.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reorder_timeout_ms: Option<u32>,
    /// A condition in CEL, such as `json.temperature > 30`. Other records are left out.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub when: Option<String>,
    /// An array such as `json.readings`, or `senml`. Each element becomes a record.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub each: Option<String>,
    /// How long a record that fails while others pass is retried, before it becomes a dead letter. Default: 60.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub hold_s: Option<u32>,
    /// http, kafka, postgres: deliver a message after its expiry too, as to an archive. By default, such a message
    /// becomes a dead letter.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub deliver_expired: Option<bool>,

    /// As for a queue. A bridge has one partition.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub partitions: Option<u8>,
    /// As for a queue.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub partition_by: Option<String>,
    /// As for a queue.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub max_mib: Option<u32>,
    #[serde(default)]
    pub when_full: WhenFull,
    /// For how many seconds delivered messages are kept for a replay, while `max_mib` has room. Default: 0.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub keep_s: Option<u32>,

    /// How long the target may be silent. Default: 30.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub timeout_s: Option<u32>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub user: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub password: Option<String>,
    /// A file with the password. Like all files, it is read again for each new connection.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub password_file: Option<String>,
    /// The CAs that sign the target's certificate, or that certificate itself. Default: the public CAs.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ca_file: Option<String>,
    /// http, mqtt: accept each certificate that `ca_file` trusts, whichever host it names. Default: false.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub accept_any_host_name: Option<bool>,
    /// A client certificate.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cert_file: Option<String>,
    /// Its key.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub key_file: Option<String>,

    /// http, kafka, local, mqtt: a template for what is sent.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub body: Option<String>,
    /// http, kafka: templates of further headers. Their values count as secrets.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub headers: BTreeMap<String, String>,
    /// kafka, local, mqtt: a template for the target's topic.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub topic: Option<String>,
    /// kafka, local, mqtt: the highest QoS (mqtt), or the QoS of what is published here.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub qos: Option<u8>,
    /// kafka, mqtt: the name under which the target knows the connector. For Kafka it is also the consumer group.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub client_id: Option<String>,

    /// http: records in one request. With more than 1, the body is a JSON array, or lines. Default: 1.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub batch: Option<u32>,
    /// http: how long a record may wait for its batch to fill. Default: 0.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub linger_ms: Option<u32>,
    /// http: `lines` for one line per record, or `influx` for InfluxDB's line protocol.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub format: Option<String>,
    /// http: the secret that signs requests.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub secret: Option<String>,
    /// http: a file with such secrets, one on each line.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub secret_file: Option<String>,

    /// postgres: the table, optionally with its schema.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub table: Option<String>,
    /// postgres: a template for each column.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub columns: BTreeMap<String, String>,
    /// postgres: the columns of a unique key. A record updates the row that has its key.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub upsert: Vec<String>,
    /// postgres: whether a column keeps its value in an upsert if the new one is NULL. Default: false.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub keep_old_values: Option<bool>,

    /// kafka: a template for the key of a record.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub key: Option<String>,
    /// kafka: `plain`, `scram-sha-256` or `scram-sha-512`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub sasl: Option<String>,
    /// kafka: a template for the MQTT topic of what comes in.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub incoming_topic: Option<String>,
    /// kafka: `none`, `gzip`, `snappy` or `lz4`. Default: `none`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub compression: Option<String>,
    /// kafka: whether an empty payload becomes a record without a value. Default: false.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub tombstones: Option<bool>,
    /// kafka: whether the properties of MQTT 5 become headers. Default: false.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub properties: Option<bool>,
    /// kafka: `earliest` or `latest`, the place where a new consumer group begins. Default: `earliest`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub start: Option<String>,

    /// mqtt: `5` or `3.1.1`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub version: Option<String>,
    /// mqtt: the beginning of topics on this side.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub local_prefix: Option<String>,
    /// mqtt: what replaces it on the far side.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub remote_prefix: Option<String>,
    /// mqtt: whether retained messages stay retained. Default: true. local: whether to retain. Default: false.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub retain: Option<bool>,
    /// mqtt: the most messages that go out in a second. Default: no limit.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rate: Option<u32>,
    /// mqtt: the protocol name to offer in the TLS handshake.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub alpn: Option<String>,
    /// mqtt: the address to use while `url` fails.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub fallback_url: Option<String>,
    /// mqtt: a topic on the far side that gets `online`, and `offline` as the will.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub status_topic: Option<String>,
}

impl ConnectorConfig {
    pub fn is_sparkplug(&self) -> bool {
        self.decode == Some(PayloadFormat::Sparkplug)
    }

    /// Without the keys that release 0.5 does not know. It could not read a declaration that has them.
    #[must_use]
    pub fn for_previous_release(&self) -> Self {
        Self { reorder_timeout_ms: None, deliver_expired: None, accept_any_host_name: None, ..self.clone() }
    }

    /// The connector's queue.
    pub fn queue(&self) -> QueueConfig {
        // A bridge has one connection, and a connector that sends nothing needs a partition only to have a reader.
        let needs_one = self.kind == ConnectorKind::Mqtt || self.filters.is_empty();
        QueueConfig {
            name: self.name.clone(),
            tenant: self.tenant.clone(),
            filters: self.filters.clone(),
            partitions: self.partitions.or(needs_one.then_some(1)),
            // The fourth level names the edge node, whose births and data must stay together.
            partition_by: self.partition_by.clone().or_else(|| self.is_sparkplug().then(|| "topic.4".to_owned())),
            max_mib: self.max_mib,
            when_full: self.when_full,
            keep_s: self.keep_s,
            ..QueueConfig::default()
        }
    }
}

/// A connector with its queue.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
pub struct Connector {
    /// Secrets are shown as `********`.
    pub config: ConnectorConfig,
    pub queue: Queue,
    /// It is paused by a restore, or because the cluster is a copy.
    #[serde(default)]
    #[cfg_attr(test, schema(required))]
    pub awaits_resume: bool,
}

/// What to try: an existing connector, or a configuration that is not saved.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct ConnectorTrial {
    pub connector: Option<QueueName>,
    pub config: Option<ConnectorConfig>,
    /// The sample. Default: the first message of the backlog, or else one that matches the first filter.
    pub message: Option<NewMessage>,
    /// The client id of the sender of `message`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub client_id: Option<String>,
    /// Its user.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub user: Option<String>,
}

/// The outcome of a trial.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
pub struct TrialResult {
    /// The node that has tried.
    pub node: String,
    /// What is wrong with the target. None if it is ready.
    pub target_problem: Option<String>,
    /// The sample as it would be written, without secrets.
    pub sample: Option<String>,
    /// Why the sample would not reach the target.
    pub sample_problem: Option<String>,
    /// `when` or `each` gives no record for the sample.
    #[serde(default)]
    pub is_sample_left_out: bool,
    /// No sample was given, and the backlog has none. So a problem of the sample may mean nothing.
    pub is_sample_made_up: bool,
}
