//! Messaging between shards: one bounded lock-free queue per ordered pair, and a bell per shard that wakes it when it
//! is parked. A queue takes memory only for its messages, and each shard has a list of the queues that have some for
//! it. So a turn costs nothing for the pairs that are silent.
//!
//! A full queue never blocks a turn: what does not fit waits, in order, in a list local to the sender
//! ([`MeshEnd::overflow_len`] counts it, the owner's memory budget bounds it). Two shards with both queues full
//! therefore cannot deadlock: each keeps draining while it keeps sending.
//!
//! No wake-up is lost, because both sides write before they read, with a sequentially consistent fence in between:
//! - message: the sender pushes, then checks the receiver's parked flag; the receiver sets the flag, then checks its
//!   list. A queue gets onto the list in the same way, with its `is_listed` flag;
//! - room: a sender that has overflow or waits for a slow receiver sets the pair's `starved` flag, then checks the
//!   queue; the receiver pops, and checks the flag once it has caught up ([`CAUGHT_UP`]).

use crate::ring::Waker;
use bifro_core::ids::ShardId;
use crossbeam_queue::{ArrayQueue, SegQueue};
use std::collections::VecDeque;
use std::sync::atomic::{AtomicBool, Ordering, fence};
use std::sync::{Arc, OnceLock};

/// Messages taken from one peer before the next has its turn.
const DRAIN_CHUNK: usize = 32;
/// A receiver is behind if more messages than this wait for it in a queue, or half the queue if that is less.
const BEHIND: usize = 64;
/// A receiver that was behind has caught up when no more messages than this wait in the queue.
const CAUGHT_UP: usize = 16;

/// Whether a shard sleeps, and how to wake it. Alone on its cache lines: peers read it on every flush.
#[derive(Debug, Default)]
#[repr(align(128))]
struct Parked {
    flag: AtomicBool,
    waker: OnceLock<Waker>,
}

/// Wakes one shard. If the shard is not parked, ringing costs only a fence and a load.
#[derive(Clone, Debug)]
pub struct Bell {
    shards: Arc<[Parked]>,
    shard: ShardId,
}

impl Bell {
    /// Wakes the shard if it is parked. Write the data for the shard first.
    pub fn ring(&self) {
        fence(Ordering::SeqCst);
        let parked = self.parked();
        // One wake-up per sleep is enough: only the thread that clears the flag makes the system call.
        if parked.flag.load(Ordering::Relaxed)
            && parked.flag.swap(false, Ordering::SeqCst)
            && let Some(waker) = parked.waker.get()
        {
            waker.wake();
        }
    }

    fn parked(&self) -> &Parked {
        &self.shards[self.shard.index()]
    }
}

/// A set of shards. Beyond 63 shards, several share a bit. The last bit is free for the caller.
pub type ShardBits = u64;

/// The bit of a shard.
pub const fn bit_of(shard: ShardId) -> ShardBits {
    1 << (shard.0 % 63)
}

/// The queue from one shard to another.
#[derive(Debug)]
struct Channel<M> {
    queue: SegQueue<M>,
    /// The sender keeps to it.
    capacity: usize,
    /// The sender is on the receiver's list.
    is_listed: AtomicBool,
    /// The sender has overflow or waits for the receiver to catch up, and wants to be woken when it has.
    starved: AtomicBool,
}

impl<M> Channel<M> {
    fn room(&self) -> usize {
        self.capacity - self.queue.len()
    }

    fn is_behind(&self) -> bool {
        self.queue.len() > BEHIND.min(self.capacity / 2)
    }

    fn has_caught_up(&self) -> bool {
        self.queue.len() <= CAUGHT_UP.min(self.capacity / 4)
    }
}

/// The channels that lead to one shard.
#[derive(Debug)]
struct Incoming<M> {
    /// By sender.
    channels: Box<[Channel<M>]>,
    /// The senders whose channels may have messages, in the order in which they are served.
    list: ArrayQueue<ShardId>,
}

impl<M> Incoming<M> {
    fn enlist(&self, sender: ShardId) {
        if !self.channels[sender.index()].is_listed.swap(true, Ordering::SeqCst) {
            self.list.push(sender).expect("no sender is listed twice");
        }
    }
}

/// A shard's outgoing side of a channel.
#[derive(Debug)]
struct Outgoing<M> {
    overflow: VecDeque<M>,
    /// The queue has room for at least this many messages.
    room: usize,
    bell: Bell,
    /// Something was pushed since the last flush.
    touched: bool,
}

/// One shard's end of the mesh. Made on the main thread, then owned by its shard.
#[derive(Debug)]
pub struct MeshEnd<M> {
    shard: ShardId,
    /// By receiver, as is `outgoing`.
    incoming: Arc<[Incoming<M>]>,
    outgoing: Vec<Outgoing<M>>,
    /// The receivers that are touched or have overflow.
    unflushed: Vec<ShardId>,
    /// Messages in all overflow lists.
    overflow_len: usize,
}

/// The capacity of each queue on a node with `shards` shards, if two shards would have `of_two`. More shards divide the
/// same room for each receiver, so that memory does not grow with the square of their number.
pub fn channel_capacity(shards: u16, of_two: usize) -> usize {
    (2 * of_two / usize::from(shards.max(1))).max(2 * BEHIND).min(of_two)
}

/// Makes the ends for `shards` shards. Every pair of shards gets a queue of `capacity` messages.
///
/// # Panics
/// If `shards` or `capacity` is zero.
pub fn mesh<M: Send>(shards: u16, capacity: usize) -> Vec<MeshEnd<M>> {
    assert!(shards > 0 && capacity > 0);
    let count = usize::from(shards);
    let parked: Arc<[Parked]> = (0..count).map(|_| Parked::default()).collect();
    let channel = |_| Channel { queue: SegQueue::new(), capacity, is_listed: false.into(), starved: false.into() };
    let incoming: Arc<[_]> = (0..count)
        .map(|_| Incoming { channels: (0..count).map(channel).collect(), list: ArrayQueue::new(count) })
        .collect();
    let outgoing = |to| Outgoing {
        overflow: VecDeque::new(),
        room: 0,
        bell: Bell { shards: parked.clone(), shard: to },
        touched: false,
    };
    let end = |shard: ShardId| MeshEnd {
        shard,
        incoming: incoming.clone(),
        outgoing: (0..shards).map(|to| outgoing(ShardId(to))).collect(),
        overflow_len: 0,
        unflushed: Vec::new(),
    };
    (0..shards).map(|shard| end(ShardId(shard))).collect()
}

impl<M: Send> MeshEnd<M> {
    /// The shard this end belongs to.
    pub const fn shard(&self) -> ShardId {
        self.shard
    }

    /// Sets how this shard is woken. Messages sent earlier stay queued.
    ///
    /// # Panics
    /// If called twice.
    pub fn set_waker(&self, waker: Waker) {
        self.bell().parked().waker.set(waker).expect("a shard has one ring");
    }

    /// This shard's bell, for other threads.
    pub fn bell(&self) -> Bell {
        self.outgoing[self.shard.index()].bell.clone()
    }

    /// Sends without ever blocking; `to` may be this shard itself. The peer gets it with the next [`Self::flush`].
    ///
    /// # Panics
    /// If there is no such shard.
    pub fn send(&mut self, to: ShardId, message: M) {
        let (channel, outgoing) =
            (&self.incoming[to.index()].channels[self.shard.index()], &mut self.outgoing[to.index()]);
        if !outgoing.touched && outgoing.overflow.is_empty() {
            self.unflushed.push(to);
            outgoing.room = channel.room();
        }
        if outgoing.room > 0 {
            channel.queue.push(message);
            (outgoing.room, outgoing.touched) = (outgoing.room - 1, true);
        } else {
            outgoing.overflow.push_back(message);
            self.overflow_len += 1;
        }
    }

    /// Moves overflow to queues that have room, and wakes parked peers that have new messages. Call it once per turn.
    pub fn flush(&mut self) {
        self.unflushed.retain(|to| {
            let (incoming, outgoing) = (&self.incoming[to.index()], &mut self.outgoing[to.index()]);
            let channel = &incoming.channels[self.shard.index()];
            let moved = if outgoing.overflow.is_empty() { 0 } else { channel.room().min(outgoing.overflow.len()) };
            outgoing.overflow.drain(..moved).for_each(|message| channel.queue.push(message));
            self.overflow_len -= moved;
            if std::mem::take(&mut outgoing.touched) || moved > 0 {
                incoming.enlist(self.shard);
                outgoing.bell.ring();
            }
            if outgoing.overflow.is_empty() {
                // Otherwise each pair of shards would keep the memory of its largest burst.
                outgoing.overflow.shrink_to(BEHIND);
            }
            !outgoing.overflow.is_empty()
        });
    }

    /// Takes at most `max` messages, a few from each peer in turn, and appends them to `out`.
    pub fn drain(&mut self, max: usize, out: &mut Vec<(ShardId, M)>) {
        let (incoming, end) = (&self.incoming[self.shard.index()], out.len() + max);
        while out.len() < end
            && !incoming.list.is_empty()
            && let Some(from) = incoming.list.pop()
        {
            let (channel, chunk) = (&incoming.channels[from.index()], DRAIN_CHUNK.min(end - out.len()));
            out.extend(std::iter::from_fn(|| channel.queue.pop()).take(chunk).map(|message| (from, message)));
            channel.is_listed.store(false, Ordering::Release);
            fence(Ordering::SeqCst);
            if !channel.queue.is_empty() {
                incoming.enlist(from);
            }
            if channel.starved.load(Ordering::Relaxed)
                && channel.has_caught_up()
                && channel.starved.swap(false, Ordering::SeqCst)
            {
                self.outgoing[from.index()].bell.ring();
            }
        }
    }

    /// Whether [`Self::drain`] may find any.
    pub fn has_messages(&self) -> bool {
        !self.incoming[self.shard.index()].list.is_empty()
    }

    /// Messages that wait in this end for room in a queue.
    pub const fn overflow_len(&self) -> usize {
        self.overflow_len
    }

    fn channel_to(&self, to: ShardId) -> &Channel<M> {
        &self.incoming[to.index()].channels[self.shard.index()]
    }

    fn peers_behind(&self) -> impl Iterator<Item = ShardId> {
        let is_behind = |to: &&Outgoing<M>| !to.overflow.is_empty() || self.channel_to(to.bell.shard).is_behind();
        self.outgoing.iter().filter(is_behind).map(|to| to.bell.shard)
    }

    /// The peers that have a backlog of messages from this shard.
    pub fn behind(&self) -> ShardBits {
        self.peers_behind().fold(0, |bits, to| bits | bit_of(to))
    }

    /// Announces that this shard is about to park. Returns false, and withdraws the announcement, if there is work: a
    /// message is waiting, overflow can move, or one of the `awaited` peers is not behind. After true, check every
    /// [`Inlet`] once more, park, then call [`Self::unpark`].
    ///
    /// # Panics
    /// If no waker was set.
    pub fn prepare_park(&mut self, awaited: ShardBits) -> bool {
        let parked = self.outgoing[self.shard.index()].bell.parked();
        assert!(parked.waker.get().is_some(), "nobody could wake this shard");
        parked.flag.store(true, Ordering::SeqCst);
        let ask_for_bell = |to| self.channel_to(to).starved.store(true, Ordering::SeqCst);
        self.unflushed.iter().copied().for_each(ask_for_bell);
        if awaited != 0 {
            self.peers_behind().for_each(ask_for_bell);
        }
        fence(Ordering::SeqCst);
        let stays_awake = self.has_messages()
            || self.unflushed.iter().any(|&to| self.channel_to(to).room() > 0)
            || awaited != 0 && awaited & !self.behind() != 0;
        if stays_awake {
            self.unpark();
        }
        !stays_awake
    }

    /// Clears the parked flag, so that peers stop waking this shard.
    pub fn unpark(&self) {
        self.outgoing[self.shard.index()].bell.parked().flag.store(false, Ordering::SeqCst);
    }
}

/// What an [`Inlet`] and its senders share.
#[derive(Debug)]
struct InletShared<M> {
    queue: ArrayQueue<M>,
    bell: OnceLock<Bell>,
}

/// A shard's mailbox for threads that are not shards (admin, password hashing).
#[derive(Debug)]
pub struct Inlet<M> {
    shared: Arc<InletShared<M>>,
}

/// The sending side of an [`Inlet`], for any number of threads.
#[derive(Debug)]
pub struct InletSender<M> {
    shared: Arc<InletShared<M>>,
}

impl<M> Clone for InletSender<M> {
    fn clone(&self) -> Self {
        Self { shared: self.shared.clone() }
    }
}

/// Makes a mailbox for `capacity` messages.
///
/// # Panics
/// If `capacity` is zero.
pub fn inlet<M: Send>(capacity: usize) -> (InletSender<M>, Inlet<M>) {
    let shared = Arc::new(InletShared { queue: ArrayQueue::new(capacity), bell: OnceLock::new() });
    (InletSender { shared: shared.clone() }, Inlet { shared })
}

impl<M: Send> InletSender<M> {
    /// Sends and wakes the shard if it sleeps.
    ///
    /// # Errors
    /// Returns the message if the mailbox is full.
    pub fn send(&self, message: M) -> Result<(), M> {
        self.shared.queue.push(message)?;
        if let Some(bell) = self.shared.bell.get() {
            bell.ring();
        }
        Ok(())
    }
}

impl<M> InletSender<M> {
    /// Wakes the shard even if its parked flag is not set. Costs a system call.
    pub fn wake(&self) {
        if let Some(waker) = self.shared.bell.get().and_then(|bell| bell.parked().waker.get()) {
            waker.wake();
        }
    }
}

impl<M: Send> Inlet<M> {
    /// Attaches the mailbox to its shard. Call it before the shard first parks. Messages sent earlier stay queued.
    ///
    /// # Panics
    /// If called twice.
    pub fn attach(&self, bell: Bell) {
        self.shared.bell.set(bell).expect("a mailbox belongs to one shard");
    }

    /// Whether the mailbox is empty. Check it between [`MeshEnd::prepare_park`] and parking.
    pub fn is_empty(&self) -> bool {
        self.shared.queue.is_empty()
    }

    /// Takes the oldest message.
    pub fn pop(&self) -> Option<M> {
        self.shared.queue.pop()
    }
}

#[cfg(test)]
mod tests;
