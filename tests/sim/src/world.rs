//! State shared by all nodes: time, network, randomness and the invariant checks.

use crate::disk::Checkpoint;
use crate::invariants::Checks;
use crate::network::Network;
use crate::options::{Options, Settings, Weather};
use crate::queue::Queue;
use crate::replica::Ticket;
use crate::report::Report;
use crate::trace::Trace;
use bifro_core::ids::{NodeId, RangeId};
use bifro_core::rng::Prng;
use bifro_raft::{Batch, FetchId, Index, LogId, SnapshotMeta};

/// A scheduled event.
#[derive(Debug)]
pub(crate) enum Event {
    /// A batch arrives.
    Deliver { from: usize, to: usize, batch: Batch },
    /// A node's timer or completion. Ignored if the node has crashed since it was scheduled.
    Node { node: usize, boot: u64, input: Input },
    /// A node starts again.
    Start { node: usize },
    /// A client acts: begins an operation, or tries again.
    Client(Ticket),
    /// The next fault.
    Fault,
    /// The operator changes members, transfers leadership or takes a checkpoint.
    Operate,
    /// The failure detector probes all nodes.
    Underlay,
    /// The episode's faults end.
    Heal,
    /// Clients stop starting operations.
    Quiesce,
    /// The cluster must have recovered by now.
    CheckLiveness,
}

/// A timer or the completion of an operation that a node started.
#[derive(Debug)]
pub(crate) enum Input {
    /// The earliest deadline has come.
    Wake,
    /// The disk has synced.
    Synced,
    /// Entries can be applied.
    Applied { range: RangeId, life: u64 },
    /// Old entries were read.
    Fetched { range: RangeId, life: u64, fetch: FetchId, first: Index, last: Index, bytes_max: usize },
    /// A peer that is behind may get its next piece.
    Piece { range: RangeId, life: u64, to: NodeId },
    /// A snapshot for a peer can be made.
    SnapshotPrepared { range: RangeId, life: u64, to: NodeId, at_least: Index },
    /// A snapshot has come over the network.
    SnapshotFetched { range: RangeId, life: u64, from: NodeId, meta: SnapshotMeta },
    /// A checkpoint is durable.
    Checkpointed { range: RangeId, life: u64, checkpoint: Box<Checkpoint> },
    /// A replica that was removed from its group can be deleted.
    Remove { range: RangeId, life: u64 },
}

/// A response to a client.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Answer {
    /// The command produced this version, at this log position.
    Written { version: u64, id: LogId },
    /// The key has this version.
    Read { version: u64 },
    /// The leader cannot answer a read now. The client gives it up.
    NoLease,
    /// The attempt has not taken effect and never will.
    Lost,
}

/// Everything but the nodes and the clients.
#[derive(Debug)]
pub(crate) struct World {
    pub(crate) options: Options,
    pub(crate) settings: Settings,
    pub(crate) weather: Weather,
    pub(crate) queue: Queue<Event>,
    pub(crate) network: Network,
    pub(crate) rng: Prng,
    pub(crate) checks: Vec<Checks>,
    pub(crate) trace: Trace,
    pub(crate) report: Report,
    pub(crate) answers: Vec<(Ticket, Answer)>,
}

impl World {
    /// The invariants of a group.
    pub(crate) fn checks(&mut self, range: RangeId) -> &mut Checks {
        &mut self.checks[range.0 as usize]
    }

    /// Prints an event if narration is on.
    pub(crate) fn narrate(&self, what: impl FnOnce() -> String) {
        let now = self.queue.now();
        if self.options.narrate_from.is_some_and(|from| now.0 >= from * 1_000_000) {
            eprintln!("{now}: {}", what());
        }
    }
}
