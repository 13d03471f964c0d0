//! The messages of one session, in the order they were stored [MQTT-4.6.0-6] [MQTT5-4.6.0-5].
//!
//! A message that is not needed soon is *paged out*: it exists only on disk until it is fetched ([`super::paging`]).

use super::queued_bytes;
use crate::dist::RouteFilter;
use crate::limits::{EXPIRED_KEPT_MAX, EXPIRY_SEARCH_PAUSE, QUEUED_OVERHEAD_BYTES};
use alloc::boxed::Box;
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::sync::Arc;
use alloc::vec::Vec;
use bifro_core::ids::InboxSeq;
use bifro_core::message::{MessageView, QoS};
use bifro_core::pace::Backlog;
use bifro_core::ports::{Cut, InHand, InboxMessage};
use bifro_core::sparse::{Empty, Sparse};
use bifro_core::time::{Instant, earlier};
use smallvec::SmallVec;

/// The shared groups through which a message came; empty for most.
pub(super) type SharedSources = SmallVec<[Arc<RouteFilter>; 1]>;

/// The delivery state of a queued message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Stage {
    /// Not pushed to an owner yet.
    Waiting,
    /// Pushed to the connected owner, which has not committed it yet. In an ended session: on offer to its group.
    Pushed,
    /// Sent to the client over a connection that has closed. It must be resent with the same packet id, so it is exempt
    /// from expiry and overflow.
    Sent,
}

/// Where the payload of a queued message is stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Stored {
    /// In memory only: it has QoS 0, or is [not written yet](super::ahead).
    Nowhere,
    /// In the record of its queue entry.
    Inline,
    /// In a separate record with this number, shared by several sessions.
    Shared(u64),
}

/// The part of a queued message that can be paged out.
#[derive(Debug)]
pub(super) struct Resident {
    pub(super) message: InboxMessage,
    pub(super) shared: SharedSources,
}

#[derive(Debug)]
pub(super) struct Queued {
    /// `None` while paged out.
    pub(super) resident: Option<Box<Resident>>,
    pub(super) stored: Stored,
    expiry_at: Option<Instant>,
    /// When it was queued, in seconds of [`Instant`]; 0 if it was loaded.
    queued_s: u32,
    /// The size charged for the message.
    bytes: u32,
    pub(super) qos: QoS,
    pub(super) stage: Stage,
    /// PUBREC has arrived, so PUBREL is resent instead of the message. In an ended session: it has been on offer.
    pub(super) held: bool,
}

/// A summary of a queue's paged-out messages.
#[derive(Debug, Default)]
struct PagedOut {
    count: usize,
    /// The memory saved.
    bytes: u64,
    /// No message below this sequence number is paged out.
    from: u64,
}

impl PagedOut {
    fn add(&mut self, seq: InboxSeq, queued: &Queued) {
        self.from = if self.count == 0 { seq.0 } else { self.from.min(seq.0) };
        self.count += 1;
        self.bytes += queued.saved_bytes();
    }

    fn remove(&mut self, queued: &Queued) {
        self.count -= 1;
        self.bytes -= queued.saved_bytes();
    }
}

/// The queue. Most absent sessions have an empty one, which keeps only its count.
#[derive(Debug, Default)]
pub(super) struct Queue {
    next: u64,
    pub(super) content: Sparse<Content>,
}

/// Invariants: no entry below `cursor` waits; `waiting`, `waiting_qos0`, `paged_out` and `bytes` count what `entries`
/// holds.
#[derive(Debug, Default)]
pub(super) struct Content {
    entries: BTreeMap<InboxSeq, Queued>,
    /// Where the search for the next message to push begins.
    cursor: u64,
    /// Messages below this sequence number were dated by an earlier process or leader.
    inherited: InboxSeq,
    waiting: usize,
    pub(super) waiting_qos0: BTreeSet<InboxSeq>,
    paged_out: PagedOut,
    bytes: u64,
    /// The earliest time for the next full scan for expired messages.
    expiry_hint: Option<Instant>,
    /// See [`Backlog::silent_since`].
    silent_since: Option<Instant>,
    /// Messages that the owner has from an earlier leader, which never wrote them. They occupy packet identifiers.
    lost: Vec<InboxSeq>,
}

impl Empty for Content {
    const EMPTY: &Self = &Self {
        entries: BTreeMap::new(),
        cursor: 0,
        inherited: InboxSeq(0),
        waiting: 0,
        waiting_qos0: BTreeSet::new(),
        paged_out: PagedOut { count: 0, bytes: 0, from: 0 },
        bytes: 0,
        expiry_hint: None,
        silent_since: None,
        lost: Vec::new(),
    };

    fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }
}

impl Queue {
    /// The sequence number of the first waiting message, or else of the next one to be stored.
    pub(super) fn first_waiting(&self) -> InboxSeq {
        let mut rest = self.content.entries.range(InboxSeq(self.content.cursor)..);
        let first = rest.find(|(_, queued)| queued.stage == Stage::Waiting);
        first.map_or(InboxSeq(self.next), |(&seq, _)| seq)
    }

    /// Where a subscription that is made now begins.
    pub(super) fn cut(&self) -> Cut {
        // The numbers leap at a new leader, and the session waits until it has had the message before the cut.
        let last = self.content.entries.iter().rfind(|(_, queued)| queued.stage == Stage::Waiting);
        Cut {
            seq: last.map_or(self.end(), |(seq, _)| InboxSeq(seq.0 + 1)),
            has_backlog: last.is_some(),
            has_qos0: !self.content.waiting_qos0.is_empty(),
        }
    }

    /// Notes that the messages queued so far were dated by an earlier process or leader.
    pub(super) fn inherit(&mut self) {
        self.content.to_mut().inherited = self.end();
    }

    /// Frees the memory of an empty queue.
    pub(super) fn trim(&mut self) {
        self.content.trim();
    }

    /// Ensures that new sequence numbers are at least `first`.
    pub(super) fn skip_to(&mut self, first: InboxSeq) {
        self.next = self.next.max(first.0);
    }

    pub(super) fn len(&self) -> usize {
        self.content.entries.len()
    }

    pub(super) fn bytes(&self) -> u64 {
        self.content.bytes
    }

    /// Bytes that are in memory.
    pub(super) fn resident_bytes(&self) -> u64 {
        self.content.bytes - self.content.paged_out.bytes
    }

    /// The client's backlog, including pushed messages.
    pub(super) fn backlog(&self) -> Backlog {
        let messages = self.content.entries.len();
        Backlog {
            messages,
            bytes: self.content.bytes,
            taken: self.next - messages as u64,
            silent_since: self.content.silent_since,
        }
    }

    /// The client has acknowledged a message, or has connected.
    pub(super) fn restart_silence(&mut self, now: Instant) {
        if let Some(content) = self.content.get_mut() {
            content.silent_since = Some(now);
        }
    }

    /// A message was stored. The client's silence begins if it had nothing to acknowledge until now.
    pub(super) fn begin_silence(&mut self, now: Instant) {
        if self.len() == 1 || self.content.silent_since.is_none() {
            self.restart_silence(now);
        }
    }

    /// The number of messages that were pushed or sent, and are not committed.
    pub(super) fn outstanding(&self) -> usize {
        self.content.entries.len() - self.content.waiting
    }

    /// Whether any message is waiting, so that a newer one must queue behind it.
    pub(super) fn has_backlog(&self) -> bool {
        self.content.waiting > 0
    }

    pub(super) fn entry(&self, seq: InboxSeq) -> Option<&Queued> {
        self.content.entries.get(&seq)
    }

    pub(super) fn entry_mut(&mut self, seq: InboxSeq) -> Option<&mut Queued> {
        self.content.get_mut()?.entries.get_mut(&seq)
    }

    /// Records PUBREC. Returns false if it was recorded already, or there is no such QoS 2 message.
    pub(super) fn hold(&mut self, seq: InboxSeq) -> bool {
        let queued = self.entry_mut(seq).filter(|queued| queued.qos == QoS::ExactlyOnce);
        queued.is_some_and(|queued| !core::mem::replace(&mut queued.held, true))
    }

    /// All messages in sequence order.
    pub(super) fn iter(&self) -> impl Iterator<Item = (InboxSeq, &Queued)> {
        self.content.entries.iter().map(|(&seq, queued)| (seq, queued))
    }

    /// As [`Self::iter`], beginning at `from`.
    pub(super) fn iter_from(&self, from: InboxSeq) -> impl Iterator<Item = (InboxSeq, &Queued)> {
        self.content.entries.range(from..).map(|(&seq, queued)| (seq, queued))
    }

    /// Removes the oldest message.
    pub(super) fn pop_first(&mut self) -> Option<(InboxSeq, Queued)> {
        let seq = *self.content.entries.first_key_value()?.0;
        Some((seq, self.remove(seq)?))
    }

    pub(super) fn store(
        &mut self,
        now: Instant,
        message: InboxMessage,
        shared: SharedSources,
        stored: Stored,
    ) -> InboxSeq {
        let seq = InboxSeq(self.next);
        self.put(seq, Some(now), message, shared, stored);
        seq
    }

    /// Whether the next message could be pushed at once.
    pub(super) fn can_push_next(&self, window: usize) -> bool {
        !self.has_backlog() && self.outstanding() < window && self.has_own_packet_id(self.end())
    }

    /// Appends a message that has no record, as pushed. Requires [`Self::can_push_next`]. Returns what to push.
    pub(super) fn store_pushed(
        &mut self,
        now: Instant,
        mut message: InboxMessage,
        shared: SharedSources,
    ) -> (InboxSeq, InboxMessage) {
        let seq = self.end();
        message.seq = Some(seq);
        let queued = Queued::new(Some(now), Resident { message: message.clone(), shared }, Stored::Nowhere);
        self.append(seq, Queued { stage: Stage::Pushed, ..queued }).cursor = seq.0 + 1;
        (seq, message)
    }

    /// Adds a message with the given sequence number. Unless that is the highest, call [`Self::skip_to`] and
    /// [`Self::rewind`] afterwards.
    pub(super) fn put(
        &mut self,
        seq: InboxSeq,
        at: Option<Instant>,
        mut message: InboxMessage,
        shared: SharedSources,
        stored: Stored,
    ) {
        message.seq = Some(seq);
        let is_qos0 = message.qos == QoS::AtMostOnce;
        let content = self.append(seq, Queued::new(at, Resident { message, shared }, stored));
        content.waiting += 1;
        if is_qos0 {
            content.waiting_qos0.insert(seq);
        }
    }

    #[inline]
    fn append(&mut self, seq: InboxSeq, queued: Queued) -> &mut Content {
        self.next = seq.0 + 1;
        let content = self.content.to_mut();
        content.bytes += u64::from(queued.bytes);
        content.expiry_hint = earlier(content.expiry_hint, queued.expiry_at);
        content.entries.insert(seq, queued);
        content
    }

    /// Pushes waiting messages until `window` are outstanding. Moves expired ones to `expired` [MQTT5-3.3.2-5].
    ///
    /// Two outstanding messages never have the same packet identifier.
    pub(super) fn push(
        &mut self,
        now: Instant,
        window: usize,
        messages: &mut Vec<InboxMessage>,
        expired: &mut Vec<(InboxSeq, Queued)>,
    ) {
        while self.content.waiting > 0 && self.outstanding() < window {
            let mut rest = self.content.entries.range(InboxSeq(self.content.cursor)..);
            let found = rest.find(|(_, queued)| queued.stage == Stage::Waiting).map(|(&seq, _)| seq);
            let Some(seq) = found.filter(|seq| self.has_own_packet_id(*seq)) else { break };
            let content = self.content.to_mut();
            let Some(queued) = content.entries.get_mut(&seq) else { break };
            if is_expired(queued, now) {
                content.cursor = seq.0 + 1;
                expired.extend(self.remove(seq).map(|queued| (seq, queued)));
                continue;
            }
            let Some(resident) = &queued.resident else { break };
            content.cursor = seq.0 + 1;
            queued.stage = Stage::Pushed;
            messages.push(resident.message.clone());
            content.waiting -= 1;
            content.waiting_qos0.remove(&seq);
        }
    }

    pub(super) fn remove(&mut self, seq: InboxSeq) -> Option<Queued> {
        let content = self.content.get_mut()?;
        content.lost.retain(|lost| *lost != seq);
        let queued = content.entries.remove(&seq)?;
        content.bytes -= u64::from(queued.bytes);
        if queued.resident.is_none() {
            content.paged_out.remove(&queued);
        }
        if queued.stage == Stage::Waiting {
            content.waiting -= 1;
            content.waiting_qos0.remove(&seq);
        }
        Some(queued)
    }

    /// Drops the oldest waiting QoS 0 message. Pushed ones stay: dropping one would not recall it, and would allow
    /// unlimited further pushes.
    pub(super) fn evict_oldest_qos0(&mut self) -> Option<Queued> {
        let seq = *self.content.waiting_qos0.first()?;
        self.remove(seq)
    }

    /// When [`Self::purge_expired`] is due if nothing else asks for it.
    pub(super) fn purge_at(&self) -> Option<Instant> {
        self.content.expiry_hint.map(|hint| hint + EXPIRED_KEPT_MAX)
    }

    /// Removes waiting messages that have expired [MQTT5-3.3.2-5]. These are usually the oldest. The rest is scanned
    /// only if a message may have expired, and less often for longer queues.
    pub(super) fn purge_expired(&mut self, now: Instant, expired: &mut Vec<(InboxSeq, Queued)>) {
        let mut oldest = self.first_waiting();
        while self.entry(oldest).is_some_and(|queued| is_expired(queued, now)) {
            expired.extend(self.remove(oldest).map(|queued| (oldest, queued)));
            oldest = self.first_waiting();
        }
        if self.content.expiry_hint.is_none_or(|hint| hint > now) {
            return;
        }
        let due: Vec<InboxSeq> = (self.content.entries.iter())
            .filter(|(_, queued)| queued.stage == Stage::Waiting && is_expired(queued, now))
            .map(|(&seq, _)| seq)
            .collect();
        for seq in due {
            expired.extend(self.remove(seq).map(|queued| (seq, queued)));
        }
        let later = |queued: &Queued| queued.expiry_at.filter(|&at| at > now);
        let not_before = now + EXPIRY_SEARCH_PAUSE * u32::try_from(self.len()).unwrap_or(u32::MAX);
        self.content.to_mut().expiry_hint =
            self.content.entries.values().filter_map(later).min().map(|first| first.max(not_before));
    }

    /// Returns pushed messages to the waiting state after the owner has gone, except those `sent` to the client.
    pub(super) fn rewind(&mut self, sent: impl Iterator<Item = InboxSeq>) {
        let Some(content) = self.content.get_mut() else { return };
        content.lost.clear();
        // The queue may be long, but outstanding messages are usually at its front.
        let outstanding = content.entries.len() - content.waiting;
        let handed_out = content.entries.iter_mut().filter(|(_, queued)| queued.stage != Stage::Waiting);
        for (&seq, queued) in handed_out.take(outstanding) {
            queued.stage = Stage::Waiting;
            if queued.qos == QoS::AtMostOnce {
                content.waiting_qos0.insert(seq);
            }
            content.expiry_hint = earlier(content.expiry_hint, queued.expiry_at);
        }
        content.waiting = content.entries.len();
        content.cursor = content.entries.first_key_value().map_or(self.next, |(seq, _)| seq.0);
        sent.for_each(|seq| self.hand_out(seq, Stage::Sent));
    }

    /// Moves a waiting message to another stage.
    pub(super) fn hand_out(&mut self, seq: InboxSeq, stage: Stage) {
        let Some(content) = self.content.get_mut() else { return };
        if let Some(queued) = content.entries.get_mut(&seq).filter(|queued| queued.stage == Stage::Waiting) {
            queued.stage = stage;
            content.waiting -= 1;
            content.waiting_qos0.remove(&seq);
        }
    }

    /// Messages that wait and are in memory.
    pub(super) fn resident_waiting(&self) -> usize {
        self.content.waiting.saturating_sub(self.content.paged_out.count)
    }

    /// Pages out a waiting message, if it can be restored from its record.
    pub(super) fn page_out(&mut self, seq: InboxSeq) {
        let Some(content) = self.content.get_mut() else { return };
        if let Some(queued) = content.entries.get_mut(&seq)
            && queued.try_page_out()
        {
            content.paged_out.add(seq, queued);
        }
    }

    /// Pages out all waiting messages that allow it.
    pub(super) fn page_out_all(&mut self) {
        let Some(content) = self.content.get_mut() else { return };
        let resident = content.entries.len() - content.paged_out.count;
        for (&seq, queued) in content.entries.iter_mut().filter(|(_, queued)| queued.resident.is_some()).take(resident)
        {
            if queued.try_page_out() {
                content.paged_out.add(seq, queued);
            }
        }
    }

    /// Restores a paged-out message. Does nothing if it was removed meanwhile.
    pub(super) fn page_in(&mut self, seq: InboxSeq, mut resident: Resident) {
        let Some(content) = self.content.get_mut() else { return };
        let Some(queued) = content.entries.get_mut(&seq).filter(|queued| queued.resident.is_none()) else { return };
        let view = resident.message.message.view();
        if seq >= content.inherited && view.expiry_at != queued.expiry_at {
            // The clock was set after the record was written. The message keeps its remaining lifetime.
            resident.message.message = MessageView { expiry_at: queued.expiry_at, ..view }.to_message();
        }
        queued.resident = Some(Box::new(resident));
        content.paged_out.remove(queued);
    }

    /// Whether a message is paged out.
    pub(super) fn is_paged_out(&self, seq: InboxSeq) -> bool {
        self.content.entries.get(&seq).is_some_and(|queued| queued.resident.is_none())
    }

    /// The first paged-out message, if fewer than `ahead` messages wait before it.
    pub(super) fn next_paged_out(&mut self, ahead: usize) -> Option<InboxSeq> {
        let content = self.content.get_mut().filter(|content| content.paged_out.count > 0)?;
        let mut rest = content.entries.range(InboxSeq(content.paged_out.from)..);
        let seq = rest.find(|(_, queued)| queued.resident.is_none()).map(|(&seq, _)| seq)?;
        content.paged_out.from = seq.0;
        let before = content.entries.range(InboxSeq(content.cursor.min(seq.0))..seq);
        (before.filter(|(_, queued)| queued.stage == Stage::Waiting).take(ahead).count() < ahead).then_some(seq)
    }

    /// The next sequence number to assign.
    pub(super) const fn end(&self) -> InboxSeq {
        InboxSeq(self.next)
    }

    /// Reconciles the queue with a reattaching owner. Messages in `in_hand` stay pushed. Others that it has received
    /// are complete, and are removed and returned. The rest wait.
    pub(super) fn reclaim(&mut self, in_hand: &InHand) -> Vec<(InboxSeq, Queued)> {
        let held: BTreeSet<InboxSeq> = in_hand.seqs.iter().copied().collect();
        let pushed = self.content.entries.range(..in_hand.next).map(|(&seq, _)| seq);
        let done: Vec<InboxSeq> = pushed.filter(|seq| !held.contains(seq)).collect();
        let done = done.into_iter().filter_map(|seq| self.remove(seq).map(|queued| (seq, queued))).collect();
        self.rewind(core::iter::empty());
        for seq in held {
            self.hand_out(seq, Stage::Pushed);
            if self.entry(seq).is_none() {
                self.content.to_mut().lost.push(seq);
            }
        }
        done
    }

    /// Whether no earlier message has the same packet identifier.
    fn has_own_packet_id(&self, seq: InboxSeq) -> bool {
        let Content { entries, lost, .. } = &*self.content;
        let differs = |other: &InboxSeq| other.packet_id() != seq.packet_id();
        // The sequence numbers of different leaders are far apart.
        let is_near = |(oldest, _): (&InboxSeq, _)| seq.0 - oldest.0 < u64::from(InboxSeq::PACKET_IDS);
        // Do not stop at the cursor: after a rewind it is before the messages in flight.
        lost.iter().all(differs)
            && (entries.first_key_value().is_none_or(is_near) || entries.range(..seq).all(|(other, _)| differs(other)))
    }

    /// # Panics
    /// If an invariant does not hold.
    pub(super) fn validate(&self) {
        let waits = |queued: &Queued| queued.stage == Stage::Waiting;
        assert_eq!(self.content.waiting, self.content.entries.values().filter(|queued| waits(queued)).count());
        assert!(self.content.entries.range(..InboxSeq(self.content.cursor)).all(|(_, queued)| !waits(queued)));
        assert_eq!(
            self.content.bytes,
            self.content.entries.values().map(|queued| u64::from(queued.bytes)).sum::<u64>()
        );
        let paged_out: Vec<_> = self.content.entries.iter().filter(|(_, queued)| queued.resident.is_none()).collect();
        assert_eq!(self.content.paged_out.count, paged_out.len());
        assert_eq!(self.content.paged_out.bytes, paged_out.iter().map(|(_, queued)| queued.saved_bytes()).sum::<u64>());
        assert!(paged_out.iter().all(|(seq, queued)| waits(queued) && seq.0 >= self.content.paged_out.from));
        let qos0 = self.content.entries.iter().filter(|(_, queued)| waits(queued) && queued.qos == QoS::AtMostOnce);
        assert!(qos0.map(|(seq, _)| seq).eq(self.content.waiting_qos0.iter()));
    }
}

impl Queued {
    fn new(at: Option<Instant>, resident: Resident, stored: Stored) -> Self {
        let InboxMessage { ref message, qos, .. } = resident.message;
        let bytes = u32::try_from(queued_bytes(message)).expect("a message has less than 4 GiB");
        let (expiry_at, queued_s) = (message.expiry_at(), at.map_or(0, |at| at.as_unix_secs() as u32));
        let resident = Some(Box::new(resident));
        Self { resident, stored, expiry_at, queued_s, bytes, qos, stage: Stage::Waiting, held: false }
    }

    /// When it was queued, if this table did that.
    pub(super) fn queued_at(&self) -> Option<Instant> {
        (self.queued_s > 0).then(|| Instant::from_micros(u64::from(self.queued_s) * 1_000_000))
    }

    /// Drops the message from memory if it is waiting and has a record. Messages from shared groups are kept, because
    /// they are handed back if the session ends.
    fn try_page_out(&mut self) -> bool {
        let is_idle = self.stage == Stage::Waiting && self.stored != Stored::Nowhere;
        is_idle && self.resident.take_if(|resident| resident.shared.is_empty()).is_some()
    }

    /// The memory saved while the message is paged out.
    fn saved_bytes(&self) -> u64 {
        u64::from(self.bytes) - QUEUED_OVERHEAD_BYTES
    }
}

fn is_expired(queued: &Queued, now: Instant) -> bool {
    queued.expiry_at.is_some_and(|at| at <= now)
}
