//! Messages between the services of two nodes. They contain no tenant index, because that differs between nodes: the
//! driver adds the name.
//!
//! A [`Remote`] is encoded with postcard, which has no padding and writes small numbers in few bytes.

mod inbox;
pub(crate) mod parts;

pub(crate) use inbox::{Received, RemoteInbox};

use super::absences::Report;
use super::blobs::RemoteBlob;
use super::dist::{Digest, Note, Renewal, Reply, Request};
use bifro_core::ids::{ConnRef, NodeId, NodeIdx, ShardId, Slot};
use bifro_core::ports::{GroupName, Lane};
use bifro_core::version::LinkVersion;
use bifro_mqtt::topic::{ParsedFilter, TopicLimits};
use bifro_range::dist::RouteFilter;
use bifro_range::retain::Version;
use bifro_store::host::Frame;
use serde::{Deserialize, Serialize};

/// Most messages fit into this, so their buffers need not grow.
const USUAL_BYTES: usize = 448;

/// Whether the text is a valid filter within the limits that apply to all tenants [MQTT-1.5.3] [MQTT5-1.5.4].
pub(crate) fn is_filter(text: &str) -> bool {
    ParsedFilter::parse(text, &TopicLimits::HARD).is_ok()
}

/// A message from the services of a shard to those of another node.
///
/// The order of the variants is part of the format, so a new variant goes last.
/// A message marked "back" travels over the receiver's link.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Remote {
    /// The sender has a route. `nth` numbers the members of a group. With `token`, it is answered by `Added`.
    Add { token: Option<u32>, route: Route, nth: u32 },
    /// Back: from now on, every publish on the sender's node finds the route.
    Added { token: u32 },
    /// The sender no longer has the route.
    Remove { route: Route, nth: u32 },
    /// Ends the answer to `FetchRoutes`.
    RoutesSynced,
    /// Back: asks for a lease on the receiver's routes. `at` is the sender's time, in microseconds.
    RenewLease { at: u64 },
    /// Grants the lease that was requested at `at`.
    LeaseGranted { at: u64 },
    /// A [`bifro_range::retain::Replica`]. With `token`, it is answered by `Retained`.
    Retain {
        token: Option<u32>,
        #[serde(with = "serde_bytes")]
        replica: Vec<u8>,
    },
    /// Back: the sender has stored it.
    Retained { token: u32 },
    /// The versions of the sender's retained topics.
    Offer { offers: Vec<Offer> },
    /// Back: asks for the offered topics that the sender lacks.
    Want { topics: Vec<String> },
    /// Asks a retain node to set or clear a retained message. The replica has no version yet.
    SetRetained {
        req: u64,
        #[serde(with = "serde_bytes")]
        replica: Vec<u8>,
    },
    /// Back: all retain nodes have stored it, or a quota has refused it.
    RetainedSet { req: u64, is_refused: bool },
    /// Asks a retain node for the retained messages that match a filter.
    FindRetained { req: u64, filter: String },
    /// Back: one chunk of the result. If there is `more`, `FindOn` fetches it.
    FoundRetained { req: u64, more: Option<u64>, replicas: Vec<Vec<u8>> },
    /// Requests the next chunk.
    FindOn { key: u64 },
    /// No node sends it. It keeps the numbers of the later variants.
    FormerRaft,
    /// Back: the sender leads a range, and the receiver's node has its routes. Answered by `Follows`.
    Leads { range: u16, term: u64 },
    /// Back: that leadership is over.
    Ends { range: u16, term: u64 },
    /// As `FormerRaft`.
    FormerEnded,
    /// Acknowledges the oldest unacknowledged `Leads` of this link.
    Follows,
    /// A connection of the sender wants its client id. Without `req`, it is the owner already and needs no answer.
    Register { req: Option<u64>, conn: Conn, client_id: String },
    /// Back: a connection of the receiver owns its client id now.
    Registered { conn: Conn, req: u64 },
    /// Back: a connection of the receiver must close, because another one takes its client id.
    Kick { conn: Conn },
    /// A connection of the sender has closed, or its registration moves to another node.
    Unregister { conn: Conn, client_id: String },
    /// A request to an inbox, or an answer.
    Inbox(RemoteInbox),
    /// The digests of a range of retained messages.
    Digests { range: u16, digests: Vec<u64> },
    /// Back: asks for offers of the topics in these buckets.
    Differing { range: u16, buckets: Vec<u8> },
    /// Ends one step of digests, offers and retained messages.
    StepSent,
    /// Back: every `Differing` and `Want` for that step has been sent.
    StepAnswered,
    /// The sender has sent all retained messages that the receiver lacked.
    RetainedSynced,
    /// Broadcasts wait to be stored on the sender's shard. It is repeated while they do.
    FansOut,
    /// The sender's shard is reading standbys, or stops. It is repeated while it does.
    Cold,
    /// About the routes of ranges.
    RangeRequests { notes: Vec<Note<Request>> },
    /// Back: the same.
    RangeReplies { notes: Vec<Note<Reply>> },
    /// Back: the sender prepares the transfer of a range. Answered by `Settled`.
    Hold { range: u16, round: u64 },
    /// The sender holds its messages for the range, and none is on the way.
    Settled { range: u16, round: u64 },
    /// Back: the sender keeps the range after all.
    Release { range: u16 },
    /// The sender is about to end, and must get no range.
    Stops,
    /// The sender has repeated all its registrations over this link, except those of its `kicked` connections.
    ClientIdsSynced { kicked: Vec<Conn> },
    /// A [`bifro_range::jobs::FromWorker`] about the sender's worker with this number.
    FromWorker {
        number: u64,
        #[serde(with = "serde_bytes")]
        bytes: Vec<u8>,
    },
    /// Back: a [`bifro_range::jobs::ToWorker`].
    ToWorker {
        #[serde(with = "serde_bytes")]
        bytes: Vec<u8>,
    },
    /// The round trips from the sender to other nodes, by their ids. It is repeated while one of them is long.
    Distances { round_trips_ms: Vec<(u64, u16)> },
    /// The sender's buckets of routes that are not empty, and the seed of their hashes. It precedes all routes.
    RouteDigests { seed: u64, digests: Vec<(u16, Digest)> },
    /// Back: asks for the routes of these buckets, and says whether an earlier link has brought all routes.
    FetchRoutes { buckets: Vec<u16>, was_complete: bool },
    /// Some routes of those buckets, each with its `nth`.
    Routes { routes: Vec<(Route, u32)> },
    /// Back: the sender has all routes.
    RoutesCopied,
    /// What the sender has done without the receiver's node. Answered by `MissedNoted`.
    Missed(Report),
    /// Back: all shards of the sender's node get that report.
    MissedNoted,
    /// About a blob, in either direction.
    Blob(RemoteBlob),
    /// Raft messages and snapshots.
    Replicate(Frame),
    /// Renews the leases of ranges, over a link in either direction. Answered by `Renewed`, over the same link.
    Renew(Renewal),
    /// The ranges of a `Renew` for which the answer is yes.
    Renewed(Renewal),
    /// As `Retain`, but it is answered before it is on the disk.
    RetainLazily {
        token: u32,
        #[serde(with = "serde_bytes")]
        replica: Vec<u8>,
    },
    /// Back: follows the pushes of one page of a backlog. Answered by `PageReceived`.
    PageSent { range: u16, fetch: u64 },
    /// Those pushes have left the link.
    PageReceived { range: u16, fetch: u64 },
    /// As `SetRetained`, for the will of a connection whose node has been silent for this long.
    SetLateWill {
        req: u64,
        #[serde(with = "serde_bytes")]
        replica: Vec<u8>,
        lost_for_us: u64,
    },
    /// Back: the topic of that will has a newer value.
    WillOutdated { req: u64 },
    /// Back: these offered messages were deleted while the receiver was away.
    Deleted { offers: Vec<Offer> },
}

/// The part of the services that handles a [`Remote`].
#[derive(Clone, Copy, Debug)]
pub(crate) enum Recipient {
    Blobs,
    Dict,
    Dist,
    Ranges,
    Inbox,
    Jobs,
    Retain,
    Leaderships,
    Host,
}

impl Remote {
    pub(crate) fn encode(&self) -> Vec<u8> {
        let room = if let Self::Replicate(frame) = self { frame.bytes() } else { 0 };
        postcard::serialize_with_flavor(self, Vec::with_capacity(USUAL_BYTES + room))
            .expect("plain values can be serialised")
    }

    /// The oldest link that carries the message. Name each variant here that the previous release lacks.
    pub(crate) const fn needs(&self) -> LinkVersion {
        match self {
            Self::SetLateWill { .. } | Self::WillOutdated { .. } | Self::Deleted { .. } => LinkVersion::V0_6,
            _ => LinkVersion::V0_5,
        }
    }

    /// Its usual lane. What a timer waits for is urgent, so that a backlog does not look like a silence.
    pub(crate) fn lane(&self) -> Lane {
        match self {
            Self::RenewLease { .. } | Self::LeaseGranted { .. } | Self::Renew(_) | Self::Renewed(_) | Self::FansOut => {
                Lane::Urgent
            }
            Self::RangeRequests { notes } if notes.iter().all(|note| note.body.is_urgent()) => Lane::Urgent,
            Self::RangeReplies { notes } if notes.iter().all(|note| note.body.is_urgent()) => Lane::Urgent,
            Self::Digests { .. } | Self::Offer { .. } | Self::StepSent | Self::RetainedSynced => Lane::Bulk,
            // A denial must not pass the pieces before it.
            Self::Blob(RemoteBlob::Piece { .. } | RemoteBlob::Absent { .. }) => Lane::Bulk,
            _ => Lane::Control,
        }
    }

    pub(crate) const fn recipient(&self) -> Recipient {
        match self {
            Self::Register { .. }
            | Self::Registered { .. }
            | Self::Kick { .. }
            | Self::Unregister { .. }
            | Self::ClientIdsSynced { .. } => Recipient::Dict,
            Self::Add { .. }
            | Self::Added { .. }
            | Self::Remove { .. }
            | Self::RoutesSynced
            | Self::RenewLease { .. }
            | Self::LeaseGranted { .. }
            | Self::RouteDigests { .. }
            | Self::FetchRoutes { .. }
            | Self::Routes { .. }
            | Self::RoutesCopied
            | Self::Missed(_)
            | Self::MissedNoted => Recipient::Dist,
            Self::RangeRequests { .. } | Self::RangeReplies { .. } | Self::Renew(_) | Self::Renewed(_) => {
                Recipient::Ranges
            }
            Self::Inbox(_) | Self::PageSent { .. } | Self::PageReceived { .. } => Recipient::Inbox,
            Self::Blob(_) => Recipient::Blobs,
            Self::FromWorker { .. } | Self::ToWorker { .. } => Recipient::Jobs,
            Self::Retain { .. }
            | Self::RetainLazily { .. }
            | Self::Retained { .. }
            | Self::Offer { .. }
            | Self::Want { .. }
            | Self::Deleted { .. }
            | Self::SetRetained { .. }
            | Self::RetainedSet { .. }
            | Self::SetLateWill { .. }
            | Self::WillOutdated { .. }
            | Self::FindRetained { .. }
            | Self::FoundRetained { .. }
            | Self::FindOn { .. }
            | Self::Digests { .. }
            | Self::Differing { .. }
            | Self::StepSent
            | Self::StepAnswered
            | Self::RetainedSynced => Recipient::Retain,
            Self::Leads { .. }
            | Self::Ends { .. }
            | Self::FormerEnded
            | Self::Follows
            | Self::FansOut
            | Self::Hold { .. }
            | Self::Settled { .. }
            | Self::Release { .. }
            | Self::Stops
            | Self::Distances { .. }
            | Self::Cold => Recipient::Leaderships,
            Self::FormerRaft | Self::Replicate(_) => Recipient::Host,
        }
    }

    /// None if the bytes are not a valid message.
    pub(crate) fn decode(bytes: &[u8]) -> Option<Self> {
        postcard::from_bytes_exact(bytes).ok()
    }
}

/// A filter, alone or with its group.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Route {
    filter: String,
    /// Its name, and whether it is ordered.
    group: Option<(String, bool)>,
}

impl From<&RouteFilter> for Route {
    fn from(route: &RouteFilter) -> Self {
        let group = route.group.as_ref().map(|group| (group.name.to_string(), group.ordered));
        Self { filter: route.filter.to_string(), group }
    }
}

impl From<Route> for RouteFilter {
    fn from(route: Route) -> Self {
        let group = route.group.map(|(name, ordered)| GroupName { name: name.into(), ordered });
        Self { filter: route.filter.into(), group }
    }
}

/// A topic, and the version of its message or deletion.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Offer {
    pub(crate) topic: String,
    at: u64,
    node: u64,
}

impl Offer {
    pub(crate) fn new(topic: &str, version: Version) -> Self {
        Self { topic: topic.to_owned(), at: version.at, node: version.node.0 }
    }

    pub(crate) const fn version(&self) -> Version {
        Version { at: self.at, node: NodeId(self.node) }
    }
}

/// A connection of the node that sends or receives it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Conn {
    shard: u16,
    index: u32,
    generation: u32,
}

impl Conn {
    /// The connection, given that it is on `node`.
    pub(crate) const fn of(self, node: NodeIdx) -> ConnRef {
        let slot = Slot { index: self.index, generation: self.generation };
        ConnRef { node, shard: ShardId(self.shard), slot }
    }
}

impl From<ConnRef> for Conn {
    fn from(conn: ConnRef) -> Self {
        Self { shard: conn.shard.0, index: conn.slot.index, generation: conn.slot.generation }
    }
}

#[cfg(test)]
pub(crate) mod tests;
