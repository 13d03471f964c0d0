//! What an operator asks of the stored data of a shard, and what the shard reports.
//!
//! A list is read in [`Slice`]s. Each costs the shard a small part of one turn, and the shard keeps nothing between
//! two of them, so a reader that stalls costs nothing.

use crate::blob::{Blob, BlobBytes, BlobId};
use crate::client::{Client, ClientInfo};
use crate::delayed::{DelayedOp, DelayedOutcome, ServedSchedules};
use crate::ids::{InboxSeq, NodeId, RangeIdx, ShardId, Slot, TenantIdx};
use crate::overflow::Bounds;
use crate::ports::{ConnectionId, FutureWill, InboxMessage, PortError, RetainedMessage, SubOptions};
use crate::queue::{PartitionId, PartitionOp, PartitionOutcome, PartitionReport, QueueSelector};
use crate::ranges::Placement;
use crate::tenant::{TenantCtx, TenantName};
use crate::time::Instant;
use alloc::boxed::Box;
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::fmt;

/// Table entries and subscriptions that one slice looks at. The last client may exceed it by its own subscriptions.
pub const SLICE_WORK: usize = 1_024;

/// Receives the answer to a command. It runs on the shard and must not block. If it is dropped, the outcome is unknown.
pub struct Reply<T>(Box<dyn FnOnce(T) + Send>);

impl<T> Reply<T> {
    /// Wraps a callback.
    pub fn new(callback: impl FnOnce(T) + Send + 'static) -> Self {
        Self(Box::new(callback))
    }

    /// Passes the answer to the callback.
    pub fn send(self, answer: T) {
        (self.0)(answer);
    }
}

impl<T> fmt::Debug for Reply<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Reply")
    }
}

/// A part of a list.
#[derive(Debug)]
pub struct Slice<T, Position = u32> {
    /// What was found. It may be empty although the list goes on.
    pub items: Vec<T>,
    /// Where the list goes on.
    pub next: Option<Position>,
}

/// Selects clients, connected or not.
pub trait Selection: Send + Sync + fmt::Debug {
    /// Whether the client is selected, as far as its identity decides that.
    fn has_client(&self, client: &ClientInfo) -> bool;

    /// Whether an action also reaches a client that has no CONNACK yet.
    fn has_connecting(&self) -> bool {
        true
    }

    /// Whether a clean session counts too if a range keeps its will.
    fn has_kept_wills(&self) -> bool {
        false
    }

    /// Whether a client also needs a subscription for which [`Self::has_subscription`] holds.
    fn needs_subscription(&self) -> bool {
        false
    }

    /// Whether a subscription is selected. `full` is the filter as the client wrote it.
    fn has_subscription(&self, _full: &str) -> bool {
        true
    }
}

/// A subscription: the filter as the client wrote it, and the options.
pub type Subscription = (Box<str>, SubOptions);

/// One slice of a walk through a table of connections or sessions. An entry keeps its position for life, so one that
/// exists during the whole walk is found exactly once.
#[derive(Clone, Debug)]
pub struct Scan {
    /// Whom to report.
    pub selection: Arc<dyn Selection>,
    /// The first position.
    pub from: u32,
    /// Most clients to report.
    pub limit: usize,
    /// Whether reports list the selected subscriptions.
    pub lists_subscriptions: bool,
}

impl Scan {
    /// Calls `visit` for the positions below `end` until the slice is full. `visit` adds its extra work to the counter.
    pub fn run<T>(&self, end: u32, mut visit: impl FnMut(u32, &mut usize) -> Option<T>) -> Slice<T> {
        let (mut items, mut work, mut at) = (Vec::new(), 0, self.from);
        while at < end && work < SLICE_WORK && items.len() < self.limit {
            items.extend(visit(at, &mut work));
            (at, work) = (at + 1, work + 1);
        }
        Slice { items, next: (at < end).then_some(at) }
    }

    /// The subscriptions to report for a client, or `None` if it is not selected.
    pub fn select<'a>(
        &self,
        client: &ClientInfo,
        subscriptions: impl Iterator<Item = (&'a str, &'a SubOptions)>,
        work: &mut usize,
    ) -> Option<Vec<Subscription>> {
        if !self.selection.has_client(client) {
            return None;
        }
        let is_needed = self.selection.needs_subscription();
        let mut selected =
            subscriptions.inspect(|_| *work += 1).filter(|(full, _)| self.selection.has_subscription(full));
        if !self.lists_subscriptions {
            return (!is_needed || selected.next().is_some()).then(Vec::new);
        }
        let listed: Vec<_> = selected.map(|(full, options)| (full.into(), *options)).collect();
        (!is_needed || !listed.is_empty()).then_some(listed)
    }
}

/// A persistent session.
#[derive(Debug)]
pub struct SessionReport {
    /// Its place in its range. The index is its position in a [`Scan`].
    pub slot: Slot,
    /// The client that connected last.
    pub client: Client,
    /// Whether a connection owns it, or is expected back after a change of leader.
    pub is_connected: bool,
    /// The topic of its will, if it has no connection.
    pub waiting_will: Option<Box<str>>,
    /// Its will, also if it has a connection.
    pub will: Option<FutureWill>,
    /// Its connection, if a presence event must report the end of it.
    pub reported: Option<ConnectionId>,
    /// When it ends. `None` while connected, or if it never does.
    pub expires_at: Option<Instant>,
    /// Messages in its queue, including those in flight.
    pub queued: usize,
    /// Their size, as it counts against limits.
    pub queued_bytes: u64,
    /// When the oldest was queued, to the second. Unknown if an earlier process or leader has queued it.
    pub oldest_at: Option<Instant>,
    /// The number of its subscriptions.
    pub subscription_count: usize,
    /// See [`Scan::lists_subscriptions`].
    pub subscriptions: Vec<Subscription>,
}

/// A persistent session that has reached half of a limit.
#[derive(Debug)]
pub struct FillingSession {
    /// The client that connected last.
    pub client: Client,
    /// Messages in its queue.
    pub queued: usize,
    /// Their size.
    pub queued_bytes: u64,
    /// What it may hold.
    pub bounds: Bounds,
    /// It refuses messages, or would refuse the next one.
    pub is_refusing: bool,
}

/// Names a persistent session.
#[derive(Clone, Debug)]
pub struct SessionKey {
    /// Its tenant.
    pub tenant: Arc<TenantCtx>,
    /// Its client id.
    pub client_id: Box<str>,
    /// Its user. It may be left out if no other has the client id.
    pub user: Option<Box<str>>,
}

/// An operation on one persistent session. Changes are answered when they are durable.
#[derive(Clone, Debug)]
pub enum SessionOp {
    /// Report it.
    Report,
    /// Read queued messages from this sequence number on, without consuming them.
    Peek(InboxSeq, usize),
    /// End it, and close its connection.
    End,
    /// As [`SessionOp::End`], and drop a will that waits for its delay.
    Erase,
    /// Drop some of the waiting messages below this sequence number.
    Clear(InboxSeq),
    /// Add or replace subscriptions. Not while the client is connected: its connection has to do that.
    Subscribe(Vec<Subscription>),
    /// Remove a subscription. Likewise.
    Unsubscribe(Box<str>),
    /// Create it empty, in place of an existing one, with the time at which it expires.
    Create(Client, Option<Instant>),
    /// Queue messages, of which the first is to be at this place in the queue. Those that are there already are
    /// skipped, so the operation may be repeated.
    Append(usize, Vec<InboxMessage>),
}

/// The outcome of a [`SessionOp`].
#[derive(Debug)]
pub enum SessionOutcome {
    /// This shard does not serve the session's range.
    Elsewhere,
    /// The key has no user, and several have the client id.
    Ambiguous,
    /// There is no such session.
    Missing,
    /// The client is connected; or, for [`SessionOp::Append`], earlier messages are missing.
    Connected,
    /// A limit is reached.
    Refused(PortError),
    /// Done. The number counts the subscriptions or messages that were added or removed.
    Changed(usize),
    /// Some messages were dropped. If there are more, go on with the sequence number.
    Cleared(usize, Option<InboxSeq>),
    /// Answers [`SessionOp::Report`].
    Report(Box<SessionReport>),
    /// Answers [`SessionOp::Peek`].
    Queue(Slice<InboxMessage, InboxSeq>),
}

/// The ranges of persistent sessions that a shard serves.
#[derive(Debug)]
pub struct ServedRanges {
    /// Ranges in all.
    pub total: u16,
    /// Whether they are the cluster's. Otherwise they belong to this node alone.
    pub are_replicated: bool,
    /// Those served here, with the number of sessions in each.
    pub served: Vec<(RangeIdx, u64)>,
}

/// What a shard knows of the messages that ended sessions give to other members of their shared groups.
#[derive(Debug)]
pub struct HandBacks {
    /// How many this process has offered.
    pub offered: u64,
    /// A tenant with an ended session that may still have some.
    pub waiting_in: Option<TenantName>,
    /// The ranges for which that holds.
    pub ranges: ServedRanges,
}

/// The partitions of queues that a shard serves.
#[derive(Debug)]
pub struct ServedPartitions {
    /// Tells the range of a partition.
    pub placement: Placement,
    /// The ranges that are served here.
    pub served: Vec<RangeIdx>,
    /// Their partitions.
    pub partitions: Vec<PartitionReport>,
    /// Whether the disk is close to refusing messages.
    pub is_space_low: bool,
}

/// An operator's command to the services of a shard.
#[derive(Debug)]
pub enum StoreCommand {
    /// Loads a blob. The answer is `None` if no node has it. There is no answer if a node that is down may have it.
    LoadBlob(BlobId, Reply<Option<BlobBytes>>),
    /// Stores a blob on this node for a moment, from its bytes or from another node. The answer says whether ranges can
    /// name it now.
    StoreBlob(Arc<Blob>, Reply<bool>),
    /// Report the ranges.
    Ranges(Reply<ServedRanges>),
    /// Read sessions of a range. The answer is `None` if the range is not served here.
    Sessions(RangeIdx, Scan, Reply<Option<Slice<SessionReport>>>),
    /// Report the hand-backs of one tenant, or of all.
    HandBacks(Option<TenantIdx>, Reply<HandBacks>),
    /// Report sessions that are filling up. Each range names a few at most.
    Filling(Reply<Vec<FillingSession>>),
    /// Operate on one session.
    Session(SessionKey, SessionOp, Reply<SessionOutcome>),
    /// Report partitions of queues.
    Partitions(QueueSelector, Reply<ServedPartitions>),
    /// Operate on one partition. The shard must know the tenant.
    Partition(Arc<TenantCtx>, PartitionId, PartitionOp, Reply<PartitionOutcome>),
    /// Count the delayed messages of a tenant.
    Schedules(TenantName, Reply<ServedSchedules>),
    /// Operate on the delayed messages that a tenant has in one range.
    Delayed(Arc<TenantCtx>, RangeIdx, DelayedOp, Reply<DelayedOutcome>),
    /// A command about the jobs of workers.
    Jobs(crate::jobs::JobCommand),
    /// Look a client id up in the shard's part of the session dict, whatever its user. The answer is `None` if that
    /// part may be incomplete.
    Connections(SessionKey, Reply<Option<Vec<ConnectionPlace>>>),
    /// Read retained messages of all ranges of the shard. They come unsorted, and are complete below [`Slice::next`].
    Retained(RetainedScan, Reply<Slice<Versioned, Box<str>>>),
}

/// Where a connection is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ConnectionPlace {
    /// Its node.
    pub node: NodeId,
    /// Its shard there.
    pub shard: ShardId,
    /// Its slot. The index is its position in a [`Scan`].
    pub slot: Slot,
}

/// A retained message, and its version: of two for a topic, the higher one is newer.
pub type Versioned = (RetainedMessage, (u64, u64));

/// One slice of a walk through the retained messages of a tenant, in the order of their topics.
#[derive(Clone, Debug)]
pub struct RetainedScan {
    /// The tenant.
    pub tenant: TenantIdx,
    /// A topic filter. Without one, topics that begin with `$` are included.
    pub filter: Option<Box<str>>,
    /// The first topic.
    pub from: Box<str>,
    /// Roughly how many messages are wanted from all shards together.
    pub limit: usize,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[derive(Debug)]
    struct All;

    impl Selection for All {
        fn has_client(&self, _: &ClientInfo) -> bool {
            true
        }
    }

    #[test]
    fn a_slice_ends_at_its_limit_or_when_its_work_is_done() {
        let scan = Scan { selection: Arc::new(All), from: 5, limit: 3, lists_subscriptions: false };
        let even = scan.run(100, |at, _| (at % 2 == 0).then_some(at));
        assert_eq!((&even.items[..], even.next), (&[6, 8, 10][..], Some(11)));
        assert_eq!(scan.run(u32::MAX, |_, _| None::<u32>).next, Some(5 + SLICE_WORK as u32));
        let costly = scan.run(100, |at, work| {
            *work += SLICE_WORK;
            Some(at)
        });
        assert_eq!((costly.items.len(), costly.next), (1, Some(6)));
        assert_eq!(scan.run(7, |at, _| Some(at)).next, None);
    }
}
