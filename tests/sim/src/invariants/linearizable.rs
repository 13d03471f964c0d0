//! Commands and reads of a key are linearizable (Herlihy and Wing 1990). Each command increments the version, so
//! versions define the order, and it suffices to check that order against real time. A read must see at least the
//! newest version returned before it began, and a command must produce a newer one.

use crate::machine::KEYS;

/// The newest version of each key returned to any client.
#[derive(Debug, Default)]
pub(crate) struct Linearizable {
    returned: [u64; KEYS],
}

impl Linearizable {
    /// The lower bound on the version for an operation that begins now.
    pub(crate) fn floor(&self, key: usize) -> u64 {
        self.returned[key]
    }

    /// Checks the result of a read that began at version `floor`.
    pub(crate) fn note_read(&mut self, key: usize, floor: u64, version: u64) {
        assert!(
            version >= floor,
            "linearizable: a read of key {key} saw version {version}, {floor} was told before it began"
        );
        self.returned[key] = self.returned[key].max(version);
    }

    /// Checks the result of a command that began at version `floor`.
    pub(crate) fn note_written(&mut self, key: usize, floor: u64, version: u64) {
        assert!(
            version > floor,
            "linearizable: a command made version {version} of key {key}, {floor} was told before it began"
        );
        self.returned[key] = self.returned[key].max(version);
    }
}
