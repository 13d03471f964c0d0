//! Runs the broker from your own `main`, or checks its configuration and access rules without a broker.
//!
//! ```
//! use bifro_cmd::config::{AdminConfig, Loaded, Source};
//!
//! // `Source::File` reads a node.toml.
//! let mut loaded = Loaded::load(Source::Defaults)?.with_cores(1)?.volatile();
//! loaded.config.admin = AdminConfig { stall_s: 5, ..Default::default() };
//! loaded.config.admin.tenant_metrics_max = 500;
//! // This also reads the files that the configuration names, such as the access rules.
//! bifro_cmd::node::check(&loaded)?;
//! assert!(loaded.to_annotated_toml().contains("tenant_metrics_max = 500"));
//! // `bifro_cmd::node::run(loaded)` would now serve clients until SIGTERM.
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```
//!
//! The library expects to own its process. It sets the global allocator. [`node::run`] takes the signals, may start the
//! program again with the same arguments, and exits the process after a fatal error.
//!
//! What this page shows stays in later releases. Anything else that these types offer is internal. The tables of the
//! configuration can gain keys, so change single keys, or build a table from its defaults.

/// Loads, merges and checks the configuration.
pub mod config {
    pub use bifro_config::{ConfigError, ConfigErrors, Loaded, Source};
    pub use bifro_core::config::AdminConfig;
}

/// Checks or runs a node.
pub mod node {
    pub use bifro_node::node::{StartError, check, run};
}
