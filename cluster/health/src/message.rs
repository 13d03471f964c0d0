//! What monitors tell each other. A message is one datagram, and may be lost.

use crate::verdict::Cause;
use alloc::vec::Vec;
use rkyv::{Archive, Deserialize, Serialize, rancor};

/// The nonce of a node's process. Evidence is about a process, so a node that restarts begins without a history.
pub(crate) type Process = u64;

/// What a node holds against another, or against itself. A greater complaint supports all lesser ones.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Archive, Serialize, Deserialize)]
pub(crate) struct Complaint {
    /// Otherwise it only asks that the node counts as slow.
    pub(crate) shuts_out: bool,
    /// Otherwise the node is on probation.
    pub(crate) is_current: bool,
    pub(crate) cause: Cause,
}

impl Complaint {
    /// Whether pauses of the whole process would explain it.
    pub(crate) const fn fits_pauses(self) -> bool {
        !self.is_current || matches!(self.cause, Cause::Flapping | Cause::LateShards(_))
    }
}

/// What a node has found by probing another. With an opinion of itself, a node admits that it has not answered
/// because it was paused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub(crate) struct Opinion {
    pub(crate) of: Process,
    /// All its shards have answered recently.
    pub(crate) answers: bool,
    pub(crate) complaint: Option<Complaint>,
}

/// All that one node contributes to the verdicts. It changes only if something is wrong, or if nodes come or go.
#[derive(Clone, Debug, Default, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub(crate) struct Report {
    pub(crate) author: Process,
    /// The highest version of an author wins.
    pub(crate) version: u64,
    pub(crate) has_joined: bool,
    /// It leads a range that would not survive the loss of a node.
    pub(crate) has_fragile_ranges: bool,
    /// It has long known no leader of some range.
    pub(crate) lacks_leaders: bool,
    /// Its complaint about itself.
    pub(crate) own: Option<Complaint>,
    pub(crate) opinions: Vec<Opinion>,
}

impl Report {
    pub(crate) fn opinion(&self, of: Process) -> Option<&Opinion> {
        self.opinions.iter().find(|opinion| opinion.of == of)
    }
}

/// What a node measures of itself in each round.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub(crate) struct Pulse {
    /// A shard that stands still.
    pub(crate) still_shard: Option<u16>,
    /// The usual time of a sync, or [`Self::STALLED`]. `None` if the node writes too little to tell.
    pub(crate) sync_ms: Option<u16>,
    /// Some recent sync was a stall.
    pub(crate) has_sync_stalls: bool,
    /// Rounds of the window in which its CPU quota has paused it.
    pub(crate) paused_rounds: u32,
    /// Rounds of the window in which it has lacked the lease of exactly one node.
    pub(crate) held_up_rounds: u32,
}

impl Pulse {
    /// The time of a sync that does not end.
    pub(crate) const STALLED: Option<u16> = Some(u16::MAX);
}

/// A message between two monitors.
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct Message {
    pub(crate) from: Process,
    pub(crate) pulse: Pulse,
    /// The sender's own report, or one that it passes on.
    pub(crate) report: Report,
    /// The sender lacks the receiver's report.
    pub(crate) wants_report: bool,
}

impl Message {
    /// Its bytes.
    ///
    /// # Panics
    /// Never: a message has no parts whose archiving can fail.
    pub fn encode(&self) -> Vec<u8> {
        rkyv::to_bytes::<rancor::Error>(self).expect("plain values can be archived").into_vec()
    }

    /// Returns `None` if the bytes are not a valid message.
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        rkyv::from_bytes::<Self, rancor::Error>(bytes).ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use alloc::{format, vec};

    #[test]
    fn messages_are_as_recorded() {
        let causes = [
            Cause::SlowShards(1),
            Cause::CpuLimit,
            Cause::SlowDisk(2),
            Cause::StalledDisk,
            Cause::FullDisk,
            Cause::Flapping,
            Cause::BrokenLinks,
            Cause::LateShards(3),
            Cause::Loss,
            Cause::CannotReach(4),
            Cause::ClosedPort(5),
            Cause::StuckShard(6),
        ];
        let pulse = Pulse {
            still_shard: Some(7),
            sync_ms: Some(8),
            has_sync_stalls: true,
            paused_rounds: 9,
            held_up_rounds: 10,
        };
        let complaining = causes.map(|cause| {
            let complaint = |shuts_out| Some(Complaint { shuts_out, is_current: !shuts_out, cause });
            let (own, opinions) =
                (complaint(false), vec![Opinion { of: 11, answers: true, complaint: complaint(true) }]);
            let report = Report {
                author: 12,
                version: 13,
                has_joined: true,
                has_fragile_ranges: true,
                lacks_leaders: false,
                own,
                opinions,
            };
            Message { from: 14, pulse, report, wants_report: false }
        });
        let report = Report { has_joined: true, ..Report::default() };
        let content = Message { from: 14, pulse: Pulse::default(), report, wants_report: true };
        let frames = Vec::from_iter(complaining.iter().chain([&content]).map(Message::encode));
        crate::recorded::check("health", &frames, |bytes| {
            Message::decode(bytes).map(|message| (format!("{message:?}"), message.encode()))
        });
    }
}
