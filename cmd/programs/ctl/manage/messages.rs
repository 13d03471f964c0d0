//! `bifroctl publish` and `bifroctl retained`.

use super::text::{Column, cell};
use super::{Done, Shell, seconds};
use crate::ctl::error::CtlError;
use crate::logging::printable;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use clap::{ArgGroup, Args, Subcommand};
use reqwest::Method;
use serde_json::{Value, json};
use std::io::IsTerminal;
use std::path::PathBuf;

const RETAINED: &[Column] = &[
    ("TOPIC", &["/message/topic"]),
    ("QOS", &["/message/qos"]),
    ("BYTES", &["/message/payload_bytes"]),
    ("CLIENT", &["/client_id"]),
    ("EXPIRES", &["/message/expires_at"]),
    ("PAYLOAD", &["/message/payload"]),
];

// A message, with the flags that `bifroctl pub` has for it.
#[derive(Debug, Args)]
#[command(group = ArgGroup::new("payload").required(true))]
struct Message {
    /// The topic.
    #[arg(long, short)]
    topic: String,
    /// The payload.
    #[arg(long, short, group = "payload", allow_hyphen_values = true)]
    message: Option<String>,
    /// A file with the payload; `-` for standard input.
    #[arg(long, short, group = "payload")]
    file: Option<PathBuf>,
    /// 0, 1 or 2.
    #[arg(long, short, default_value_t = 0)]
    qos: u8,
    /// How long it may be delivered: seconds, or a duration such as 15m.
    #[arg(long, value_parser = seconds)]
    expiry: Option<u64>,
    /// The Content Type.
    #[arg(long)]
    content_type: Option<String>,
    /// The Response Topic.
    #[arg(long)]
    response_topic: Option<String>,
    /// A user property; may be repeated.
    #[arg(long, value_name = "NAME=VALUE", value_parser = super::tenants::pair)]
    property: Vec<(String, String)>,
}

impl Message {
    fn body(&self, shell: &mut Shell<'_, '_>, tenant: Option<&str>, retain: bool) -> Result<Value, CtlError> {
        let mut payload = self.message.clone().unwrap_or_default().into_bytes();
        match &self.file {
            Some(file) if file.as_os_str() == "-" => {
                shell
                    .console
                    .input
                    .read_to_end(&mut payload)
                    .map_err(|source| CtlError::Input { what: "standard input", source })?;
            }
            Some(file) => payload = std::fs::read(file).map_err(CtlError::file(file, "read it"))?,
            None => {}
        }
        let pairs: Vec<_> = self.property.iter().map(|(name, value)| json!({ "name": name, "value": value })).collect();
        Ok(json!({
            "tenant": tenant, "topic": self.topic, "payload_base64": STANDARD.encode(payload), "qos": self.qos,
            "retain": retain, "expiry_s": self.expiry,
            "properties": { "content_type": self.content_type, "response_topic": self.response_topic, "user_properties": pairs },
        }))
    }
}

#[derive(Debug, Args)]
pub(in crate::ctl) struct PublishArgs {
    #[command(flatten)]
    content: Message,
    /// Also keep it as the topic's retained message.
    #[arg(long, short)]
    retain: bool,
    /// The tenant. Default: the key's, or `default`.
    #[arg(long)]
    tenant: Option<String>,
}

impl PublishArgs {
    pub(super) fn run(&self, shell: &mut Shell<'_, '_>) -> Done {
        let body = self.content.body(shell, self.tenant.as_deref(), self.retain)?;
        let receipt = shell.call(Method::POST, "/publish", &body)?;
        let receivers = receipt["receivers"].as_u64().map_or_else(|| "unknown".to_owned(), |count| count.to_string());
        shell.report(&receipt, |_| format!("published; receivers: {receivers}"))
    }
}

#[derive(Debug, Args)]
pub(in crate::ctl) struct RetainedArgs {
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
        let one = |topic: &str| json!({ "tenant": tenant, "topic": topic });
        match (command, filter) {
            (None, _) => shell.list("/retained", json!({ "tenant": tenant, "filter": filter }), *limit, RETAINED),
            (Some(RetainedCommand::Get { topic }), None) => print_payload(shell, &one(topic)),
            (Some(RetainedCommand::Set(message)), None) => {
                let body = message.body(shell, tenant.as_deref(), true)?;
                shell.change(Method::PUT, "/retained/message", &body, "messages set")
            }
            (Some(RetainedCommand::Delete { topic: Some(topic), .. }), None) => {
                shell.change(Method::DELETE, "/retained/message", &one(topic), "messages deleted")
            }
            (Some(RetainedCommand::Delete { topic: None, yes }), Some(filter)) => {
                delete_matching(shell, json!({ "tenant": tenant, "filter": filter, "dry_run": !yes }))
            }
            _ => Err(CtlError::Usage("give a topic; or, to list or delete, --filter instead".to_owned())),
        }
    }
}

fn print_payload(shell: &mut Shell<'_, '_>, query: &Value) -> Done {
    let answer = shell.call(Method::GET, "/retained/message", query)?;
    let binary = answer["message"]["payload_base64"].as_str().and_then(|text| STANDARD.decode(text).ok());
    let payload =
        binary.as_deref().unwrap_or_else(|| answer["message"]["payload"].as_str().unwrap_or_default().as_bytes());
    if shell.json || std::io::stdout().is_terminal() {
        return shell.report(&answer, |_| {
            String::from_utf8_lossy(payload).lines().map(|line| printable(line) + "\n").collect()
        });
    }
    shell.console.output.write_all(payload).map_err(CtlError::output)
}

fn delete_matching(shell: &mut Shell<'_, '_>, mut query: Value) -> Done {
    let mut sum = shell.call(Method::DELETE, "/retained", &query)?;
    while !sum["next_cursor"].is_null() {
        query["cursor"] = sum["next_cursor"].take();
        let mut part = shell.call(Method::DELETE, "/retained", &query)?;
        sum["count"] = [&sum, &part].map(|of| of["count"].as_u64().unwrap_or(0)).iter().sum::<u64>().into();
        sum["next_cursor"] = part["next_cursor"].take();
    }
    shell.report(&sum, |sum| match sum["dry_run"] == true {
        true => {
            let topics: String =
                sum["topics"].as_array().into_iter().flatten().map(|topic| format!("  {}\n", cell(topic))).collect();
            format!("messages that match: {}\n{topics}nothing was deleted: add --yes", sum["count"])
        }
        false => format!("messages deleted: {}", sum["count"]),
    })
}
