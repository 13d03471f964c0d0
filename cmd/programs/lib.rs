//! The code of the two programs: the node for bifro-uring, and [`ctl`] for bifroctl.
//!
//! The library expects to own its process. It sets the global allocator. [`node::run`] takes the signals, may start the
//! program again with the same arguments, and exits the process after a fatal error.

/// Loads, merges and checks the configuration.
pub mod config {
    pub use bifro_config::{
        ConfigError, ConfigErrors, Environment, Lines, Loaded, QueuesConfig, REFERENCE, Reload, Source, bound, diff,
        memory,
    };
}

/// `bifroctl`, the tool of operators.
pub mod ctl {
    pub use bifro_ctl::{Cli, Console, CtlError};

    /// Parses the command line, runs the command and reports any error.
    pub fn main() -> std::process::ExitCode {
        bifro_manuals::parse::<Cli>(env!("BIFRO_VERSION")).run_in_process()
    }
}

pub use bifro_access::{acl, auth};
pub use bifro_events::logging;
pub use bifro_node::{admin, cli, node, selfcheck, signals};
