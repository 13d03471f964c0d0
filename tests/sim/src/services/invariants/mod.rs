//! The safety invariants, one per file, and the liveness check that runs after healing.

pub(crate) mod delivery;
pub(crate) mod endings;
pub(crate) mod groups;
pub(crate) mod jobs;
pub(crate) mod liveness;
pub(crate) mod owners;
pub(crate) mod queue;
mod resending;
mod retained;
pub(crate) mod survival;
pub(crate) mod wills;

/// The state of the invariant checks.
#[derive(Debug)]
pub(crate) struct Checks {
    pub(crate) delivery: delivery::Delivery,
    pub(crate) owners: owners::Owners,
    pub(crate) resending: resending::Resending,
    /// Set if short pauses are the only faults.
    pub(crate) survival: Option<survival::Survival>,
    /// Set if the publishers delay their messages.
    pub(crate) delays: Option<super::delays::Delays>,
    readers: Vec<retained::Reader>,
}

impl Checks {
    pub(crate) fn new(subscribers: usize) -> Self {
        Self {
            delivery: delivery::Delivery::new(subscribers),
            owners: owners::Owners::default(),
            resending: resending::Resending::default(),
            survival: None,
            delays: None,
            readers: Vec::new(),
        }
    }
}
