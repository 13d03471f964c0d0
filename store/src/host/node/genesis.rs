//! The identity of the node and of its cluster. Both are decided once and read at every start.
//!
//! ```text
//! data/NODE      the node's id, chosen at random when the directory is created
//! data/CLUSTER   the parameters that the founders agreed on (bifro-genesis); a standalone node chooses them
//! data/GENESIS   until then, what the node has promised and accepted as a seed
//! data/UNUSED    empty; exists while a cluster that stores nothing is being deleted
//! ```
//! Each file is text with one field per line. The first line has its name and version (`bifro-uring cluster 1`). The
//! last is `check N`, a CRC-32 of the preceding text. A file is replaced atomically: write a copy, sync, rename.

use crate::data_dir::{self, DataDir};
use crate::host::error::HostError;
use bifro_core::ids::{ClusterId, NodeId, keyed_hash};
use bifro_genesis::{Ballot, ClusterGenesis, Ledger, Vote};
use std::fmt::Write as _;
use std::fs::File;
use std::io::{self, Read};
use std::path::{Path, PathBuf};

const NODE: &str = "NODE";
const CLUSTER: &str = "CLUSTER";
const GENESIS: &str = "GENESIS";
const UNUSED: &str = "UNUSED";

/// The node's identity and the fixed parameters of its cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Genesis {
    /// The node's identity.
    pub node: NodeId,
    /// The cluster's id. A standalone node has one too.
    pub cluster: ClusterId,
    /// The secret key of the hashes for placement and publisher identity. The same on all nodes.
    pub seed: u64,
    /// The number of inbox ranges, which is also the number of retain ranges. The same on all nodes.
    pub ranges: u16,
    /// The nodes that founded the cluster, in ascending order.
    pub founders: Vec<NodeId>,
}

impl Genesis {
    pub(super) fn new(node: NodeId, of: ClusterGenesis) -> Self {
        let ClusterGenesis { cluster, seed, ranges, founders } = of;
        Self { node, cluster, seed, ranges, founders }
    }
}

/// A data directory with a node's identity, held by this process.
#[derive(Debug)]
pub struct NodeDir {
    pub(super) data: DataDir,
    node: NodeId,
}

impl NodeDir {
    /// Locks the directory. A new directory gets a new node id.
    ///
    /// # Errors
    /// [`HostError::DataDir`] if it cannot be used; [`HostError::Node`] if the identity is damaged or missing;
    /// [`HostError::NodeFile`] on an I/O error.
    pub fn open(path: &Path) -> Result<Self, HostError> {
        let data = DataDir::open(path)?;
        let file = path.join(NODE);
        let found = read(&file, "bifro-uring node 2", |fields| Some(NodeId(fields.number("id")?)), node_text)?;
        let node = match found {
            Some(node) => node,
            // The data belongs to another node than the one a new id would create.
            None if [CLUSTER, GENESIS, "wal"].iter().any(|name| path.join(name).exists()) => {
                return Err(HostError::Node { path: file });
            }
            None => {
                let node = NodeId(random().map_err(|source| HostError::NodeFile { path: file.clone(), source })?);
                replace(path, NODE, &node_text(&node))?;
                node
            }
        };
        let dir = Self { data, node };
        // Release 0.3 leaves the manifest behind when it deletes a cluster.
        let is_left = path.join(crate::wal::WITNESS).exists()
            && ![CLUSTER, "wal", "kv"].iter().any(|name| path.join(name).exists());
        if path.join(UNUSED).exists() || is_left {
            dir.forget_cluster()?;
        }
        Ok(dir)
    }

    /// Deletes the cluster with its log and base. After a crash, the next start finishes that.
    pub(crate) fn forget_cluster(&self) -> Result<(), HostError> {
        let path = self.data.path();
        let remove = |name, remove: fn(PathBuf) -> io::Result<()>| {
            let removed = if path.join(name).exists() { remove(path.join(name)) } else { Ok(()) };
            let durable = removed.and_then(|()| File::open(path)?.sync_all());
            durable.map_err(|source| HostError::NodeFile { path: path.join(name), source })
        };
        replace(path, UNUSED, "")?;
        remove("wal", std::fs::remove_dir_all)?;
        remove(crate::wal::WITNESS, std::fs::remove_file)?;
        remove("kv", std::fs::remove_dir_all)?;
        remove(CLUSTER, std::fs::remove_file)?;
        remove(UNUSED, std::fs::remove_file)
    }

    /// The node's id.
    pub const fn node(&self) -> NodeId {
        self.node
    }

    /// The format of the directory.
    pub fn format(&self) -> &data_dir::Format {
        &self.data.format
    }

    /// The node's stored state of the founding protocol.
    ///
    /// # Errors
    /// [`HostError::Node`] if a file is damaged, or missing although there is data; [`HostError::NodeFile`] on an I/O
    /// error.
    pub fn ledger(&self) -> Result<Ledger, HostError> {
        let file = self.data.path().join(CLUSTER);
        let decided = read(&file, "bifro-uring cluster 1", |fields| fields.genesis(), cluster_text)?;
        if decided.is_some() {
            return Ok(Ledger { decided, ..Ledger::default() });
        }
        // The cluster is known before anything is stored.
        if self.data.path().join("wal").exists() {
            return Err(HostError::Node { path: file });
        }
        let file = self.data.path().join(GENESIS);
        let ledger = read(&file, "bifro-uring genesis 1", |fields| fields.ledger(), ledger_text)?;
        Ok(ledger.unwrap_or_default())
    }

    /// Returns the node's cluster. If it has none, founds a single-node cluster.
    ///
    /// # Errors
    /// As [`Self::ledger`]; [`HostError::Unfinished`] if the node has begun to found a cluster with other nodes.
    pub fn alone(&self, ranges: u16) -> Result<ClusterGenesis, HostError> {
        let ledger = self.ledger()?;
        if let Some(decided) = ledger.decided {
            return Ok(decided);
        }
        if ledger != Ledger::default() {
            return Err(HostError::Unfinished { path: self.data.path().join(GENESIS) });
        }
        let failed = |source| HostError::NodeFile { path: self.data.path().join(CLUSTER), source };
        let cluster = ClusterId(random().map_err(failed)?.max(1));
        let seed = random().map_err(failed)?;
        let decided = ClusterGenesis { cluster, seed, ranges, founders: vec![self.node] };
        self.file().keep(&Ledger { decided: Some(decided.clone()), ..Ledger::default() })?;
        Ok(decided)
    }

    /// Derives a separate cluster called `name`, for copies of this cluster's data directories. It has the same nodes
    /// and data but another id, so the two clusters do not talk to each other. All copies derive the same id
    /// independently.
    ///
    /// Returns `None` if the node has no cluster, or is in the derived one already.
    ///
    /// # Errors
    /// As [`Self::ledger`].
    pub fn apart(&self, name: &str) -> Result<Option<ClusterGenesis>, HostError> {
        let Some(decided) = self.ledger()?.decided else { return Ok(None) };
        let cluster = ClusterId(keyed_hash(decided.seed, &[b"apart", name.as_bytes()]).max(1));
        Ok((cluster != decided.cluster).then_some(ClusterGenesis { cluster, ..decided }))
    }

    /// A handle for storing the ledger.
    pub fn file(&self) -> LedgerFile {
        LedgerFile { dir: self.data.path().to_owned() }
    }
}

/// Stores what a node has promised, accepted and learned. Valid only while the directory is locked.
#[derive(Debug)]
pub struct LedgerFile {
    dir: PathBuf,
}

impl LedgerFile {
    /// Stores the ledger, and returns when it is durable.
    ///
    /// # Errors
    /// [`HostError::NodeFile`] on an I/O error.
    pub fn keep(&self, ledger: &Ledger) -> Result<(), HostError> {
        match &ledger.decided {
            None => replace(&self.dir, GENESIS, &ledger_text(ledger)),
            Some(decided) => {
                replace(&self.dir, CLUSTER, &cluster_text(decided))?;
                // The decision supersedes this file. If the removal fails, the file is never read again.
                let _ = std::fs::remove_file(self.dir.join(GENESIS));
                Ok(())
            }
        }
    }
}

/// Lines that each hold a name followed by numbers.
struct Fields<'a>(&'a str);

impl Fields<'_> {
    fn numbers(&self, name: &str) -> Option<Vec<u64>> {
        let mut lines = self.0.lines().filter_map(|line| line.split_once(' '));
        lines.find(|(key, _)| *key == name)?.1.split(' ').map(|number| number.parse().ok()).collect()
    }

    fn number(&self, name: &str) -> Option<u64> {
        self.numbers(name)?.first().copied()
    }

    fn genesis(&self) -> Option<ClusterGenesis> {
        let genesis = ClusterGenesis {
            cluster: ClusterId(self.number("cluster")?),
            seed: self.number("seed")?,
            ranges: self.number("ranges")?.try_into().ok()?,
            founders: self.numbers("founders")?.into_iter().map(NodeId).collect(),
        };
        genesis.is_valid().then_some(genesis)
    }

    fn ballot(&self, name: &str) -> Option<Ballot> {
        match self.numbers(name)?[..] {
            [round, node] => Some(Ballot { round, node }),
            _ => None,
        }
    }

    fn ledger(&self) -> Option<Ledger> {
        let accepted = match self.ballot("accepted") {
            Some(ballot) => Some(Vote { ballot, value: self.genesis()? }),
            None => None,
        };
        Some(Ledger { promised: self.ballot("promised")?, accepted, decided: None })
    }
}

fn node_text(node: &NodeId) -> String {
    checked(format!("bifro-uring node 2\nid {}\n", node.0))
}

fn genesis_lines(genesis: &ClusterGenesis) -> String {
    let ClusterGenesis { cluster, seed, ranges, founders } = genesis;
    let founders: Vec<String> = founders.iter().map(|founder| founder.0.to_string()).collect();
    format!("cluster {}\nseed {seed}\nranges {ranges}\nfounders {}\n", cluster.0, founders.join(" "))
}

fn cluster_text(genesis: &ClusterGenesis) -> String {
    checked(format!("bifro-uring cluster 1\n{}", genesis_lines(genesis)))
}

fn ledger_text(ledger: &Ledger) -> String {
    let Ballot { round, node } = ledger.promised;
    let mut text = format!("bifro-uring genesis 1\npromised {round} {node}\n");
    if let Some(Vote { ballot: Ballot { round, node }, value }) = &ledger.accepted {
        text = format!("{text}accepted {round} {node}\n{}", genesis_lines(value));
    }
    checked(text)
}

fn checked(mut text: String) -> String {
    let check = crc32fast::hash(text.as_bytes());
    let _infallible = writeln!(text, "check {check}");
    text
}

/// Parses a file, if it exists. Its text must be exactly what would be written for the parsed value.
fn read<T>(
    path: &Path,
    header: &str,
    parse: impl Fn(&Fields<'_>) -> Option<T>,
    text: impl Fn(&T) -> String,
) -> Result<Option<T>, HostError> {
    let damaged = || HostError::Node { path: path.to_owned() };
    match std::fs::read_to_string(path) {
        Ok(found) => {
            let fields = found.lines().next().filter(|first| *first == header).map(|_| Fields(&found));
            let value = fields.and_then(|fields| parse(&fields)).filter(|value| text(value) == found);
            value.map(Some).ok_or_else(damaged)
        }
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) if error.kind() == io::ErrorKind::InvalidData => Err(damaged()),
        Err(source) => Err(HostError::NodeFile { path: path.to_owned(), source }),
    }
}

fn replace(dir: &Path, name: &str, text: &str) -> Result<(), HostError> {
    data_dir::replace(dir, name, text).map_err(|source| HostError::NodeFile { path: dir.join(name), source })
}

/// An unpredictable random number.
///
/// # Errors
/// If `/dev/urandom` cannot be read.
pub fn random() -> io::Result<u64> {
    let mut bytes = [0; 8];
    File::open("/dev/urandom")?.read_exact(&mut bytes)?;
    Ok(u64::from_ne_bytes(bytes))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn open(dir: &tempfile::TempDir) -> NodeDir {
        NodeDir::open(dir.path()).expect("a usable directory")
    }

    fn genesis() -> ClusterGenesis {
        ClusterGenesis { cluster: ClusterId(u64::MAX), seed: 2, ranges: 3, founders: vec![NodeId(4), NodeId(5)] }
    }

    #[test]
    fn a_new_directory_gets_an_identity_that_every_later_start_finds() {
        let dir = tempfile::tempdir().expect("a directory");
        let first = open(&dir);
        let (node, alone) = (first.node(), first.alone(8).expect("new"));
        drop(first);
        let second = open(&dir);
        assert_eq!(second.node(), node);
        assert_eq!(second.alone(16).expect("there"), alone, "the number of ranges is decided once");
        assert_eq!((alone.ranges, &alone.founders[..]), (8, &[node][..]));
    }

    #[test]
    fn a_ledger_is_found_as_it_was_kept_and_what_is_decided_takes_its_place() {
        let dir = tempfile::tempdir().expect("a directory");
        let node = open(&dir);
        assert_eq!(node.ledger().expect("new"), Ledger::default());
        let promised = Ledger { promised: Ballot { round: 1, node: u64::MAX }, ..Ledger::default() };
        let vote = Vote { ballot: Ballot { round: 1, node: 7 }, value: genesis() };
        let accepted = Ledger { accepted: Some(vote), ..promised.clone() };
        for ledger in [promised, accepted] {
            node.file().keep(&ledger).expect("kept");
            assert_eq!(node.ledger().expect("there"), ledger);
            let said = node.alone(8).expect_err("it has a part in another").to_string();
            assert!(said.contains("GENESIS") && said.contains("[cluster]"), "{said}");
        }
        let decided = Ledger { decided: Some(genesis()), ..Ledger::default() };
        node.file().keep(&decided).expect("kept");
        assert_eq!(node.ledger().expect("there"), decided);
        assert_eq!(node.alone(8).expect("there"), genesis());
        assert!(!dir.path().join(GENESIS).exists());
    }

    #[test]
    fn copies_with_one_name_are_one_cluster_apart_from_the_one_they_were_copied_from() {
        let dirs = [(); 2].map(|()| tempfile::tempdir().expect("a directory"));
        let nodes = dirs.each_ref().map(open);
        assert_eq!(nodes[0].apart("trial").expect("new"), None, "there is nothing to be apart from");
        let decided = |decided| Ledger { decided: Some(decided), ..Ledger::default() };
        for node in &nodes {
            node.file().keep(&decided(genesis())).expect("kept");
        }
        let apart = nodes.each_ref().map(|node| node.apart("trial").expect("there").expect("another cluster"));
        assert_eq!(apart[0], apart[1]);
        assert_eq!(
            apart[0],
            ClusterGenesis { cluster: apart[0].cluster, ..genesis() },
            "all else follows from what is stored"
        );
        assert_ne!(apart[0].cluster, genesis().cluster);
        nodes[0].file().keep(&decided(apart[0].clone())).expect("kept");
        assert_eq!(nodes[0].apart("trial").expect("there"), None, "once is enough");
        assert!(nodes[0].apart("another").expect("there").is_some());
    }

    #[test]
    fn a_start_finishes_deleting_an_unused_cluster() {
        let dir = tempfile::tempdir().expect("a directory");
        let first = open(&dir);
        let (node, _) = (first.node(), first.alone(8).expect("new"));
        drop(first);
        std::fs::create_dir(dir.path().join("kv")).expect("what a crash has left");
        std::fs::write(dir.path().join(UNUSED), "").expect("written");
        let second = open(&dir);
        assert_eq!((second.node(), second.ledger().expect("readable")), (node, Ledger::default()));
        assert!(!dir.path().join("kv").exists() && !dir.path().join(UNUSED).exists());
    }

    #[test]
    fn a_damaged_identity_is_refused_and_left_alone() {
        let dir = tempfile::tempdir().expect("a directory");
        drop(open(&dir));
        let path = dir.path().join(NODE);
        let whole = std::fs::read_to_string(&path).expect("there");
        for text in [whole.replace("id ", "id 1"), String::new(), whole.replace("node 2", "node 3")] {
            std::fs::write(&path, &text).expect("written");
            let said = NodeDir::open(dir.path()).expect_err("damaged").to_string();
            assert!(said.contains("NODE") && said.contains("restore"), "{said}");
            assert_eq!(std::fs::read_to_string(&path).expect("there"), text);
        }
        std::fs::write(&path, &whole).expect("written");
        let node = open(&dir);
        let whole = cluster_text(&genesis());
        for text in
            [whole.replace("ranges 3", "ranges 4"), whole.replace("founders 4 5", "founders 5 4"), String::new()]
        {
            std::fs::write(dir.path().join(CLUSTER), &text).expect("written");
            let said = node.ledger().expect_err("damaged").to_string();
            assert!(said.contains("CLUSTER") && said.contains("restore"), "{said}");
        }
    }

    #[test]
    fn data_without_the_files_that_say_whose_it_is_gets_no_new_ones() {
        let dir = tempfile::tempdir().expect("a directory");
        let node = open(&dir);
        node.alone(8).expect("new");
        std::fs::create_dir(dir.path().join("wal")).expect("data");
        std::fs::remove_file(dir.path().join(CLUSTER)).expect("there");
        assert!(node.ledger().expect_err("gone").to_string().contains("CLUSTER"));
        drop(node);
        std::fs::remove_file(dir.path().join(NODE)).expect("there");
        assert!(NodeDir::open(dir.path()).expect_err("gone").to_string().contains("NODE"));
    }
}
