//! What a power cut leaves of fjall's journal: the base opens with whatever had been synced; and it does not open if
//! that is damaged.

use super::damage::copy_dir;
use super::*;
use std::fs;

const A: SpaceId = SpaceId(1);
const B: SpaceId = SpaceId(2);
const PAGE: usize = 4096;

/// A directory with two checkpoints that were synced, and behind them pieces of a snapshot and a third checkpoint that
/// were not.
struct Cut {
    dir: tempfile::TempDir,
    journal: Vec<u8>,
    /// Where the first checkpoint ends, and where the second.
    synced: [usize; 2],
}

fn path(dir: &Path) -> std::path::PathBuf {
    dir.join("kv/0.jnl")
}

/// What is written in the journal; its last byte is not zero.
fn written(dir: &Path) -> Vec<u8> {
    let mut journal = fs::read(path(dir)).expect("there is a journal");
    let end = journal.iter().rposition(|byte| *byte != 0).map_or(0, |last| last + 1);
    journal.truncate(end);
    journal
}

fn trim(dir: &Path) -> Result<(), KvError> {
    Ok(super::super::inspect::journals(dir, &[])?.trim()?)
}

fn checkpoint(base: &FjallBase, applied: u64) {
    let value = format!("{applied}").repeat(900);
    let keys: Vec<String> = (0..24).map(|key| format!("key-{key:03}")).collect();
    let changes: Vec<_> = keys.iter().map(|key| (key.as_str(), Some(value.as_str()))).collect();
    conformance::commit(base, A, &changes, applied).expect("committed");
}

impl Cut {
    fn new() -> Self {
        let (source, dir) = (tempfile::tempdir().expect("a directory"), tempfile::tempdir().expect("a directory"));
        let base = fjall(source.path());
        assert_eq!(base.inner.catalog.id(), super::super::journal::CATALOG);
        let synced = [1, 2].map(|applied| {
            checkpoint(&base, applied);
            written(source.path()).len()
        });
        let mut install = base.install(B).expect("begun");
        for piece in 0..3_u8 {
            let pairs: Vec<Pair> = (0..8_u8).map(|key| ([piece, key][..].into(), vec![piece; 1500].into())).collect();
            install.add(&pairs).expect("added");
        }
        // Nothing but the journal changes before a checkpoint is synced.
        copy_dir(source.path(), dir.path());
        checkpoint(&base, 3);
        Self { journal: written(source.path()), dir, synced }
    }

    /// The last of the checkpoints in the directory once the journal is `bytes`.
    fn applied(&self, bytes: &[u8]) -> Result<u64, KvError> {
        let copy = tempfile::tempdir().expect("a directory");
        copy_dir(self.dir.path(), copy.path());
        fs::write(path(copy.path()), bytes).expect("written");
        let data = DataDir::open(copy.path()).expect("the marker is intact");
        let base = FjallBase::open(&data, FjallConfig { reserve_bytes: 0, ..FjallConfig::default() })?;
        let applied = base.state(A)?.applied;
        let value = format!("{applied}").repeat(900);
        let all = conformance::everything(&base, A, 100)?;
        assert!(all.len() == 24 && all.values().all(|found| *found == value), "the data is that of the index");
        // And it goes on.
        checkpoint(&base, 9);
        Ok(applied)
    }

    /// What is left of the journal after a look at it.
    fn mended(&self, bytes: &[u8]) -> Result<usize, KvError> {
        let dir = tempfile::tempdir().expect("a directory");
        let journal = dir.path().join("0.jnl");
        fs::write(&journal, bytes).expect("written");
        let mended = trim(dir.path());
        let left = fs::read(&journal).expect("it is there");
        assert!(bytes.starts_with(&left), "it is only ever cut");
        assert!(mended.is_ok() || left.len() == bytes.len(), "what is refused is left alone");
        mended.map(|()| left.len())
    }
}

/// Every way in which pages of the unsynced end may be missing.
fn losses(cut: &Cut) -> Vec<Vec<u8>> {
    let (begin, end) = (cut.synced[1], cut.journal.len());
    let mut losses = Vec::new();
    for page in begin / PAGE..=(end - 1) / PAGE {
        let lost = (page * PAGE).max(begin)..((page + 1) * PAGE).min(end);
        let mut one_lost = cut.journal.clone();
        one_lost[lost.clone()].fill(0);
        let mut one_torn = cut.journal.clone();
        one_torn[lost.start..lost.start.midpoint(lost.end)].fill(0);
        let mut one_there = cut.journal.clone();
        one_there[begin..lost.start].fill(0);
        one_there[lost.end..].fill(0);
        losses.extend([one_lost, one_torn, one_there, cut.journal[..lost.start].to_vec()]);
    }
    losses
}

#[test]
fn whatever_is_lost_of_what_was_not_synced_is_cut_off() {
    let cut = Cut::new();
    assert_eq!(cut.mended(&cut.journal).expect("nothing is lost"), cut.journal.len());
    let losses = losses(&cut);
    assert!(losses.len() > 60);
    for (at, journal) in losses.iter().enumerate() {
        let left = cut.mended(journal).unwrap_or_else(|error| panic!("loss {at}: {error}"));
        assert!(left >= cut.synced[1] && left < cut.journal.len(), "loss {at}: {left} bytes are left");
        // Zeros are allocated ahead of what is written.
        let allocated = [&journal[..], &[0; 3 * PAGE]].concat();
        assert!(cut.mended(&allocated).is_ok(), "loss {at}");
    }
}

#[test]
fn after_a_power_cut_the_base_has_the_last_whole_checkpoint() {
    let cut = Cut::new();
    assert_eq!(cut.applied(&cut.journal).expect("opened"), 3);
    let losses = losses(&cut);
    for journal in losses.iter().step_by(losses.len() / 12) {
        assert_eq!(cut.applied(journal).expect("opened"), 2);
    }
}

#[test]
fn damage_in_what_was_synced_is_refused_and_nothing_is_changed() {
    let cut = Cut::new();
    for at in (0..cut.synced[0]).step_by(61) {
        let mut journal = cut.journal.clone();
        journal[at] ^= 0x04;
        let refused = cut.mended(&journal).expect_err("it was synced");
        assert!(matches!(refused, KvError::Journal { offset: 0, .. }), "byte {at}: {refused}");
    }
    let mut journal = cut.journal.clone();
    journal[cut.synced[0] + 5000] ^= 0x04;
    let refused = cut.applied(&journal).expect_err("it was synced").to_string();
    assert!(refused.contains("0.jnl") && refused.contains(&cut.synced[0].to_string()), "{refused}");
}

#[test]
fn every_journal_but_the_newest_was_synced() {
    let cut = Cut::new();
    let dir = tempfile::tempdir().expect("a directory");
    let torn = &cut.journal[..cut.journal.len() - 100];
    fs::write(dir.path().join("9.jnl"), torn).expect("written");
    fs::write(dir.path().join("10.jnl"), b"").expect("written");
    assert!(matches!(trim(dir.path()), Err(KvError::Journal { .. })));
    fs::remove_file(dir.path().join("10.jnl")).expect("removed");
    trim(dir.path()).expect("the newest may be torn");
}

#[test]
fn a_journal_that_ends_cleanly_before_a_synced_checkpoint_is_damaged() {
    let cut = Cut::new();
    assert!(cut.applied(&cut.journal[..cut.synced[0]]).expect_err("the second was synced").is_damage());
}
