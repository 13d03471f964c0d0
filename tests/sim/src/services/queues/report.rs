//! Counters of the simulated queue.

use crate::report::counters;

counters! {
    /// Entries that the target has stored.
    rows: "entries stored by the target",
    /// Entries that it was offered again, and has skipped by its position.
    skipped: "entries skipped by the target",
    /// Entries that commits have removed from a backlog.
    committed: "entries committed",
    /// Entries that were in more than one batch.
    read_again: "entries read again",
    /// Commits that ended within their batch.
    partial: "commits of a part of a batch",
    /// Dead letters that the operator has read.
    dead_letters: "dead letters",
    /// Those that went back to the backlog.
    replayed: "dead letters replayed",
    /// Those that were purged.
    purged: "dead letters purged",
    /// Commits that were refused because the dead letters had no room.
    held: "commits held by full dead letters",
    /// Publishes that a full partition has refused.
    refused: "publishes refused by a full partition",
    /// Entries that a full partition has dropped.
    dropped: "oldest entries dropped",
    /// Readers started.
    readers: "readers",
    /// Epochs given to them.
    claims: "claims",
    /// Commits that were refused for their epoch.
    fenced: "commits fenced",
    /// Readers whose process has ended.
    killed: "readers killed with their node",
    /// Reports of a partition that came from another shard than the last one.
    moves: "moves of partitions",
    /// Operations of readers, or their outcomes, that were lost.
    lost_calls: "operations or outcomes lost",
    /// Writes that the target has taken without an answer.
    lost_writes: "answers of the target lost",
    /// Outages of the target.
    outages: "outages of the target",
}
