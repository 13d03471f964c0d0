//! `bifroctl import mosquitto`: translates a mosquitto 2.x configuration into node.toml, access rules and passwords.
//!
//! Invariants:
//! - A restriction on access that has no counterpart is never dropped. The listener, user or rule is dropped instead.
//! - Every option is either translated or reported with its file and line.
//! - No file is overwritten, and no output remains unless the broker's own loader accepts it.

mod access;
mod acl;
mod advice;
mod bridges;
mod conf;
mod dynamic;
mod listener;
mod node_toml;
mod passwords;
mod plugins;
mod report;
mod settings;

use self::conf::{Conf, PathMap};
use self::report::Report;
use super::broker::Broker;
use super::{Console, CtlError};
use bifro_config::{Loaded, Source};
use clap::Subcommand;
use std::fs::{self, OpenOptions};
use std::io::{ErrorKind, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

/// Largest input file.
const FILE_BYTES_MAX: usize = 16 << 20;

#[derive(Debug, Subcommand)]
pub(super) enum ImportCommand {
    /// Write node.toml, acl.conf and passwords from a mosquitto.conf, and list the lines that have no counterpart.
    ///
    /// For the dynamic security plugin, also write users.csv and rules.jsonl.
    Mosquitto {
        /// The main configuration file of mosquitto.
        conf: PathBuf,
        /// Directory for the new files; created if needed. Existing files are never overwritten.
        #[arg(long, value_name = "DIR", default_value = ".")]
        out: PathBuf,
        /// Look for paths below FROM in TO, as for a container's volume: /mosquitto/config=./config. May be repeated.
        #[arg(long, value_name = "FROM=TO", value_parser = PathMap::parse)]
        map: Vec<PathMap>,
    },
}

/// A file to create in the output directory.
struct OutputFile {
    name: String,
    text: String,
    mode: u32,
}

impl ImportCommand {
    pub(super) fn run(&self, console: &mut Console<'_>) -> Result<(), CtlError> {
        let Self::Mosquitto { conf, out, map } = self;
        let conf = Conf::read(conf, map)?;
        let mut report = Report::default();
        let mut listeners = listener::translate(&conf, &mut report)?;
        let access = access::merge(&mut listeners, &mut report)?;
        let connectors = bridges::translate(&conf, &mut report)?;
        let settings = settings::translate(&conf, &listeners, access.accounts.as_ref(), &mut report)?;
        advice::report_unused(&conf, &mut report);
        if listeners.is_empty() {
            return Err(CtlError::Usage(format!("no listener can be imported; nothing was written\n{report}")));
        }
        let has_accounts = access.accounts.is_some();
        let (files, admin_port) = node_toml::render(&listeners, access, &settings, connectors, &report);
        let mut created = Vec::new();
        if let Err(error) = write(out, &files, &mut created).and_then(|()| validate(out, console)) {
            for path in created {
                // The first error is the one to report.
                let _ = fs::remove_file(path);
            }
            return Err(error);
        }
        let names: Vec<_> = created.iter().map(|path| path.display().to_string()).collect();
        write!(console.output, "{report}").map_err(CtlError::output)?;
        let (names, listeners, notes) = (names.join(", "), listeners.len(), report.count());
        let steps = if has_accounts { next_steps(out, admin_port) } else { String::new() };
        writeln!(console.notes, "wrote {names}; listeners: {listeners}, notes to review: {notes}{steps}")
            .map_err(CtlError::output)
    }
}

/// The rules come first, so that no user can log in before its rules are in force.
fn next_steps(dir: &Path, admin_port: u16) -> String {
    let commands = [("rules", node_toml::RULES), ("users", node_toml::USERS)].map(|(kind, name)| {
        let mut path = dir.join(name).display().to_string();
        if !path.chars().all(|c| c.is_alphanumeric() || "/._-".contains(c)) {
            path = format!("'{}'", path.replace('\'', r"'\''"));
        }
        format!("\n  bifroctl {kind} import {path} --url 127.0.0.1:{admin_port}")
    });
    format!("\nstart the node, and then run:{}", commands.concat())
}

fn write(dir: &Path, files: &[OutputFile], created: &mut Vec<PathBuf>) -> Result<(), CtlError> {
    fs::create_dir_all(dir).map_err(CtlError::file(dir, "create it"))?;
    for OutputFile { name, text, mode } in files {
        let path = dir.join(name);
        let opened = OpenOptions::new().write(true).create_new(true).mode(*mode).open(&path);
        let mut file = opened.map_err(|error| match error.kind() {
            ErrorKind::AlreadyExists => CtlError::Usage(format!(
                "{}: exists already, and nothing was written; choose another directory with --out",
                path.display()
            )),
            _ => CtlError::file(&path, "create it")(error),
        })?;
        created.push(path.clone());
        file.write_all(text.as_bytes()).and_then(|()| file.sync_all()).map_err(CtlError::file(&path, "write it"))?;
    }
    Ok(())
}

/// Runs the checks of `bifro-uring --check-config`.
fn validate(dir: &Path, console: &mut Console<'_>) -> Result<(), CtlError> {
    let rejected = |problem: String| {
        CtlError::Usage(format!("the broker would not start with the result, so nothing was written: {problem}"))
    };
    let loaded = Loaded::load(Source::File(dir.join(node_toml::NAME))).map_err(|error| rejected(error.to_string()))?;
    match Broker::find() {
        Ok(broker) => broker.check(&loaded.source, &loaded.environment).map_err(rejected),
        Err(problem) => writeln!(console.notes, "the files that {} names are not checked: {problem}", loaded.source)
            .map_err(CtlError::output),
    }
}
