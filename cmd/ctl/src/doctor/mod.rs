//! `bifroctl doctor`: what a node started here, by this user and with these limits, would get.

mod disk;
mod machine;
mod network;

use super::Console;
use super::error::CtlError;
use bifro_node::config::{Environment, Loaded, Source};
use bifro_node::node;
use clap::Args;
use std::path::PathBuf;

/// Checks this machine for a node.
#[derive(Debug, Args)]
pub(super) struct DoctorArgs {
    /// The node's configuration file. BIFRO_ variables apply as they do for the node.
    #[arg(long, value_name = "FILE")]
    config: Option<PathBuf>,
}

/// The result of one check. Warnings and failures include the remedy.
enum Verdict {
    Ok(String),
    /// The node would start, with a drawback.
    Warn(String),
    /// The node would not start.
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
            return Err(CtlError::Usage("a node could not start here: see the lines marked FAIL".to_owned()));
        }
        printed.map_err(CtlError::output)
    }

    fn examine(&self) -> Report {
        let source = self.config.clone().map_or(Source::Defaults, Source::File);
        let loaded = match Loaded::load_with(source, &Environment::of_process()) {
            Ok(loaded) => loaded,
            Err(errors) => {
                return errors.0.iter().map(|error| ("configuration", Verdict::Fail(error.to_string()))).collect();
            }
        };
        let files = match node::check(&loaded) {
            Ok(()) => Verdict::Ok(loaded.source.to_string()),
            Err(error) => Verdict::Fail(error.to_string()),
        };
        let (config, shards) = (&loaded.config, node::shard_count(&loaded));
        let mut report = vec![("configuration", files)];
        report.extend(machine::examine(config, shards));
        report.extend(disk::examine(config));
        report.extend(network::examine(config, shards));
        report
    }
}
