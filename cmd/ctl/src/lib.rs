//! `bifroctl`, the operator's tool: the management API, credential files, node certificates, cluster administration,
//! migration from other brokers, and a simple MQTT client.
//!
//! Secrets are never written to standard output or error, except a new API key and the generated secrets of users.

mod broker;
mod certs;
mod cluster;
mod connection;
mod copy;
mod credential_file;
mod doctor;
mod endpoint;
mod error;
mod health;
mod import;
mod manage;
mod node;
mod options;
mod passwd;
mod pod;
mod progress;
mod publish;
mod range;
mod rebalance;
mod server;
mod service;
mod subscribe;
mod tls;

#[cfg(test)]
mod tests;

use self::error::CtlError;
use bifro_config::{Environment, Loaded, Source};
use clap::{Parser, Subcommand};
use std::io::{self, Read, Write};
use std::path::Path;
use std::process::ExitCode;

const EXIT_CODES: &str =
    "Exit codes: 0 done, 1 failed, 2 wrong usage, 3 not found, 4 not allowed, 5 some nodes have not answered.";

/// Manages the clients, data, nodes and credentials of bifro-uring, and speaks MQTT with it.
#[derive(Debug, Parser)]
#[command(name = "bifroctl", version, about, after_help = EXIT_CODES)]
pub struct Cli {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    #[command(flatten)]
    Manage(Box<manage::ManageCommand>),
    /// Change or check a file of passwords or SCRAM credentials.
    #[command(subcommand)]
    Passwd(passwd::PasswdCommand),
    /// Make certificates for the nodes of a cluster.
    #[command(subcommand)]
    Certs(certs::CertsCommand),
    /// Show the nodes of the cluster, spread its clients evenly, or finish an upgrade.
    Cluster(cluster::ClusterArgs),
    /// Drain a node, or remove it from the cluster.
    #[command(subcommand)]
    Node(node::NodeCommand),
    /// Show ranges, transfer their leadership, or recover them after a loss of quorum.
    #[command(subcommand)]
    Range(range::RangeCommand),
    /// Show what each node does.
    #[command(subcommand)]
    Service(service::ServiceCommand),
    /// Check this machine for a node: exit code 1 if one could not start, or would lose its data.
    Doctor(doctor::DoctorArgs),
    /// Ask a node whether it is alive or ready: exit code 0 if so, otherwise 1.
    Health(health::HealthArgs),
    /// Translate the configuration of another broker.
    #[command(subcommand)]
    Import(import::ImportCommand),
    /// Copy data from one broker to another.
    #[command(subcommand)]
    Copy(copy::CopyCommand),
    /// Publish messages.
    Pub(publish::PublishArgs),
    /// Subscribe and print the messages.
    Sub(subscribe::SubscribeArgs),
    /// The command, probes and hooks of a pod of the Helm chart.
    #[command(subcommand, hide = true)]
    Pod(pod::PodCommand),
}

/// The tool's standard streams, which tests replace.
pub(crate) struct Console<'a> {
    /// Standard input.
    input: &'a mut dyn Read,
    /// Standard output.
    output: &'a mut dyn Write,
    /// Standard error.
    notes: &'a mut dyn Write,
    /// Asks for a password on the terminal.
    prompt: &'a mut dyn FnMut(&str) -> io::Result<String>,
}

impl Cli {
    fn run(&self, console: &mut Console<'_>) -> Result<(), CtlError> {
        match &self.command {
            Command::Manage(command) => command.run(console),
            Command::Passwd(command) => command.run(console),
            Command::Certs(command) => command.run(console),
            Command::Cluster(args) => args.run(console),
            Command::Node(command) => command.run(console),
            Command::Range(command) => command.run(console),
            Command::Service(command) => command.run(console),
            Command::Doctor(args) => args.run(console),
            Command::Health(args) => args.run(console),
            Command::Import(command) => command.run(console),
            Command::Copy(copy::CopyCommand::Retained(args)) => args.run(console),
            Command::Pub(args) => args.run(console),
            Command::Sub(args) => args.run(console),
            Command::Pod(command) => command.run(console),
        }
    }

    /// Runs the command with the standard streams of the process, and reports any error.
    pub fn run_in_process(&self) -> ExitCode {
        let (mut input, mut output, mut notes) = (io::stdin().lock(), io::stdout().lock(), io::stderr());
        let mut prompt = |text: &str| rpassword::prompt_password(text);
        let mut console = Console { input: &mut input, output: &mut output, notes: &mut notes, prompt: &mut prompt };
        match self.run(&mut console) {
            Ok(()) | Err(CtlError::OutputClosed) => ExitCode::SUCCESS,
            Err(error) => {
                // If standard error is closed too, only the exit code reports the failure.
                let _ = writeln!(notes, "bifroctl: {error}");
                error.exit_code().into()
            }
        }
    }
}

/// Reads a configuration file as a node does, with the variables of this process.
fn load_config(file: &Path) -> Result<Loaded, CtlError> {
    Loaded::load_with(Source::File(file.to_owned()), &Environment::of_process())
        .map_err(|errors| CtlError::Usage(errors.to_string()))
}
