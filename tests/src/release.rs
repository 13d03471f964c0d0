//! The broker of the previous release, and clusters that run it.
//!
//! `BIFRO_RELEASED` names the broker of the previous release, and `BIFRO_RELEASED_0_1` to `BIFRO_RELEASED_0_4` name
//! older ones. `scripts/released.sh` builds them.

use crate::cluster::{LONG_QUEUES, SECRET, free_address, table, wait_for};
use crate::{Broker, PATIENCE, skip, skip_as};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::thread::sleep;
use std::time::{Duration, Instant};

/// An earlier release.
#[derive(Clone, Copy, Debug)]
pub struct Release {
    variable: &'static str,
    /// The name of the skip in `.ci/may-skip`.
    skip: &'static str,
}

impl Release {
    /// The first release.
    pub const V0_1: Self = Self::older("BIFRO_RELEASED_0_1");
    /// The last release without queues.
    pub const V0_2: Self = Self::older("BIFRO_RELEASED_0_2");
    /// The last release with data format 1.
    pub const V0_3: Self = Self::older("BIFRO_RELEASED_0_3");
    /// The last release with data format 2.
    pub const V0_4: Self = Self::older("BIFRO_RELEASED_0_4");
    /// Release 0.5.
    pub const PREVIOUS: Self = Self { variable: "BIFRO_RELEASED", skip: "previous-release" };

    const fn older(variable: &'static str) -> Self {
        Self { variable, skip: "older-releases" }
    }

    /// Its broker. If there is none, prints a notice and returns `None`.
    ///
    /// # Panics
    /// If the variable is empty.
    pub fn broker(self) -> Option<PathBuf> {
        if crate::seccomp::is_io_uring_refused() {
            skip("the earlier release needs io_uring");
            return None;
        }
        let Some(path) = std::env::var_os(self.variable) else {
            skip_as(self.skip, &format!("set {}, as docs/development.md says", self.variable));
            return None;
        };
        Some(std::path::absolute(path).expect("the variable names a file"))
    }
}

/// Gives empty nodes the data directories that `program` makes, as if they had been upgraded from it.
///
/// # Panics
/// If their data cannot be deleted.
pub fn all_upgraded_from(program: &Path, nodes: Vec<Broker>) -> Vec<Broker> {
    let emptied = Vec::from_iter(nodes.into_iter().map(Broker::crash));
    emptied.iter().for_each(|node| std::fs::remove_dir_all(node.dir.join("data")).expect("it has a data directory"));
    let begun = Vec::from_iter(emptied.into_iter().map(|node| node.begin_as(program)));
    let older = Vec::from_iter(begun.into_iter().map(Broker::until_ready));
    older.into_iter().map(|node| node.stop().restart()).collect()
}

/// As [`all_upgraded_from`], for a single node.
pub fn upgraded_from(program: &Path, node: Broker) -> Broker {
    all_upgraded_from(program, vec![node]).remove(0)
}

/// The previous release's [broker](Release::broker).
pub fn released() -> Option<PathBuf> {
    Release::PREVIOUS.broker()
}

/// Starts a new node with this program, without waiting.
pub fn begin(program: &Path, bind: SocketAddr, seed: SocketAddr) -> Broker {
    let listener = "[[listener]]\nprotocol = \"tcp\"\nbind = \"127.0.0.1:0\"\n";
    let config = format!("{listener}{}", table(bind, &[seed], LONG_QUEUES));
    Broker::begin_as(program, 1, &config, &[("cluster.secret", SECRET)])
}

/// A cluster of three nodes that run this program.
pub fn three(program: &Path) -> Vec<Broker> {
    let bind: Vec<SocketAddr> = (0..3).map(|_| free_address()).collect();
    let nodes: Vec<Broker> = bind.iter().map(|&here| begin(program, here, bind[0])).collect();
    let nodes: Vec<Broker> = nodes.into_iter().map(Broker::until_ready).collect();
    until_served(&nodes);
    nodes
}

/// Waits until all nodes know each other and every range has its leader and replicas. The number of ranges depends on
/// the release that founded the cluster.
///
/// # Panics
/// If that takes too long.
pub fn until_served(nodes: &[Broker]) {
    nodes.iter().for_each(|node| _ = wait_for(node, &vec!["alive"; nodes.len()]));
    let (start, mut since) = (Instant::now(), None);
    loop {
        let sum = |name: &str| nodes.iter().map(|node| node.metric(name)).sum::<f64>();
        let lacking = ["bifro_ranges_unled", "bifro_ranges_moving", "bifro_nodes_unheard"].map(sum);
        if lacking != [0.0; 3] {
            since = None;
        } else if since.get_or_insert_with(Instant::now).elapsed() > Duration::from_millis(300) {
            // A short quiet period is enough, since a leader checks placement as soon as it learns of a node.
            return;
        }
        assert!(start.elapsed() < 3 * PATIENCE, "unled, moving, unheard: {lacking:?}");
        sleep(Duration::from_millis(50));
    }
}
