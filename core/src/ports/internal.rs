//! Messages that a range publishes itself, and stores until their receivers have them.

use super::Origin;
use crate::delayed::DelayedId;
use crate::ids::{InboxSeq, RangeIdx, ShardId, Slot};
use crate::time::Instant;

/// An internal publish in a session or a schedule of a range on this shard.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StoredPublish {
    /// The session, or the schedule of a delayed message.
    pub inbox: (RangeIdx, Slot),
    /// Which of its internal publishes.
    pub kind: InternalKind,
    /// Greater for each later leader of the range.
    pub leadership: u64,
    /// It outlives this process.
    pub is_durable: bool,
    /// An earlier leader or process may have sent it.
    pub is_repeated: bool,
    /// For the will of a connection that was lost with its node: when that node was last heard.
    pub lost_at: Option<Instant>,
}

/// What a range has to publish.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum InternalKind {
    /// The will of the connection with this epoch.
    Will(u64),
    /// The presence event which says that the connection with this epoch is lost.
    Loss(u64),
    /// The queued message at this place, for another member of its group.
    HandBack(InboxSeq),
    /// A delayed message that is due.
    Delayed(DelayedId),
}

impl StoredPublish {
    /// Its number comes from its record, so every leader finds the same.
    #[must_use]
    pub fn origin(&self) -> Origin {
        let (kind, number) = match self.kind {
            InternalKind::Will(epoch) => (0, epoch),
            InternalKind::Loss(epoch) => (1, epoch),
            InternalKind::HandBack(seq) => (2, seq.0),
            // No date is as small as the numbers above.
            InternalKind::Delayed(id) => (id.due, id.number),
        };
        let (range, Slot { index, generation }) = self.inbox;
        Origin::numbered(Some(range), self.leadership, [u64::from(index) << 32 | u64::from(generation), kind, number])
    }
}

/// What a range says about one of its internal publishes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum InternalState {
    /// It is to be published.
    Open,
    /// A planned change of leader waits for it.
    Urgent,
    /// That change no longer waits for it, so it must not be sent.
    Paused,
    /// The client's next connection has waited for it since then.
    Awaited(Instant),
    /// It is finished, or belongs to the next leader.
    Gone,
}

/// Names a connection in the whole cluster, for all time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ConnectionId {
    /// The nonce of its process.
    pub nonce: u64,
    /// Its shard there.
    pub shard: ShardId,
    /// Its slot there.
    pub slot: Slot,
}
