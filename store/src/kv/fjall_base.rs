//! The base on disk: one fjall database per node, one keyspace per space, and a catalog that says which keyspace is
//! whose.
//!
//! ```text
//! keyspace "catalog"                 space id (8, big-endian) ─► state record with the generation
//! keyspace "s<space>.<generation>"   key ─► value with checksum
//! ```
//! A small checkpoint is one synced fjall batch over both keyspaces, so data and applied index cannot part. A large one
//! is a [table](super::tables). An installed snapshot fills a keyspace of the next generation and then changes the
//! catalog. What the catalog does not name is left over from a crash and dropped at the next start.

use super::base::{Commit, KvBase, KvInstall, KvView, Page, Pair, Scan, SpaceId, SpaceState};
use super::compaction::compact_part;
use super::config::FjallConfig;
use super::error::KvError;
use super::flushing::{CHANGE_BYTES, resident_bytes};
use super::journal::Journals;
use super::reclaim::held_bytes;
use super::tables::{self, STATE_KEY};
use super::unflushed::Unflushed;
use super::{complaint, inspect, keyspaces, record, room};
use crate::data_dir::DataDir;
use crate::fatal::Fatal;
use crate::reading::is_unreadable;
use fjall::compaction::Leveled;
use fjall::config::{BlockSizePolicy, PartitioningPolicy};
use fjall::{Database, Keyspace, KeyspaceCreateOptions, LsmError, PersistMode, Readable, Snapshot};
use lsm_tree::AnyTree;
use std::collections::{HashMap, HashSet};
use std::io;
use std::ops::Bound;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, OnceLock, PoisonError, RwLock, RwLockReadGuard};

/// Snapshots are synced in steps of this size. So the log never waits behind one large sync, and a slow disk slows the
/// senders down.
const INSTALL_SYNC_BYTES: u64 = 1 << 20;

/// Threads for what goes through the journal. With more than one, fjall (3.1) reserves the first for flushes. That
/// thread requeues every compaction it receives, and so spins on a whole core while the others compact.
const WORKERS: usize = 1;

/// Level-0 tables that trigger a [compaction](super::compaction). With fjall's default of 4, compactions are a quarter
/// of the work of queueing ten million messages. The number varies by space, so that spaces do not all compact at once.
pub(super) const fn tables_merged(generation: u64) -> u8 {
    7 + (generation % 7) as u8
}

/// The block size of tables. Queues are read sequentially, and a start reads everything.
const BLOCK_BYTES: u32 = 16 << 10;

/// Divides the reserve for the checkpoint of an idle space, which frees more than it writes.
pub(super) const RESTING_RESERVE: u64 = 4;

/// Where a space's data is.
#[derive(Clone)]
pub(super) struct Place {
    pub(super) generation: u64,
    pub(super) data: Keyspace,
    pub(super) state: SpaceState,
    /// Nothing has been written since the space's last idle checkpoint.
    pub(super) rests: bool,
    /// The keyspace's length when a scan last found too much live data to reclaim it.
    pub(super) scanned_len: Arc<AtomicUsize>,
    /// An open view or a lack of room has prevented a compaction.
    pub(super) is_reclaim_postponed: Arc<AtomicBool>,
    unflushed: Arc<Unflushed>,
}

pub(super) struct Inner {
    pub(super) database: Database,
    pub(super) catalog: Keyspace,
    catalog_unflushed: Unflushed,
    /// Is told of the damage that a call meets.
    alarm: OnceLock<Fatal>,
    pub(super) path: PathBuf,
    pub(super) config: FjallConfig,
    /// Bytes written since all spaces were flushed.
    pub(super) written: AtomicU64,
    /// Bytes of all snapshots received so far.
    installed_bytes: AtomicU64,
    /// See [`KvBase::resident_bytes`].
    resident_bytes: AtomicU64,
    /// Bytes of the checkpoints that are being written.
    committing_bytes: AtomicUsize,
    places: RwLock<HashMap<SpaceId, Place>>,
    next_generation: AtomicU64,
    /// Trees of deleted keyspaces that may still have files open.
    pub(super) deleted: Mutex<Vec<AnyTree>>,
    /// Each open view holds a clone.
    pub(super) views: Arc<()>,
}

/// The base. Clones are the same base.
#[derive(Clone)]
pub struct FjallBase {
    pub(super) inner: Arc<Inner>,
}

/// Classifies fjall's errors: corruption affects one space, anything else the whole base.
pub(super) fn classify(space: SpaceId, key: &[u8], error: fjall::Error) -> KvError {
    let corrupt = |what| KvError::Corrupt { space, key: key.to_vec(), what };
    match error {
        fjall::Error::Storage(LsmError::ChecksumMismatch { .. }) => corrupt("block checksum mismatch"),
        fjall::Error::Storage(LsmError::InvalidHeader(_) | LsmError::InvalidTrailer | LsmError::InvalidTag(_)) => {
            corrupt("a damaged block")
        }
        error => complaint::failed(error),
    }
}

/// As [`classify`], for a call that only reads. Its I/O error may be a bad sector.
fn unread(space: SpaceId, key: &[u8], error: fjall::Error) -> KvError {
    match &error {
        fjall::Error::Storage(LsmError::Io(cause)) if is_unreadable(cause) => {
            KvError::Corrupt { space, key: key.to_vec(), what: "its table cannot be read" }
        }
        _ => classify(space, key, error),
    }
}

/// Creates an empty database under a temporary name, then renames it. fjall cannot open a half-created one.
fn make_empty(data: &DataDir, path: &Path) -> Result<(), KvError> {
    let failed = |error: io::Error| complaint::failed(error.into());
    let unfinished = data.path().join("kv.new");
    if unfinished.exists() {
        std::fs::remove_dir_all(&unfinished).map_err(failed)?;
    }
    let database = Database::builder(&unfinished).open().map_err(complaint::failed)?;
    database.keyspace("catalog", KeyspaceCreateOptions::default).map_err(complaint::failed)?;
    database.persist(PersistMode::SyncAll).map_err(complaint::failed)?;
    drop(database);
    keyspaces::sync(&unfinished)?;
    std::fs::rename(&unfinished, path).map_err(failed)?;
    crate::aside::sync(data.path()).map_err(failed)
}

fn keyspace_name(space: SpaceId, generation: u64) -> String {
    format!("s{}.{generation}", space.0)
}

/// The generation in a keyspace's name.
fn generation_of(name: &str) -> Option<u64> {
    name.strip_prefix('s')?.split_once('.')?.1.parse().ok()
}

impl FjallBase {
    /// Opens or creates the base in `data/kv`. Blocks while fjall replays its journal.
    ///
    /// # Errors
    /// Damage ([`KvError::is_damage`]), or what fjall says.
    pub fn open(data: &DataDir, config: FjallConfig) -> Result<Self, KvError> {
        Self::open_inspected(data, config, Self::inspect(data)?, false)
    }

    /// Looks for damage, and changes nothing. `None` if there is no base yet.
    pub(crate) fn inspect(data: &DataDir) -> Result<Option<Journals>, KvError> {
        let path = data.path().join("kv");
        path.try_exists()?.then(|| inspect::inspect(&path)).transpose()
    }

    pub(crate) fn set_alarm(&self, alarm: Fatal) {
        self.inner.alarm.get_or_init(|| alarm);
    }

    /// A repair `forgets_lost` spaces, whose keyspaces no longer exist.
    pub(crate) fn open_inspected(
        data: &DataDir,
        config: FjallConfig,
        inspected: Option<Journals>,
        forgets_lost: bool,
    ) -> Result<Self, KvError> {
        complaint::listen();
        let path = data.path().join("kv");
        // fjall ignores the batches of deleted keyspaces, and would use their numbers again.
        let after_journals = inspected.as_ref().and_then(Journals::last).map_or(0, |last| last + 1);
        match inspected {
            Some(journals) => journals.trim()?,
            None => make_empty(data, &path)?,
        }
        // The file is empty, but fjall does not open without it.
        std::fs::File::options().append(true).create(true).open(path.join("lock"))?;
        let next_number = keyspaces::next_number(&path)?.max(after_journals);
        keyspaces::limit_jobs(&path)?;
        let builder = Database::builder(&path).cache_size(config.cache_bytes).worker_threads(WORKERS);
        // `flushing` bounds the journals.
        let builder = builder.max_journaling_size(u64::MAX).manual_journal_persist(true);
        let builder = builder.max_cached_files(Some(config.files_max));
        let database = builder.open().map_err(complaint::failed)?;
        // A killed process may have left batches that are not synced.
        database.persist(PersistMode::SyncAll).map_err(complaint::failed)?;
        database.supervisor.seqno.fetch_max(next_number);
        let catalog = database.keyspace("catalog", KeyspaceCreateOptions::default).map_err(complaint::failed)?;
        let written = AtomicU64::new(database.journal_disk_space().map_err(complaint::failed)?);
        let inner = Inner {
            database,
            catalog,
            catalog_unflushed: Unflushed::default(),
            alarm: OnceLock::new(),
            path,
            config,
            written,
            installed_bytes: AtomicU64::new(0),
            resident_bytes: AtomicU64::default(),
            committing_bytes: AtomicUsize::default(),
            places: RwLock::default(),
            deleted: Mutex::default(),
            views: Arc::default(),
            next_generation: AtomicU64::new(1),
        };
        inner.recover(forgets_lost)?;
        Ok(Self { inner: Arc::new(inner) })
    }

    /// Writes a checkpoint for which there is room.
    fn write(&self, space: SpaceId, commit: Commit<'_>) -> Result<(), KvError> {
        let mut place = match self.inner.place(space) {
            Some(place) => place,
            None => self.inner.fresh_place(space)?,
        };
        let changes = Vec::from_iter(commit.changes);
        let prefers_table = self.inner.prefers_table(&place, &changes);
        place.state.is_inhabited |= changes.iter().any(|(_, value)| value.is_some());
        place.state.applied = commit.applied;
        place.state.meta = commit.meta.to_vec();
        place.rests = commit.rests;
        let mut batch = self.inner.database.batch();
        if prefers_table {
            tables::write(space, &place, &changes)?;
            self.inner.commit_place(space, place.clone(), batch)?;
            self.compact_tables(space, &place)?;
        } else {
            for &(key, value) in &changes {
                match value {
                    Some(value) => batch.insert(&place.data, key, record::seal(key, value)),
                    None => batch.remove(&place.data, key),
                }
            }
            self.inner.commit_place(space, place, batch)?;
        }
        let bytes = changes.iter().map(|(key, value)| CHANGE_BYTES + key.len() + value.map_or(0, <[u8]>::len));
        self.inner.note_written(CHANGE_BYTES + commit.meta.len() + bytes.sum::<usize>())
    }
}

impl Place {
    fn new(generation: u64, data: Keyspace, state: SpaceState) -> Self {
        Self {
            generation,
            data,
            state,
            rests: true,
            scanned_len: Arc::default(),
            is_reclaim_postponed: Arc::default(),
            unflushed: Arc::default(),
        }
    }
}

impl Inner {
    pub(super) fn places(&self) -> RwLockReadGuard<'_, HashMap<SpaceId, Place>> {
        self.places.read().unwrap_or_else(PoisonError::into_inner)
    }

    /// Reads the catalog and drops keyspaces it does not name.
    fn recover(&self, forgets_lost: bool) -> Result<(), KvError> {
        let (mut places, mut named) = (Vec::new(), HashSet::new());
        for guard in self.catalog.iter() {
            let (key, sealed) = guard.into_inner().map_err(|error| classify(SpaceId(0), b"catalog", error))?;
            let id = <[u8; 8]>::try_from(&*key).map_err(|_| KvError::Corrupt {
                space: SpaceId(0),
                key: key.to_vec(),
                what: "a foreign key in the catalog",
            })?;
            let space = SpaceId(u64::from_be_bytes(id));
            let (generation, state) = record::open_state(space, &sealed)?;
            let name = keyspace_name(space, generation);
            if !self.database.keyspace_exists(&name) {
                if forgets_lost {
                    self.forget(space)?;
                    continue;
                }
                return Err(KvError::Corrupt { space, key: Vec::new(), what: "its keyspace is missing" });
            }
            named.insert(name.clone());
            places.push((space, Place::new(generation, self.keyspace(&name)?, state)));
        }
        let mut highest = 0;
        for name in self.database.list_keyspace_names() {
            let Some(generation) = generation_of(&name) else { continue };
            highest = highest.max(generation);
            if !named.contains(&*name) {
                self.delete(self.keyspace(&name)?)?;
            }
        }
        self.next_generation.store(highest + 1, Ordering::Relaxed);
        self.places.write().unwrap_or_else(PoisonError::into_inner).extend(places.clone());
        for (space, place) in places {
            match self.adopt_state_of_table(space, place) {
                // The repair reads all records next, and gives the space up.
                Err(error) if forgets_lost && error.is_damage() => {}
                adopted => adopted?,
            }
        }
        Ok(())
    }

    /// Removes a space from the catalog, durably.
    fn forget(&self, space: SpaceId) -> Result<(), KvError> {
        let mut batch = self.database.batch().durability(Some(PersistMode::SyncAll));
        batch.remove(&self.catalog, space.0.to_be_bytes());
        batch.commit().map_err(complaint::failed)
    }

    fn keyspace(&self, name: &str) -> Result<Keyspace, KvError> {
        let options = || {
            let options = KeyspaceCreateOptions::default().manual_journal_persist(true);
            let options = options.data_block_size_policy(BlockSizePolicy::all(BLOCK_BYTES));
            // One table can have millions of deletions. To build its filter in one piece takes 8 bytes for each.
            let options = options.filter_block_partitioning_policy(PartitioningPolicy::new([false, true]));
            let compaction = Leveled::default().with_l0_threshold(tables_merged(generation_of(name).unwrap_or(0)));
            options.max_memtable_size(self.config.memtable_bytes).compaction_strategy(Arc::new(compaction))
        };
        self.database.keyspace(name, options).map_err(complaint::failed)
    }

    pub(super) fn place(&self, space: SpaceId) -> Option<Place> {
        self.places().get(&space).cloned()
    }

    fn fresh_place(&self, space: SpaceId) -> Result<Place, KvError> {
        let generation = self.next_generation.fetch_add(1, Ordering::Relaxed);
        let data = self.keyspace(&keyspace_name(space, generation))?;
        // The keyspace must be durable before the catalog refers to it.
        keyspaces::sync(&self.path)?;
        Ok(Place::new(generation, data, SpaceState::default()))
    }

    /// Refuses before anything is written.
    pub(super) fn check_room(&self, bytes: usize, reserve_bytes: u64) -> Result<(), KvError> {
        room::check(&self.path, bytes as u64, reserve_bytes)
    }

    /// Commits the batch and points the catalog at `place`, durably. The catalog record comes last in its batch, and
    /// the batch is synced before any other write. [`super::journal`] relies on both to tell a torn write from damage.
    pub(super) fn commit_place(
        &self,
        space: SpaceId,
        place: Place,
        mut batch: fjall::OwnedWriteBatch,
    ) -> Result<(), KvError> {
        let sealed = record::seal_state(space, place.generation, &place.state);
        batch.insert(&self.catalog, space.0.to_be_bytes(), sealed);
        batch.durability(Some(PersistMode::SyncAll)).commit().map_err(complaint::failed)?;
        place.unflushed.note(&place.data);
        self.catalog_unflushed.note(&self.catalog);
        let mut places = self.places.write().unwrap_or_else(PoisonError::into_inner);
        let old = places.insert(space, place.clone());
        drop(places);
        match old {
            Some(old) if old.generation != place.generation => self.delete(old.data),
            _ => Ok(()),
        }
    }
}

/// Collects a page from an iterator of fjall.
fn page(space: SpaceId, scan: &Scan, pairs: fjall::Iter) -> Result<Page, KvError> {
    let (mut page, mut bytes) = (Page::default(), 0);
    for guard in pairs {
        let (key, sealed) = guard.into_inner().map_err(|error| unread(space, &scan.from, error))?;
        if *key == *STATE_KEY {
            continue;
        }
        if scan.is_filled_by(&page, bytes) {
            page.next = Some(key.to_vec());
            break;
        }
        let value = record::open(space, &key, &sealed)?;
        bytes += key.len() + value.len();
        page.pairs.push((Box::from(&*key), Box::from(value)));
    }
    Ok(page)
}

fn bounds(scan: &Scan) -> (Bound<&[u8]>, Bound<&[u8]>) {
    (Bound::Included(&scan.from), scan.to.as_deref().map_or(Bound::Unbounded, Bound::Excluded))
}

struct FjallView {
    space: SpaceId,
    snapshot: Snapshot,
    _open: Arc<()>,
    data: Keyspace,
    state: SpaceState,
}

impl KvView for FjallView {
    fn state(&self) -> &SpaceState {
        &self.state
    }

    fn scan(&self, scan: &Scan) -> Result<Page, KvError> {
        if scan.is_void() {
            return Ok(Page::default());
        }
        page(self.space, scan, self.snapshot.range::<&[u8], _>(&self.data, bounds(scan)))
    }
}

impl KvBase for FjallBase {
    fn spaces(&self) -> Result<Vec<(SpaceId, SpaceState)>, KvError> {
        let places = self.inner.places();
        let mut spaces: Vec<_> = places.iter().map(|(space, place)| (*space, place.state.clone())).collect();
        bifro_core::sort::by_key(&mut spaces, |(space, _)| *space);
        Ok(spaces)
    }

    fn state(&self, space: SpaceId) -> Result<SpaceState, KvError> {
        Ok(self.inner.place(space).map_or_default(|place| place.state))
    }

    fn get(&self, space: SpaceId, key: &[u8]) -> Result<Option<Box<[u8]>>, KvError> {
        let Some(place) = self.inner.place(space) else { return Ok(None) };
        let Some(sealed) = place.data.get(key).map_err(|error| unread(space, key, error))? else { return Ok(None) };
        Ok(Some(Box::from(record::open(space, key, &sealed)?)))
    }

    fn scan(&self, space: SpaceId, scan: &Scan) -> Result<Page, KvError> {
        let Some(place) = self.inner.place(space) else { return Ok(Page::default()) };
        if scan.is_void() {
            return Ok(Page::default());
        }
        page(space, scan, place.data.range::<&[u8], _>(bounds(scan)))
    }

    fn commit(&self, space: SpaceId, commit: Commit<'_>) -> Result<(), KvError> {
        let (bytes, rests) = (commit.bytes, commit.rests);
        let reserve = self.inner.config.reserve_bytes / if rests { RESTING_RESERVE } else { 1 };
        let others = self.inner.committing_bytes.fetch_add(bytes, Ordering::Relaxed);
        let written = self.inner.check_room(others + bytes, reserve).and_then(|()| self.write(space, commit));
        self.inner.committing_bytes.fetch_sub(bytes, Ordering::Relaxed);
        written.and_then(|()| if rests { self.reclaim(space) } else { Ok(()) })
    }

    fn compact(&self, space: SpaceId) -> Result<(), KvError> {
        let Some(place) = self.inner.place(space) else { return Ok(()) };
        self.inner.check_room(held_bytes(&place.data) as usize, self.inner.config.reserve_bytes)?;
        self.compact_whole(space, &place)
    }

    fn wants_merge(&self, space: SpaceId) -> bool {
        self.place_to_merge(space).is_some()
    }

    fn merge(&self, space: SpaceId) -> Result<bool, KvError> {
        self.place_to_merge(space).map_or(Ok(false), |place| self.compact_once(space, &place, compact_part))
    }

    fn is_reclaim_postponed(&self, space: SpaceId) -> bool {
        self.inner.place(space).is_some_and(|place| place.is_reclaim_postponed.load(Ordering::Relaxed))
    }

    fn check(&self) -> Result<(), KvError> {
        self.inner.close_deleted();
        self.inner.database.persist(PersistMode::Buffer).map_err(complaint::failed)?;
        // Flushes and compactions make the notes invalid.
        let places = Vec::from_iter(self.inner.places().values().map(|it| (it.unflushed.clone(), it.data.clone())));
        places.iter().for_each(|(unflushed, data)| unflushed.note(data));
        self.inner.catalog_unflushed.note(&self.inner.catalog);
        let trees: u64 = places.iter().map(|(_, data)| resident_bytes(data)).sum();
        self.inner.resident_bytes.store(trees + self.inner.database.cache_size(), Ordering::Relaxed);
        Ok(())
    }

    fn resident_bytes(&self) -> u64 {
        self.inner.resident_bytes.load(Ordering::Relaxed)
    }

    fn report(&self, error: &KvError) {
        if let Some(alarm) = self.inner.alarm.get().filter(|_| error.is_damage()) {
            alarm(&error.to_string());
        }
    }

    fn view(&self, space: SpaceId) -> Result<Box<dyn KvView>, KvError> {
        let snapshot = self.inner.database.snapshot();
        let found = snapshot.get(&self.inner.catalog, space.0.to_be_bytes());
        let sealed = found.map_err(|error| classify(space, b"", error))?.ok_or(KvError::NoSuchSpace(space))?;
        let (generation, state) = record::open_state(space, &sealed)?;
        // An install may have finished since the snapshot, which then shows data that is being deleted.
        let place = self.inner.place(space).filter(|place| place.generation == generation);
        let data = place.ok_or(KvError::NoSuchSpace(space))?.data;
        Ok(Box::new(FjallView { space, snapshot, _open: self.inner.views.clone(), data, state }))
    }

    fn install(&self, space: SpaceId) -> Result<Box<dyn KvInstall>, KvError> {
        let place = self.inner.fresh_place(space)?;
        Ok(Box::new(FjallInstall { inner: self.inner.clone(), space, place: Some(place) }))
    }

    fn drop_space(&self, space: SpaceId) -> Result<(), KvError> {
        let Some(place) = self.inner.place(space) else { return Ok(()) };
        self.inner.forget(space)?;
        self.inner.places.write().unwrap_or_else(PoisonError::into_inner).remove(&space);
        self.inner.delete(place.data)
    }
}

struct FjallInstall {
    inner: Arc<Inner>,
    space: SpaceId,
    /// `None` once the install is finished or dropped.
    place: Option<Place>,
}

impl KvInstall for FjallInstall {
    fn add(&mut self, pairs: &[Pair]) -> Result<(), KvError> {
        let bytes = pairs.iter().map(|(key, value)| key.len() + value.len()).sum();
        self.inner.check_room(bytes, self.inner.config.reserve_bytes)?;
        let place = self.place.as_mut().expect("only the end takes it");
        let mut batch = self.inner.database.batch();
        for (key, value) in pairs {
            place.state.is_inhabited = true;
            batch.insert(&place.data, &**key, record::seal(key, value));
        }
        let before = self.inner.installed_bytes.fetch_add(bytes as u64, Ordering::Relaxed);
        if before % INSTALL_SYNC_BYTES + bytes as u64 >= INSTALL_SYNC_BYTES {
            batch = batch.durability(Some(PersistMode::SyncData));
        }
        batch.commit().map_err(complaint::failed)?;
        self.inner.note_written(bytes + pairs.len() * CHANGE_BYTES)
    }

    fn finish(mut self: Box<Self>, applied: u64, meta: &[u8]) -> Result<(), KvError> {
        self.inner.check_room(meta.len(), self.inner.config.reserve_bytes)?;
        let mut place = self.place.take().expect("only the end takes it");
        place.state.applied = applied;
        place.state.meta = meta.to_vec();
        self.inner.commit_place(self.space, place, self.inner.database.batch())
    }
}

impl Drop for FjallInstall {
    fn drop(&mut self) {
        if let Some(place) = self.place.take() {
            // If this fails, the next start drops it: the catalog does not name it.
            let _dropped = self.inner.delete(place.data);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_bad_sector_is_damage_and_a_lack_of_descriptors_is_not() {
        let is_damage =
            |code| unread(SpaceId(1), b"", LsmError::Io(io::Error::from_raw_os_error(code)).into()).is_damage();
        assert_eq!([libc::EIO, libc::EMFILE].map(is_damage), [true, false]);
    }
}
