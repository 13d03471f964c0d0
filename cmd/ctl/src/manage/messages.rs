//! `bifroctl publish` and `bifroctl retained`.

use super::text::Column;
use super::{Done, Shell, refuse_flag, seconds};
use crate::error::CtlError;
use crate::publish::{NOT_DELAYED, delay, with_delay};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bifro_api_types::Endpoint;
use bifro_api_types::messages::route::Publish;
use bifro_api_types::messages::{MessageProperties, NewMessage, ShownMessage, UserProperty};
use bifro_api_types::request::{Body, Query};
use bifro_api_types::retained::{DeleteQuery, Deleted, FilterQuery, Retained, TopicQuery, route};
use bifro_events::logging::printable;
use clap::{ArgGroup, Args, Subcommand};
use serde_json::json;
use std::io::IsTerminal;
use std::path::PathBuf;

const RETAINED: &[Column<Retained>] = &[
    ("TOPIC", |row| json!(row.message.topic)),
    ("QOS", |row| json!(row.message.qos)),
    ("BYTES", |row| json!(row.message.payload_bytes)),
    ("CLIENT", |row| json!(row.client_id)),
    ("EXPIRES", |row| json!(row.message.expires_at)),
    ("PAYLOAD", |row| json!(row.message.payload)),
];

// What all commands that publish have.
#[derive(Debug, Args)]
#[command(group = ArgGroup::new("payload").required(true))]
pub(super) struct Content {
    /// The topic.
    #[arg(long, short)]
    pub(super) topic: String,
    /// The payload.
    #[arg(long, short, group = "payload", allow_hyphen_values = true)]
    message: Option<String>,
    /// A file with the payload; `-` for standard input.
    #[arg(long, short, group = "payload")]
    file: Option<PathBuf>,
    /// The Content Type.
    #[arg(long)]
    content_type: Option<String>,
    /// A user property; may be repeated.
    #[arg(long, value_name = "NAME=VALUE", value_parser = super::tenants::pair)]
    property: Vec<(String, String)>,
}

// A message, with the flags that `bifroctl pub` has for it.
#[derive(Debug, Args)]
struct Message {
    #[command(flatten)]
    content: Content,
    /// 0, 1 or 2.
    #[arg(long, short, default_value_t = 0)]
    qos: u8,
    /// How long it may be delivered: seconds, or a duration such as 15m.
    #[arg(long, value_parser = seconds)]
    expiry: Option<u64>,
    /// The Response Topic.
    #[arg(long)]
    response_topic: Option<String>,
}

impl Content {
    pub(super) fn payload(&self, shell: &mut Shell<'_, '_>) -> Result<Vec<u8>, CtlError> {
        let mut payload = self.message.clone().unwrap_or_default().into_bytes();
        match &self.file {
            Some(file) if file.as_os_str() == "-" => {
                let read = shell.console.input.read_to_end(&mut payload);
                read.map_err(|source| CtlError::Input { what: "standard input", source })?;
            }
            Some(file) => payload = std::fs::read(file).map_err(CtlError::file(file, "read it"))?,
            None => {}
        }
        Ok(payload)
    }

    pub(super) fn properties(&self) -> MessageProperties {
        MessageProperties {
            content_type: self.content_type.clone(),
            user_properties: self.property.iter().cloned().map(|(name, value)| UserProperty { name, value }).collect(),
            ..MessageProperties::default()
        }
    }
}

impl Message {
    fn body(&self, shell: &mut Shell<'_, '_>, tenant: Option<String>, retain: bool) -> Result<NewMessage, CtlError> {
        let payload = self.content.payload(shell)?;
        let properties = MessageProperties { response_topic: self.response_topic.clone(), ..self.content.properties() };
        let too_long = |_| CtlError::Usage(format!("--expiry: MQTT allows at most {} s", u32::MAX));
        Ok(NewMessage {
            tenant,
            topic: self.content.topic.clone(),
            payload: None,
            payload_base64: Some(STANDARD.encode(payload)),
            payload_json: None,
            qos: self.qos,
            retain,
            expiry_s: self.expiry.map(u32::try_from).transpose().map_err(too_long)?,
            properties,
        })
    }
}

#[derive(Debug, Args)]
pub(crate) struct PublishArgs {
    #[command(flatten)]
    content: Message,
    /// Also keep it as the topic's retained message.
    #[arg(long, short)]
    retain: bool,
    /// Publish it later: after seconds, or a duration such as 15m. The same as the topic `$delayed/SECONDS/TOPIC`.
    #[arg(long, value_parser = delay)]
    delay: Option<u64>,
    /// The tenant. Default: the key's, or `default`.
    #[arg(long)]
    tenant: Option<String>,
}

impl PublishArgs {
    pub(super) fn run(&self, shell: &mut Shell<'_, '_>) -> Done {
        let mut body = self.content.body(shell, self.tenant.clone(), self.retain)?;
        body.topic = with_delay(&body.topic, self.delay);
        let receipt = shell.call(Publish, Body(body))?;
        let receivers = receipt.receivers.map_or_else(|| "unknown".to_owned(), |count| count.to_string());
        match receipt.due_at {
            Some(due_at) => shell.report(&receipt, &format!("due at {due_at}; receivers now: {receivers}")),
            None if self.delay.is_some() => Err(CtlError::Usage(NOT_DELAYED.to_owned())),
            None => shell.report(&receipt, &format!("published; receivers: {receivers}")),
        }
    }
}

#[derive(Debug, Args)]
pub(crate) struct RetainedArgs {
    #[command(subcommand)]
    command: Option<RetainedCommand>,
    /// The tenant. Default: the key's, or `default`.
    #[arg(long, global = true)]
    tenant: Option<String>,
    /// Only topics that this filter matches.
    #[arg(long, global = true)]
    filter: Option<String>,
    /// Stop after so many.
    #[arg(long, value_name = "N")]
    limit: Option<usize>,
}

#[derive(Debug, Subcommand)]
enum RetainedCommand {
    /// Print the payload of a message; into a pipe or a file exactly as it is.
    Get {
        /// The topic.
        topic: String,
    },
    /// Set a message without delivering it.
    Set(Message),
    /// Delete the message of a topic, or with --filter all that match.
    Delete {
        /// The topic.
        topic: Option<String>,
        /// With --filter: delete them. Without this they are only counted.
        #[arg(long)]
        yes: bool,
    },
}

impl RetainedArgs {
    pub(super) fn run(&self, shell: &mut Shell<'_, '_>) -> Done {
        let Self { command, tenant, filter, limit } = self;
        refuse_flag("limit", command.is_some() && limit.is_some())?;
        let one = |topic: &str| Query(TopicQuery { tenant: tenant.clone(), topic: topic.to_owned() });
        match (command, filter.clone()) {
            (None, filter) => {
                shell.list(route::ListRetained, FilterQuery { tenant: tenant.clone(), filter }, *limit, RETAINED)
            }
            (Some(RetainedCommand::Get { topic }), None) => {
                let answer = shell.call(route::ReadRetained, one(topic))?;
                print_payload(shell, &answer, &answer.message)
            }
            (Some(RetainedCommand::Set(message)), None) => {
                let body = message.body(shell, tenant.clone(), true)?;
                shell.change(route::SetRetained, Body(body), "messages set")
            }
            (Some(RetainedCommand::Delete { topic: Some(topic), .. }), None) => {
                shell.change(route::DeleteRetained, one(topic), "messages deleted")
            }
            (Some(RetainedCommand::Delete { topic: None, yes }), Some(filter)) => {
                let query = DeleteQuery { tenant: tenant.clone(), filter, dry_run: Some(!yes), cursor: None };
                let at_cursor = |cursor| Query(DeleteQuery { cursor, ..query.clone() });
                delete_matching(shell, route::DeleteMatching, at_cursor, "deleted")
            }
            _ => Err(CtlError::Usage("give a topic; or, to list or delete, --filter instead".to_owned())),
        }
    }
}

/// Prints the payload of the message in an answer; into a pipe or a file exactly as it is.
pub(super) fn print_payload(shell: &mut Shell<'_, '_>, answer: &impl serde::Serialize, message: &ShownMessage) -> Done {
    let binary = message.payload_base64.as_ref().and_then(|text| STANDARD.decode(text).ok());
    let payload = binary.as_deref().unwrap_or_else(|| message.payload.as_deref().unwrap_or_default().as_bytes());
    if shell.json || std::io::stdout().is_terminal() {
        let text: String = String::from_utf8_lossy(payload).lines().map(|line| printable(line) + "\n").collect();
        return shell.report(answer, &text);
    }
    shell.console.output.write_all(payload).map_err(CtlError::output)
}

/// `done` says what happens to the messages.
pub(super) fn delete_matching<E: Endpoint<Answer = Deleted>>(
    shell: &mut Shell<'_, '_>,
    route: E,
    at_cursor: impl Fn(Option<String>) -> E::Request,
    done: &str,
) -> Done {
    let mut sum = shell.call(route, at_cursor(None))?;
    while let cursor @ Some(_) = sum.next_cursor.take() {
        let part = shell.call(route, at_cursor(cursor))?;
        (sum.count, sum.next_cursor) = (sum.count + part.count, part.next_cursor);
    }
    if !sum.dry_run {
        return shell.report(&sum, &format!("messages {done}: {}", sum.count));
    }
    let topics: String = sum.topics.iter().map(|topic| format!("  {}\n", printable(topic))).collect();
    shell.report(&sum, &format!("messages that match: {}\n{topics}nothing was {done}: add --yes", sum.count))
}
