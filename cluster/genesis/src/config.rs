//! When a node asks and proposes.

use core::time::Duration;

/// Settings of [`crate::Founding`]. They affect how soon a value is decided, never safety.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Config {
    /// The interval at which requests to seeds are resent.
    pub ask_interval: Duration,
    /// A seed that has not replied for this long counts as unreachable.
    pub freshness: Duration,
    /// How long a node waits after its start before it proposes. See [`crate::Founding::adopt`].
    pub listen: Duration,
    /// The maximum random delay before a proposal, so that nodes do not all propose at once.
    pub spread: Duration,
    /// How long a proposer waits for promises beyond a majority. Every seed that promises becomes a founder.
    pub gather: Duration,
    /// The initial timeout of each proposal phase. The first few failures double it, because disks may be slow.
    pub phase_timeout: Duration,
    /// How long a node refrains from proposing after it has seen another node's higher ballot.
    pub yield_time: Duration,
    /// How long a node that knows its cluster waits for a seed to confirm it.
    pub confirm: Duration,
}

impl Default for Config {
    fn default() -> Self {
        Self {
            ask_interval: Duration::from_millis(400),
            freshness: Duration::from_secs(3),
            listen: Duration::ZERO,
            spread: Duration::from_millis(200),
            gather: Duration::from_secs(1),
            phase_timeout: Duration::from_secs(2),
            yield_time: Duration::from_secs(2),
            confirm: Duration::from_secs(1),
        }
    }
}
