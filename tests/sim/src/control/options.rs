//! What a simulation of the control plane runs.

use crate::failure::{self, RunOptions};

/// A kind of fault.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// Calls and answers are lost, repeated, or late by seconds.
    Loss,
    /// The cluster is split in two.
    Cuts,
    /// Nodes crash, and start again.
    Crashes,
    /// Disks are slow, and writes fail.
    Disks,
    /// A node loses its records.
    Damage,
    /// Nodes are paused for a while.
    Freezes,
    /// Wall clocks jump, and monotonic clocks drift.
    Clocks,
    /// A node joins, or is removed.
    Changes,
    /// Partitions get other leaders.
    Transfers,
}

impl Kind {
    /// Every kind, with its name on the command line.
    pub const ALL: [(Self, &'static str); 9] = [
        (Self::Loss, "loss"),
        (Self::Cuts, "cuts"),
        (Self::Crashes, "crashes"),
        (Self::Disks, "disks"),
        (Self::Damage, "damage"),
        (Self::Freezes, "freezes"),
        (Self::Clocks, "clocks"),
        (Self::Changes, "changes"),
        (Self::Transfers, "transfers"),
    ];
}

/// Parameters that are fixed for a whole run.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Options {
    /// Nodes at the beginning.
    pub nodes: usize,
    /// No episode begins after this many virtual minutes.
    pub minutes: u64,
    /// Kinds of fault to leave out.
    pub without: Vec<Kind>,
    /// The virtual second from which events are told on standard error.
    pub narrate_from: Option<u64>,
    /// The bug to inject.
    #[cfg(feature = "mutations")]
    pub mutation: Option<bifro_protocols::mutation::Mutation>,
}

impl Options {
    /// A run with all kinds of fault.
    pub const fn new(nodes: usize, minutes: u64) -> Self {
        Self {
            nodes,
            minutes,
            without: Vec::new(),
            narrate_from: None,
            #[cfg(feature = "mutations")]
            mutation: None,
        }
    }

    /// Injects the bug with this name. Returns false if there is none.
    #[cfg(feature = "mutations")]
    pub fn plant(&mut self, name: &str) -> bool {
        self.mutation = bifro_protocols::mutation::Mutation::ALL.into_iter().find(|it| format!("{it:?}") == name);
        self.mutation.is_some()
    }
}

impl RunOptions for Options {
    fn nodes(&self) -> usize {
        self.nodes
    }

    fn command(&self, seed: u64) -> String {
        let Self { nodes, minutes, without, .. } = self;
        let names = Kind::ALL.into_iter().filter(|(kind, _)| without.contains(kind)).map(|(_, name)| name);
        let command = format!("bifro-sim control --seed {seed} --nodes {nodes} --minutes {minutes}");
        #[cfg(feature = "mutations")]
        let command = command + &self.mutation.map_or_default(|mutation| format!(" --plant {mutation:?}"));
        command + &failure::without(names)
    }
}
