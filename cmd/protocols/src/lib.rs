//! The protocols of the control plane, without I/O. Each takes answers and the time as arguments, and returns what to
//! do next. `bifro-control` drives them on the admin thread, and the simulator drives them in virtual time.
//!
//! They use calls between nodes. A call may be lost, or may take effect after its caller has given up.
#![no_std]
extern crate alloc;
#[cfg(any(test, feature = "mutations"))]
extern crate std;

pub mod deletion;
pub mod mutation;
pub mod quotas;
pub mod readers;
pub mod records;

use alloc::vec::Vec;
use bifro_core::ids::NodeId;

/// One run of a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Process {
    /// The node.
    pub id: NodeId,
    /// Differs after each start.
    pub nonce: u64,
}

/// The cluster, as one node sees it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Members {
    /// This node.
    pub me: Process,
    /// The live nodes in the order of their ids, this one included.
    pub live: Vec<Process>,
    /// The number of nodes that are dead, or only cut off.
    pub absent: usize,
}

impl Members {
    /// Without a majority, the other nodes may go on without this one.
    pub const fn has_majority(&self) -> bool {
        self.live.len() > self.absent
    }
}
