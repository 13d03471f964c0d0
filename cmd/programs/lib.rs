//! Runs the broker from your own `main`, or checks its configuration and access rules without a broker. The programs
//! bifro-uring and bifroctl are built on this library.
//!
//! ```
//! use bifro_cmd::config::{Loaded, Source};
//!
//! // `Source::File` reads a node.toml.
//! let mut loaded = Loaded::load(Source::Defaults)?.with_cores(1)?.volatile();
//! loaded.config.admin.tenant_metrics_max = 500;
//! bifro_cmd::node::check(&loaded)?;
//! assert!(loaded.to_annotated_toml().contains("tenant_metrics_max = 500"));
//! // `bifro_cmd::node::run(loaded)` would now serve clients until SIGTERM.
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```
//!
//! The library expects to own its process. It sets the global allocator. [`node::run`] takes the signals, may start the
//! program again with the same arguments, and exits the process after a fatal error.
//!
//! The public items of a release stay in later ones. The types of the configuration can gain keys, so build them from
//! their defaults: `AdminConfig { stall_s: 5, ..Default::default() }`.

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
