//! The broker of the previous release, and clusters that run it.
//!
//! `BIFRO_RELEASED` names the broker of the previous release, as a binary or packed with xz. `BIFRO_RELEASED_0_2` and
//! `BIFRO_RELEASED_0_1` name older ones. docs/development.md says how to build them.

use crate::cluster::{LONG_QUEUES, SECRET, free_address, table, wait_for};
use crate::process::fresh_dir;
use crate::{Broker, PATIENCE, skip};
use std::fs::File;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::thread::sleep;
use std::time::{Duration, Instant};

/// An earlier release.
#[derive(Clone, Copy, Debug)]
pub struct Release {
    variable: &'static str,
    /// Where its broker is looked for without the variable.
    packed: &'static str,
}

impl Release {
    /// The first release.
    pub const V0_1: Self = Self { variable: "BIFRO_RELEASED_0_1", packed: "91fbade-bifro-uring.xz" };
    /// The last release without queues.
    pub const V0_2: Self = Self { variable: "BIFRO_RELEASED_0_2", packed: "4cb2353/bifro-uring.xz" };
    /// Release 0.3.
    pub const PREVIOUS: Self = Self { variable: "BIFRO_RELEASED", packed: "5778573/bifro-uring.xz" };

    fn find(self) -> Option<PathBuf> {
        let above = Path::new(env!("CARGO_MANIFEST_DIR")).ancestors();
        let mut beside = above.map(|dir| dir.join("shared/released").join(self.packed));
        std::env::var_os(self.variable).map(PathBuf::from).or_else(|| beside.find(|path| path.exists()))
    }

    /// Its broker. If there is none, prints a notice and returns `None`.
    ///
    /// # Panics
    /// If it cannot be unpacked.
    pub fn broker(self) -> Option<PathBuf> {
        if crate::seccomp::is_io_uring_refused() {
            skip("the earlier release needs io_uring");
            return None;
        }
        let found = self.find();
        if found.is_none() {
            skip(&format!("no broker of an earlier release: set {}, as docs/development.md says", self.variable));
        }
        found.map(unpack)
    }
}

/// Restarts an empty node with the data format of the previous release, as if it had been upgraded.
///
/// # Panics
/// If its directory cannot be written.
pub fn in_first_format(node: Broker) -> Broker {
    let stopped = node.stop();
    std::fs::write(stopped.dir.join("data/FORMAT"), "bifro-uring data format 1\n").expect("the marker is written");
    stopped.restart()
}

/// The previous release's [broker](Release::broker).
pub fn released() -> Option<PathBuf> {
    Release::PREVIOUS.broker()
}

/// The [broker](Release::broker) of 0.2, and that of 0.1 if it is at hand.
pub fn releases_before_0_3() -> impl Iterator<Item = PathBuf> {
    Release::V0_2
        .broker()
        .into_iter()
        .flat_map(|second| std::iter::once(second).chain(Release::V0_1.find().map(unpack)))
}

fn unpack(path: PathBuf) -> PathBuf {
    if path.extension().is_none_or(|extension| extension != "xz") {
        return std::path::absolute(path).expect("a path");
    }
    let program = fresh_dir("released").join("bifro-uring");
    let unpacked = File::create(&program).expect("a file");
    let status = Command::new("xz").arg("-dc").arg(&path).stdout(unpacked).status().expect("xz runs");
    assert!(status.success(), "{} cannot be unpacked", path.display());
    assert!(Command::new("chmod").arg("+x").arg(&program).status().expect("chmod runs").success());
    program
}

/// A cluster of three nodes that run this program.
pub fn three(program: &Path) -> Vec<Broker> {
    let bind: Vec<SocketAddr> = (0..3).map(|_| free_address()).collect();
    let begin = |&here: &SocketAddr| {
        let listener = "[[listener]]\nprotocol = \"tcp\"\nbind = \"127.0.0.1:0\"\n";
        let config = format!("{listener}{}", table(here, &bind[..1], LONG_QUEUES));
        Broker::begin_as(program, 1, &config, &[("cluster.secret", SECRET)])
    };
    let nodes: Vec<Broker> = bind.iter().map(begin).collect();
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
