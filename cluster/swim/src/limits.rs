//! Size and count limits.

/// Bytes of a datagram's payload that every path carries: QUIC's smallest, less its own headers.
pub const DATAGRAM_BYTES: usize = 1_100;
/// Bytes that a message takes at most without its rumours.
pub const MESSAGE_BYTES: usize = 128;
/// Bytes that one rumour takes at most.
pub const RUMOUR_BYTES: usize = 56;
/// Rumours in one datagram.
pub const RUMOURS_PER_MESSAGE: usize = (DATAGRAM_BYTES - MESSAGE_BYTES) / RUMOUR_BYTES;
/// Members of a cluster, the dead ones among them. Announcements of more are ignored.
pub const MEMBERS: usize = 16_384;
/// Dead members that are remembered and retried. Beyond this, the oldest are forgotten.
pub const LOST: usize = 1_024;
/// Records, including node records. At the limit the oldest tombstone is dropped. If there is none, new keys are
/// refused.
pub const RECORDS: usize = 2 * MEMBERS;
/// Bytes of a record's key and text.
pub const RECORD_BYTES: usize = 512;
/// The number of members that a record update is forwarded to.
pub const RECORD_FANOUT: usize = 6;
/// Most record updates forwarded at once. Larger batches spread by table exchange.
pub const RECORDS_PASSED_ON: usize = 64;
/// Removed members that are remembered, so that stale gossip cannot revive them. Beyond this, the oldest are forgotten.
pub const REMOVED: usize = 1_024;
/// Addresses of seeds.
pub const SEEDS: usize = 1_024;
/// Concurrent indirect probes that a node performs for others.
pub const RELAYED_PROBES: usize = 256;
/// The maximum of Lifeguard's local health multiplier. Probe intervals are scaled by the multiplier plus one.
pub const LOCAL_HEALTH: u32 = 8;
/// How many times a process defends its identity against the same rival.
pub const DEFENCES: u32 = 4;
/// Most initial addresses of an identity claim.
pub const CLAIM_TARGETS: usize = 16;
