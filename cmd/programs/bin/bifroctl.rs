//! The operator's tool.

use std::process::ExitCode;

fn main() -> ExitCode {
    bifro_manuals::parse::<bifro_ctl::Cli>(env!("BIFRO_VERSION")).run_in_process()
}
