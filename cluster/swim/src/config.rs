//! All timings.

use core::time::Duration;

/// The number of members asked to probe indirectly.
pub(crate) const INDIRECT_PROBES: usize = 3;
/// The number of recipients of a gossip round.
pub(crate) const GOSSIP_FANOUT: usize = 3;
/// A rumour is sent this many times the decimal logarithm of the cluster's size.
const RETRANSMIT_FACTOR: u32 = 4;
/// The minimum suspicion timeout is this many probe intervals, times the decimal logarithm of the cluster's size.
const SUSPICION_FACTOR: u32 = 4;
/// The maximum suspicion timeout, as a multiple of the minimum. It applies while no other member confirms.
const SUSPICION_MAX_FACTOR: u32 = 6;
/// The mean interval between table exchanges with a random member.
pub(crate) const SYNC_INTERVAL: Duration = Duration::from_secs(10);
/// The initial retry interval for an unreachable address.
pub(crate) const HEAL_INTERVAL: Duration = Duration::from_millis(500);
/// The maximum retry interval for an unreachable address.
pub(crate) const HEAL_INTERVAL_MAX: Duration = Duration::from_secs(15);

/// Timings of [`crate::Swim`]. The defaults find a killed process in about 1.1 s in a cluster of three
/// and in about 2 s in one of a hundred.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Config {
    /// SWIM's protocol period: a probe that has no answer in this time has failed. After an answer, the next probe
    /// begins in half this time.
    pub probe_interval: Duration,
    /// The timeout of a direct probe, after which indirect probes are sent.
    pub probe_timeout: Duration,
    /// The interval between gossip rounds, while rumours are queued.
    pub gossip_interval: Duration,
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
            gossip_interval: Duration::from_millis(100),
            eviction_grace: Duration::from_secs(60),
            departure_memory: Duration::from_secs(600),
        }
    }
}

impl Config {
    /// The longest time to declare a process dead in a cluster of `members`, unless messages are lost.
    pub fn detection(&self, members: usize) -> Duration {
        self.suspicion(members).1 + 2 * self.probe_interval
    }

    /// The minimum and maximum suspicion timeouts in a cluster of `members`.
    pub(crate) fn suspicion(&self, members: usize) -> (Duration, Duration) {
        let shortest = self.probe_interval * SUSPICION_FACTOR * magnitude(members).max(1_000) / 1_000;
        (shortest, shortest * SUSPICION_MAX_FACTOR)
    }
}

/// How often a rumour is sent in a cluster of `members`.
pub(crate) fn transmissions(members: usize) -> u32 {
    RETRANSMIT_FACTOR * (magnitude(members) / 1_000 + 1)
}

/// The decimal logarithm in thousandths, interpolated between powers of two.
fn magnitude(members: usize) -> u32 {
    let members = u64::try_from(members).unwrap_or(u64::MAX).max(1);
    let exponent = members.ilog2();
    let fraction = ((members - (1 << exponent)) * 1_000) >> exponent;
    (u32::try_from(fraction).unwrap_or(1_000) + exponent * 1_000) * 301 / 1_000
}
