//! Jobs that read or install one chunk of a snapshot. They have their own thread, so reads and checkpoints do not wait
//! for them.

use super::KvShard;
use super::base::{KvBase, KvInstall, KvView, Page, Pair, Scan, SpaceId};
use super::error::KvError;
use super::jobs::{Answer, KvDone, Work};
use std::sync::Arc;

/// Pairs of a chunk at most, whatever their size.
const CHUNK_PAIRS: usize = 4096;

/// A space as of one checkpoint. It keeps what it shows alive in the base; drop it soon.
pub type KvSnapshot = Box<dyn KvView>;

/// One step of installing a snapshot.
pub struct InstallStep {
    /// What earlier steps have gathered; absent for the first.
    pub install: Option<Box<dyn KvInstall>>,
    /// Pairs to add.
    pub pairs: Vec<Pair>,
    /// If these are the last: the applied index and the owner's record that belong to the snapshot.
    pub finish: Option<(u64, Vec<u8>)>,
}

/// The result of a transfer step.
pub enum Transfer {
    /// Answers [`KvShard::read_snapshot`].
    Read {
        /// The caller's request id.
        request: u64,
        /// The caller's snapshot.
        snapshot: KvSnapshot,
        /// The pairs, and where the next chunk begins. Damage is an error, so that it does not spread to a peer.
        result: Result<Page, KvError>,
    },
    /// Answers [`KvShard::install`].
    Installed {
        /// The caller's request id.
        request: u64,
        /// For the next step; absent if this was the last, and the snapshot is in place.
        result: Result<Option<Box<dyn KvInstall>>, KvError>,
    },
}

impl KvShard {
    /// Reads a piece of a snapshot, from `from` on. [`KvDone::into_transfer`] answers.
    pub fn read_snapshot(&self, space: SpaceId, request: u64, snapshot: KvSnapshot, from: Vec<u8>, bytes_max: usize) {
        self.push_transfer(space, Work::ReadSnapshot { request, snapshot, from, bytes_max });
    }

    /// Does a step of replacing a space by a snapshot; the old data stays until the last one is done.
    /// [`KvDone::into_transfer`] answers. Before the last step the owner ensures that the space has no job outstanding,
    /// and applies nothing until it is answered; then it drops its [`super::KvSpace`] and opens the space again.
    pub fn install(&self, space: SpaceId, request: u64, step: InstallStep) {
        self.push_transfer(space, Work::Install { request, step });
    }

    /// Gives an install up, which leaves the old data. Not answered.
    pub fn abandon(&self, space: SpaceId, install: Box<dyn KvInstall>) {
        self.push_transfer(space, Work::Abandon { install });
    }

    fn push_transfer(&self, space: SpaceId, work: Work) {
        self.queue.push(space, work, Arc::default());
    }
}

impl KvDone {
    /// Extracts the result of a transfer step, which must not go to a [`super::KvSpace`].
    ///
    /// # Errors
    /// Returns any other job unchanged.
    pub fn into_transfer(self) -> Result<Transfer, Self> {
        match self.answer {
            Answer::Transfer(transfer) => Ok(transfer),
            answer => Err(Self { answer, ..self }),
        }
    }
}

pub(super) fn read_piece(snapshot: &dyn KvView, from: Vec<u8>, bytes_max: usize) -> Result<Page, KvError> {
    snapshot.scan(&Scan { from, to: None, limit: CHUNK_PAIRS, bytes_max })
}

pub(super) fn install_piece(
    base: &dyn KvBase,
    space: SpaceId,
    step: InstallStep,
) -> Result<Option<Box<dyn KvInstall>>, KvError> {
    let mut install = match step.install {
        Some(install) => install,
        None => base.install(space)?,
    };
    if !step.pairs.is_empty() {
        install.add(&step.pairs)?;
    }
    match step.finish {
        None => Ok(Some(install)),
        Some((applied, meta)) => install.finish(applied, &meta).map(|()| None),
    }
}
