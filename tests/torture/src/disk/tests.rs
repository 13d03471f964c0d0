//! The disk itself: it loses what was not synced, in every way, and nothing else.

use super::*;
use std::collections::BTreeSet;

const FILE_BYTES: usize = 40_000;

struct Rig {
    dir: tempfile::TempDir,
    disk: Disk,
    rng: Prng,
}

impl Rig {
    fn new(seed: u64, directories: Directories) -> Self {
        let dir = tempfile::tempdir().expect("a directory");
        let (root, aside) = (dir.path().join("data"), dir.path().join("aside"));
        [&root, &aside].into_iter().for_each(|path| std::fs::create_dir(path).expect("a directory"));
        let faults = Faults { target: Target::Any, at_sync: false, after: 0, fault: Fault::None };
        let (open, unsynced, names) = (HashMap::new(), HashMap::new(), Names::new(aside, directories));
        let disk =
            Disk { root, injector: Injector::new(faults), rng: Prng::new(seed), open, unsynced, names, capacity: None };
        Self { dir, disk, rng: Prng::new(seed).derive(1) }
    }

    fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join("data").join(name)
    }

    fn open(&mut self, name: &str) -> RawFd {
        let path = c_string(&self.path(name));
        let fd = self.disk.open(libc::AT_FDCWD, &path, libc::O_RDWR | libc::O_CREAT, 0o644).expect("on the disk");
        assert!(fd >= 0);
        fd
    }

    fn sync_dir(&mut self) {
        let path = c_string(&self.dir.path().join("data"));
        let fd = self.disk.open(libc::AT_FDCWD, &path, libc::O_RDONLY, 0).expect("on the disk");
        assert_eq!(self.disk.sync(fd), Some(0));
    }

    fn remove(&mut self, name: &str) {
        let path = self.path(name);
        assert_eq!(self.disk.names.remove(path), 0);
    }

    fn names(&self) -> BTreeSet<String> {
        let names = std::fs::read_dir(self.dir.path().join("data")).expect("there");
        names.map(|name| name.expect("readable").file_name().into_string().expect("text")).collect()
    }
}

#[test]
fn bytes_that_were_synced_stay_and_of_others_each_is_the_old_or_the_new() {
    let (mut lost, mut kept) = (0, 0);
    for seed in 0..300 {
        let mut rig = Rig::new(seed, Directories::Journal);
        let fd = rig.open("file");
        let (mut new, mut synced) = (Vec::new(), Vec::new());
        for _ in 0..rig.rng.below(30) {
            let at = rig.rng.below(FILE_BYTES as u64) as usize;
            let bytes = vec![1 + rig.rng.below(255) as u8; rig.rng.below(9_000) as usize];
            match rig.rng.below(8) {
                0 => {
                    assert_eq!(rig.disk.sync(fd), Some(0));
                    synced.clone_from(&new);
                }
                1 => {
                    assert_eq!(rig.disk.truncate(fd, at as u64), Some(0));
                    new.resize(at, 0);
                }
                _ => {
                    assert_eq!(rig.disk.write(fd, &bytes, Some(at as u64)), Some(bytes.len() as isize));
                    new.resize(new.len().max(at + bytes.len()), 0);
                    new[at..at + bytes.len()].copy_from_slice(&bytes);
                }
            }
        }
        rig.disk.lose();
        // Its name is not what this is about.
        let Ok(left) = std::fs::read(rig.path("file")) else { continue };
        let (short, long) = (new.len().min(synced.len()), new.len().max(synced.len()));
        assert!((short..=long).contains(&left.len()), "seed {seed}");
        let old_at = |at: usize| synced.get(at).copied().unwrap_or(0);
        let new_at = |at: usize| new.get(at).copied().unwrap_or(0);
        for (at, byte) in left.iter().copied().enumerate() {
            // Nothing, where the file had been shorter for a while.
            assert!([old_at(at), new_at(at), 0].contains(&byte), "seed {seed}: byte {at}");
            assert!(old_at(at) != new_at(at) || byte == old_at(at) || at >= short, "seed {seed}: byte {at}");
        }
        lost += usize::from(left != new);
        kept += usize::from(left == new);
    }
    assert!(lost > 50 && kept > 20, "all of it happens: {lost} lost something, {kept} nothing");
}

#[test]
fn names_stay_once_their_directory_is_synced_and_the_latest_others_may_go() {
    for directories in [Directories::Strict, Directories::Journal] {
        let mut outcomes = BTreeSet::new();
        for seed in 0..60 {
            let mut rig = Rig::new(seed, directories);
            for name in ["one", "two"] {
                rig.open(name);
            }
            rig.sync_dir();
            rig.open("three");
            let (from, to) = (rig.path("two"), rig.path("four"));
            assert_eq!(rig.disk.names.rename(from, to), 0);
            rig.remove("one");
            rig.disk.lose();
            outcomes.insert(rig.names().into_iter().collect::<Vec<_>>().join(" "));
        }
        let expected = ["four three", "four one three", "one three two", "one two"];
        assert_eq!(outcomes, expected.into_iter().map(str::to_owned).collect(), "{directories:?}");
    }
}

#[test]
fn a_synced_file_keeps_its_name_only_where_there_is_a_journal() {
    let mut lost = 0;
    for seed in 0..60 {
        for directories in [Directories::Strict, Directories::Journal] {
            let mut rig = Rig::new(seed, directories);
            let fd = rig.open("file");
            assert_eq!(rig.disk.write(fd, b"text", None), Some(4));
            assert_eq!(rig.disk.sync(fd), Some(0));
            rig.disk.lose();
            match std::fs::read(rig.path("file")) {
                Ok(text) => assert_eq!(text, b"text"),
                Err(_) => {
                    assert_eq!(directories, Directories::Strict);
                    lost += 1;
                }
            }
        }
    }
    assert!(lost > 10, "{lost}");
}

#[test]
fn what_lay_in_a_renamed_directory_is_undone_where_it_is() {
    for seed in 0..60 {
        let mut rig = Rig::new(seed, Directories::Journal);
        let (new, name) = (rig.path("new"), rig.path("name"));
        std::fs::create_dir(&new).expect("a directory");
        rig.disk.names.made(new.clone());
        rig.open("new/file");
        assert_eq!(rig.disk.names.rename(new, name), 0);
        rig.disk.lose();
        let left = rig.names();
        assert!(left.len() <= 1, "{left:?}");
    }
}
