//! The partitions of a queue share its room, so that a single key can use all of it.

use alloc::sync::Arc;
use core::sync::atomic::{AtomicU64, Ordering::Relaxed};

/// The bytes of a backlog, of dead letters and of kept entries.
pub type Usage = [u64; 3];

/// What all partitions of a queue use, as far as this node knows.
#[derive(Debug, Default)]
pub struct Pool([AtomicU64; 3]);

/// A part of a pool's sum. It is taken out when it is dropped. The default is alone in its pool.
#[derive(Debug, Default)]
pub struct Stake {
    pool: Option<Arc<Pool>>,
    own: Usage,
}

impl Stake {
    /// An empty part of a pool.
    pub const fn new(pool: Arc<Pool>) -> Self {
        Self { pool: Some(pool), own: [0; 3] }
    }

    /// Whether it knows of the other parts.
    pub const fn is_pooled(&self) -> bool {
        self.pool.is_some()
    }

    /// Changes this part.
    pub fn set(&mut self, usage: Usage) {
        let Some(pool) = &self.pool else { return };
        for ((sum, own), new) in pool.0.iter().zip(&mut self.own).zip(usage) {
            sum.fetch_add(new.wrapping_sub(core::mem::replace(own, new)), Relaxed);
        }
    }

    /// The sum of the other parts.
    pub fn others(&self) -> Usage {
        core::array::from_fn(|at| self.pool.as_ref().map_or(0, |pool| pool.0[at].load(Relaxed) - self.own[at]))
    }
}

impl Drop for Stake {
    fn drop(&mut self) {
        self.set(Usage::default());
    }
}
