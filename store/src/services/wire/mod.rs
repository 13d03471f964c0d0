//! Messages between the services of two nodes. The bytes are rkyv's unaligned archive of [`Remote`], and are checked
//! when they are read. They contain no tenant index, because that differs between nodes: the driver adds the name.

mod inbox;
pub(crate) mod parts;

pub(crate) use inbox::{Received, RemoteInbox};

use super::dist::{Note, Reply, Request};
use crate::host::frame;
use bifro_core::ids::{ConnRef, NodeId, NodeIdx, ShardId, Slot};
use bifro_core::limits::TOPIC_LEVELS_HARD_MAX;
use bifro_core::ports::GroupName;
use bifro_core::version::LinkVersion;
use bifro_mqtt::topic::{ParsedFilter, TopicLimits};
use bifro_range::dist::RouteFilter;
use bifro_range::retain::Version;
use rkyv::rancor::Error;
use rkyv::{Archive, Deserialize, Serialize};

/// Whether the text is a valid filter within the limits that apply to all tenants [MQTT-1.5.3] [MQTT5-1.5.4].
pub(crate) fn is_filter(text: &str) -> bool {
    let bytes_max = usize::from(u16::MAX);
    let limits = TopicLimits { bytes_max, levels_max: TOPIC_LEVELS_HARD_MAX, level_bytes_max: bytes_max };
    ParsedFilter::parse(text, &limits).is_ok()
}

/// A message from the services of a shard to those of another node.
///
/// The variant order is part of the format. A message marked "back" travels over the receiver's link.
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub(crate) enum Remote {
    /// The sender has a route. `nth` numbers the members of a group. With `token`, it is answered by `Added`.
    Add { token: Option<u32>, route: Route, nth: u32 },
    /// Back: from now on, every publish on the sender's node finds the route.
    Added { token: u32 },
    /// The sender no longer has the route.
    Remove { route: Route, nth: u32 },
    /// Ends the sync of routes: the sender has sent all of them over this link.
    RoutesSynced,
    /// Back: asks for a lease on the receiver's routes. `at` is the sender's time, in microseconds.
    RenewLease { at: u64 },
    /// Grants the lease that was requested at `at`.
    LeaseGranted { at: u64 },
    /// A [`bifro_range::retain::Replica`]. With `token`, it is answered by `Retained`.
    Retain { token: Option<u32>, replica: Vec<u8> },
    /// Back: the sender has stored it.
    Retained { token: u32 },
    /// The versions of the sender's retained topics.
    Offer { offers: Vec<Offer> },
    /// Back: asks for the offered topics that the sender lacks.
    Want { topics: Vec<String> },
    /// Asks a retain node to set or clear a retained message. The replica has no version yet.
    SetRetained { req: u64, replica: Vec<u8> },
    /// Back: all retain nodes have stored it, or a quota has refused it.
    RetainedSet { req: u64, is_refused: bool },
    /// Asks a retain node for the retained messages that match a filter.
    FindRetained { req: u64, filter: String },
    /// Back: one chunk of the result. If there is `more`, `FindOn` fetches it.
    FoundRetained { req: u64, more: Option<u64>, replicas: Vec<Vec<u8>> },
    /// Requests the next chunk.
    FindOn { key: u64 },
    /// Raft messages, as a frame of the hosts.
    Raft { frame: Vec<u8> },
    /// Back: the sender leads a range, and the receiver's node has its routes. Answered by `Follows`.
    Leads { range: u16, term: u64 },
    /// Back: that leadership is over. Answered by `Ended`.
    Ends { range: u16, term: u64 },
    /// The sender has dropped the announcement. Only release 0.3 waits for this.
    Ended { range: u16, term: u64 },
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
    /// Back: the sender prepares the transfer of a range. Answered by `Settled`. This and all later messages need
    /// [`LinkVersion::RELAYS`].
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
    FromWorker { number: u64, bytes: Vec<u8> },
    /// Back: a [`bifro_range::jobs::ToWorker`].
    ToWorker { bytes: Vec<u8> },
}

/// The part of the services that handles a [`Remote`].
#[derive(Clone, Copy, Debug)]
pub(crate) enum Recipient {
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
        rkyv::to_bytes::<Error>(self).expect("plain values can be archived").into_vec()
    }

    /// The oldest link that carries the message. Senders of new inbox requests check the link themselves.
    pub(crate) const fn needs(&self) -> LinkVersion {
        match self {
            Self::Hold { .. }
            | Self::Settled { .. }
            | Self::Release { .. }
            | Self::Stops
            | Self::ClientIdsSynced { .. }
            | Self::FromWorker { .. }
            | Self::ToWorker { .. } => LinkVersion::RELAYS,
            _ => LinkVersion::ENVELOPES,
        }
    }

    /// Whether it may overtake earlier messages, so that a backlog does not look like a silence.
    pub(crate) fn is_urgent(&self) -> bool {
        match self {
            Self::RenewLease { .. } | Self::LeaseGranted { .. } | Self::FansOut => true,
            Self::Raft { frame } => frame::is_urgent(frame),
            Self::RangeRequests { notes } => notes.iter().all(|note| note.body.is_urgent()),
            Self::RangeReplies { notes } => notes.iter().all(|note| note.body.is_urgent()),
            _ => false,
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
            | Self::LeaseGranted { .. } => Recipient::Dist,
            Self::RangeRequests { .. } | Self::RangeReplies { .. } => Recipient::Ranges,
            Self::Inbox(_) => Recipient::Inbox,
            Self::FromWorker { .. } | Self::ToWorker { .. } => Recipient::Jobs,
            Self::Retain { .. }
            | Self::Retained { .. }
            | Self::Offer { .. }
            | Self::Want { .. }
            | Self::SetRetained { .. }
            | Self::RetainedSet { .. }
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
            | Self::Ended { .. }
            | Self::Follows
            | Self::FansOut
            | Self::Hold { .. }
            | Self::Settled { .. }
            | Self::Release { .. }
            | Self::Stops
            | Self::Cold => Recipient::Leaderships,
            Self::Raft { .. } => Recipient::Host,
        }
    }

    /// None if the bytes are not a valid message.
    pub(crate) fn decode(bytes: &[u8]) -> Option<Self> {
        rkyv::from_bytes::<Self, Error>(bytes).ok()
    }
}

/// A filter, alone or with its group.
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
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
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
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
#[derive(Clone, Copy, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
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
mod tests {
    use super::*;

    #[test]
    fn messages_are_read_as_they_were_written_and_what_is_cut_short_is_refused() {
        let group = Some(GroupName { name: "g".into(), ordered: true });
        let route = RouteFilter { filter: "a/+/#".into(), group };
        let conn = ConnRef { node: NodeIdx(3), shard: ShardId(1), slot: Slot { index: 7, generation: 9 } };
        assert_eq!(RouteFilter::from(Route::from(&route)), route);
        assert_eq!(Conn::from(conn).of(NodeIdx(3)), conn);
        let messages = [
            Remote::Add { token: Some(1), route: Route::from(&route), nth: 2 },
            Remote::RoutesSynced,
            Remote::Register { req: None, conn: conn.into(), client_id: "a client of some length".into() },
        ];
        for message in messages {
            let bytes = message.encode();
            assert_eq!(Remote::decode(&bytes), Some(message));
            assert_eq!(Remote::decode(&bytes[..bytes.len() - 1]), None);
        }
    }

    /// One message of each kind, including each inbox message.
    fn every_message() -> Vec<Remote> {
        let group = Some(GroupName { name: "g".into(), ordered: true });
        let route = Route::from(&RouteFilter { filter: "a/+/#".into(), group });
        let conn = Conn { shard: 1, index: 7, generation: 9 };
        let (token, req, range, term) = (3, 4, 5, 6);
        let replica = b"a replica".to_vec();
        let offers = vec![Offer::new("t", Version { at: 8, node: NodeId(2) })];
        let mut messages = vec![
            Remote::Add { token: Some(token), route: route.clone(), nth: 2 },
            Remote::Added { token },
            Remote::Remove { route, nth: 2 },
            Remote::RoutesSynced,
            Remote::Retain { token: None, replica: replica.clone() },
            Remote::Retained { token },
            Remote::Offer { offers },
            Remote::Want { topics: vec!["t".to_owned()] },
            Remote::SetRetained { req, replica: replica.clone() },
            Remote::RetainedSet { req, is_refused: true },
            Remote::FindRetained { req, filter: "a/#".to_owned() },
            Remote::FoundRetained { req, more: Some(11), replicas: vec![replica] },
            Remote::FindOn { key: 11 },
            Remote::Raft { frame: b"a frame".to_vec() },
            Remote::Leads { range, term },
            Remote::Ends { range, term },
            Remote::Ended { range, term },
            Remote::Register { req: Some(req), conn, client_id: "a client of some length".to_owned() },
            Remote::Registered { conn, req },
            Remote::Kick { conn },
            Remote::Unregister { conn, client_id: "c".to_owned() },
        ];
        messages.extend(inbox::tests::all().into_iter().map(Remote::Inbox));
        messages
    }

    #[test]
    fn messages_are_as_recorded() {
        let frames: Vec<Vec<u8>> = every_message().iter().map(Remote::encode).collect();
        crate::recorded::check("services", &frames, |bytes| {
            let message = Remote::decode(bytes)?;
            // The recording uses the names of version 0.1. Names are not sent on the wire.
            let meaning = format!("{message:?}")
                .replace("RoutesSynced", "Told")
                .replace("ForgetOrigins", "Settle")
                .replace("OriginsForgotten", "Settled");
            Some((meaning, message.encode()))
        });
    }
}
