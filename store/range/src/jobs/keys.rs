//! Finds the oldest job whose key is free.
//!
//! Keys are hashed. Two keys with the same hash only wait for each other.

use alloc::collections::{BTreeSet, VecDeque};
use bifro_core::ids::keyed_hash;
use bifro_core::queue::Share;
use hashbrown::HashMap;

pub(super) fn key_of(share: Share, topic: &str) -> u64 {
    keyed_hash(0, &[share.key(topic).as_bytes()])
}

/// The open jobs of a partition, each as its ordinal.
#[derive(Debug, Default)]
pub(super) struct Keys {
    by_hash: HashMap<u64, Key>,
    /// The first waiting job of each free key.
    ready: BTreeSet<u64>,
}

#[derive(Debug, Default)]
struct Key {
    /// In ascending order.
    waiting: VecDeque<u64>,
    /// The number of jobs that are with a worker, pause before a retry, or become dead letters.
    binding: usize,
}

impl Key {
    fn ready(&self) -> Option<u64> {
        self.waiting.front().copied().filter(|_| self.binding == 0)
    }
}

/// What a job means for its key.
#[derive(Clone, Copy, Debug)]
pub(super) enum Claim {
    Waits,
    Binds,
    None,
}

impl Keys {
    pub(super) fn next_ready(&self) -> Option<u64> {
        self.ready.first().copied()
    }

    pub(super) fn first_waiting(&self, key: u64) -> Option<u64> {
        self.by_hash.get(&key)?.waiting.front().copied()
    }

    pub(super) fn change(&mut self, hash: u64, ordinal: u64, from: Claim, to: Claim) {
        let key = self.by_hash.entry(hash).or_default();
        let was_ready = key.ready();
        match from {
            Claim::Waits => _ = key.waiting.remove(key.waiting.binary_search(&ordinal).expect("the job has waited")),
            Claim::Binds => key.binding -= 1,
            Claim::None => {}
        }
        match to {
            Claim::Waits => key.waiting.insert(key.waiting.partition_point(|&other| other < ordinal), ordinal),
            Claim::Binds => key.binding += 1,
            Claim::None => {}
        }
        if was_ready != key.ready() {
            if let Some(first) = was_ready {
                self.ready.remove(&first);
            }
            self.ready.extend(key.ready());
        }
        if key.waiting.is_empty() && key.binding == 0 {
            self.by_hash.remove(&hash);
        }
    }
}
