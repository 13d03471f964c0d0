//! All timings.

use core::time::Duration;

/// Timings and multipliers of [`crate::Swim`]. The defaults find a killed process in about 1.1 s in a cluster of three
/// and in about 2 s in one of a hundred.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Config {
    /// SWIM's protocol period: a probe that has no answer in this time has failed. After an answer, the next probe
    /// begins in half this time.
    pub probe_interval: Duration,
    /// The timeout of a direct probe, after which indirect probes are sent.
    pub probe_timeout: Duration,
    /// The number of members asked to probe indirectly.
    pub indirect_probes: usize,
    /// The interval between gossip rounds, while rumours are queued.
    pub gossip_interval: Duration,
    /// The number of recipients of a gossip round.
    pub gossip_fanout: usize,
    /// A rumour is sent this many times the decimal logarithm of the cluster's size.
    pub retransmit_factor: u32,
    /// The minimum suspicion timeout is this many probe intervals, times the decimal logarithm of the cluster's size.
    pub suspicion_factor: u32,
    /// The maximum suspicion timeout, as a multiple of the minimum. It applies while no other member confirms.
    pub suspicion_max_factor: u32,
    /// The mean interval between table exchanges with a random member.
    pub sync_interval: Duration,
    /// The initial retry interval for an unreachable address.
    pub heal_interval: Duration,
    /// The maximum retry interval for an unreachable address.
    pub heal_interval_max: Duration,
    /// How long after its death or departure a member is evicted, so that its replicas are placed elsewhere.
    pub eviction_grace: Duration,
    /// How long a member that left is remembered, so that stale rumours do not bring it back.
    pub departure_memory: Duration,
}

impl Default for Config {
    fn default() -> Self {
        Self {
            probe_interval: Duration::from_millis(200),
            probe_timeout: Duration::from_millis(80),
            indirect_probes: 3,
            gossip_interval: Duration::from_millis(100),
            gossip_fanout: 3,
            retransmit_factor: 4,
            suspicion_factor: 4,
            suspicion_max_factor: 6,
            sync_interval: Duration::from_secs(10),
            heal_interval: Duration::from_millis(500),
            heal_interval_max: Duration::from_secs(15),
            eviction_grace: Duration::from_secs(60),
            departure_memory: Duration::from_secs(600),
        }
    }
}

impl Config {
    /// How often a rumour is sent in a cluster of `members`.
    pub(crate) fn transmissions(&self, members: usize) -> u32 {
        self.retransmit_factor * (magnitude(members) / 1_000 + 1)
    }

    /// The longest time to declare a process dead in a cluster of `members`, unless messages are lost.
    pub fn detection(&self, members: usize) -> Duration {
        self.suspicion(members).1 + 2 * self.probe_interval
    }

    /// The minimum and maximum suspicion timeouts in a cluster of `members`.
    pub(crate) fn suspicion(&self, members: usize) -> (Duration, Duration) {
        let shortest = self.probe_interval * self.suspicion_factor * magnitude(members).max(1_000) / 1_000;
        (shortest, shortest * self.suspicion_max_factor)
    }
}

/// The decimal logarithm in thousandths, interpolated between powers of two.
fn magnitude(members: usize) -> u32 {
    let members = u64::try_from(members).unwrap_or(u64::MAX).max(1);
    let exponent = members.ilog2();
    let fraction = ((members - (1 << exponent)) * 1_000) >> exponent;
    (u32::try_from(fraction).unwrap_or(1_000) + exponent * 1_000) * 301 / 1_000
}
