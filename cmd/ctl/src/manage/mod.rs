//! The commands that use the management API.

mod archive;
mod backup;
mod bans;
mod blobs;
mod clients;
mod connectors;
mod delayed;
mod keys;
mod live;
mod messages;
mod pages;
mod plans;
mod queues;
mod request;
mod rules;
mod series;
mod sessions;
mod tenants;
mod text;
mod trial;
mod usage;
mod user_import;
mod users;

use super::Console;
use super::cluster::print;
use super::endpoint::{Admin, Endpoint};
use super::error::CtlError;
use super::progress::Progress;
use bifro_api_types::request::{LIMIT_MAX, Paged, Paging};
use bifro_api_types::{Changed, Endpoint as Route, Page, Unanswered};
use bifro_events::logging::printable;
use clap::{Args, Subcommand};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::json;
use std::collections::BTreeSet;
use std::time::{Duration, Instant};
use text::{Column, Table, json_line};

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
    /// Publish a command, and print the reply.
    Request(With<request::RequestArgs>),
    /// List or cancel delayed messages.
    Delayed(With<delayed::DelayedArgs>),
    /// List queues; show, set, read, purge, replay or delete one.
    #[command(alias = "queues")]
    Queue(With<queues::QueueArgs>),
    /// List connectors; show, set, test, pause, resume or delete one.
    #[command(alias = "connectors")]
    Connector(With<connectors::ConnectorArgs>),
    /// List, add or remove bans.
    Ban(With<bans::BanArgs>),
    /// List tenants; create, change, suspend, export or delete one.
    Tenants(With<tenants::TenantsArgs>),
    /// List, change or delete plans: settings and quotas for many tenants.
    Plans(With<plans::PlansArgs>),
    /// List, add, change, delete, import or export the users of a tenant; try a login.
    Users(With<users::UsersArgs>),
    /// List, set, add or remove the access rules of a tenant, a role or a user.
    Rules(With<rules::RulesArgs>),
    /// Ask what the access rules allow.
    Access(With<rules::AccessArgs>),
    /// Show what tenants have used on each day.
    Usage(With<usage::UsageArgs>),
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
    Backup(With<backup::ClusterBackupArgs>),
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
    fn run(&self, console: &mut Console<'_>, command: fn(&A, &mut Shell<'_, '_>) -> Done) -> Done {
        Shell::run(&self.admin, self.json, console, &|shell| command(&self.args, shell))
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
            Self::Request(with) => with.run(console, request::RequestArgs::run),
            Self::Delayed(with) => with.run(console, delayed::DelayedArgs::run),
            Self::Queue(with) => with.run(console, queues::QueueArgs::run),
            Self::Connector(with) => with.run(console, connectors::ConnectorArgs::run),
            Self::Ban(with) => with.run(console, bans::BanArgs::run),
            Self::Tenants(with) => with.run(console, tenants::TenantsArgs::run),
            Self::Plans(with) => with.run(console, plans::PlansArgs::run),
            Self::Users(with) => with.run(console, users::UsersArgs::run),
            Self::Rules(with) => with.run(console, rules::RulesArgs::run),
            Self::Access(with) => with.run(console, rules::AccessArgs::run),
            Self::Usage(with) => with.run(console, usage::UsageArgs::run),
            Self::Keys(with) => with.run(console, keys::KeysArgs::run),
            Self::Presence(with) => with.run(console, live::PresenceArgs::run),
            Self::Trace(with) => with.run(console, live::TraceArgs::run),
            Self::Tail(with) => with.run(console, live::TailArgs::run),
            Self::Top(with) => with.run(console, live::TopArgs::run),
            Self::Backup(with) => with.run(console, backup::ClusterBackupArgs::run),
            Self::Restore(with) => with.run(console, |args, shell| args.restore(shell, false)),
            Self::Verify(args) => args.run(console),
        }
    }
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
    /// Runs a command, and fails if its answers have lacked a part of the cluster.
    fn run(admin: &Admin, json: bool, console: &mut Console<'_>, command: &dyn Fn(&mut Shell<'_, '_>) -> Done) -> Done {
        let mut shell = Shell { endpoint: &admin.open()?, json, console, unanswered: BTreeSet::new() };
        command(&mut shell)?;
        let unanswered = Vec::from_iter(shell.unanswered);
        unanswered.is_empty().ok_or_else(|| CtlError::Unanswered(unanswered.join("; ")))
    }

    /// Calls a route, and notes the parts of the cluster that its answer lacks.
    fn call<E: Route>(&mut self, route: E, request: E::Request) -> Result<E::Answer, CtlError> {
        self.read(&self.endpoint.send(route, &request)?)
    }

    /// As [`Self::call`], for a request that may be repeated. It outlasts the restart of a node.
    fn persist<E: Route>(&mut self, route: E, request: &E::Request) -> Result<E::Answer, CtlError> {
        let answer = persist(&mut Progress::new(self.console.notes), &|| self.endpoint.send(route, request))?;
        self.read(&answer)
    }

    fn read<T: DeserializeOwned>(&mut self, answer: &str) -> Result<T, CtlError> {
        self.note_gaps(answer)?;
        self.endpoint.parse(answer)
    }

    fn note_gaps(&mut self, answer: &str) -> Done {
        #[derive(Deserialize)]
        struct Gaps {
            #[serde(default)]
            unanswered: Vec<Unanswered>,
        }
        let Gaps { unanswered } = self.endpoint.parse(answer)?;
        self.unanswered.extend(unanswered.iter().map(|part| printable(&part.reason)));
        Ok(())
    }

    fn print(&mut self, text: &str) -> Done {
        print(self.console, text)?;
        self.console.output.flush().map_err(CtlError::output)
    }

    /// A remark that is no part of the result.
    fn note(&mut self, line: &str) {
        // A closed standard error must not end the command.
        let _ = writeln!(self.console.notes, "{line}");
    }

    /// Prints an answer as JSON, or else the text for people.
    fn report(&mut self, answer: &impl Serialize, for_people: &str) -> Done {
        let text =
            if self.json { json_line(&json!(answer)) } else { for_people.trim_end_matches('\n').to_owned() + "\n" };
        self.print(&text)
    }

    /// Prints one thing, a field on each line.
    fn show<E: Route>(&mut self, route: E, request: E::Request) -> Done {
        let answer = json!(self.call(route, request)?);
        self.report(&answer, &text::fields(&answer))
    }

    /// Makes a change, and prints `what` was done to how many.
    fn change<E: Route<Answer = Changed>>(&mut self, route: E, request: E::Request, what: &str) -> Done {
        let answer = self.call(route, request)?;
        self.report_change(&answer, what)
    }

    fn report_change(&mut self, answer: &Changed, what: &str) -> Done {
        self.report(answer, &format!("{what}: {}", answer.count))?;
        answer.notice.iter().for_each(|notice| self.note(&printable(notice)));
        Ok(())
    }

    /// Reads a list page by page, until it has `enough` items that are wanted.
    fn select<Q: Clone, T>(
        &mut self,
        route: impl Route<Request = Paged<Q>, Answer = Page<T>>,
        query: Q,
        enough: usize,
        is_wanted: impl Fn(&T) -> bool,
    ) -> Result<Vec<T>, CtlError> {
        let (mut found, mut cursor) = (Vec::new(), None);
        loop {
            let page = self.call(route, Paged(query.clone(), Paging { limit: Some(LIMIT_MAX), cursor }))?;
            found.extend(page.items.into_iter().filter(&is_wanted));
            cursor = page.next_cursor;
            if cursor.is_none() || found.len() >= enough {
                return Ok(found);
            }
        }
    }

    /// Prints a list page by page, up to `most` items.
    fn list<Q: Clone, T: Serialize>(
        &mut self,
        route: impl Route<Request = Paged<Q>, Answer = Page<T>>,
        query: Q,
        most: Option<usize>,
        columns: &[Column<T>],
    ) -> Done {
        self.print_pages(most, columns, |shell, paging| shell.call(route, Paged(query.clone(), paging)))
    }

    fn print_pages<T: Serialize>(
        &mut self,
        most: Option<usize>,
        columns: &[Column<T>],
        fetch: impl Fn(&mut Self, Paging) -> Result<Page<T>, CtlError>,
    ) -> Done {
        let (mut table, mut left, mut cursor) = (Table::new(columns), most.unwrap_or(usize::MAX), None);
        while left > 0 {
            let Page { items, next_cursor, .. } = fetch(self, Paging { limit: Some(left.min(LIMIT_MAX)), cursor })?;
            let lines = || items.iter().map(|item| json_line(&json!(item))).collect();
            self.print(&if self.json { lines() } else { table.rows(&items) })?;
            left = if next_cursor.is_none() { 0 } else { left.saturating_sub(items.len()) };
            cursor = next_cursor;
        }
        if table.is_empty() && !self.json {
            self.note("none");
        }
        Ok(())
    }
}

/// How long a request is tried again, which outlasts the restart of a node; and the pause between two attempts.
const PATIENCE: Duration = Duration::from_secs(120);
const RETRY_PAUSE: Duration = Duration::from_millis(500);

/// Sends a request until it succeeds, or fails for good.
fn persist(progress: &mut Progress<'_>, send: &dyn Fn() -> Result<String, CtlError>) -> Result<String, CtlError> {
    let began = Instant::now();
    loop {
        match send() {
            Err(error) if error.is_temporary() && began.elapsed() < PATIENCE => progress.update(|| {
                format!("waiting: {error} (for up to {} s more)", PATIENCE.saturating_sub(began.elapsed()).as_secs())
            }),
            outcome => return outcome,
        }
        std::thread::sleep(RETRY_PAUSE);
    }
}

/// Reads the value of a flag as the API would.
fn flag<T: DeserializeOwned>(name: &str, text: &str) -> Result<T, CtlError> {
    serde_json::from_value(text.into()).map_err(|error| CtlError::Usage(format!("--{name}: {error}")))
}

/// Refuses a flag that the subcommand would ignore. Otherwise `--limit 1` could look like a limit on a deletion.
fn refuse_flag(name: &str, is_given: bool) -> Done {
    let problem = || format!("--{name} does not apply to this subcommand, and nothing was done");
    if is_given { Err(CtlError::Usage(problem())) } else { Ok(()) }
}

/// Reads a duration such as `90`, `15m` or `7d` as seconds.
pub(super) fn seconds(text: &str) -> Result<u64, String> {
    let with_unit = |_| humantime::parse_duration(text).map(|duration| duration.as_secs());
    text.parse().or_else(with_unit).map_err(|_| "expected seconds, or a duration such as 15m, 12h or 7d".to_owned())
}
