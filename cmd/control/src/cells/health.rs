//! Readiness. A node is ready when it knows its cluster, its listeners are up, it is not draining and it reaches enough
//! of its cluster ([`super::reach`]).

use super::reach::Reach;
use std::sync::atomic::{AtomicU8, Ordering};

/// The phase of the node's life, which determines its readiness.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub enum Phase {
    /// The node does not know yet which cluster it belongs to.
    Founding = 0,
    /// Listeners are not up yet.
    Starting = 1,
    /// Clients are accepted.
    Ready = 2,
    /// Sessions are being ended.
    Draining = 3,
}

/// The node's phase, shared by the main thread, which sets it, and the admin thread.
#[derive(Debug, Default)]
pub struct Readiness {
    phase: AtomicU8,
    pub(super) reach: Reach,
}

impl Readiness {
    /// Enters a phase.
    pub fn enter(&self, phase: Phase) {
        self.phase.store(phase as u8, Ordering::Release);
    }

    /// The phase the node is in.
    pub fn phase(&self) -> Phase {
        match self.phase.load(Ordering::Acquire) {
            0 => Phase::Founding,
            1 => Phase::Starting,
            2 => Phase::Ready,
            _ => Phase::Draining,
        }
    }

    /// Whether the node still waits for its cluster or its data.
    pub fn is_starting(&self) -> bool {
        matches!(self.phase(), Phase::Founding | Phase::Starting)
    }
}
