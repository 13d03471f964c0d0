//! `bifroctl doctor`: what a node started here, by this user and with these limits, would get. If an older
//! release runs here, it also says what an upgrade would refuse.

mod disk;
mod machine;
mod network;
mod upgrade;

use super::Console;
use super::broker::Broker;
use super::endpoint::Admin;
use super::error::CtlError;
use bifro_config::{Environment, Loaded, Source};
use bifro_machine::directory;
use clap::Args;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};

/// Where the chart and the packages have the configuration.
const INSTALLED: [&str; 2] = [crate::pod::CONFIG, "/etc/bifro-uring/node.toml"];
/// The variables of the systemd unit.
const UNIT_VARIABLES: &str = "/etc/default/bifro-uring";

/// Checks this machine for a node, and a running cluster for an upgrade.
#[derive(Debug, Args)]
pub(super) struct DoctorArgs {
    /// The node's configuration file. Default: that of the installed package, if any. BIFRO_ variables apply as they do
    /// for the node.
    #[arg(long, value_name = "FILE")]
    config: Option<PathBuf>,
    /// Admin endpoint of a cluster to ask what this release would refuse. Default: the node that runs with the
    /// configuration, if it has an older release. The key comes from BIFROCTL_KEY.
    #[arg(long, visible_alias = "admin")]
    url: Option<String>,
}

/// The result of one check. Warnings and failures include the remedy.
enum Verdict {
    Ok(String),
    /// The node would start, with a drawback.
    Warn(String),
    /// The node would not start, would lose its data, or would refuse what works today.
    Fail(String),
}

/// Subjects with their verdicts, one for each line of output.
type Report = Vec<(&'static str, Verdict)>;

impl DoctorArgs {
    pub(super) fn run(&self, console: &mut Console<'_>) -> Result<(), CtlError> {
        let report = self.examine();
        let printed = report.iter().try_for_each(|(subject, verdict)| {
            let (mark, text) = match verdict {
                Verdict::Ok(text) => ("ok", text),
                Verdict::Warn(text) => ("warn", text),
                Verdict::Fail(text) => ("FAIL", text),
            };
            writeln!(console.output, "{mark:<5} {subject:<14}  {text}")
        });
        if report.iter().any(|(_, verdict)| matches!(verdict, Verdict::Fail(_))) {
            return Err(CtlError::Usage("some checks have failed: see the lines marked FAIL".to_owned()));
        }
        printed.map_err(CtlError::output)
    }

    fn examine(&self) -> Report {
        let installed = INSTALLED.iter().map(PathBuf::from).find(|file| self.config.is_none() && file.exists());
        let environment = if installed.is_some() { environment_of_unit() } else { Environment::of_process() };
        let source = self.config.clone().or_else(|| installed.clone()).map_or(Source::Defaults, Source::File);
        let loaded = match Loaded::load_with(source.clone(), &environment) {
            Ok(loaded) => loaded,
            Err(errors) => {
                let failures = errors.0.iter().map(|error| ("configuration", Verdict::Fail(error.to_string())));
                // A file of the last release often has a removed key.
                let readable = match Loaded::load_leniently(source, &environment) {
                    Ok((loaded, _)) => loaded,
                    Err(_) => Loaded::load(Source::Defaults).expect("the defaults are valid"),
                };
                return failures.chain(self.examine_cluster(&readable, None)).collect();
            }
        };
        if let Some(Err(error)) = installed.map(|_| directory::become_owner(Path::new(&loaded.config.node.data_dir))) {
            return vec![("user", Verdict::Fail(error.to_string()))];
        }
        let files = examine_files(&loaded);
        let (config, shards) = (&loaded.config, bifro_machine::shard_count(&loaded));
        let mut report = vec![("configuration", files)];
        report.extend(machine::examine(config, shards));
        let is_in_use = disk::is_in_use(config);
        let is_running = is_in_use && (self.config.is_none() || self.url.is_some());
        report.extend(disk::examine(config, is_running));
        report.extend(network::examine(config, shards, is_running));
        let of_node = config.admin.bind.filter(|bind| bind.port() != 0 && is_in_use).map(reachable);
        report.extend(self.examine_cluster(&loaded, of_node));
        report
    }

    fn examine_cluster(&self, loaded: &Loaded, of_node: Option<String>) -> Report {
        match self.url.clone().or(of_node).map(|url| Admin::at(url).open()) {
            Some(Ok(endpoint)) => upgrade::examine(&endpoint, loaded, self.url.is_some()),
            Some(Err(error)) => vec![("upgrade", Verdict::Fail(error.to_string()))],
            None => Report::new(),
        }
    }
}

fn examine_files(loaded: &Loaded) -> Verdict {
    if let Err(errors) = loaded.check_effects() {
        return Verdict::Fail(errors.to_string());
    }
    match Broker::find().map(|broker| broker.check(&loaded.source, &loaded.environment)) {
        Ok(Ok(())) => Verdict::Ok(loaded.source.to_string()),
        Ok(Err(error)) => Verdict::Fail(error),
        Err(problem) => Verdict::Warn(format!("the files that {} names are not checked: {problem}", loaded.source)),
    }
}

fn reachable(bind: SocketAddr) -> String {
    if bind.ip().is_unspecified() { format!("localhost:{}", bind.port()) } else { bind.to_string() }
}

/// The variables of this process over those of the unit.
fn environment_of_unit() -> Environment {
    let text = std::fs::read_to_string(UNIT_VARIABLES).unwrap_or_default();
    let unquoted = |value: &str| {
        let inner = ['"', '\''].iter().find_map(|&quote| value.strip_circumfix(quote, quote));
        inner.unwrap_or(value).to_owned()
    };
    let lines = text.lines().filter_map(|line| line.split_once('='));
    let of_unit = lines.map(|(name, value)| (name.trim().into(), unquoted(value.trim()).into()));
    Environment::from_variables(of_unit.chain(std::env::vars_os()))
}
