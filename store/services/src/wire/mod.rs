//! Messages between the services of two nodes. [`Remote`] only says which service a message is for. Each service
//! defines its own requests and answers, and `wire!` derives their bytes.
//!
//! A request goes over the sender's own link, and an answer comes back over it.

mod ends;
#[cfg(test)]
pub(crate) mod tests;
mod v0_5;

pub(crate) use ends::Arrival;

use super::blobs::{BlobAnswer, BlobRequest};
use super::dict::DictRequest;
use super::dist::{FromExporter, FromImporter, Note, Renewal, Reply, Request};
use super::inbox::{LeaderAnswer, LeaderRequest, PageId};
use super::leaderships::{Announcement, Notice, RaftFrame};
use super::retain::{ReplicaAnswer, ReplicaRequest};
use bifro_core::ids::ReqId;
use bifro_core::ports::{DictAnswer, Lane, RetainAnswer, RetainRequest, RetainedMessage};
use bifro_core::time::Instant;
use bifro_core::version::LinkVersion;
use bifro_core::wire;
use bifro_core::wire::{Source, Variants, Wire};
use bifro_mqtt::topic::{ParsedFilter, TopicLimits};
use bifro_range::jobs::{FromWorker, ToWorker};
use ends::{Decoder, Encoder};

/// Most messages fit into this, so their buffers need not grow.
const USUAL_BYTES: usize = 448;

/// The first byte of a message is the position of its variant plus this. A lower byte begins a frame of 0.5.
const FIRST_KIND: u8 = 64;

/// Whether the text is a valid filter within the limits that apply to all tenants [MQTT-1.5.3] [MQTT5-1.5.4].
pub(crate) fn is_filter(text: &str) -> bool {
    ParsedFilter::parse(text, &TopicLimits::HARD).is_ok()
}

wire!(
    /// A message from the services of a shard to those of another node.
    #[derive(Debug)]
    pub(crate) enum Remote {
        /// Goes over a link in either direction.
        BlobRequest(BlobRequest),
        /// Takes the link of its request.
        BlobAnswer(BlobAnswer),
        DictRequest(DictRequest),
        DictAnswer(DictAnswer),
        FromExporter(FromExporter),
        FromImporter(FromImporter),
        /// About the routes of ranges.
        RangeRequests(Vec<Note<Request>>),
        RangeReplies(Vec<Note<Reply>>),
        /// Renews the leases of ranges, over a link in either direction.
        Renew(Renewal),
        /// The ranges of a `Renew` for which the answer is yes. Takes the same link.
        Renewed(Renewal),
        InboxRequest(LeaderRequest),
        InboxAnswer(LeaderAnswer),
        /// Follows the pushes of one page of a backlog.
        PageSent(PageId),
        /// Those pushes have left the link.
        PageReceived(PageId),
        /// About the sender's worker with this number.
        FromWorker {
            number: u64,
            message: FromWorker,
        },
        ToWorker(ToWorker),
        Notice(Notice),
        Announcement(Announcement),
        /// From a node without retained messages.
        RetainRequest {
            req: ReqId,
            request: RetainRequest,
        },
        RetainAnswer {
            req: ReqId,
            answer: RetainAnswer,
        },
        /// The first messages of a large [`RetainAnswer::Found`]. `FindOn` with this key fetches the next ones.
        RetainedChunk {
            req: ReqId,
            key: u64,
            messages: Vec<RetainedMessage>,
        },
        FindOn {
            key: u64,
        },
        ReplicaRequest(ReplicaRequest),
        ReplicaAnswer(ReplicaAnswer),
        /// Raft messages and snapshots, over a link in either direction.
        Replicate(RaftFrame),
    }
);

impl Remote {
    /// The bytes for a link of this version. `None` if such a link cannot carry the message. `now` may be missing if
    /// the message has neither a time nor an application message in it.
    pub(crate) fn encode(&self, version: LinkVersion, now: Option<Instant>) -> Option<Vec<u8>> {
        let room = if let Self::Replicate(RaftFrame(frame)) = self { frame.bytes() } else { 0 };
        let mut out = Encoder { bytes: Vec::with_capacity(USUAL_BYTES + room), version, now };
        if version == LinkVersion::V0_5 {
            v0_5::put(self, &mut out)?;
        } else {
            (FIRST_KIND + self.position() as u8).put(&mut out);
            self.put_fields(&mut out);
        }
        Some(out.bytes)
    }

    /// `None` if the bytes are not exactly one message.
    pub(crate) fn decode(bytes: &[u8], arrival: Arrival<'_>) -> Option<Self> {
        let (&kind, rest) = bytes.split_first()?;
        let version = if kind < FIRST_KIND { LinkVersion::V0_5 } else { LinkVersion::NEWEST };
        let mut from = Decoder { rest, version, arrival };
        let message = match kind.checked_sub(FIRST_KIND) {
            Some(position) => Self::take_fields(position.into(), &mut from),
            None => v0_5::take(kind, &mut from),
        };
        if from.rest().is_empty() { message } else { None }
    }

    /// Its usual lane. What a timer waits for is urgent, so that a backlog does not look like a silence.
    pub(crate) fn lane(&self) -> Lane {
        use ReplicaRequest::{Digests, Offer, RetainedSynced, StepSent};
        match self {
            Self::FromImporter(FromImporter::RenewLease { .. })
            | Self::FromExporter(FromExporter::LeaseGranted { .. })
            | Self::Renew(_)
            | Self::Renewed(_)
            | Self::Notice(Notice::FansOut) => Lane::Urgent,
            Self::RangeRequests(notes) if notes.iter().all(|(_, request)| request.is_urgent()) => Lane::Urgent,
            Self::RangeReplies(notes) if notes.iter().all(|(_, reply)| reply.is_urgent()) => Lane::Urgent,
            Self::ReplicaRequest(Digests { .. } | Offer { .. } | StepSent | RetainedSynced) => Lane::Bulk,
            // A denial must not pass the pieces before it.
            Self::BlobAnswer(BlobAnswer::Piece { .. } | BlobAnswer::Absent { .. }) => Lane::Bulk,
            _ => Lane::Control,
        }
    }
}
