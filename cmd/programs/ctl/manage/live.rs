//! `bifroctl presence`, `trace`, `tail` and `top`: commands that go on until they are interrupted.

use super::text::{Column, Table, cell};
use super::{Done, Shell, target, unanswered};
use crate::ctl::error::CtlError;
use clap::Args;
use reqwest::Method;
use serde_json::{Value, json};
use std::io::IsTerminal;
use std::time::{Duration, Instant};

/// The pause before a stream is opened again.
const RETRY_PAUSE: Duration = Duration::from_secs(1);
/// Moves the cursor to the top, and clears the screen.
const CLEAR: &str = "\x1b[H\x1b[2J";

const RANKING: &[Column] = &[
    ("VALUE", &["/value"]),
    ("TENANT", &["/client/tenant"]),
    ("CLIENT", &["/client/client_id"]),
    ("USER", &["/client/user"]),
    ("ADDRESS", &["/client/address"]),
    ("NODE", &["/client/node"]),
];

#[derive(Debug, Args)]
pub(in crate::ctl) struct PresenceArgs {
    /// Only in this tenant.
    #[arg(long)]
    tenant: Option<String>,
    /// End after so many.
    #[arg(long, short = 'C')]
    count: Option<u64>,
}

#[derive(Debug, Args)]
pub(in crate::ctl) struct TraceArgs {
    /// The client id. The client need not be connected yet.
    client: String,
    #[command(flatten)]
    stream: PresenceArgs,
}

#[derive(Debug, Args)]
pub(in crate::ctl) struct TailArgs {
    /// The topic filter, in the tenant `default` unless the key or --tenant names another.
    filter: String,
    #[command(flatten)]
    stream: PresenceArgs,
}

impl PresenceArgs {
    pub(super) fn run(&self, shell: &mut Shell<'_, '_>) -> Done {
        self.follow(shell, "/streams/presence", json!({}))
    }

    /// Prints a stream. Once it has begun, it is resumed after every failure but a refusal.
    fn follow(&self, shell: &mut Shell<'_, '_>, route: &str, mut query: Value) -> Done {
        query["tenant"] = json!(self.tenant);
        let (path, mut last_id, mut left) = (target(route, &query), None, self.count.unwrap_or(u64::MAX));
        while left > 0 {
            match read_stream(shell, &path, &mut last_id, &mut left) {
                Err(error) if last_id.is_some() && error.is_temporary() => {
                    shell.note(&format!("{error}; trying again"))
                }
                outcome => outcome?,
            }
            std::thread::sleep(if left > 0 { RETRY_PAUSE } else { Duration::ZERO });
        }
        Ok(())
    }
}

impl TraceArgs {
    pub(super) fn run(&self, shell: &mut Shell<'_, '_>) -> Done {
        self.stream.follow(shell, "/streams/trace", json!({ "client_id": self.client }))
    }
}

impl TailArgs {
    pub(super) fn run(&self, shell: &mut Shell<'_, '_>) -> Done {
        self.stream.follow(shell, "/streams/tail", json!({ "filter": self.filter }))
    }
}

fn read_stream(shell: &mut Shell<'_, '_>, path: &str, last_id: &mut Option<String>, left: &mut u64) -> Done {
    let mut response = shell.endpoint.begin(Method::GET, path, "", last_id.as_deref())?;
    let (mut unread, mut id) = (Vec::new(), None);
    while let Some(chunk) = shell.endpoint.chunk(&mut response)? {
        unread.extend_from_slice(chunk.as_ref());
        let whole: Vec<u8> =
            unread.drain(..unread.iter().rposition(|&byte| byte == b'\n').map_or(0, |at| at + 1)).collect();
        for line in String::from_utf8_lossy(&whole).lines() {
            id = line.strip_prefix("id: ").map(str::to_owned).or(id);
            let Some(data) = line.strip_prefix("data: ") else { continue };
            let event: Value = shell.parse(data)?;
            last_id.clone_from(&id);
            if event["event"] == "started" {
                shell.note(&unanswered(&event).fold("listening".to_owned(), |line, part| format!("{line}; {part}")));
                continue;
            }
            shell.report(&event, describe)?;
            *left -= u64::from(event["event"] != "dropped");
            if *left == 0 {
                return Ok(());
            }
        }
    }
    Ok(())
}

/// An event as one line.
fn describe(event: &Value) -> String {
    let (packet, message) = (&event["packet"], &event["message"]);
    let what = match event["event"].as_str().unwrap_or_default() {
        "received" => format!("-> {}", cell(&packet["type"])),
        "sent" => format!("<- {}", cell(&packet["type"])),
        "logged" => cell(&event["kind"]),
        _ => cell(&event["event"]),
    };
    let client =
        event.get("client_id").map(|id| format!(" {}/{}", cell(&event["tenant"]), cell(id))).unwrap_or_default();
    let address = (packet.is_null() && message.is_null()).then_some("address");
    let own = address.into_iter().chain(["count", "resumed", "stale", "topic", "decided_by", "reason"]);
    let own = own.map(|name| (name, &event[name]));
    let of_packet = packet
        .as_object()
        .into_iter()
        .flatten()
        .map(|(name, value)| (name.as_str(), value))
        .filter(|(name, _)| *name != "type");
    let of_message =
        ["topic", "qos", "retain", "truncated", "payload", "payload_base64"].map(|name| (name, &message[name]));
    let fields = own.chain(of_packet).chain(of_message).filter(|(_, value)| !value.is_null() && **value != false);
    let head = format!("{} {}{client} {what}", cell(&event["at"]), cell(&event["node"]));
    fields.fold(head, |line, (name, value)| format!("{line} {name}={}", cell(value)))
}

#[derive(Debug, Args)]
pub(in crate::ctl) struct TopArgs {
    /// Only in this tenant.
    #[arg(long)]
    tenant: Option<String>,
    /// Clients in each ranking.
    #[arg(long, default_value_t = 5, value_name = "N")]
    limit: usize,
    /// End after so many screens.
    #[arg(long, short = 'C')]
    count: Option<u64>,
}

impl TopArgs {
    pub(super) fn run(&self, shell: &mut Shell<'_, '_>) -> Done {
        const RANKINGS: [(&str, &str); 3] = [
            ("messages_received", "Publish most, per second"),
            ("messages_sent", "Receive most, per second"),
            ("backlog", "Are behind, in messages"),
        ];
        let figures = |shell: &mut Shell<'_, '_>| {
            Ok::<_, CtlError>((
                shell.call(Method::GET, "/overview", &json!({ "tenant": self.tenant }))?["figures"].take(),
                Instant::now(),
            ))
        };
        for _ in 0..self.count.unwrap_or(u64::MAX) {
            shell.unanswered.clear();
            let ((before, began), mut screen, mut tables) = (figures(shell)?, json!({}), String::new());
            for (by, heading) in RANKINGS {
                screen[by] = shell.call(
                    Method::GET,
                    "/clients/top",
                    &json!({ "tenant": self.tenant, "by": by, "limit": self.limit }),
                )?["items"]
                    .take();
                let rows = Table::new(RANKING).rows(screen[by].as_array().map_or(&[], Vec::as_slice));
                tables += &format!("\n{heading}\n{}", if rows.is_empty() { "nobody\n" } else { &rows });
            }
            let (now, ended) = figures(shell)?;
            let rate = |name| {
                (now[name].as_f64().unwrap_or(0.0) - before[name].as_f64().unwrap_or(0.0)).max(0.0)
                    / (ended - began).as_secs_f64()
            };
            let (received, sent, clear) = (
                rate("messages_received"),
                rate("messages_sent"),
                if std::io::stdout().is_terminal() { CLEAR } else { "" },
            );
            let mut head = format!(
                "{} clients, {} sessions; messages per second: {received:.0} in, {sent:.0} out\n",
                now["clients"], now["sessions"]
            );
            shell.unanswered.iter().for_each(|part| head += &format!("incomplete: {part}\n"));
            screen["figures"] = now;
            shell.report(&screen, |_| format!("{clear}{head}{tables}"))?;
        }
        Ok(())
    }
}
