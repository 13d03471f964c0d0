//! The files with a node's identity are small, and no peer has them. So each has a second copy, `NAME.spare`.
//!
//! An intact file always wins over its spare, because earlier releases change only the file.

use bifro_access::disk::{self, SALVAGE};
use bifro_cluster::identity;
use bifro_store::data_dir;
use std::io::{self, Read, Write};
use std::path::{Path, PathBuf};

const FORMAT: &str = "FORMAT";
const FILES: [&str; 5] = [FORMAT, "NODE", "CLUSTER", identity::FILE, identity::PEERS_FILE];

/// One file and its spare.
pub(crate) struct Pair {
    name: &'static str,
    path: PathBuf,
    /// The contents of each, if they are intact.
    file: Option<String>,
    spare: Option<String>,
    is_damaged: bool,
}

fn is_intact(name: &str, text: &str) -> bool {
    match name {
        // Any other text may be from a newer release or another program, and is refused when the directory is opened.
        FORMAT => {
            markers().any(|known| known == text)
                || !markers().any(|known| known.starts_with(text.trim_end_matches('\0')))
        }
        identity::FILE | identity::PEERS_FILE => identity::is_intact(text),
        _ => text
            .rsplit_once("check ")
            .is_some_and(|(lines, check)| check == format!("{}\n", crc32fast::hash(lines.as_bytes()))),
    }
}

fn read_intact(name: &str, path: &Path) -> io::Result<Option<String>> {
    let mut bytes = Vec::new();
    match disk::open_uncached(path).and_then(|mut file| file.read_to_end(&mut bytes)) {
        Err(error) if disk::is_loss(&error) => Ok(None),
        read => read.map(|_| String::from_utf8(bytes).ok().filter(|text| is_intact(name, text))),
    }
}

fn write(path: &Path, text: &str) -> io::Result<()> {
    disk::replace(path, |mut file| file.write_all(text.as_bytes()))
}

/// The markers of all formats that this release reads, the newest last.
fn markers() -> impl DoubleEndedIterator<Item = String> {
    (data_dir::FIRST_FORMAT..=data_dir::FORMAT).map(data_dir::marker_text)
}

/// The marker has no checksum. A newer release would have changed its spare too.
fn is_flipped_marker(file: &str, spare: &str) -> bool {
    markers().any(|known| known == spare)
        && file.bytes().zip(spare.bytes()).map(|(a, b)| (a ^ b).count_ones()).sum::<u32>() == 1
}

impl Pair {
    fn read(dir: &Path, name: &'static str) -> io::Result<Self> {
        let path = dir.join(name);
        let spare = read_intact(name, &disk::beside(&path, identity::SPARE))?;
        let is_flipped = |file: &str| name == FORMAT && spare.as_ref().is_some_and(|it| is_flipped_marker(file, it));
        let file = read_intact(name, &path)?.filter(|file| !is_flipped(file));
        let has = |name| dir.join(name).exists();
        let has_data = (has("wal") || has("kv")) && !has("UNUSED");
        let is_optional = [identity::FILE, identity::PEERS_FILE].contains(&name) && spare.is_none();
        // Without these files, the directory may belong to another program.
        let is_ours = spare.is_some() || has("NODE") || has("CLUSTER");
        let is_damaged = file.is_none() && is_ours && (has(name) || has_data && !is_optional);
        let spare = spare.or_else(|| markers().next_back().filter(|_| is_damaged && name == FORMAT));
        Ok(Self { name, path, file, spare, is_damaged })
    }

    /// Whether the identity is gone with this file. The peers send their records again.
    pub(crate) fn is_lost(&self) -> bool {
        self.is_damaged && self.spare.is_none() && self.name != identity::PEERS_FILE
    }

    pub(crate) fn damage(&self) -> String {
        format!("{} is {}", self.path.display(), if self.path.exists() { "damaged" } else { "missing" })
    }

    /// The damage and its remedy.
    pub(crate) fn advice(&self, has_peers: bool) -> String {
        let damage = self.damage();
        match (self.is_lost(), has_peers) {
            (false, _) => format!("{damage}. Nothing was changed. To restore it without loss, run {SALVAGE}"),
            (true, true) => format!(
                "{damage}, and has no spare copy, so this node has lost its identity. Run {SALVAGE}. The node then \
                 joins as a new node, and gets its data from the others"
            ),
            (true, false) => format!("{damage}, and has no spare copy: restore the file from a copy of this directory"),
        }
    }

    /// Sets the damaged file aside, and puts the spare's contents in its place.
    pub(crate) fn repair(&self) -> io::Result<()> {
        let damage = self.damage();
        disk::set_aside(&self.path)?;
        self.spare.iter().try_for_each(|text| write(&self.path, text))?;
        tracing::warn!("{damage}, and is replaced without loss: check the disk");
        Ok(())
    }
}

/// The files that are damaged, or missing although the node has data. Changes nothing.
pub(crate) fn damaged(dir: &Path) -> io::Result<Vec<Pair>> {
    let mut pairs = FILES.into_iter().map(|name| Pair::read(dir, name)).collect::<io::Result<Vec<_>>>()?;
    let is_foreign = pairs[0].file.as_ref().is_some_and(|marker| markers().all(|known| known.trim() != marker.trim()));
    pairs.retain(|pair| pair.is_damaged && !is_foreign);
    Ok(pairs)
}

/// Makes each file and its spare equal, in a directory that this process holds. Returns the number of repairs.
pub(crate) fn check(dir: &Path) -> io::Result<u64> {
    let (_paused, mut repairs) = (identity::pause_writes(), 0);
    for name in FILES {
        let pair = Pair::read(dir, name)?;
        if pair.is_lost() {
            let damage = pair.damage();
            tracing::error!("{damage}, and has no spare copy, so the next start will fail: make a backup now");
        } else if pair.is_damaged {
            pair.repair()?;
            repairs += 1;
        } else if let Some(text) = pair.file.as_ref().filter(|_| pair.file != pair.spare) {
            write(&disk::beside(&pair.path, identity::SPARE), text)?;
        }
    }
    Ok(repairs)
}

/// Changes the directory to the format `number`. Two markers may differ in one bit, so a crash between the two writes
/// would look like damage. The spare is therefore emptied first.
///
/// # Errors
/// If a file cannot be written.
pub fn raise_format(dir: &Path, format: &data_dir::Format, number: u32) -> io::Result<()> {
    let (_paused, spare) = (identity::pause_writes(), disk::beside(&dir.join(FORMAT), identity::SPARE));
    write(&spare, "")?;
    format.set(number)?;
    write(&spare, &data_dir::marker_text(number))
}

/// Moves the identity and its replicas into a new subdirectory, which it returns. Keys and users stay.
pub(crate) fn give_up_identity(dir: &Path, lost: &Pair) -> io::Result<PathBuf> {
    let former = disk::new_subdirectory(dir, "former-node")?;
    // Until the end, the lost file exists and is damaged. So a node cannot start from half of the move.
    std::fs::OpenOptions::new().create(true).append(true).open(&lost.path)?;
    let spares = FILES[1..].iter().map(|name| format!("{name}.{}", identity::SPARE));
    let others =
        ["wal", "kv", "WITNESS", "damaged", "GENESIS"].iter().chain(&FILES[1..]).filter(|name| **name != lost.name);
    for name in spares.chain(others.chain([&lost.name]).map(ToString::to_string)) {
        if dir.join(&name).exists() {
            disk::sync_name(&former)?;
            std::fs::rename(dir.join(&name), former.join(&name))?;
        }
    }
    disk::sync_name(&former).map(|()| former)
}

#[cfg(test)]
mod tests {
    use super::*;
    use bifro_store::host::NodeDir;

    #[test]
    fn every_cut_and_every_flipped_bit_is_noticed_and_repaired() {
        let temporary = tempfile::tempdir().unwrap();
        let dir = temporary.path();
        NodeDir::open(dir).unwrap().alone(8).unwrap();
        identity::Identity::open(dir).unwrap().begin().unwrap();
        std::fs::create_dir(dir.join("wal")).unwrap();
        assert_eq!(check(dir).unwrap(), 0);
        for name in FILES {
            let (path, whole) = (dir.join(name), std::fs::read(dir.join(name)).unwrap());
            let length = whole.len();
            let flips = (0..8 * length).map(|bit| {
                let mut bytes = whole.clone();
                bytes[bit / 8] ^= 1 << (bit % 8);
                bytes
            });
            for bytes in flips.chain((0..length).map(|cut| whole[..cut].to_vec())) {
                std::fs::write(&path, &bytes).unwrap();
                assert!(Pair::read(dir, name).unwrap().is_damaged, "{}", bytes.escape_ascii());
            }
            assert_eq!((check(dir).unwrap(), std::fs::read(&path).unwrap()), (1, whole));
        }
        std::fs::write(dir.join(FORMAT), "bifro-uring data format 4\n").unwrap();
        std::fs::write(dir.join("NODE"), "of a newer release").unwrap();
        assert!(damaged(dir).unwrap().is_empty());
    }
}
