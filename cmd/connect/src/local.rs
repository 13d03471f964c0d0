//! The kind `local`: records are published in this broker, in the connector's own tenant.
//!
//! A connector's queue never takes what the connector has published. To find longer loops, each message names the
//! connectors that it has passed.

use crate::record::VIA;
use crate::target::tenant;
use crate::template::{Body, Template};
use crate::{Attempt, CONNECTOR_CLIENT_PREFIX, ConfigError, Context, Fault, Inlet, Outcome, Record, Sink, Target};
use bifro_api_types::connectors::ConnectorConfig;
use bifro_api_types::messages::API_CLIENT_ID;
use bifro_core::message::QoS;
use bifro_core::queue::PartitionEntry;
use bifro_mqtt::property::{Properties, PropertyId, PropertyWriter};
use std::borrow::Cow;
use std::sync::Arc;

/// Marks the copy of a command from the API, which has the id of its request just as the reply has. The value is the
/// topic of the copy. So the mark is void on the reply of a device that returns all user properties.
const COMMAND: &str = "bifro-command";

/// Connectors that a message may pass. Without a limit, connectors that all feed one another would try every order.
const HOPS_MAX: usize = 4;

/// Records in one write. A new reader repeats that many at most.
const WINDOW: usize = 512;

pub(crate) struct Local {
    name: String,
    topic: Template,
    body: Body,
    qos: QoS,
    retain: bool,
}

struct Rendered<'a> {
    topic: String,
    properties: Vec<u8>,
    payload: Cow<'a, [u8]>,
    expires_at_us: Option<u64>,
}

pub(crate) fn target(config: &ConnectorConfig) -> Result<Local, ConfigError> {
    let missing = || ConfigError::new("topic", "name the topic to publish on, such as \"alarms/${topic.2}\"");
    let topic = Template::parse("topic", config.topic.as_ref().ok_or_else(missing)?, tenant(config))?;
    check_topic(&topic.outline("x")).map_err(|problem| ConfigError::new("topic", problem))?;
    Ok(Local {
        name: format!("{}.{}", tenant(config), config.name),
        topic,
        body: Body::parse(config.body.as_deref().unwrap_or("${payload}"), tenant(config))?,
        qos: QoS::from_bits(config.qos.unwrap_or(1)).ok_or_else(|| ConfigError::new("qos", "allowed is 0 to 2"))?,
        retain: config.retain.unwrap_or(false),
    })
}

/// Whether local connectors have made this message from a command.
pub fn is_copy_of_command(topic: &str, properties: &[u8]) -> bool {
    Properties::new(properties).user_properties().any(|property| property == (COMMAND, topic))
}

fn is_command(record: &Record<'_>) -> bool {
    record.client_id == API_CLIENT_ID && Properties::new(record.properties).correlation_data().is_some()
        || record.client_id.starts_with(CONNECTOR_CLIENT_PREFIX) && is_copy_of_command(record.topic, record.properties)
}

/// Topics with `$` belong to the broker.
fn check_topic(topic: &str) -> Result<(), &'static str> {
    let is_wrong = topic.is_empty() || topic.starts_with('$') || topic.contains(['+', '#', '\0']);
    if is_wrong { Err("the topic cannot be empty, begin with $, or contain + or #") } else { Ok(()) }
}

impl Local {
    /// `mark` is this connector's value for [`VIA`].
    fn render<'a>(&'a self, record: &Record<'a>, mark: &str) -> Result<Rendered<'a>, String> {
        let passed = Properties::new(record.properties).user_properties().filter(|(name, _)| *name == VIA);
        let passed = Vec::from_iter(passed.map(|(_, mark)| mark));
        if passed.contains(&mark) {
            let sender = record.client_id.trim_start_matches(CONNECTOR_CLIENT_PREFIX);
            return Err(format!("this is a loop: {sender:?} has sent the message back, so narrow the filters"));
        }
        if passed.len() >= HOPS_MAX {
            return Err(format!("the message has passed {HOPS_MAX} connectors, which is the limit"));
        }
        let (topic, mut properties) =
            (self.topic.render_topic(record)?, record.passed_properties(self.body.is_payload()));
        check_topic(&topic)?;
        PropertyWriter::new(&mut properties).pair(PropertyId::UserProperty, VIA, mark);
        if is_command(record) {
            // The topic is checked against the tenant's limits later, and a property cannot hold a longer one.
            u16::try_from(topic.len()).map_err(|_| "the topic is too long")?;
            PropertyWriter::new(&mut properties).pair(PropertyId::UserProperty, COMMAND, &topic);
        }
        Ok(Rendered { topic, properties, payload: self.body.render(record)?, expires_at_us: record.expires_at_us })
    }

    fn entry<'a>(
        &self,
        Rendered { topic, properties, payload, expires_at_us }: &'a Rendered<'_>,
    ) -> PartitionEntry<'a> {
        let (qos, retain, expires_at_us) = (self.qos, self.retain, *expires_at_us);
        PartitionEntry { properties, qos, retain, expires_at_us, ..PartitionEntry::new(topic, payload) }
    }
}

impl Target for Local {
    fn open(self: Arc<Self>, context: Context) -> Box<dyn Sink> {
        let inlet = context.inlet.expect("each sink of this kind gets an inlet");
        Box::new(Publisher { mark: format!("{:016x}.{}", context.cluster, self.name), target: self, inlet })
    }

    fn probe(&self) -> Attempt<'_> {
        Box::pin(async { Ok(()) })
    }

    fn sample(&self, record: &Record<'_>) -> Result<String, String> {
        let Rendered { topic, payload, .. } = self.render(record, &self.name)?;
        let retained = if self.retain { ", retained" } else { "" };
        Ok(format!("PUBLISH {topic} (QoS {}{retained})\n\n{}", self.qos as u8, String::from_utf8_lossy(&payload)))
    }
}

struct Publisher {
    target: Arc<Local>,
    mark: String,
    inlet: Arc<dyn Inlet>,
}

impl Sink for Publisher {
    fn write<'a>(&'a mut self, records: &'a [Record<'a>], outcomes: &'a mut [Outcome]) -> Attempt<'a> {
        Box::pin(async move {
            let (Self { target, mark, inlet }, mut messages) = (&*self, Vec::new());
            for (record, outcome) in records.iter().zip(outcomes).take(WINDOW) {
                let message = target.render(record, mark).and_then(|it| inlet.check(&target.entry(&it)).map(|()| it));
                *outcome = message.map(|message| messages.push(message)).map_err(Fault::Bad).into();
            }
            inlet.publish(&Vec::from_iter(messages.iter().map(|message| target.entry(message)))).await;
            Ok(())
        })
    }
}
