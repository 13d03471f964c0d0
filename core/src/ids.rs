//! Identities: small newtypes so that a shard is never mistaken for a connection.

use core::fmt;

/// A shard of this process: one core, one executor. Dense from zero.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct ShardId(pub u16);

impl ShardId {
    /// The shard's index in per-shard tables.
    pub const fn index(self) -> usize {
        self.0 as usize
    }
}

/// A node's id: random, stored in its data directory, and never reused.
#[derive(
    Clone,
    Copy,
    Debug,
    PartialEq,
    Eq,
    Hash,
    PartialOrd,
    Ord,
    rkyv::Archive,
    rkyv::Serialize,
    rkyv::Deserialize,
    serde::Serialize,
    serde::Deserialize,
)]
pub struct NodeId(pub u64);

impl fmt::Display for NodeId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "n{}", self.0)
    }
}

impl core::str::FromStr for NodeId {
    type Err = core::num::ParseIntError;

    /// Parses the displayed form, or the bare number.
    fn from_str(text: &str) -> Result<Self, Self::Err> {
        text.strip_prefix('n').unwrap_or(text).parse().map(Self)
    }
}

/// A cluster's id: chosen at random by the founding node, never zero, and stored by every node that joins.
#[derive(
    Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize,
)]
pub struct ClusterId(pub u64);

impl fmt::Display for ClusterId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "c{}", self.0)
    }
}

/// The kind of data in a range.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum RangeKind {
    /// Persistent sessions.
    Inbox = 1,
    /// Retained messages. Each of these ranges is local to one node.
    Retain = 2,
}

impl RangeKind {
    /// Every kind.
    pub const ALL: [Self; 2] = [Self::Inbox, Self::Retain];

    /// The name used in range ids.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Inbox => "inbox",
            Self::Retain => "retain",
        }
    }
}

/// A range of the key space with its replicas, which are one Raft group; never reused for another range.
#[derive(
    Clone,
    Copy,
    Debug,
    PartialEq,
    Eq,
    Hash,
    PartialOrd,
    Ord,
    rkyv::Archive,
    rkyv::Serialize,
    rkyv::Deserialize,
    serde::Serialize,
    serde::Deserialize,
)]
#[serde(from = "[u32; 2]", into = "[u32; 2]")]
pub struct RangeId(pub u64);

/// Both halves are small numbers, so they take fewer bytes in a frame than the whole.
impl From<RangeId> for [u32; 2] {
    fn from(RangeId(id): RangeId) -> Self {
        [(id >> 32) as u32, id as u32]
    }
}

impl From<[u32; 2]> for RangeId {
    fn from([kind, nth]: [u32; 2]) -> Self {
        Self(u64::from(kind) << 32 | u64::from(nth))
    }
}

impl RangeId {
    /// The nth range of a kind.
    pub const fn of(kind: RangeKind, nth: RangeIdx) -> Self {
        Self((kind as u64) << 32 | nth.0 as u64)
    }

    /// The kind and index, or `None` if the broker has no such range id.
    #[inline]
    pub fn parts(self) -> Option<(RangeKind, RangeIdx)> {
        let kind = RangeKind::ALL.into_iter().find(|kind| *kind as u64 == self.0 >> 32)?;
        let nth = u16::try_from(self.0 & 0xffff_ffff).ok()?;
        Some((kind, RangeIdx(nth)))
    }

    /// Whether each node has its own copy, which Raft does not replicate.
    pub const fn is_local(self) -> bool {
        self.0 >> 32 == RangeKind::Retain as u64
    }
}

impl fmt::Display for RangeId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.parts() {
            Some((kind, nth)) => write!(f, "{}:{}", kind.name(), nth.0),
            None => write!(f, "r{}", self.0),
        }
    }
}

/// The text is not a range id.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct NoRange;

impl core::str::FromStr for RangeId {
    type Err = NoRange;

    /// Parses the displayed form, such as `inbox:7`.
    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let (kind, nth) = text.split_once(':').ok_or(NoRange)?;
        let kind = RangeKind::ALL.into_iter().find(|known| known.name() == kind).ok_or(NoRange)?;
        nth.parse().map(|nth| Self::of(kind, RangeIdx(nth))).map_err(|_| NoRange)
    }
}

/// The index of a range of persistent sessions, dense from zero. The services map it to a shard.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct RangeIdx(pub u16);

impl RangeIdx {
    /// The range's index in per-range tables.
    pub const fn index(self) -> usize {
        self.0 as usize
    }
}

/// A tenant interned for the life of the process. Dense from zero; 0 is the tenant of anonymous clients.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct TenantIdx(pub u32);

/// An index into a per-shard table, with a generation that detects stale references after the entry is reused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct Slot {
    /// Index into the owner's table.
    pub index: u32,
    /// Generation of the entry.
    pub generation: u32,
}

impl fmt::Display for Slot {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}", self.index, self.generation)
    }
}

/// A process-local index for a current or former node process. [`NodeIdx::HERE`] is this process; peers start at 1. A
/// restarted node gets a new index, so it never receives messages meant for its previous process.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct NodeIdx(pub u16);

impl NodeIdx {
    /// This process.
    pub const HERE: Self = Self(0);
}

/// A connection on some shard.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct ConnRef {
    /// Node that the shard belongs to.
    pub node: NodeIdx,
    /// Shard that accepted the connection and owns it for its whole life.
    pub shard: ShardId,
    /// Slot in that shard's connection table.
    pub slot: Slot,
}

/// Correlates a request to a port with its completion; unique per shard, never reused in the life of the process.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct ReqId(pub u64);

impl ReqId {
    /// Of a request that nobody waits for.
    pub const NONE: Self = Self(0);
}

/// Keyed hash of (tenant, client id): tells publishers apart for No Local and for ordered shared subscriptions.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct PublisherKey(pub u64);

/// The sequence number of a message in an inbox. It grows by one per message, and jumps ahead when the range gets a new
/// leader.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct InboxSeq(pub u64);

impl InboxSeq {
    /// Messages of a durable inbox use packet identifiers from 1 to this. Higher ones are for all other messages.
    pub const PACKET_IDS: u16 = 32_767;

    /// No inbox reaches this number.
    pub const FIRST_TICKET: Self = Self(1 << 63);

    /// Whether it is a *ticket*: it numbers a message that a queue has assigned to a worker, not one of an inbox.
    pub const fn is_ticket(self) -> bool {
        self.0 >= Self::FIRST_TICKET.0
    }

    /// The message's packet identifier. It is derived from the sequence number because a crash loses the in-flight
    /// state, and a QoS 2 message must be resent with the same identifier [MQTT-4.3.3-1] [MQTT-4.4.0-1]. The inbox
    /// ensures that outstanding messages have distinct identifiers.
    #[inline]
    pub const fn packet_id(self) -> core::num::NonZeroU16 {
        let id = (self.0 % Self::PACKET_IDS as u64) as u16 + 1;
        core::num::NonZeroU16::new(id).expect("one is added")
    }
}

impl PublisherKey {
    /// A key that belongs to no client: for messages the broker itself publishes.
    pub const NOBODY: Self = Self(0);

    /// The key of the presence events for queues.
    pub const PRESENCE: Self = Self(u64::MAX);

    /// The keys from here up to [`Self::PRESENCE`] are those of commands that wait for a reply.
    const FIRST_REQUEST: u64 = u64::MAX - (1 << 32);

    /// The key of a command that waits for a reply. It keeps the order of one topic, and waits for no other topic.
    pub fn of_request(tenant_name: &str, topic: &str) -> Self {
        Self(Self::FIRST_REQUEST + (keyed_hash(PUBLISHER_SALT, &[tenant_name.as_bytes(), topic.as_bytes()]) >> 32))
    }

    /// Whether it comes from [`Self::of_request`].
    pub const fn is_of_request(self) -> bool {
        self.0 >= Self::FIRST_REQUEST && self.0 != Self::PRESENCE.0
    }

    /// The key of all other messages that the API publishes for a tenant. They do not wait for another tenant's.
    pub fn of_operator(tenant_name: &str) -> Self {
        publisher_key(0, tenant_name, "")
    }
}

/// The key that identifies a client as a publisher, on every shard of this process.
///
/// `seed` is the process's secret, so that nobody can construct a client id that collides with another's.
pub fn publisher_key(seed: u64, tenant_name: &str, client_id: &str) -> PublisherKey {
    let hash = keyed_hash(seed ^ PUBLISHER_SALT, &[tenant_name.as_bytes(), client_id.as_bytes()]);
    PublisherKey(hash.clamp(1, PublisherKey::FIRST_REQUEST - 1))
}

/// Tells publisher keys apart from other uses of [`keyed_hash`] with the same seed.
const PUBLISHER_SALT: u64 = 0x7075_626c_6973_6865;

/// Two lower-case digits for each byte.
pub fn hex(bytes: &[u8]) -> alloc::string::String {
    bytes.iter().map(|byte| alloc::format!("{byte:02x}")).collect()
}

/// A keyed 64-bit hash of several length-prefixed byte strings. It is stable across platforms and releases, because
/// placement depends on it. Not cryptographic.
#[inline]
pub fn keyed_hash(seed: u64, parts: &[&[u8]]) -> u64 {
    let mut state = crate::rng::mix(seed);
    for part in parts {
        state = crate::rng::mix(state ^ part.len() as u64);
        let (words, rest) = part.as_chunks::<8>();
        for word in words {
            state = crate::rng::mix(state.wrapping_add(0x9e37_79b9_7f4a_7c15) ^ u64::from_le_bytes(*word));
        }
        if !rest.is_empty() {
            let word = rest.iter().rfold(0, |word, byte| word << 8 | u64::from(*byte));
            state = crate::rng::mix(state.wrapping_add(0x9e37_79b9_7f4a_7c15) ^ word);
        }
    }
    state
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_hash_tells_seeds_parts_and_borders_apart() {
        let hash = |seed, parts: &[&str]| {
            let parts: alloc::vec::Vec<&[u8]> = parts.iter().map(|part| part.as_bytes()).collect();
            keyed_hash(seed, &parts)
        };
        assert_eq!(hash(1, &["a", "b"]), hash(1, &["a", "b"]));
        assert_ne!(hash(1, &["a", "b"]), hash(2, &["a", "b"]));
        assert_ne!(hash(1, &["ab", ""]), hash(1, &["a", "b"]));
        assert_ne!(hash(1, &["12345678", "9"]), hash(1, &["123456789", ""]));
        assert_ne!(hash(1, &["a"]), hash(1, &["a\0"]));
    }

    #[test]
    fn the_hash_never_changes_because_placement_depends_on_it() {
        assert_eq!(keyed_hash(7, &[b"tenant", b"a topic of more than one word"]), 7_219_643_500_064_065_863);
    }

    #[test]
    fn a_range_is_named_by_its_kind_and_its_number() {
        let range = RangeId::of(RangeKind::Retain, RangeIdx(12));
        assert_eq!((alloc::format!("{range}").as_str(), "retain:12".parse()), ("retain:12", Ok(range)));
        assert_eq!(alloc::format!("{}", RangeId(7)), "r7");
        for text in ["", "inbox", "inbox:", "inbox:65536", "outbox:1", "inbox:1:2", "r7"] {
            assert_eq!(text.parse::<RangeId>(), Err(NoRange), "{text}");
        }
    }

    #[test]
    fn a_publisher_is_never_nobody() {
        assert!((0..1_000).all(|seed| publisher_key(seed, "t", "c") != PublisherKey::NOBODY));
    }

    #[test]
    fn the_keys_of_the_api_tell_tenants_apart_and_those_of_requests_also_topics() {
        let requests =
            [("a", "x"), ("a", "y"), ("b", "x")].map(|(tenant, topic)| PublisherKey::of_request(tenant, topic));
        let others = ["a", "b"].map(PublisherKey::of_operator);
        let others = others.into_iter().chain([PublisherKey::NOBODY, PublisherKey::PRESENCE]);
        assert!(requests.iter().all(|key| key.is_of_request()) && !others.clone().any(PublisherKey::is_of_request));
        assert_eq!(alloc::collections::BTreeSet::from_iter(others.chain(requests).map(|key| key.0)).len(), 7);
    }

    #[test]
    fn placement_by_the_hash_is_even() {
        let mut shards = [0_u32; 8];
        for client in 0..8_000 {
            shards[(keyed_hash(3, &[alloc::format!("client-{client}").as_bytes()]) % 8) as usize] += 1;
        }
        assert!(shards.iter().all(|&count| (850..1_150).contains(&count)), "{shards:?}");
    }
}
