//! Finds the oldest job whose key is free.
//!
//! Keys are hashed. Two keys with the same hash only wait for each other.

use alloc::collections::BTreeSet;
use bifro_core::ids::keyed_hash;
use bifro_core::queue::Share;

pub(super) fn key_of(share: Share, topic: &str) -> u64 {
    keyed_hash(0, &[share.key(topic).as_bytes()])
}

/// The open jobs of a partition, each as its key and its ordinal.
#[derive(Debug, Default)]
pub(super) struct Keys {
    waiting: BTreeSet<(u64, u64)>,
    /// The jobs that are with a worker, pause before a retry, or become dead letters. Their keys are not free.
    binding: BTreeSet<(u64, u64)>,
    /// The first waiting job of each free key.
    ready: BTreeSet<u64>,
}

/// What a job means for its key.
#[derive(Clone, Copy, Debug)]
pub(super) enum Claim {
    Waits,
    Binds,
    None,
}

fn of_key(jobs: &BTreeSet<(u64, u64)>, key: u64) -> impl Iterator<Item = u64> {
    jobs.range((key, 0)..=(key, u64::MAX)).map(|&(_, ordinal)| ordinal)
}

impl Keys {
    pub(super) fn next_ready(&self) -> Option<u64> {
        self.ready.first().copied()
    }

    pub(super) fn first_waiting(&self, key: u64) -> Option<u64> {
        of_key(&self.waiting, key).next()
    }

    pub(super) fn set(&mut self, key: u64, ordinal: u64, claim: Claim) {
        if let Some(first) = self.first_waiting(key) {
            self.ready.remove(&first);
        }
        let job = (key, ordinal);
        if !self.waiting.remove(&job) {
            self.binding.remove(&job);
        }
        match claim {
            Claim::Waits => _ = self.waiting.insert(job),
            Claim::Binds => _ = self.binding.insert(job),
            Claim::None => {}
        }
        if of_key(&self.binding, key).next().is_none() {
            self.ready.extend(self.first_waiting(key));
        }
    }
}
