//! Mistakes that can be planted in inboxes, queues and schedules, to show that the simulator finds them. Without the
//! feature `mutations` none is planted, and the compiler removes the branches.

/// One mistake.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mutation {
    /// A reader with an earlier epoch may go on.
    SkipFence,
    /// A commit is answered before it is durable.
    CommitAtOnce,
    /// A commit removes the whole backlog, also what the reader has not written.
    CommitToTail,
    /// The open chunk is not stored at the end of a turn.
    LeaveChunkOpen,
    /// A full partition drops a message that its publisher is told to be stored.
    AcknowledgeWhenFull,
    /// A full partition takes more messages.
    IgnoreBound,
    /// Entries that are stored in the same microsecond get the same id.
    NumberByClock,
    /// A QoS 2 message is queued without its origin.
    QueueWithoutNote,
    /// A commit passes an entry although the dead letters have no room for it.
    DropDeadLetters,
    /// A repeated commit adds its dead letters again.
    RepeatDeadLetters,
    /// A new dispatcher hands out the jobs that workers still have.
    IgnoreHeldJobs,
    /// The jobs of a worker that has ended count as done.
    SettleSuspects,
    /// A job that is with a worker does not bind its key.
    LeaveKeysFree,
    /// The next job of a key is sent although the one before has failed.
    OvertakeFailedJobs,
    /// A delayed message is sent as soon as it is read from the disk.
    SendWhenRead,
    /// A delayed message with QoS 2 is stored without its origin.
    DelayWithoutNote,
    /// A new leader takes the delayed messages that were begun for sent.
    SkipBegun,
    /// A full session drops a message that its publisher is told to be stored.
    DropWhenFull,
    /// A QoS 2 message that a full session has refused counts as seen.
    NoteRefusedMessage,
}

#[cfg(feature = "mutations")]
std::thread_local! {
    static PLANTED: core::cell::Cell<Option<Mutation>> = const { core::cell::Cell::new(None) };
}

#[cfg(feature = "mutations")]
impl Mutation {
    /// All of them.
    pub const ALL: [Self; 19] = [
        Self::SkipFence,
        Self::CommitAtOnce,
        Self::CommitToTail,
        Self::LeaveChunkOpen,
        Self::AcknowledgeWhenFull,
        Self::IgnoreBound,
        Self::NumberByClock,
        Self::QueueWithoutNote,
        Self::DropDeadLetters,
        Self::RepeatDeadLetters,
        Self::IgnoreHeldJobs,
        Self::SettleSuspects,
        Self::LeaveKeysFree,
        Self::OvertakeFailedJobs,
        Self::SendWhenRead,
        Self::DelayWithoutNote,
        Self::SkipBegun,
        Self::DropWhenFull,
        Self::NoteRefusedMessage,
    ];

    /// Plants a mistake, or none, in all partitions of this thread.
    pub fn plant(mutation: Option<Self>) {
        PLANTED.set(mutation);
    }

    /// Whether this mistake is planted.
    pub fn is_planted(self) -> bool {
        PLANTED.get() == Some(self)
    }
}

#[cfg(not(feature = "mutations"))]
impl Mutation {
    /// Whether this mistake is planted.
    #[inline]
    pub const fn is_planted(self) -> bool {
        false
    }
}
