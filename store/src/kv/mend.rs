//! Makes a damaged base usable again, by giving up as little as possible.
//!
//! | damaged | given up |
//! |---|---|
//! | a file of one keyspace | that space |
//! | a journal | the checkpoints from the damage on |
//! | the catalog, or the names of the keyspaces | all spaces |
//!
//! A copy is kept before each change, and tells an interrupted repair what it still has to do.

use super::base::{KvBase, SpaceId};
use super::config::FjallConfig;
use super::error::KvError;
use super::fjall_base::{FjallBase, classify};
use super::inspect::{self, FORMAT};
use super::journal::Journals;
use super::keyspaces::{self, folder};
use super::unflushed::{Needed, UNFLUSHED};
use super::{record, trees};
use crate::aside::{self, Aside};
use crate::data_dir::DataDir;
use crate::reading::ReadRate;
use fjall::{AbstractTree, Keyspace};
use std::path::Path;

/// Mends one base.
pub(crate) struct Mending<'a> {
    pub(crate) data: &'a DataDir,
    pub(crate) aside: &'a Aside,
    /// Receives a sentence for each damage.
    pub(crate) report: &'a mut Vec<String>,
}

fn kept_as(keyspace: u64) -> String {
    format!("keyspace-{keyspace}")
}

impl Mending<'_> {
    /// Returns the base, and the spaces whose data may be older or newer than their state says.
    pub(crate) fn run(
        mut self,
        config: FjallConfig,
        discarded: &[SpaceId],
    ) -> Result<(FjallBase, Vec<SpaceId>), KvError> {
        let path = self.data.path().join("kv");
        let mut exact_to = if self.aside.has("kv") { None } else { Some(u64::MAX) };
        if let Some(named) = self.sound(inspect::roots(&path))? {
            if self.sound(inspect::format(&path))?.is_none() {
                std::fs::write(path.join(FORMAT.0), FORMAT.1)?;
                aside::sync(&path.join(FORMAT.0))?;
            }
            if self.sound(inspect::journals(&path, &named))?.is_none() {
                exact_to = exact_to.min(self.cut_journals(&path, &named)?);
            }
            named.iter().try_for_each(|id| self.mend_keyspace(&path, *id))?;
        } else {
            self.keep_all(&path)?;
            aside::remove(&path)?;
        }
        let base = FjallBase::open_inspected(self.data, config, FjallBase::inspect(self.data)?, true)?;
        let is_exact = |of: &Keyspace| exact_to.is_some() && of.tree.get_highest_persisted_seqno() <= exact_to;
        let (is_catalog_exact, mut doubtful) = (is_exact(&base.inner.catalog), Vec::new());
        for (space, _) in base.spaces()? {
            let Some(data) = base.inner.place(space).map(|place| place.data) else { continue };
            let name = kept_as(data.id());
            if self.aside.has(&name) || discarded.contains(&space) || self.sound(read_all(space, &data))?.is_none() {
                if !self.aside.has(&name) {
                    base.inner.flush_and_wait(&data)?;
                    self.aside.keep(data.path(), &name)?;
                }
                base.drop_space(space)?;
            } else if !is_catalog_exact || !is_exact(&data) {
                doubtful.push(space);
            }
        }
        Ok((base, doubtful))
    }

    /// Reports damage and returns `None` for it. Other errors end the repair.
    fn sound<T>(&mut self, checked: Result<T, KvError>) -> Result<Option<T>, KvError> {
        match checked {
            Err(error) if error.is_damage() => {
                self.report.push(error.to_string());
                Ok(None)
            }
            checked => checked.map(Some),
        }
    }

    /// Keeps the base, with the log that continues it.
    fn keep_all(&self, path: &Path) -> std::io::Result<()> {
        if !self.aside.has("wal") {
            self.aside.keep(&self.data.path().join("wal"), "wal-intact")?;
        }
        self.aside.keep(path, "kv")
    }

    /// Returns the sequence number up to which nothing is missing, if that is known.
    fn cut_journals(&self, path: &Path, named: &[u64]) -> Result<Option<u64>, KvError> {
        self.keep_all(path)?;
        let journals = Journals::read(path, &ReadRate::default())?.cut_at_damage()?;
        let needed = named.iter().filter_map(|id| Needed::read(&folder(path, *id)));
        let exact_to = journals.last().filter(|&end| {
            let mut before = needed.filter(|needed| needed.first <= end);
            before.all(|needed| journals.check(Needed { last: needed.last.min(end), ..needed }).is_ok())
        });
        named.iter().try_for_each(|id| aside::remove(&folder(path, *id).join(UNFLUSHED)))?;
        Ok(exact_to)
    }

    /// Puts an empty keyspace in the place of a damaged one, so that fjall can open the base and delete it properly.
    fn mend_keyspace(&mut self, path: &Path, id: u64) -> Result<(), KvError> {
        let folder = folder(path, id);
        if self.sound(trees::verify(&folder, &ReadRate::default(), u64::MAX))?.is_none() {
            self.aside.keep(&folder, &kept_as(id))?;
            aside::remove(&folder)?;
            keyspaces::open_tree(&folder)?;
            keyspaces::sync(path)?;
        }
        Ok(())
    }
}

/// Finds records that were damaged before their file got its checksum.
fn read_all(space: SpaceId, data: &Keyspace) -> Result<(), KvError> {
    data.iter().try_for_each(|guard| {
        let (key, sealed) = guard.into_inner().map_err(|error| classify(space, b"", error))?;
        record::open(space, &key, &sealed).map(drop)
    })
}
