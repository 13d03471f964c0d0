//! The blocking storage under the write buffers, as a trait: fjall in the broker, memory in the simulator.
//!
//! A base holds spaces. A space is an ordered map plus one [`SpaceState`], and changes only by atomic commits. A crash
//! loses no commit that has returned. `tests/conformance.rs` tests this contract.

use super::error::KvError;
pub use bifro_core::span::Pair;
use bifro_core::span::Span;
use std::fmt;

/// A key-value space: the data of one range replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct SpaceId(pub u64);

impl fmt::Display for SpaceId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "key-value space {}", self.0)
    }
}

/// A space's metadata, committed with its data.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SpaceState {
    /// Index of the last log entry the data contains: replay begins at the next.
    pub applied: u64,
    /// A small record of the owner's (range descriptor, configuration), opaque here.
    pub meta: Vec<u8>,
    /// Whether a put was ever committed. If not, every key is known to be absent without a read.
    pub is_inhabited: bool,
}

/// A key and its new value; `None` deletes.
pub type Change<'a> = (&'a [u8], Option<&'a [u8]>);

/// What one commit does to a space.
pub struct Commit<'a> {
    /// Changes in ascending order of their keys.
    pub changes: Box<dyn Iterator<Item = Change<'a>> + 'a>,
    /// Bytes of keys and values, approximately.
    pub bytes: usize,
    /// Becomes [`SpaceState::applied`].
    pub applied: u64,
    /// Becomes [`SpaceState::meta`].
    pub meta: &'a [u8],
    /// Whether the space is idle. The base then reclaims the storage of its deleted data.
    pub rests: bool,
}

/// A key range to read, and the limits of one page.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Scan {
    /// First key.
    pub from: Vec<u8>,
    /// The key after the last; to the end of the space if absent.
    pub to: Option<Vec<u8>>,
    /// The maximum number of pairs. Zero counts as one.
    pub limit: usize,
    /// Bytes of keys and values at which to stop; the pair that reaches it is included.
    pub bytes_max: usize,
}

impl Scan {
    /// The keys of a span, with the limits of pairs and bytes.
    pub fn of(Span { from, to }: Span, (limit, bytes_max): (usize, usize)) -> Self {
        Self { from, to, limit, bytes_max }
    }

    /// Whether `from` is the only key that can be in it.
    pub(super) fn is_one_key(&self) -> bool {
        self.to.as_ref().and_then(|to| to.strip_suffix(&[0])) == Some(&self.from)
    }

    /// Whether a page with this many bytes of keys and values has reached a limit.
    pub(super) fn is_filled_by(&self, page: &Page, bytes: usize) -> bool {
        !page.pairs.is_empty() && (page.pairs.len() >= self.limit || bytes >= self.bytes_max)
    }

    /// Whether no key can be in it.
    pub fn is_void(&self) -> bool {
        self.to.as_ref().is_some_and(|to| *to <= self.from)
    }
}

/// An answer to a [`Scan`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Page {
    /// Pairs in the order of keys.
    pub pairs: Vec<Pair>,
    /// Where the next page begins, if there may be one. Even a short or empty page may have a successor.
    pub next: Option<Vec<u8>>,
}

/// A space as some commit left it, whatever is committed later. Blocking.
pub trait KvView: Send {
    /// The state that belongs to the data.
    fn state(&self) -> &SpaceState;

    /// One page of the data.
    ///
    /// # Errors
    /// [`KvError::Corrupt`] if a record does not pass its checksum, or an error of the base.
    fn scan(&self, scan: &Scan) -> Result<Page, KvError>;
}

/// The storage. Blocking; called from any thread.
pub trait KvBase: Send + Sync {
    /// All spaces and their states.
    ///
    /// # Errors
    /// [`KvError::Corrupt`] or an error of the base.
    fn spaces(&self) -> Result<Vec<(SpaceId, SpaceState)>, KvError>;

    /// The state of a space; the default if it does not exist yet. It comes into being with its first commit.
    ///
    /// # Errors
    /// [`KvError::Corrupt`] or an error of the base.
    fn state(&self, space: SpaceId) -> Result<SpaceState, KvError>;

    /// The value of a key.
    ///
    /// # Errors
    /// [`KvError::Corrupt`] or an error of the base.
    fn get(&self, space: SpaceId, key: &[u8]) -> Result<Option<Box<[u8]>>, KvError>;

    /// One page of a range.
    ///
    /// # Errors
    /// [`KvError::Corrupt`] or an error of the base.
    fn scan(&self, space: SpaceId, scan: &Scan) -> Result<Page, KvError>;

    /// Applies changes and sets the state, as one: durable when it returns. Commits of one space come one after the
    /// other.
    ///
    /// # Errors
    /// [`KvError::NoSpace`] with nothing changed; after any other error the base is not to be written to again.
    fn commit(&self, space: SpaceId, commit: Commit<'_>) -> Result<(), KvError>;

    /// A view of the space as the last commit left it.
    ///
    /// # Errors
    /// [`KvError::NoSuchSpace`], [`KvError::Corrupt`] or an error of the base.
    fn view(&self, space: SpaceId) -> Result<Box<dyn KvView>, KvError>;

    /// Begins to replace a space by a snapshot. The old data stays until [`KvInstall::finish`]; a crash before it
    /// leaves the old data.
    ///
    /// # Errors
    /// An error of the base.
    fn install(&self, space: SpaceId) -> Result<Box<dyn KvInstall>, KvError>;

    /// Checks that the base still works. Its background threads may fail without any caller noticing.
    ///
    /// # Errors
    /// The reason why the base accepts no more writes.
    fn check(&self) -> Result<(), KvError> {
        Ok(())
    }

    /// The memory that the base used at the last [`Self::check`]. It does not block.
    fn resident_bytes(&self) -> u64 {
        0
    }

    /// Is told of each error before a shard is, so that damage starts a repair wherever it shows.
    fn report(&self, _error: &KvError) {}

    /// Whether the last idle commit had to leave deleted data in place, so that another is needed.
    fn is_reclaim_postponed(&self, _space: SpaceId) -> bool {
        false
    }

    /// Frees the storage of a space's replaced and deleted records, however few they are. It runs between two commits.
    ///
    /// # Errors
    /// [`KvError::NoSpace`] or an error of the base.
    fn compact(&self, _space: SpaceId) -> Result<(), KvError> {
        Ok(())
    }

    /// Whether commits leave work for [`Self::merge`].
    fn wants_merge(&self, _space: SpaceId) -> bool {
        false
    }

    /// Merges one part of a large space's files. It may run beside any other call. Returns whether more may be due.
    ///
    /// # Errors
    /// [`KvError::Corrupt`] or an error of the base. The space is then as it was.
    fn merge(&self, _space: SpaceId) -> Result<bool, KvError> {
        Ok(false)
    }

    /// Removes a space, durably. Removing what is not there is fine.
    ///
    /// # Errors
    /// An error of the base.
    fn drop_space(&self, space: SpaceId) -> Result<(), KvError>;
}

/// A snapshot being installed. Dropping it unfinished keeps the old data. Blocking.
pub trait KvInstall: Send {
    /// Adds pairs, in any order; a key given again is replaced.
    ///
    /// # Errors
    /// [`KvError::NoSpace`] or an error of the base.
    fn add(&mut self, pairs: &[Pair]) -> Result<(), KvError>;

    /// Replaces the old data with the snapshot, durably. Views of the old data stay valid.
    ///
    /// # Errors
    /// [`KvError::NoSpace`] or an error of the base.
    fn finish(self: Box<Self>, applied: u64, meta: &[u8]) -> Result<(), KvError>;
}
