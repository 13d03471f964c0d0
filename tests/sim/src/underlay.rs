//! A model of the underlay's failure detector. Each node learns, after a delay and once per outage, that another node
//! is unreachable.

use crate::node::Node;
use crate::world::World;
use std::time::Duration;

/// Interval between probes.
pub(crate) const PROBE_INTERVAL: Duration = Duration::from_millis(500);

/// Consecutive failed probes after which a node is declared dead.
const MISSES: u32 = 3;

/// The number of consecutive failed probes for each pair of nodes.
#[derive(Debug)]
pub(crate) struct Underlay {
    misses: Vec<u32>,
    nodes: usize,
}

impl Underlay {
    pub(crate) fn new(nodes: usize) -> Self {
        Self { misses: vec![0; nodes * nodes], nodes }
    }

    /// Whether `at` has declared `other` dead, and so drops its messages.
    pub(crate) fn has_given_up(&self, at: usize, other: usize) -> bool {
        self.misses[at * self.nodes + other] >= MISSES
    }

    /// Probes all pairs. Returns `(observer, peer)` for each peer newly declared dead.
    pub(crate) fn probe(&mut self, world: &World, nodes: &[Node]) -> Vec<(usize, usize)> {
        let now = world.queue.now();
        let lives = |node: usize| nodes[node].shard.is_some() && nodes[node].frozen_until <= now;
        let mut declared = Vec::new();
        for at in 0..self.nodes {
            for other in (0..self.nodes).filter(|other| *other != at) {
                let misses = &mut self.misses[at * self.nodes + other];
                let open = world.network.is_open(now, at, other) && world.network.is_open(now, other, at);
                if !lives(at) || (open && lives(other)) {
                    *misses = 0;
                    continue;
                }
                *misses += 1;
                if *misses == MISSES {
                    declared.push((at, other));
                }
            }
        }
        declared
    }
}
