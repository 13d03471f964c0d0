//! `bifroctl presence`, `trace`, `tail` and `top`: commands that go on until they are interrupted.

use super::text::{Column, Table, cell};
use super::{Done, Shell};
use crate::endpoint::target;
use crate::error::CtlError;
use bifro_api_types::Endpoint as Route;
use bifro_api_types::clients::route::RankClients;
use bifro_api_types::clients::{Measure, Rank, Ranked};
use bifro_api_types::request::{Query, Request};
use bifro_api_types::streams::{Kind, PresenceQuery, StreamEvent, TailQuery, TraceQuery, route};
use bifro_api_types::tenants::route::Overview;
use bifro_api_types::tenants::{Figures, TenantQuery};
use bifro_events::logging::printable;
use clap::Args;
use reqwest::Method;
use serde_json::{Value, json};
use std::io::IsTerminal;
use std::time::{Duration, Instant};

/// The pause before a stream is opened again.
const RETRY_PAUSE: Duration = Duration::from_secs(1);
/// Moves the cursor to the top, and clears the screen.
const CLEAR: &str = "\x1b[H\x1b[2J";

const RANKING: &[Column<Ranked>] = &[
    ("VALUE", |row| json!(row.value)),
    ("TENANT", |row| json!(row.client.tenant)),
    ("CLIENT", |row| json!(row.client.client_id)),
    ("USER", |row| json!(row.client.user)),
    ("ADDRESS", |row| json!(row.client.address)),
    ("NODE", |row| json!(row.client.node)),
];

#[derive(Debug, Args)]
pub(crate) struct PresenceArgs {
    /// Only in this tenant.
    #[arg(long)]
    tenant: Option<String>,
    /// End after so many.
    #[arg(long, short = 'C')]
    count: Option<u64>,
}

#[derive(Debug, Args)]
pub(crate) struct TraceArgs {
    /// The client id. The client need not be connected yet.
    client: String,
    #[command(flatten)]
    stream: PresenceArgs,
}

#[derive(Debug, Args)]
pub(crate) struct TailArgs {
    /// The topic filter, in the tenant `default` unless the key or --tenant names another.
    filter: String,
    #[command(flatten)]
    stream: PresenceArgs,
}

impl PresenceArgs {
    pub(super) fn run(&self, shell: &mut Shell<'_, '_>) -> Done {
        self.follow(shell, route::StreamPresence, Query(PresenceQuery { tenant: self.tenant.clone() }))
    }

    fn follow<E: Route<Answer = StreamEvent>>(&self, shell: &mut Shell<'_, '_>, _: E, request: E::Request) -> Done {
        self.follow_path(shell, &target(E::PATH, &request.encode().query))
    }

    /// Prints a stream. Once it has begun, it is resumed after every failure but a refusal.
    fn follow_path(&self, shell: &mut Shell<'_, '_>, path: &str) -> Done {
        let (mut last_id, mut left) = (None, self.count.unwrap_or(u64::MAX));
        while left > 0 {
            match read_stream(shell, path, &mut last_id, &mut left) {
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
        let query = TraceQuery { tenant: self.stream.tenant.clone(), client_id: self.client.clone() };
        self.stream.follow(shell, route::StreamTrace, Query(query))
    }
}

impl TailArgs {
    pub(super) fn run(&self, shell: &mut Shell<'_, '_>) -> Done {
        let query = TailQuery { tenant: self.stream.tenant.clone(), filter: self.filter.clone() };
        self.stream.follow(shell, route::StreamTail, Query(query))
    }
}

fn read_stream(shell: &mut Shell<'_, '_>, path: &str, last_id: &mut Option<String>, left: &mut u64) -> Done {
    let mut response = shell.endpoint.begin(Method::GET, path, "", last_id.as_deref())?;
    let (mut unread, mut id) = (Vec::new(), None);
    // The caller resumes the stream, whether it has ended or broken.
    while let Ok(Some(chunk)) = shell.endpoint.chunk(&mut response) {
        unread.extend_from_slice(chunk.as_ref());
        let whole: Vec<u8> =
            unread.drain(..unread.iter().rposition(|&byte| byte == b'\n').map_or(0, |at| at + 1)).collect();
        for line in String::from_utf8_lossy(&whole).lines() {
            id = line.strip_prefix("id: ").map(str::to_owned).or(id);
            let Some(data) = line.strip_prefix("data: ") else { continue };
            let event: StreamEvent = shell.endpoint.parse(data)?;
            last_id.clone_from(&id);
            if event.event == Kind::Started {
                let gaps = event.unanswered.iter().map(|part| format!("; {}", printable(&part.reason)));
                shell.note(&format!("listening{}", String::from_iter(gaps)));
                continue;
            }
            shell.report(&event, &describe(&event))?;
            *left -= u64::from(event.event != Kind::Dropped);
            if *left == 0 {
                return Ok(());
            }
        }
    }
    shell.note("the stream was interrupted; resuming");
    Ok(())
}

/// An event as one line.
fn describe(event: &StreamEvent) -> String {
    let StreamEvent { at, node, tenant, client_id, address, packet, message, .. } = event;
    let mut of_packet = packet.as_ref().and_then(Value::as_object).cloned().unwrap_or_default();
    let packet_type = cell(&of_packet.remove("type").unwrap_or_default());
    let what = match event.event {
        Kind::Received => format!("-> {packet_type}"),
        Kind::Sent => format!("<- {packet_type}"),
        Kind::Logged => cell(&json!(event.kind)),
        kind => kind.name().to_owned(),
    };
    let client = client_id.as_ref().map_or_default(|id| format!(" {}/{}", cell(&json!(tenant)), cell(&json!(id))));
    let mut fields = vec![
        ("address", json!(address.as_ref().filter(|_| packet.is_none() && message.is_none()))),
        ("count", json!(event.count)),
        ("resumed", json!(event.resumed)),
        ("stale", json!(event.stale)),
        ("topic", json!(event.topic)),
        ("decided_by", json!(event.decided_by)),
        ("reason", json!(event.reason)),
    ];
    fields.extend(of_packet.iter().map(|(name, value)| (name.as_str(), value.clone())));
    if let Some(message) = message {
        fields.extend([
            ("topic", json!(message.topic)),
            ("qos", json!(message.qos)),
            ("retain", json!(message.retain)),
            ("truncated", json!(message.truncated)),
            ("payload", json!(message.payload)),
            ("payload_base64", json!(message.payload_base64)),
            ("decoded", json!(message.decoded)),
        ]);
    }
    fields.retain(|(_, value)| !value.is_null() && *value != false);
    let head = format!("{at} {}{client} {what}", printable(node));
    fields.iter().fold(head, |line, (name, value)| format!("{line} {name}={}", cell(value)))
}

#[derive(Debug, Args)]
pub(crate) struct TopArgs {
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
        let mut printed = 0;
        while self.count.is_none_or(|count| printed < count) {
            match self.print_screen(shell) {
                Ok(()) => printed += 1,
                Err(error) if printed > 0 && error.is_temporary() => {
                    shell.note(&format!("{error}; trying again"));
                    std::thread::sleep(RETRY_PAUSE);
                }
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }

    fn figures(&self, shell: &mut Shell<'_, '_>) -> Result<(Figures, Instant), CtlError> {
        Ok((shell.call(Overview, Query(TenantQuery { tenant: self.tenant.clone() }))?.figures, Instant::now()))
    }

    fn print_screen(&self, shell: &mut Shell<'_, '_>) -> Done {
        const RANKINGS: [(Measure, &str, &str); 3] = [
            (Measure::MessagesReceived, "messages_received", "Publish most, per second"),
            (Measure::MessagesSent, "messages_sent", "Receive most, per second"),
            (Measure::Backlog, "backlog", "Are behind, in messages"),
        ];
        shell.unanswered.clear();
        let ((before, began), mut screen, mut tables) = (self.figures(shell)?, json!({}), String::new());
        for (by, name, heading) in RANKINGS {
            let rank = Rank { tenant: self.tenant.clone(), by: Some(by), limit: Some(self.limit) };
            let ranked = shell.call(RankClients, Query(rank))?.items;
            let rows = Table::new(RANKING).rows(&ranked);
            tables += &format!("\n{heading}\n{}", if rows.is_empty() { "nobody\n" } else { &rows });
            screen[name] = json!(ranked);
        }
        let (now, ended) = self.figures(shell)?;
        screen["figures"] = json!(now);
        let rate = |of: fn(Figures) -> u64| of(now).saturating_sub(of(before)) as f64 / (ended - began).as_secs_f64();
        let (received, sent) = (rate(|figures| figures.messages_received), rate(|figures| figures.messages_sent));
        let clear = if std::io::stdout().is_terminal() { CLEAR } else { "" };
        let mut head = format!(
            "{} clients, {} sessions; messages per second: {received:.0} in, {sent:.0} out\n",
            now.clients, now.sessions
        );
        shell.unanswered.iter().for_each(|part| head += &format!("incomplete: {part}\n"));
        shell.report(&screen, &format!("{clear}{head}{tables}"))
    }
}
