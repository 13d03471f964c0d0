//! The commands that use the management API.

mod archive;
mod backup;
mod bans;
mod clients;
mod keys;
mod live;
mod messages;
mod sessions;
mod tenants;
mod text;

use super::Console;
use super::endpoint::{Admin, Endpoint};
use super::error::CtlError;
use crate::logging::printable;
use bifro_node::API_PREFIX as PREFIX;
use clap::{Args, Subcommand};
use reqwest::Method;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use std::collections::BTreeSet;
use text::Table;

/// Items that are asked for at once.
const PAGE_ITEMS: usize = 1_000;

type Done = Result<(), CtlError>;

#[derive(Debug, Subcommand)]
pub(super) enum ManageCommand {
    /// List connected clients, show one, or show who was refused.
    Clients(With<clients::ClientsArgs>),
    /// Disconnect clients.
    Kick(With<clients::KickArgs>),
    /// List persistent sessions; show, clear or end one.
    Sessions(With<sessions::SessionsArgs>),
    /// List subscriptions, or change those of a client.
    Subs(With<sessions::SubsArgs>),
    /// List, read, set or delete retained messages.
    Retained(With<messages::RetainedArgs>),
    /// Publish a message as an operator, without an MQTT connection.
    Publish(With<messages::PublishArgs>),
    /// List, add or remove bans.
    Ban(With<bans::BanArgs>),
    /// List tenants; show or change the settings of one.
    Tenants(With<tenants::TenantsArgs>),
    /// List, add or revoke API keys.
    Keys(With<keys::KeysArgs>),
    /// Follow clients that connect and disconnect.
    Presence(With<live::PresenceArgs>),
    /// Follow the packets and refusals of one client.
    Trace(With<live::TraceArgs>),
    /// Follow the messages that are published to a filter.
    Tail(With<live::TailArgs>),
    /// Show who sends most and who is slow, live.
    Top(With<live::TopArgs>),
    /// Copy all data of a running cluster into a file.
    Backup(With<backup::BackupArgs>),
    /// Fill a new cluster from a backup.
    Restore(With<backup::RestoreArgs>),
    /// Check a backup without restoring it.
    Verify(backup::VerifyArgs),
}

// The arguments of a command, and those that all have. A doc comment would replace the command's own.
#[derive(Debug, Args)]
pub(super) struct With<A: Args> {
    #[command(flatten)]
    args: A,
    #[command(flatten)]
    admin: Admin,
    /// Print JSON: one object on each line.
    #[arg(long, global = true)]
    json: bool,
}

impl<A: Args> With<A> {
    fn run(&self, console: &mut Console<'_>, command: impl FnOnce(&A, &mut Shell<'_, '_>) -> Done) -> Done {
        let mut shell = Shell { endpoint: &self.admin.open()?, json: self.json, console, unanswered: BTreeSet::new() };
        command(&self.args, &mut shell)?;
        let unanswered = Vec::from_iter(shell.unanswered);
        if unanswered.is_empty() { Ok(()) } else { Err(CtlError::Unanswered(unanswered.join("; "))) }
    }
}

impl ManageCommand {
    pub(super) fn run(&self, console: &mut Console<'_>) -> Done {
        match self {
            Self::Clients(with) => with.run(console, clients::ClientsArgs::run),
            Self::Kick(with) => with.run(console, clients::KickArgs::run),
            Self::Sessions(with) => with.run(console, sessions::SessionsArgs::run),
            Self::Subs(with) => with.run(console, sessions::SubsArgs::run),
            Self::Retained(with) => with.run(console, messages::RetainedArgs::run),
            Self::Publish(with) => with.run(console, messages::PublishArgs::run),
            Self::Ban(with) => with.run(console, bans::BanArgs::run),
            Self::Tenants(with) => with.run(console, tenants::TenantsArgs::run),
            Self::Keys(with) => with.run(console, keys::KeysArgs::run),
            Self::Presence(with) => with.run(console, live::PresenceArgs::run),
            Self::Trace(with) => with.run(console, live::TraceArgs::run),
            Self::Tail(with) => with.run(console, live::TailArgs::run),
            Self::Top(with) => with.run(console, live::TopArgs::run),
            Self::Backup(with) => with.run(console, backup::BackupArgs::run),
            Self::Restore(with) => with.run(console, backup::RestoreArgs::run),
            Self::Verify(args) => args.run(console),
        }
    }
}

/// The path of a route, with the fields of `query` that are not null.
fn target(route: &str, query: &Value) -> String {
    let mut pairs = form_urlencoded::Serializer::new(String::new());
    for (name, value) in query.as_object().into_iter().flatten().filter(|(_, value)| !value.is_null()) {
        pairs.append_pair(name, &value.as_str().map_or_else(|| value.to_string(), str::to_owned));
    }
    format!("{PREFIX}{route}?{}", pairs.finish()).trim_end_matches('?').to_owned()
}

/// What a command works with.
struct Shell<'a, 'c> {
    endpoint: &'a Endpoint,
    json: bool,
    console: &'a mut Console<'c>,
    /// The parts of the cluster that answers have lacked.
    unanswered: BTreeSet<String>,
}

impl Shell<'_, '_> {
    fn parse<T: DeserializeOwned>(&self, answer: &str) -> Result<T, CtlError> {
        serde_json::from_str(answer)
            .map_err(|error| self.endpoint.fault(format!("its answer is not understood ({error})")))
    }

    /// The fields go into the query of GET and DELETE, and otherwise into the body.
    fn call(&mut self, method: Method, route: &str, fields: &Value) -> Result<Value, CtlError> {
        let answer = match method {
            Method::GET | Method::DELETE => self.endpoint.fetch(method, &target(route, fields), ""),
            _ => self.endpoint.fetch(method, &target(route, &Value::Null), &fields.to_string()),
        };
        let answer: Value = self.parse(&answer?)?;
        self.unanswered.extend(unanswered(&answer));
        Ok(answer)
    }

    fn print(&mut self, text: &str) -> Done {
        self.console
            .output
            .write_all(text.as_bytes())
            .and_then(|()| self.console.output.flush())
            .map_err(CtlError::output)
    }

    /// A remark that is no part of the result.
    fn note(&mut self, line: &str) {
        // A closed standard error must not end the command.
        let _ = writeln!(self.console.notes, "{line}");
    }

    /// Prints an answer as JSON, or as `for_people` puts it.
    fn report(&mut self, answer: &Value, for_people: impl FnOnce(&Value) -> String) -> Done {
        let text = if self.json { printable(&answer.to_string()) } else { for_people(answer) };
        self.print(&format!("{}\n", text.trim_end_matches('\n')))
    }

    /// Prints one thing, a field on each line.
    fn show(&mut self, route: &str, query: &Value) -> Done {
        let answer = self.call(Method::GET, route, query)?;
        self.report(&answer, text::fields)
    }

    /// Makes a change, and prints `what` was done to how many.
    fn change(&mut self, method: Method, route: &str, fields: &Value, what: &str) -> Done {
        let answer = self.call(method, route, fields)?;
        self.report(&answer, |answer| format!("{what}: {}", answer["count"]))
    }

    /// Prints a list page by page, up to `most` items.
    fn list(&mut self, route: &str, mut query: Value, most: Option<usize>, columns: &[text::Column]) -> Done {
        let (mut table, mut left) = (Table::new(columns), most.unwrap_or(usize::MAX));
        while left > 0 {
            query["limit"] = json!(left.min(PAGE_ITEMS));
            let mut page = self.call(Method::GET, route, &query)?;
            let items = page["items"].as_array().map_or(&[][..], Vec::as_slice);
            let lines = || items.iter().map(|item| printable(&item.to_string()) + "\n").collect();
            self.print(&if self.json { lines() } else { table.rows(items) })?;
            left = if page["next_cursor"].is_null() { 0 } else { left.saturating_sub(items.len()) };
            query["cursor"] = page["next_cursor"].take();
        }
        if table.is_empty() && !self.json {
            self.note("none");
        }
        Ok(())
    }
}

fn unanswered(answer: &Value) -> impl Iterator<Item = String> {
    answer["unanswered"].as_array().into_iter().flatten().map(|part| text::cell(&part["reason"]))
}

/// Reads a duration such as `90`, `15m` or `7d` as seconds.
fn seconds(text: &str) -> Result<u64, String> {
    let with_unit = |_| humantime::parse_duration(text).map(|duration| duration.as_secs());
    text.parse().or_else(with_unit).map_err(|_| "expected seconds, or a duration such as 15m, 12h or 7d".to_owned())
}
