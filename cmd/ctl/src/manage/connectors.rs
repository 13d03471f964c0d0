//! `bifroctl connector`.

use super::queues::{Deletion, details, fullness, lag};
use super::text::Column;
use super::{Done, Shell};
use crate::error::CtlError;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bifro_api_types::connectors::{Connector, ConnectorConfig, ConnectorTrial, Resumption, TrialResult, route};
use bifro_api_types::messages::NewMessage;
use bifro_api_types::queues::{QueueName, QueuesQuery};
use bifro_api_types::request::{Body, Query};
use bifro_events::logging::printable;
use clap::{Args, Subcommand};
use serde_json::json;
use std::path::{Path, PathBuf};

const CONNECTORS: &[Column<Connector>] = &[
    ("TENANT", |row| json!(row.queue.tenant)),
    ("CONNECTOR", |row| json!(row.queue.name)),
    ("KIND", |row| json!(row.config.kind)),
    ("URL", |row| json!(row.config.url)),
    ("STATE", |row| json!(row.queue.state)),
    ("MESSAGES", |row| json!(row.queue.messages)),
    ("FULL", |row| fullness(&row.queue)),
    ("LAG", |row| lag(&row.queue)),
    ("DEAD", |row| json!(row.queue.dead_letters)),
    ("PROBLEM", |row| json!(row.queue.problem.as_ref().or(row.queue.notice.as_ref()))),
];

#[derive(Debug, Args)]
pub(crate) struct ConnectorArgs {
    #[command(subcommand)]
    command: Option<ConnectorCommand>,
    /// The tenant, in place of the one in a file. Default: `default`, and all for a list.
    #[arg(long, global = true)]
    tenant: Option<String>,
}

#[derive(Debug, Args)]
struct Name {
    /// The connector.
    name: String,
}

#[derive(Debug, Subcommand)]
enum ConnectorCommand {
    /// List the connectors. This is the default.
    List,
    /// Show a connector with its queue. Secrets are hidden.
    Show(Name),
    /// Make or replace the connectors of a file. Other connectors stay.
    Set {
        /// A TOML file with the same connector tables as node.toml.
        file: PathBuf,
    },
    /// Delete a connector with its queue.
    Delete(Deletion),
    /// Try the target, and show a message as it would be written. Nothing is sent. Exit code 1 if there is a problem.
    Test(Trial),
    /// Stop delivery. Messages collect in the queue.
    Pause(Name),
    /// End a pause, also that after a restore or in a copy of a cluster.
    Resume {
        /// The connector.
        #[arg(required_unless_present = "all")]
        name: Option<String>,
        /// All connectors that are paused by a restore or in a copy. Without --tenant, in all tenants.
        #[arg(long, conflicts_with = "name")]
        all: bool,
    },
}

#[derive(Debug, Args)]
struct Trial {
    /// A connector; or a file as for `set`, if this ends with `.toml` or has a `/`.
    #[arg(value_name = "NAME|FILE")]
    subject: String,
    /// The topic of the sample. Default: the sample is a message of the backlog, or else a made-up one.
    #[arg(long, short)]
    topic: Option<String>,
    /// The payload of the sample.
    #[arg(long, requires = "topic", default_value = r#"{"value":21.5}"#, allow_hyphen_values = true)]
    payload: String,
    /// A file with the payload, for a binary one.
    #[arg(long, requires = "topic", conflicts_with = "payload", value_name = "FILE")]
    payload_file: Option<PathBuf>,
    /// The client id of the sample's sender.
    #[arg(long, requires = "topic", value_name = "CLIENT_ID")]
    from_client: Option<String>,
    /// The user of the sample's sender.
    #[arg(long, requires = "topic", value_name = "USER")]
    from_user: Option<String>,
}

impl ConnectorArgs {
    pub(super) fn run(&self, shell: &mut Shell<'_, '_>) -> Done {
        let tenant = self.tenant.clone();
        match self.command.as_ref().unwrap_or(&ConnectorCommand::List) {
            ConnectorCommand::List => shell.list(route::ListConnectors, QueuesQuery { tenant }, None, CONNECTORS),
            ConnectorCommand::Show(Name { name }) => {
                let connector = shell.call(route::ShowConnector, Query(self.named(name)))?;
                shell.unanswered.extend(connector.queue.unanswered.iter().map(|part| printable(&part.reason)));
                shell.report(&connector, &details(&connector.queue, json!(connector.config)))
            }
            ConnectorCommand::Set { file } => self.set(shell, file),
            ConnectorCommand::Delete(which) => {
                shell.change(route::DeleteConnector, which.query(tenant), "connectors deleted")
            }
            ConnectorCommand::Test(trial) => self.test(shell, trial),
            ConnectorCommand::Pause(Name { name }) => self.set_paused(shell, name, true),
            ConnectorCommand::Resume { name: Some(name), .. } => self.set_paused(shell, name, false),
            ConnectorCommand::Resume { name: None, .. } => {
                shell.change(route::ResumeConnectors, Body(Resumption { tenant, name: None }), "connectors resumed")
            }
        }
    }

    fn named(&self, name: &str) -> QueueName {
        QueueName { tenant: self.tenant.clone(), name: name.to_owned() }
    }

    /// Reads a file as a node would. The files that it names get absolute paths, because the node runs elsewhere.
    fn read(&self, file: &Path) -> Result<Vec<ConnectorConfig>, CtlError> {
        let absolute = std::path::absolute(file).map_err(CtlError::file(file, "find it"))?;
        let configs = crate::load_config(&absolute)?.queues.connector;
        if configs.is_empty() {
            return Err(CtlError::Usage(format!("{}: it has no [[connector]] table", file.display())));
        }
        let in_tenant = |it: ConnectorConfig| ConnectorConfig { tenant: self.tenant.clone().or(it.tenant), ..it };
        Ok(configs.into_iter().map(in_tenant).collect())
    }

    fn set(&self, shell: &mut Shell<'_, '_>, file: &Path) -> Done {
        let configs = self.read(file)?;
        let count = configs.len();
        for (done, config) in configs.into_iter().enumerate() {
            let stopped = format!("stopped at {:?}; connectors set before it: {done}", config.name);
            let changed = shell.call(route::SetConnector, Body(config)).inspect_err(|_| shell.note(&stopped))?;
            changed.notice.iter().for_each(|notice| shell.note(&printable(notice)));
        }
        shell.report(&json!({ "count": count }), &format!("connectors set: {count}"))
    }

    /// Secrets go back as they were shown, and so they keep their values.
    fn set_paused(&self, shell: &mut Shell<'_, '_>, name: &str, paused: bool) -> Done {
        let Connector { config, awaits_resume, .. } = shell.call(route::ShowConnector, Query(self.named(name)))?;
        if awaits_resume && !paused {
            let which = Body(Resumption { tenant: self.tenant.clone(), name: Some(name.to_owned()) });
            if !config.paused {
                return shell.change(route::ResumeConnectors, which, "connectors resumed");
            }
            shell.call(route::ResumeConnectors, which)?;
        }
        let config = ConnectorConfig { paused, ..config };
        shell.change(route::SetConnector, Body(config), if paused { "connectors paused" } else { "connectors resumed" })
    }

    fn test(&self, shell: &mut Shell<'_, '_>, trial: &Trial) -> Done {
        let (subject, mut failed) = (&trial.subject, Vec::new());
        let configs = if subject.ends_with(".toml") || subject.contains('/') {
            self.read(Path::new(subject))?.into_iter().map(Some).collect()
        } else {
            vec![None]
        };
        for config in configs {
            let name = config.as_ref().map_or(subject, |config| &config.name).clone();
            let (connector, message) = (config.is_none().then(|| self.named(&name)), trial.sample()?);
            let (client_id, user) = (trial.from_client.clone(), trial.from_user.clone());
            let result = shell
                .call(route::TestConnector, Body(ConnectorTrial { connector, config, message, client_id, user }))?;
            let mut line = json!(result);
            line["name"] = json!(name);
            shell.report(&line, &describe(&name, &result))?;
            let sample_problem = result.sample_problem.filter(|_| !result.is_sample_made_up);
            failed.extend(result.target_problem.or(sample_problem).map(|_| name));
        }
        if failed.is_empty() { Ok(()) } else { Err(CtlError::Usage(format!("the test failed: {}", failed.join(", ")))) }
    }
}

impl Trial {
    fn sample(&self) -> Result<Option<NewMessage>, CtlError> {
        let payload = match &self.payload_file {
            Some(file) => std::fs::read(file).map_err(CtlError::file(file, "read it"))?,
            None => self.payload.clone().into_bytes(),
        };
        let payload_base64 = Some(STANDARD.encode(payload));
        Ok(self.topic.clone().map(|topic| NewMessage { topic, payload_base64, qos: 1, ..NewMessage::default() }))
    }
}

fn describe(name: &str, result: &TrialResult) -> String {
    let TrialResult { node, target_problem, sample, sample_problem, is_sample_left_out, is_sample_made_up } = result;
    let mut lines = vec![match target_problem {
        Some(problem) => format!("{name}: node {node} cannot use the target: {problem}"),
        None => format!("{name}: the target is ready for node {node}"),
    }];
    lines.extend(sample_problem.iter().map(|problem| format!("{name}: the sample would not arrive: {problem}")));
    lines.extend(is_sample_left_out.then(|| format!("{name}: the sample would be left out by `when` or `each`")));
    if *is_sample_made_up && (sample_problem.is_some() || *is_sample_left_out) {
        lines.push(format!("{name}: that sample is made up: try a real one with --topic and --payload"));
    }
    if let Some(sample) = sample {
        lines.push(format!("{name}: the sample would be written as"));
        lines.extend(sample.lines().map(|line| format!("  {line}")));
    }
    lines.iter().map(|line| printable(line) + "\n").collect()
}
