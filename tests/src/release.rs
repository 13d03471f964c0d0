//! The broker of the previous release, and clusters that run it.
//!
//! `BIFRO_RELEASED` names the broker of the previous release, as a binary or packed with xz. `BIFRO_RELEASED_0_1` to
//! `BIFRO_RELEASED_0_3` name older ones. docs/development.md says how to build them.

use crate::cluster::{LONG_QUEUES, SECRET, free_address, table, wait_for};
use crate::process::fresh_dir;
use crate::{Broker, PATIENCE, foreign, skip};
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
    /// The last release with data format 1.
    pub const V0_3: Self = Self { variable: "BIFRO_RELEASED_0_3", packed: "5778573/bifro-uring.xz" };
    /// Release 0.4.
    pub const PREVIOUS: Self = Self { variable: "BIFRO_RELEASED", packed: "b947960/bifro-uring.xz" };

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
        found.and_then(unpack)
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

fn unpack(path: PathBuf) -> Option<PathBuf> {
    if path.extension().is_none_or(|extension| extension != "xz") {
        return Some(std::path::absolute(path).expect("a path"));
    }
    let xz = foreign::find("xz", [])?;
    let program = fresh_dir("released").join("bifro-uring");
    let unpacked = File::create(&program).expect("a file");
    let status = Command::new(xz).arg("-dc").arg(&path).stdout(unpacked).status().expect("xz runs");
    assert!(status.success(), "{} cannot be unpacked", path.display());
    assert!(Command::new("chmod").arg("+x").arg(&program).status().expect("chmod runs").success());
    Some(program)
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
