//! The command line of `bifro-uring`.

use clap::Parser;
use std::path::PathBuf;

const ENVIRONMENT: &str = "Every configuration key can also be set in the environment: BIFRO_NODE__DATA_DIR sets \
    node.data_dir, BIFRO_LISTENER__0__BIND the address of the first listener. A flag wins over a variable, and a \
    variable over the file.";

/// A multi-tenant MQTT broker with one thread per core.
///
/// Without arguments it serves this machine's clients on 127.0.0.1:1883 (TCP) and 127.0.0.1:8083 (WebSocket).
#[derive(Debug, Parser)]
#[command(name = "bifro-uring", version, after_help = ENVIRONMENT)]
pub struct Arguments {
    /// Cores to use; 0 = every usable one. Wins over `node.cores`.
    #[arg(long, value_name = "N")]
    pub cores: Option<u16>,
    /// Configuration file; see `--print-config` for every key.
    #[arg(long, value_name = "FILE")]
    pub config: Option<PathBuf>,
    /// Keep nothing on disk: sessions and retained messages end with the process. Wins over `store.durability`.
    #[arg(long)]
    pub volatile: bool,
    /// Start a copy of a data directory separately from the cluster it was copied from. Copies given the same name form
    /// one new cluster with all stored data, and never join the original. Has no effect at later starts. If only some
    /// nodes were copied, see `bifroctl range recover`.
    #[arg(long, value_name = "NAME")]
    pub as_new_cluster: Option<String>,
    /// Save what is readable in the damaged data directory of a stopped node, then exit. The damaged files are kept. A
    /// node of a cluster does not need this: it repairs itself from the other nodes.
    #[arg(long, conflicts_with_all = ["volatile", "as_new_cluster", "check_config", "print_config"])]
    pub salvage: bool,
    /// Check the configuration and everything it names, then exit.
    #[arg(long)]
    pub check_config: bool,
    /// Print the effective configuration as TOML, with the origin of each value, then exit.
    #[arg(long)]
    pub print_config: bool,
}
