//! The topics, filters and packets of the simulated clients.

use bifro_core::blob::BLOB_BYTES_MIN;
use bifro_core::client::Version;
use bifro_core::message::QoS;
use bifro_mqtt::topic::filter_matches;
use std::time::Duration;

/// The topics that clients publish to.
pub(crate) const TOPICS: [&str; 7] = ["a/1", "a/2", "b/1", "b/x/y", "c", "r/1", "r/2"];

/// The topics from here on have retained messages.
pub(crate) const RETAINED_FROM: usize = 5;

/// The filters that clients subscribe to.
pub(crate) const FILTERS: [&str; 12] = [
    "a/1",
    "a/+",
    "b/#",
    "+/1",
    "#",
    "c",
    "b/x/y",
    "r/+",
    "$share/mixed/#",
    "$share/sessions/+/1",
    "$queue/q",
    "quiet",
];

/// The filter `#`.
pub(crate) const EVERYTHING: usize = 4;

/// The two filters from this index on are shared. Members of the first group may have sessions; the others all do.
pub(crate) const GROUPS_FROM: usize = 8;
pub(crate) const MIXED: usize = GROUPS_FROM;
pub(crate) const SESSIONS: usize = GROUPS_FROM + 1;

/// The filter of workers.
pub(crate) const JOBS: usize = 10;

/// A filter that matches no topic.
pub(crate) const QUIET: usize = 11;

/// A filter without its `$share` prefix.
pub(crate) fn filter_of(filter: usize) -> &'static str {
    let full = FILTERS[filter];
    full.strip_prefix("$share/").and_then(|shared| shared.split_once('/')).map_or(full, |(_, filter)| filter)
}

/// Whether a filter matches a topic. Both are given by index.
pub(crate) fn is_for(topic: u32, filter: usize) -> bool {
    filter_matches(filter_of(filter), TOPICS[topic as usize])
}

/// Identifies a message by publisher, topic and sequence number.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Mark {
    pub(crate) publisher: u32,
    pub(crate) topic: u32,
    pub(crate) seq: u32,
    /// It is published with QoS 2.
    pub(crate) once: bool,
}

impl Mark {
    /// Without these, a retained payload would be too short to be paged out.
    const PADDING_BYTES: usize = 64;
    /// Some messages of these publishers are large enough to become blobs.
    const WITH_BLOBS: std::ops::Range<u32> = 2..4;

    /// The most padding in a run with so many publishers.
    pub(crate) const fn padding_bytes_max(publishers: usize) -> usize {
        if publishers as u32 > Self::WITH_BLOBS.start { BLOB_BYTES_MIN } else { Self::PADDING_BYTES }
    }

    /// The `nth` of the messages with QoS 1 that become blobs.
    pub(crate) const fn with_blob(topic: u32, nth: u32) -> Self {
        Self { publisher: Self::WITH_BLOBS.start, topic, seq: 8 * nth + 5, once: false }
    }

    fn padding_bytes(self) -> usize {
        match self.seq % 8 {
            5 if Self::WITH_BLOBS.contains(&self.publisher) => BLOB_BYTES_MIN,
            _ if self.is_retained() => Self::PADDING_BYTES,
            _ => 0,
        }
    }

    pub(crate) fn payload(self) -> impl Iterator<Item = u8> {
        let padding = std::iter::repeat_n(self.seq as u8, self.padding_bytes());
        [self.publisher, self.topic, self.seq, self.once.into()].into_iter().flat_map(u32::to_le_bytes).chain(padding)
    }

    /// The message with this payload.
    pub(crate) fn of(payload: &[u8]) -> Self {
        let word = |at: usize| u32::from_le_bytes(*payload[at..].first_chunk().expect("payloads arrive whole"));
        let mark = Self { publisher: word(0), topic: word(4), seq: word(8), once: word(12) == 1 };
        assert!(mark.payload().eq(payload.iter().copied()), "{mark:?} has arrived with other bytes");
        mark
    }

    /// Whether it is to be retained.
    pub(crate) const fn is_retained(self) -> bool {
        self.topic as usize >= RETAINED_FROM
    }
}

/// The id of a client connection, unique within a simulation.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct ConnId(pub(crate) u64);

/// The parameters of a client's CONNECT.
#[derive(Clone, Debug)]
pub(crate) struct Login {
    pub(crate) client_id: String,
    pub(crate) version: Version,
    pub(crate) is_persistent: bool,
    /// Sets Clean Start, even if the new session is persistent.
    pub(crate) starts_clean: bool,
    pub(crate) user: Option<&'static str>,
    pub(crate) receive_max: Option<u16>,
    pub(crate) will: Option<Will>,
    /// It publishes to `$delayed/`.
    pub(crate) delays: bool,
}

/// The will in a CONNECT.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Will {
    pub(crate) mark: Mark,
    pub(crate) qos: QoS,
    pub(crate) delay: Duration,
}

impl Login {
    pub(crate) const fn persistent(client_id: String, version: Version) -> Self {
        Self {
            client_id,
            version,
            is_persistent: true,
            starts_clean: false,
            user: None,
            receive_max: None,
            will: None,
            delays: false,
        }
    }

    /// A client that exists for one connection.
    pub(crate) fn transient(conn: ConnId) -> Self {
        Self { is_persistent: false, ..Self::persistent(format!("transient {}", conn.0), Version::V5) }
    }
}

/// A packet or event from a client.
#[derive(Clone, Debug)]
pub(crate) enum ToServer {
    /// CONNECT.
    Connect(Login),
    /// SUBSCRIBE to one of [`FILTERS`] with QoS 0 and retained messages.
    ReadRetained(usize),
    /// SUBSCRIBE to one of [`FILTERS`].
    Subscribe(usize),
    /// UNSUBSCRIBE.
    Unsubscribe(usize),
    /// PUBACK, or PUBREC if `once` is set.
    Acknowledge { packet_id: u16, once: bool },
    /// PUBACK with an error code.
    Refuse { packet_id: u16 },
    /// PUBCOMP.
    Complete { packet_id: u16 },
    /// PUBLISH with QoS 0.
    PublishAtMostOnce(Mark),
    /// PUBLISH with QoS 1.
    Publish(Mark),
    /// PUBLISH with QoS 2. `is_repeated` is the DUP flag.
    PublishOnce { mark: Mark, packet_id: u16, is_repeated: bool },
    /// PUBREL.
    Release { packet_id: u16 },
    /// DISCONNECT.
    Disconnect,
    /// DISCONNECT with a Session Expiry Interval of 0.
    EndSession,
    /// The connection breaks.
    Broken,
}

/// A packet or event for a client.
#[derive(Clone, Debug)]
pub(crate) enum ToClient {
    /// CONNACK. `filters` are the subscriptions of the session, unless it has ended in the same turn.
    Accepted { present: bool, filters: Option<Vec<usize>> },
    /// PUBLISH.
    Message { mark: Mark, packet_id: u16 },
    /// PUBREL.
    Released { packet_id: u16 },
    /// SUBACK.
    Subscribed(usize, bool),
    /// UNSUBACK.
    Unsubscribed(usize),
    /// PUBACK, and whether it reports success.
    Published(Mark, bool),
    /// PUBREC, and whether it reports success.
    Received { packet_id: u16, taken: bool },
    /// PUBCOMP.
    Completed { packet_id: u16 },
    /// The connection was closed.
    Closed,
}
