//! The settings of the base on disk.

/// Settings of the base.
#[derive(Clone, Debug)]
pub struct FjallConfig {
    /// Block cache of all spaces together.
    pub cache_bytes: u64,
    /// Bytes of checkpoints after which all spaces are flushed to tables.
    pub journal_bytes: u64,
    /// A checkpoint with this many bytes of values and deleted keys skips the journal.
    pub table_bytes_min: usize,
    /// A space with more bytes in tables is compacted part by part, beside its checkpoints.
    pub merged_whole_bytes_max: u64,
    /// Threads that write checkpoints. Each has a compactor for its large spaces.
    pub committers: usize,
    /// Memtable of one space, flushed when it is reached.
    pub memtable_bytes: u64,
    /// Files of tables that are kept open at most; at least 10.
    pub files_max: usize,
    /// Free bytes that must remain after a checkpoint, its flush and its compaction.
    pub reserve_bytes: u64,
}

impl Default for FjallConfig {
    fn default() -> Self {
        Self {
            cache_bytes: 16 << 20,
            journal_bytes: 128 << 20,
            table_bytes_min: 32 << 10,
            merged_whole_bytes_max: 256 << 20,
            committers: 2,
            memtable_bytes: 16 << 20,
            files_max: files_cached(u64::MAX),
            reserve_bytes: 128 << 20,
        }
    }
}

/// How many table files fjall may keep open, given the process's limit of `descriptors`. At most fjall's default.
pub fn files_cached(descriptors: u64) -> usize {
    usize::try_from(descriptors / 8).unwrap_or(usize::MAX).clamp(16, 900)
}
