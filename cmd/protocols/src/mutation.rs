//! Bugs that can be injected, to show that the simulator finds them. They need the feature `mutations`, which is off by
//! default. Without it, every check for one is `false` at compile time.

/// An injectable bug.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mutation {
    /// A version is taken from the clock, even if the replaced record has a higher one.
    StampByClock,
    /// A deletion is forgotten before the record that it has deleted.
    ForgetDeletionFirst,
    /// The accounts of a deleted tenant are taken from a node that has missed the deletion.
    TakeVoidAccounts,
    /// A comparison finds only the keys that a node lacks.
    CompareKeysOnly,
    /// An account is acknowledged although only one disk has it.
    AcknowledgeOneDisk,
    /// A node admits clients after a pause without a comparison.
    TrustAfterPause,
    /// A part of a quota grows before the other parts have shrunk.
    GrowAtOnce,
    /// A node takes the parts of a round that a later round has overtaken.
    TakeLateRounds,
    /// A deletion goes on without the answers of a majority.
    DeleteWithoutMajority,
    /// A name gets a new owner although only a minority knows that its deletion has ended.
    ReopenWithoutMajority,
    /// A deletion does not look again for data that was still on its way.
    EraseOnlyOnce,
    /// A reader goes on although its leader no longer chooses it.
    ReadUnchosen,
}

#[cfg(feature = "mutations")]
std::thread_local! {
    static PLANTED: core::cell::Cell<Option<Mutation>> = const { core::cell::Cell::new(None) };
}

#[cfg(feature = "mutations")]
impl Mutation {
    /// All mutations.
    pub const ALL: [Self; 12] = [
        Self::StampByClock,
        Self::ForgetDeletionFirst,
        Self::TakeVoidAccounts,
        Self::CompareKeysOnly,
        Self::AcknowledgeOneDisk,
        Self::TrustAfterPause,
        Self::GrowAtOnce,
        Self::TakeLateRounds,
        Self::DeleteWithoutMajority,
        Self::ReopenWithoutMajority,
        Self::EraseOnlyOnce,
        Self::ReadUnchosen,
    ];

    /// Injects a bug into all protocols on this thread, or removes it.
    pub fn plant(mutation: Option<Self>) {
        PLANTED.set(mutation);
    }

    pub(crate) fn is_planted(self) -> bool {
        PLANTED.get() == Some(self)
    }
}

#[cfg(not(feature = "mutations"))]
impl Mutation {
    pub(crate) const fn is_planted(self) -> bool {
        false
    }
}
