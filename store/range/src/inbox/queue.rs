//! The messages of one session, in the order they were stored [MQTT-4.6.0-6] [MQTT5-4.6.0-5].
//!
//! A message that is not needed soon is *paged out*: it exists only on disk until it is fetched ([`super::paging`]).

mod border;

use super::paged_out::PagedOut;
use super::queued_bytes;
use crate::dist::RouteFilter;
use crate::limits::{EXPIRED_KEPT_MAX, EXPIRY_SEARCH_PAUSE, PAGED_OUT_OVERHEAD_BYTES};
use alloc::boxed::Box;
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::sync::Arc;
use alloc::vec::Vec;
use bifro_core::blob::Blob;
use bifro_core::ids::InboxSeq;
use bifro_core::message::QoS;
use bifro_core::pace::Backlog;
use bifro_core::ports::{Cut, InHand, InboxMessage};
use bifro_core::sparse::{Empty, Sparse};
use bifro_core::time::{Calendar, Instant, earlier};
use core::ops::Range;
use hashbrown::HashSet;
use smallvec::SmallVec;

/// The shared groups through which a message came; empty for most.
pub(super) type SharedSources = SmallVec<Arc<RouteFilter>, 1>;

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

impl Stored {
    pub(super) const fn shared_number(self) -> Option<u64> {
        if let Self::Shared(number) = self { Some(number) } else { None }
    }
}

/// A queued message as its record has it.
#[derive(Debug)]
pub(super) struct Resident {
    pub(super) message: InboxMessage,
    pub(super) shared: SharedSources,
}

/// A queued message in memory.
#[derive(Debug)]
pub(super) struct Queued {
    pub(super) resident: Box<Resident>,
    pub(super) stored: Stored,
    expiry_at: Option<Instant>,
    /// When it was queued, in seconds of [`Instant`]; 0 if that is not known.
    queued_s: u32,
    /// The size charged for the message.
    bytes: u32,
    pub(super) qos: QoS,
    pub(super) stage: Stage,
    /// PUBREC has arrived, so PUBREL is resent instead of the message. In an ended session: it has been on offer.
    pub(super) held: bool,
}

/// The queue. Most absent sessions have an empty one, which keeps only its count.
#[derive(Debug, Default)]
pub(super) struct Queue {
    next: u64,
    pub(super) content: Sparse<Content>,
}

/// Invariants: no entry below `cursor` waits; `waiting`, `waiting_qos0` and `bytes` count what `entries` holds.
#[derive(Debug, Default)]
pub(super) struct Content {
    entries: BTreeMap<InboxSeq, Queued>,
    /// Where the search for the next message to push begins.
    cursor: u64,
    /// Messages below this sequence number were dated by an earlier process or leader.
    inherited: InboxSeq,
    /// No message from this number on is a will.
    wills_below: InboxSeq,
    /// Messages whose records were written before the clock was set, and the calendar of that time.
    dated: Vec<(Range<InboxSeq>, Calendar)>,
    waiting: usize,
    pub(super) waiting_qos0: BTreeSet<InboxSeq>,
    paged_out: Sparse<PagedOut>,
    bytes: u64,
    /// The part of `bytes` that is blobs without their bytes.
    unloaded_bytes: u64,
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
        wills_below: InboxSeq(0),
        dated: Vec::new(),
        waiting: 0,
        waiting_qos0: BTreeSet::new(),
        paged_out: Sparse::new(),
        bytes: 0,
        unloaded_bytes: 0,
        expiry_hint: None,
        silent_since: None,
        lost: Vec::new(),
    };

    fn is_empty(&self) -> bool {
        self.entries.is_empty() && self.paged_out.is_empty()
    }
}

impl Queue {
    /// No message below this sequence number waits. It is that of the next one to be stored if none does.
    pub(super) fn first_waiting(&self) -> InboxSeq {
        self.first_waiting_entry().into_iter().chain(self.paged_out().first()).min().unwrap_or(self.end())
    }

    fn first_waiting_entry(&self) -> Option<InboxSeq> {
        let mut rest = self.content.entries.range(InboxSeq(self.content.cursor)..);
        rest.find(|(_, queued)| queued.stage == Stage::Waiting).map(|(&seq, _)| seq)
    }

    /// Where a subscription that is made now begins.
    pub(super) fn cut(&self) -> Cut {
        self.cut_behind(|queued| queued.stage == Stage::Waiting)
    }

    /// As [`Self::cut`], if the messages that were pushed may not have arrived. They count as backlog too.
    pub(super) fn cut_in_doubt(&self) -> Cut {
        self.cut_behind(|_| true)
    }

    fn cut_behind(&self, is_backlog: impl Fn(&Queued) -> bool) -> Cut {
        // The numbers leap at a new leader, and the session waits until it has had the message before the cut.
        let last = self.content.entries.iter().rfind(|(_, queued)| is_backlog(queued));
        let end = last.map(|(seq, _)| InboxSeq(seq.0 + 1)).max(self.paged_out().first().map(|_| self.paged_out().to));
        Cut {
            seq: end.unwrap_or(self.end()),
            has_backlog: end.is_some(),
            has_qos0: !self.content.waiting_qos0.is_empty(),
        }
    }

    /// Notes that the messages queued so far were dated by an earlier process or leader. Any of them may be a will.
    pub(super) fn inherit(&mut self) {
        if let Some(content) = self.content.get_mut() {
            (content.inherited, content.wills_below) = (InboxSeq(self.next), InboxSeq(self.next));
        }
    }

    /// Notes that the newest message is a will.
    pub(super) fn note_will(&mut self) {
        self.content.to_mut().wills_below = self.end();
    }

    /// Whether the client may not have got a will yet.
    #[inline]
    pub(super) fn may_have_will(&self) -> bool {
        let oldest = || self.content.entries.keys().next().copied().into_iter().chain(self.paged_out().first()).min();
        self.content.wills_below > InboxSeq(0) && oldest().is_some_and(|seq| seq < self.content.wills_below)
    }

    /// The clock has been set. The messages that this table has written keep their remaining lifetime.
    pub(super) fn end_calendar(&mut self, calendar: Calendar) {
        let end = self.end();
        let Some(content) = self.content.get_mut().filter(|content| !content.is_empty()) else { return };
        let first = content.dated.last().map_or(content.inherited, |(seqs, _)| seqs.end);
        content.dated.extend((first < end).then_some((first..end, calendar)));
    }

    /// The calendar of a message's record, unless it is the current one.
    pub(super) fn calendar_of(&self, seq: InboxSeq) -> Option<Calendar> {
        self.content.dated.iter().find(|(seqs, _)| seqs.contains(&seq)).map(|(_, calendar)| *calendar)
    }

    /// Frees the memory of an empty queue.
    pub(super) fn trim(&mut self) {
        self.content.trim();
    }

    /// Ensures that new sequence numbers are at least `first`.
    pub(super) fn skip_to(&mut self, first: InboxSeq) {
        self.next = self.next.max(first.0);
    }

    #[inline]
    pub(super) fn len(&self) -> usize {
        self.content.entries.len() + self.paged_out().messages
    }

    #[inline]
    pub(super) fn bytes(&self) -> u64 {
        self.content.bytes + self.paged_out().bytes
    }

    /// Bytes that are in memory.
    #[inline]
    pub(super) fn resident_bytes(&self) -> u64 {
        self.content.bytes + u64::from(self.content.paged_out.is_allocated()) * PAGED_OUT_OVERHEAD_BYTES
    }

    /// What the resident messages really take, because most blobs are loaded only by their connections.
    pub(super) fn memory_bytes(&self) -> u64 {
        self.resident_bytes() - self.content.unloaded_bytes
    }

    /// The client's backlog, including pushed messages.
    pub(super) fn backlog(&self) -> Backlog {
        let (messages, bytes) = (self.len(), self.bytes());
        Backlog { messages, bytes, taken: self.next - messages as u64, silent_since: self.content.silent_since }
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
        self.content.waiting > 0 || self.content.paged_out.is_allocated()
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

    /// The messages in memory, in sequence order.
    pub(super) fn iter(&self) -> impl Iterator<Item = (InboxSeq, &Queued)> {
        self.content.entries.iter().map(|(&seq, queued)| (seq, queued))
    }

    /// As [`Self::iter`], beginning at `from`.
    pub(super) fn iter_from(&self, from: InboxSeq) -> impl Iterator<Item = (InboxSeq, &Queued)> {
        self.content.entries.range(from..).map(|(&seq, queued)| (seq, queued))
    }

    /// As [`Self::iter`], up to the first message that is paged out.
    pub(super) fn front(&self) -> impl Iterator<Item = (InboxSeq, &Queued)> {
        let end = self.paged_out().first().unwrap_or(self.end());
        self.iter().take_while(move |(seq, _)| *seq < end)
    }

    /// When the oldest message was queued, if that is known.
    pub(super) fn oldest_at(&self) -> Option<Instant> {
        let seconds = self.front().next().map_or(self.paged_out().first_queued_s, |(_, queued)| queued.queued_s);
        (seconds > 0).then(|| Instant::from_micros(u64::from(seconds) * 1_000_000))
    }

    /// Removes the oldest message in memory.
    pub(super) fn pop_first(&mut self) -> Option<(InboxSeq, Queued)> {
        let seq = *self.content.entries.first_key_value()?.0;
        Some((seq, self.remove(seq)?))
    }

    /// Appends a message that stays in memory.
    pub(super) fn store(&mut self, now: Instant, resident: Resident, stored: Stored) -> InboxSeq {
        let seq = self.end();
        self.put(seq, Queued::new(seconds(Some(now)), resident, stored));
        self.keep_out_of_paged_out(seq, stored);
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
        let queued = Queued::new(seconds(Some(now)), Resident { message: message.clone(), shared }, Stored::Nowhere);
        self.append(seq, Queued { stage: Stage::Pushed, ..queued }).cursor = seq.0 + 1;
        (seq, message)
    }

    /// Adds a loaded message that stays in memory.
    pub(super) fn restore(&mut self, seq: InboxSeq, resident: Resident, stored: Stored) {
        self.put(seq, Queued::new(0, resident, stored));
        self.keep_out_of_paged_out(seq, stored);
    }

    /// Adds a waiting message.
    fn put(&mut self, seq: InboxSeq, mut queued: Queued) {
        queued.resident.message.seq = Some(seq);
        let is_qos0 = queued.qos == QoS::AtMostOnce;
        let content = self.append(seq, queued);
        (content.waiting, content.cursor) = (content.waiting + 1, content.cursor.min(seq.0));
        if is_qos0 {
            content.waiting_qos0.insert(seq);
        }
    }

    #[inline]
    fn append(&mut self, seq: InboxSeq, queued: Queued) -> &mut Content {
        self.next = self.next.max(seq.0 + 1);
        let content = self.content.to_mut();
        content.bytes += u64::from(queued.bytes);
        content.unloaded_bytes += queued.unloaded_bytes();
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
            let found = self.first_waiting_entry().filter(|seq| self.paged_out().first().is_none_or(|end| *seq < end));
            let Some(seq) = found.filter(|seq| self.has_own_packet_id(*seq)) else { break };
            let content = self.content.to_mut();
            let Some(queued) = content.entries.get_mut(&seq) else { break };
            if is_expired(queued, now) {
                content.cursor = seq.0 + 1;
                expired.extend(self.remove(seq).map(|queued| (seq, queued)));
                continue;
            }
            content.cursor = seq.0 + 1;
            queued.stage = Stage::Pushed;
            messages.push(queued.resident.message.clone());
            content.waiting -= 1;
            content.waiting_qos0.remove(&seq);
        }
    }

    pub(super) fn remove(&mut self, seq: InboxSeq) -> Option<Queued> {
        let content = self.content.get_mut()?;
        content.lost.retain(|lost| *lost != seq);
        let queued = content.entries.remove(&seq)?;
        content.bytes -= u64::from(queued.bytes);
        content.unloaded_bytes -= queued.unloaded_bytes();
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

    /// When [`Self::purge_expired`] or a sweep is due, if nothing else asks for it.
    pub(super) fn purge_at(&self) -> Option<Instant> {
        let sweep_at = self.paged_out().sweep_at().filter(|_| self.paged_out().fetch.is_none());
        earlier(self.content.expiry_hint, sweep_at).map(|hint| hint + EXPIRED_KEPT_MAX)
    }

    /// Removes the expired messages that wait in memory [MQTT5-3.3.2-5]. These are usually the oldest. The rest is
    /// scanned only if a message may have expired, and less often for longer queues.
    pub(super) fn purge_expired(&mut self, now: Instant, expired: &mut Vec<(InboxSeq, Queued)>) {
        while let Some(oldest) = self.first_waiting_entry().filter(|seq| is_expired(&self.content.entries[seq], now)) {
            expired.extend(self.remove(oldest).map(|queued| (oldest, queued)));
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
        let not_before = now + EXPIRY_SEARCH_PAUSE * u32::try_from(self.content.entries.len()).unwrap_or(u32::MAX);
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

    /// The next sequence number to assign.
    pub(super) const fn end(&self) -> InboxSeq {
        InboxSeq(self.next)
    }

    /// Reconciles the queue with a reattaching owner. Messages in `in_hand` stay pushed. Others that it has received
    /// are complete, and are removed and returned. The rest wait.
    pub(super) fn reclaim(&mut self, in_hand: &InHand) -> Vec<(InboxSeq, Queued)> {
        let held: HashSet<InboxSeq> = in_hand.seqs.iter().copied().collect();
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
        assert_eq!(self.content.unloaded_bytes, self.content.entries.values().map(Queued::unloaded_bytes).sum::<u64>());
        let paged_out = self.paged_out();
        assert_eq!(self.content.paged_out.is_allocated(), !paged_out.is_empty());
        assert!(paged_out.to <= self.end() && paged_out.holes.is_sorted());
        let mut behind = self.iter().skip(self.front().count()).filter(|(_, queued)| queued.stored != Stored::Nowhere);
        assert!(behind.all(|(seq, _)| paged_out.holes.contains(&seq)), "a record is paged out or in memory");
        let qos0 = self.content.entries.iter().filter(|(_, queued)| waits(queued) && queued.qos == QoS::AtMostOnce);
        assert!(qos0.map(|(seq, _)| seq).eq(self.content.waiting_qos0.iter()));
    }
}

impl Queued {
    fn unloaded_bytes(&self) -> u64 {
        self.resident.message.message.unloaded_bytes() as u64
    }

    fn new(queued_s: u32, mut resident: Resident, stored: Stored) -> Self {
        let InboxMessage { ref mut message, qos, .. } = resident.message;
        // Without a record, only the bytes keep a blob alive. The message may have come with a connection's blob.
        if let Some(blob) = message.blob() {
            *message = match blob.bytes().filter(|_| stored == Stored::Nowhere) {
                Some(bytes) => message.view().with_blob(&Blob::loaded(blob.id(), bytes.clone())),
                None => message.unloaded(),
            };
        }
        let bytes = u32::try_from(queued_bytes(message)).expect("a message has less than 4 GiB");
        let (expiry_at, resident) = (message.expiry_at(), Box::new(resident));
        Self { resident, stored, expiry_at, queued_s, bytes, qos, stage: Stage::Waiting, held: false }
    }
}

fn seconds(at: Option<Instant>) -> u32 {
    at.map_or(0, |at| at.as_unix_secs() as u32)
}

fn is_expired(queued: &Queued, now: Instant) -> bool {
    queued.expiry_at.is_some_and(|at| at <= now)
}
