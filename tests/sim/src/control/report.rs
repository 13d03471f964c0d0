//! Counters of a simulation of the control plane.

use crate::report::counters;

counters! {
    /// Episodes whose liveness was checked.
    episodes: "episodes",
    /// Calls to other nodes.
    calls: "calls",
    /// Calls and answers that were lost.
    lost: "calls and answers lost",
    /// Calls and answers that were late.
    late: "calls and answers late",
    /// Calls that arrived twice.
    repeated: "calls repeated",
    /// Splits of the cluster.
    cuts: "splits",
    /// Crashes.
    crashes: "crashes",
    /// Nodes that have fetched their lost records.
    refills: "lost disks refilled",
    /// Pauses.
    freezes: "pauses",
    /// Jumps of a wall clock.
    jumps: "jumps of clocks",
    /// Nodes that have joined.
    joins: "nodes joined",
    /// Nodes that were removed.
    removals: "nodes removed",
    /// Writes of records that have succeeded.
    writes: "writes acknowledged",
    /// Writes of records that have failed.
    refused_writes: "writes refused",
    /// Times that a node had to have what it had missed.
    catch_ups: "catch-ups checked",
    /// Deletions that a node has finished itself.
    deletions: "tenants deleted",
    /// Deletions that another node has finished first.
    overtaken_deletions: "deletions overtaken",
    /// Names that got a new owner.
    new_owners: "tenants created again",
    /// Rounds of the coordinator of quotas.
    rounds: "rounds of quotas",
    /// Times that the parts of a quota had to be within its limit.
    share_checks: "sums of parts checked",
    /// Readers started.
    readers: "readers started",
}
