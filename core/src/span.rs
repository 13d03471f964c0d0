//! What the machines want to read of their records, and what they get.

use alloc::boxed::Box;
use alloc::vec::Vec;

/// A key and its value.
pub type Pair = (Box<[u8]>, Box<[u8]>);

/// Consecutive keys.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Span {
    /// The first key.
    pub from: Vec<u8>,
    /// The key after the last. `None` if the span has no end.
    pub to: Option<Vec<u8>>,
}

impl Span {
    /// Every key.
    pub const ALL: Self = Self { from: Vec::new(), to: None };

    /// The keys in `from..to`.
    pub fn new(from: &[u8], to: &[u8]) -> Self {
        Self { from: from.to_vec(), to: Some(to.to_vec()) }
    }

    /// One key.
    pub fn only(key: &[u8]) -> Self {
        Self { from: key.to_vec(), to: Some([key, &[0]].concat()) }
    }
}

/// How soon a read is needed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Priority {
    /// A client has nothing until it is answered.
    Urgent,
    /// A further page of a backlog. Only a few are read at a time, so that they crowd nobody out.
    Bulk,
    /// It takes turns with snapshots, and delays no other read.
    Background,
}

impl Priority {
    /// The most urgent first.
    pub const ALL: [Self; 3] = [Self::Urgent, Self::Bulk, Self::Background];
}

/// What a load needs to know of the range's leaders.
#[derive(Clone, Copy, Debug)]
pub struct LoadTerms {
    /// No leader of a later term has changed the records.
    pub changed_in: u64,
    /// The term of the leader that loads them.
    pub leads_in: u64,
}
