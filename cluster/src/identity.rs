//! A node's durable membership state: start count, known peers, expelled nodes, shared records and drain state.
//!
//! It is one TOML file, replaced atomically by write, sync and rename. The start count is durable before the node
//! announces itself, so a process's incarnations are always newer than its predecessor's.
//!
//! The first line is a comment with the CRC-32 of the rest. Each write also makes a spare copy, from which the node
//! repairs the file.

use crate::error::UnderlayError;
use bifro_core::ids::NodeId;
use bifro_swim::{Key, Peer, Record, Version};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::fs::File;
use std::io::{ErrorKind, Write};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, MutexGuard, PoisonError};

/// Name of the file in the data directory.
pub const FILE: &str = "membership.toml";
/// The newest format this version reads, and the one it writes.
const FORMAT: u32 = 4;
/// The records of the peers, such as their zones. They have their own file, so that release 0.2 can still read
/// [`FILE`].
pub const PEERS_FILE: &str = "peer-records.toml";
/// A spare copy has the name of its file, and this further extension.
pub const SPARE: &str = "spare";

/// Keeps a repair from overwriting a newer state.
static WRITING: Mutex<()> = Mutex::new(());

/// No [`Identity`] writes its files while the result is held.
pub fn pause_writes() -> MutexGuard<'static, ()> {
    WRITING.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Whether the text of [`FILE`] or [`PEERS_FILE`] has its checksum, or is TOML that an earlier release has written.
pub fn is_intact(text: &str) -> bool {
    if text.starts_with("format = ") {
        return toml::from_str::<Contents>(text).is_ok();
    }
    if text.starts_with("records = ") || text.starts_with("[[records]]") {
        return toml::from_str::<PeerRecords>(text).is_ok();
    }
    text.split_once('\n').is_some_and(|(_, rest)| checked(rest) == text)
}

fn checked(text: &str) -> String {
    format!("# check {}\n{text}", crc32fast::hash(text.as_bytes()))
}

#[derive(Debug, Default, Serialize, Deserialize)]
struct PeerRecords {
    /// The key of each is a node id.
    records: Vec<KnownRecord>,
}

#[derive(Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Contents {
    format: u32,
    starts: u32,
    #[serde(default)]
    draining: bool,
    #[serde(default)]
    peers: Vec<KnownPeer>,
    #[serde(default)]
    expelled: Vec<KnownPeer>,
    #[serde(default)]
    records: Vec<KnownRecord>,
}

#[derive(Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct KnownRecord {
    key: String,
    text: String,
    // A string, because TOML integers are signed.
    count: String,
    by: String,
}

#[derive(Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct KnownPeer {
    // A string, because TOML integers are signed.
    id: String,
    address: SocketAddr,
}

/// The file, and what was last written to it.
#[derive(Debug)]
pub struct Identity {
    /// `None` for a node without storage.
    path: Option<PathBuf>,
    starts: u32,
    is_draining: bool,
    known: Known,
}

/// The cluster state that survives a restart.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Known {
    /// The peers to contact at startup.
    pub peers: Vec<Peer>,
    /// The nodes that may never rejoin.
    pub expelled: Vec<Peer>,
    /// The records. The shared ones are stored, and those of `peers`.
    pub records: Vec<Record>,
}

impl KnownPeer {
    fn of(peer: &Peer) -> Self {
        Self { id: peer.id.0.to_string(), address: peer.address }
    }

    fn read(self) -> Result<Peer, String> {
        match self.id.parse() {
            Ok(id) => Ok(Peer { id: NodeId(id), address: self.address }),
            Err(_) => Err(format!("is damaged: {:?} is not a node id", self.id)),
        }
    }
}

impl KnownRecord {
    fn of(key: String, Record { version, text, .. }: &Record) -> Self {
        Self { key, text: text.clone(), count: version.count.to_string(), by: version.by.to_string() }
    }

    fn read_of_peer(self) -> Result<Record, String> {
        let id = self.key.parse().map_err(|_| format!("is damaged: {:?} is not a node id", self.key))?;
        Ok(Record { key: Key::Node(NodeId(id)), ..self.read()? })
    }

    fn read(self) -> Result<Record, String> {
        let Self { key, text, count, by } = self;
        match (count.parse(), by.parse()) {
            (Ok(count), Ok(by)) => Ok(Record { key: Key::Shared(key), version: Version { count, by }, text }),
            _ => Err(format!("is damaged: {count:?} by {by:?} is not a version of a record")),
        }
    }
}

impl Identity {
    /// Reads the file, if there is one. The new start count is not stored until [`Self::begin`].
    ///
    /// # Errors
    /// The file is unreadable, damaged, or of a newer format.
    pub fn open(data_dir: &Path) -> Result<Self, UnderlayError> {
        let path = data_dir.join(FILE);
        let refuse = |problem: String| UnderlayError::Identity { path: path.clone(), problem };
        let mut kept = match std::fs::read_to_string(&path) {
            Ok(text) => parse(&text).map_err(refuse)?,
            Err(error) if error.kind() == ErrorKind::NotFound => Self { starts: 0, ..Self::volatile() },
            Err(error) => return Err(refuse(format!("cannot be read: {error}"))),
        };
        // The peers send their records again, so a missing or damaged file need not stop the node.
        match read_peer_records(&data_dir.join(PEERS_FILE)) {
            Ok(records) => kept.known.records.extend(records),
            Err(problem) => tracing::warn!("{PEERS_FILE} {problem}; the zones of absent nodes are unknown"),
        }
        Ok(Self { starts: kept.starts.saturating_add(1), path: Some(path), ..kept })
    }

    /// Stores the new start count. Call this before the node announces itself, but only after its claim has succeeded.
    /// Otherwise failed starts would make a stale data directory look current.
    ///
    /// # Errors
    /// The file cannot be written.
    pub fn begin(&self) -> Result<(), UnderlayError> {
        self.write()
    }

    /// Clears the stored peers, to separate a node from its former cluster.
    ///
    /// # Errors
    /// The file cannot be read or written, or is damaged or of a newer format.
    pub fn forget_peers(data_dir: &Path) -> Result<(), UnderlayError> {
        let mut identity = Self::open(data_dir)?;
        identity.known.peers.clear();
        identity.write()
    }

    /// The identity of a node without storage, which is a new node at every start.
    pub fn volatile() -> Self {
        Self { path: None, starts: 1, is_draining: false, known: Known::default() }
    }

    /// How often the node was started, this time included.
    pub const fn starts(&self) -> u32 {
        self.starts
    }

    /// The stored cluster state.
    pub const fn known(&self) -> &Known {
        &self.known
    }

    /// Whether the node is being drained.
    pub const fn is_draining(&self) -> bool {
        self.is_draining
    }

    /// Stores the drain state, if it has changed.
    ///
    /// # Errors
    /// The file cannot be written.
    pub fn set_draining(&mut self, is_draining: bool) -> Result<(), UnderlayError> {
        if self.is_draining == is_draining {
            return Ok(());
        }
        self.is_draining = is_draining;
        self.write()
    }

    /// Stores the start count and cluster state, if they have changed.
    ///
    /// # Errors
    /// The file cannot be written.
    pub fn save(&mut self, starts: u32, known: Known) -> Result<(), UnderlayError> {
        if (starts, &known) == (self.starts, &self.known) {
            return Ok(());
        }
        (self.starts, self.known) = (starts, known);
        self.write()
    }

    fn write(&self) -> Result<(), UnderlayError> {
        let Some(path) = &self.path else { return Ok(()) };
        let peers = |peers: &[Peer]| peers.iter().map(KnownPeer::of).collect();
        let (mut shared, mut of_peers) = (Vec::new(), PeerRecords::default());
        for record in &self.known.records {
            match &record.key {
                Key::Shared(key) => shared.push(KnownRecord::of(key.clone(), record)),
                Key::Node(id) if self.known.peers.iter().any(|peer| peer.id == *id) => {
                    of_peers.records.push(KnownRecord::of(id.0.to_string(), record));
                }
                Key::Node(_) => {}
            }
        }
        let contents = Contents {
            format: FORMAT,
            starts: self.starts,
            draining: self.is_draining,
            peers: peers(&self.known.peers),
            expelled: peers(&self.known.expelled),
            records: shared,
        };
        let _writing = pause_writes();
        write_toml(&path.with_file_name(PEERS_FILE), &of_peers)?;
        // The spare comes first, so that its start count is never too low.
        write_toml(&path.with_file_name(format!("{FILE}.{SPARE}")), &contents)?;
        write_toml(path, &contents)
    }
}

fn write_toml(path: &Path, contents: &impl Serialize) -> Result<(), UnderlayError> {
    let text = toml::to_string(contents).expect("numbers and strings are TOML");
    replace(path, checked(&text).as_bytes()).map_err(|error| UnderlayError::Identity {
        path: path.to_owned(),
        problem: format!("cannot be written: {error}"),
    })
}

fn read_toml<T: DeserializeOwned>(text: &str) -> Result<T, String> {
    let contents = toml::from_str(text).map_err(|error| format!("is damaged: {error}"))?;
    is_intact(text).then_some(contents).ok_or_else(|| "is damaged: its checksum is wrong".to_owned())
}

fn read_peer_records(path: &Path) -> Result<Vec<Record>, String> {
    let text = match std::fs::read_to_string(path) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(Vec::new()),
        text => text.map_err(|error| format!("cannot be read: {error}"))?,
    };
    let PeerRecords { records } = read_toml(&text)?;
    records.into_iter().map(KnownRecord::read_of_peer).collect()
}

fn parse(text: &str) -> Result<Identity, String> {
    let contents: Contents = read_toml(text)?;
    if contents.format > FORMAT {
        return Err(format!("has format {}, this version knows {FORMAT}: start a newer version", contents.format));
    }
    let read = |peers: Vec<KnownPeer>| peers.into_iter().map(KnownPeer::read).collect::<Result<Vec<_>, _>>();
    let known = Known {
        peers: read(contents.peers)?,
        expelled: read(contents.expelled)?,
        records: contents.records.into_iter().map(KnownRecord::read).collect::<Result<_, _>>()?,
    };
    Ok(Identity { path: None, starts: contents.starts, is_draining: contents.draining, known })
}

fn replace(path: &Path, bytes: &[u8]) -> std::io::Result<()> {
    let beside = path.with_extension("toml.new");
    let mut file = File::create(&beside)?;
    file.write_all(bytes)?;
    file.sync_all()?;
    std::fs::rename(&beside, path)?;
    File::open(path.parent().unwrap_or(Path::new(".")))?.sync_all()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn begun(dir: &tempfile::TempDir) -> Identity {
        let identity = Identity::open(dir.path()).expect("a usable file");
        identity.begin().expect("it can be written");
        identity
    }

    #[test]
    fn starts_are_counted_and_peers_remembered() {
        let dir = tempfile::tempdir().expect("a directory");
        let peers = vec![Peer { id: NodeId(u64::MAX), address: "[::1]:7946".parse().expect("an address") }];
        let mut first = begun(&dir);
        assert_eq!((first.starts(), first.known()), (1, &Known::default()));
        let expelled = vec![Peer { id: NodeId(7), address: "10.0.0.7:7946".parse().expect("an address") }];
        let version = Version { count: u64::MAX, by: 7 };
        let record = |key| Record { key, version, text: "blue=9".to_owned() };
        let shared = record(Key::Shared("traffic/mqtt/a \"b\"".to_owned()));
        let of_peer = record(Key::Node(peers[0].id));
        let known =
            Known { peers, expelled, records: vec![record(Key::Node(NodeId(7))), of_peer.clone(), shared.clone()] };
        first.save(1, known.clone()).expect("it can be written");
        assert_eq!(Identity::open(dir.path()).expect("what was written").starts(), 2);
        let mut second = begun(&dir);
        let kept = Known { records: vec![shared, of_peer], ..known };
        assert_eq!((second.starts(), second.known()), (2, &kept), "node 7 is no peer");
        second.save(9, Known::default()).expect("it can be written");
        assert_eq!(Identity::open(dir.path()).expect("what was written").starts(), 10);
    }

    #[test]
    fn a_node_that_is_set_apart_forgets_whom_to_look_for_and_nothing_else() {
        let dir = tempfile::tempdir().expect("a directory");
        let peer = |id, address: &str| Peer { id: NodeId(id), address: address.parse().expect("an address") };
        let (peers, expelled) = (vec![peer(1, "10.0.0.1:7946")], vec![peer(2, "10.0.0.2:7946")]);
        let known = Known { peers, expelled: expelled.clone(), ..Known::default() };
        begun(&dir).save(7, known).expect("it can be written");
        Identity::forget_peers(dir.path()).expect("it can be written");
        let apart = Identity::open(dir.path()).expect("what was written");
        assert_eq!(apart.known(), &Known { expelled, ..Known::default() });
        assert!(apart.starts() > 7, "others of the copied cluster may know of start 7");
    }

    #[test]
    fn that_a_node_is_to_go_outlives_the_process() {
        let dir = tempfile::tempdir().expect("a directory");
        std::fs::write(dir.path().join(FILE), "format = 1\nstarts = 4\n").expect("it can be written");
        let mut identity = Identity::open(dir.path()).expect("the format of before");
        assert_eq!((identity.starts(), identity.is_draining()), (5, false));
        identity.set_draining(true).expect("it can be written");
        assert!(Identity::open(dir.path()).expect("what was written").is_draining());
    }

    #[test]
    fn damage_and_the_future_are_refused_with_the_files_name() {
        let dir = tempfile::tempdir().expect("a directory");
        for (text, expected) in [
            ("format = 5\nstarts = 1", "start a newer version"),
            ("format = 1", "missing field `starts`"),
            ("format = 1\nstarts = 1\n[[peers]]\nid = \"x\"\naddress = \"1.2.3.4:5\"", "not a node id"),
            ("\u{0}", "is damaged"),
        ] {
            std::fs::write(dir.path().join(FILE), text).expect("it can be written");
            let told = Identity::open(dir.path()).expect_err(text).to_string();
            assert!(told.contains(expected) && told.contains(FILE), "{told}");
        }
    }
}
