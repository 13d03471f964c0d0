//! Messages that a range publishes itself, and stores until their receivers have them.

use super::{GroupName, Origin};
use crate::client::Client;
use crate::delayed::{DelayedId, DueMessage};
use crate::ids::{InboxSeq, RangeIdx, ShardId, Slot, TenantIdx};
use crate::message::Message;
use crate::time::Instant;
use alloc::boxed::Box;
use alloc::sync::Arc;

/// What a range wants the driver to publish.
#[derive(Debug)]
pub enum DuePublish {
    /// A will's delay is over or its session has expired.
    Will {
        /// Whose will.
        client: Client,
        /// The will.
        will: Arc<Message>,
        /// Set if its session keeps it until `finish_internal`.
        stored: Option<StoredPublish>,
    },
    /// A connection has ended without detaching, and a queue wants presence events.
    Loss {
        /// Its client.
        client: Client,
        /// The connection.
        connection: ConnectionId,
        /// Where that fact stays until `finish_internal`.
        stored: StoredPublish,
    },
    /// The session of a group member has ended, and has left a message.
    HandBack(Box<HandedBack>),
    /// A delayed message is due. Its range keeps it until `finish_internal`, and its place until `vacate_internal`.
    Delayed(Box<DueMessage>),
}

/// A message for another member of a shared group.
#[derive(Debug)]
pub struct HandedBack {
    /// Tenant.
    pub tenant: TenantIdx,
    /// The group's filter, without prefix.
    pub filter: Box<str>,
    /// The group.
    pub group: GroupName,
    /// The message.
    pub message: Arc<Message>,
    /// Set if a range keeps it until `finish_internal`.
    pub stored: Option<StoredPublish>,
}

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

/// Names an internal publish within its session or schedule.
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
