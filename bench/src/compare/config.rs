//! The file that names the brokers and scenarios of a comparison.

use super::{CompareError, failed};
use crate::options::CompareOptions;
use serde::Deserialize;
use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::net::{SocketAddr, TcpListener};
use std::num::NonZeroU8;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

/// The configuration file.
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Config {
    /// Rounds; each starts every broker once per scenario.
    pub rounds: u32,
    /// Runs of each broker in a round. The shorter and the more they are, the less a machine's changes of speed count.
    pub repeats: Option<u32>,
    /// Seconds to measure.
    pub duration_s: f64,
    /// Seconds of load before measuring.
    pub warm_up_s: f64,
    /// CPUs of the brokers. The default is all, or one half with `own_cpus`.
    #[serde(default)]
    pub broker_cpus: Vec<usize>,
    /// CPUs of the generator. The default is all, or the other half with `own_cpus`.
    #[serde(default)]
    pub generator_cpus: Vec<usize>,
    /// Each node of a setup gets one of the brokers' CPUs for each shard, and no other.
    #[serde(default)]
    pub own_cpus: bool,
    /// Setups, as for `--setups`. They replace the brokers, and the result is in Markdown.
    #[serde(default)]
    pub setups: Vec<String>,
    /// Further tables for the configuration of bifro-uring in the setups.
    #[serde(default)]
    pub settings: String,
    /// The first port of the setups' block. It keeps other comparisons out of the block.
    #[serde(skip)]
    pub(super) port_claim: Option<Arc<TcpListener>>,
    /// Brokers; ratios are to the first.
    #[serde(default, rename = "broker")]
    pub brokers: Vec<Broker>,
    /// Scenarios.
    #[serde(rename = "scenario")]
    pub scenarios: Vec<Scenario>,
    /// The scenarios go through TLS.
    #[serde(skip)]
    pub tls: bool,
}

impl Config {
    pub(super) fn has_setups(&self) -> bool {
        !self.setups.is_empty()
    }

    pub(super) fn repeats_of(&self, scenario: &Scenario) -> u32 {
        scenario.repeats.or(self.repeats).unwrap_or(1)
    }

    /// Reads a file, and applies the command line to it.
    pub(super) fn read(options: &CompareOptions) -> Result<Self, CompareError> {
        let path = options.config.display().to_string();
        let text = fs::read_to_string(&options.config).map_err(failed(&path))?;
        let parsed = toml::from_str(&text);
        let mut config: Self =
            parsed.map_err(|source| CompareError::Config { path: path.clone(), source: Box::new(source) })?;
        config.apply(options).map_err(|reason| CompareError::Invalid { path, reason })?;
        Ok(config)
    }

    fn apply(&mut self, options: &CompareOptions) -> Result<(), String> {
        self.tls = options.tls;
        if !options.setups.is_empty() {
            self.setups.clone_from(&options.setups);
        }
        if self.has_setups() {
            self.brokers.clear();
            self.add_setups(options.old.as_deref())?;
        }
        choose("scenario", &mut self.scenarios, |scenario| &scenario.name, &options.only)?;
        choose("broker", &mut self.brokers, |broker| &broker.name, &options.brokers)?;
        self.rounds = options.rounds.unwrap_or(self.rounds);
        if let Some(duration_s) = options.duration {
            self.duration_s = duration_s;
            self.scenarios.iter_mut().for_each(|scenario| scenario.duration_s = None);
        }
        if let Some(more) = &options.with {
            self.scenarios.iter_mut().for_each(|scenario| scenario.run += &format!(" {more}"));
        }
        let allowed = crate::proc::allowed_cpus();
        for (list, chosen) in
            [(&mut self.broker_cpus, &options.broker_cpus), (&mut self.generator_cpus, &options.generator_cpus)]
        {
            let Some(chosen) = chosen else { continue };
            if let Some(cpu) = chosen.iter().find(|cpu| !allowed.contains(cpu)) {
                return Err(format!("CPU {cpu} is not available"));
            }
            list.clone_from(chosen);
        }
        self.divide_cpus(&allowed);
        for scenario in &self.scenarios {
            if self.rounds == 0 || self.repeats_of(scenario) == 0 {
                return Err("`rounds` and `repeats` must be at least 1".into());
            }
            if Duration::try_from_secs_f64(scenario.settle_s).is_err() {
                return Err(format!("`settle_s` of {} must be a number of seconds", scenario.name));
            }
        }
        if self.scenarios.iter().any(|scenario| self.repeats_of(scenario) > 1) { self.check_ports() } else { Ok(()) }
    }

    fn check_ports(&self) -> Result<(), String> {
        let mut users = BTreeMap::new();
        for broker @ Broker { name, .. } in &self.brokers {
            for port in broker
                .nodes()
                .map(|node| broker.address(node, false).port())
                .chain(broker.tls_port.filter(|&port| port != broker.port))
            {
                if let Some(other) = users.insert(port, name) {
                    return Err(format!("{other} and {name} have port {port}, but `repeats` runs both at once"));
                }
            }
        }
        Ok(())
    }
}

/// Keeps the `chosen` items, or all if none is chosen.
fn choose<T>(kind: &str, items: &mut Vec<T>, name: fn(&T) -> &String, chosen: &[String]) -> Result<(), String> {
    let mut names = BTreeSet::new();
    if let Some(twice) = items.iter().map(name).find(|&name| !names.insert(name)) {
        return Err(format!("more than one {kind} is named {twice}"));
    }
    if let Some(unknown) = chosen.iter().find(|one| !names.contains(one)) {
        return Err(format!("no {kind} is named {unknown}; there are {names:?}"));
    }
    items.retain(|item| chosen.is_empty() || chosen.contains(name(item)));
    Ok(())
}

/// How to start a broker. In command and configuration `{port}`, `{tls_port}`, `{admin_port}`, `{node}`, `{dir}` (a
/// fresh directory), `{config}` (its configuration file) and `{bin}` (the directory of this program) are replaced. The
/// directory holds `cert.pem` and `key.pem`, a self-signed certificate for P-256, and `secret` for a cluster.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Broker {
    /// Its name.
    pub name: String,
    /// Program and arguments.
    pub command: Vec<String>,
    /// Port it is to listen on.
    pub port: u16,
    /// Port on which it is to take TLS.
    pub tls_port: Option<u16>,
    /// Port of the metrics of bifro-uring, which tell the share of the messages that it has written.
    pub admin_port: Option<u16>,
    /// Processes of a cluster. They are numbered from 0, and each adds its number to the ports.
    pub nodes: Option<NonZeroU8>,
    /// It is left out if its program is not installed.
    #[serde(default)]
    pub optional: bool,
    /// Content of its configuration file.
    #[serde(default)]
    pub config: String,
    /// It is driven without TLS in any case.
    #[serde(skip)]
    pub is_plain: bool,
    /// The `{cluster_port}` of each node, if this is the cluster of a setup.
    #[serde(skip)]
    pub(super) cluster_ports: Vec<u16>,
    /// The `{health_port}` of each node of NATS, which takes connections before it can serve them.
    #[serde(skip)]
    pub(super) health_ports: Vec<u16>,
}

impl Broker {
    /// Why it cannot take part.
    pub(super) fn obstacle(&self, config: &Config) -> Option<String> {
        let program = self.command.first().map_or("", String::as_str);
        // Joining an absolute path gives that path.
        let path = std::env::var_os("PATH").unwrap_or_default();
        if self.optional && !std::env::split_paths(&path).any(|dir| dir.join(program).is_file()) {
            return Some(format!("there is no `{program}` in PATH"));
        }
        if self.nodes().any(|node| config.cpus_of(self, node).is_none()) {
            return Some(format!("it needs a CPU for each shard, and the brokers have {}", config.broker_cpus.len()));
        }
        (config.tls && self.tls_port.is_none()).then(|| "it has no tls_port".to_owned())
    }

    pub(super) fn nodes(&self) -> Range<u16> {
        0..self.nodes.map_or(1, |nodes| nodes.get().into())
    }

    pub(super) fn address(&self, node: u16, tls: bool) -> SocketAddr {
        ([127, 0, 0, 1], self.tls_port.filter(|_| tls).unwrap_or(self.port).saturating_add(node)).into()
    }

    pub(super) fn admin_addresses(&self) -> Vec<SocketAddr> {
        self.nodes().filter_map(|node| self.admin_address(node)).collect()
    }

    pub(super) fn admin_address(&self, node: u16) -> Option<SocketAddr> {
        Some(([127, 0, 0, 1], self.admin_port?.saturating_add(node)).into())
    }
}

/// What to run.
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Scenario {
    /// Its name.
    pub name: String,
    /// Subcommand and options, as on the command line.
    pub run: String,
    /// Seconds to measure, if not the file's.
    pub duration_s: Option<f64>,
    /// Seconds of load before measuring, if not the file's.
    pub warm_up_s: Option<f64>,
    /// Runs of each broker in a round, if not the file's.
    pub repeats: Option<u32>,
    /// Seconds between the start of the brokers and their first run.
    #[serde(default)]
    pub settle_s: f64,
    /// Names of the brokers that cannot run it.
    #[serde(default)]
    pub without: Vec<String>,
}

impl Scenario {
    /// A fleet has its own options for time, and its own result.
    pub(super) fn is_fleet(&self) -> bool {
        self.run.starts_with("fleet")
    }

    /// Whether its subscribers have persistent sessions.
    pub(super) fn is_persistent(&self) -> bool {
        self.run.contains("--persistent") || self.run.starts_with("session") || self.is_fleet()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_comparison_of_the_repository_can_be_read() {
        let config: Config = toml::from_str(include_str!("../../compare.toml")).expect("valid");
        assert_eq!(
            config.brokers.iter().map(|broker| broker.name.as_str()).collect::<Vec<_>>(),
            ["bifro-uring", "flashmq", "mosquitto", "limit"]
        );
        let others = [
            include_str!("../../durable.toml"),
            include_str!("../../devices.toml"),
            include_str!("../../public.toml"),
            include_str!("../../nats.toml"),
            include_str!("../../scaling.toml"),
            include_str!("../../topics.toml"),
            include_str!("../../storm.toml"),
        ];
        let others = others.map(|text| toml::from_str::<Config>(text).expect("valid"));
        for scenario in others.iter().chain([&config]).flat_map(|config| &config.scenarios) {
            let words = ["bifro-bench"].into_iter().chain(scenario.run.split_whitespace());
            assert!(<crate::options::Cli as clap::Parser>::try_parse_from(words).is_ok(), "{}", scenario.name);
        }
    }

    /// Why the repository's file is refused, with `from` replaced by `to` and these arguments.
    fn refusal(from: &str, to: &str, arguments: &str) -> Option<String> {
        use crate::options::{Cli, Command};
        let words = ["bifro-bench", "compare"].into_iter().chain(arguments.split_whitespace());
        let Command::Compare(options) = <Cli as clap::Parser>::parse_from(words).command else { unreachable!() };
        let text = include_str!("../../compare.toml").replace(from, to);
        toml::from_str::<Config>(&text).expect("valid").apply(&options).err()
    }

    #[test]
    fn what_would_give_wrong_figures_is_refused() {
        for (from, to, arguments, expected) in [
            ("18832", "18831", "", "bifro-uring and mosquitto have port 18831"),
            ("name = \"limit\"", "name = \"flashmq\"", "", "more than one broker is named flashmq"),
            ("", "", "--only churn,fanuot", "no scenario is named fanuot"),
            ("", "", "--rounds 0", "`rounds` and `repeats`"),
            ("repeats = 1\n", "repeats = 0\n", "", "`rounds` and `repeats`"),
            ("settle_s = 3.5", "settle_s = -1", "", "`settle_s` of open-5k"),
        ] {
            let refusal = refusal(from, to, arguments);
            assert!(refusal.as_ref().is_some_and(|text| text.starts_with(expected)), "{expected}: {refusal:?}");
        }
        assert_eq!(refusal("18832", "18831", "--only idle"), None, "without repeats they run one at a time");
    }
}
