//! Delivers a QoS 1 message ahead of the disk, and does not write it if the client acknowledges it first.
//!
//! ```text
//!               ┌─ the client is prompt ─► unwritten ─┬─ it acknowledges ──────────────────────► answer
//! push at once ─┤                                     └─ the wait is over ─► written ─► durable ─► answer
//!               └─ it is not ────────────────────────────────────────────► written ─► durable ─► answer
//! ```
//! A client is *prompt* if it has acknowledged a message within the [`AckWait`], and has not missed that time since. So
//! publishers do not wait in vain for a device on a slow network.
//!
//! A crash or a new leader loses the unwritten messages. Their publishers have no answer, so they can repeat them.
//!
//! Invariants:
//! - The publishers of one session are answered in the order of its queue. Otherwise an older message could be repeated
//!   after a newer one. So the unwritten messages are written before any later one is.
//! - For the same reason, an unwritten message is answered only when the deletion of the earlier ones is durable.
//! - Only a connected session has unwritten messages.
//!
//! **Packet identifiers.** A receiver keeps no session state for QoS 1, and QoS 2 is sent only when it is durable. So
//! after a crash, no message is taken for a duplicate. A connection that outlives its leader may still have lost
//! messages in flight. It reports them, and the new leader uses their identifiers only when they are acknowledged.
//! [`numbers`](super::numbers) protects a client that acknowledges a lost message on its next connection.

use super::accounts::Accounts;
use super::allowance::Allowance;
use super::effect::InboxEffect;
use super::queue::Stored;
use super::queued_bytes;
use super::session::{Inbox, Presence};
use super::table::InboxTable;
use crate::key::ReplyTo;
use alloc::collections::VecDeque;
use alloc::sync::Arc;
use alloc::vec;
use alloc::vec::Vec;
use bifro_core::ids::{InboxSeq, Slot};
use bifro_core::message::{Message, QoS};
use bifro_core::overflow::Bounds;
use bifro_core::pace::{Backlog, Window};
use bifro_core::ports::InboxAnswer;
use bifro_core::settings::TenantSettings;
use bifro_core::sparse::{Empty, Sparse};
use bifro_core::time::Instant;
use core::time::Duration;

/// A shard that never runs out of input waits this many times as long.
const BUSY_FACTOR: u32 = 50;
/// Slow writes make the wait at most this many times as long.
const SLOW_WRITE_FACTOR: u32 = 10;

/// How long a message stays unwritten.
///
/// The acknowledgement may be among the input that a busy shard has not read, and a write would only add to its work.
/// So the wait ends when the shard has run out of input.
#[derive(Clone, Copy, Debug, Default)]
pub struct AckWait {
    /// The least time that a client has. With zero, every message is written.
    pub limit: Duration,
    /// How long a write takes at the moment.
    pub write_time: Duration,
    /// The last moment at which the shard had no input.
    pub idle_at: Instant,
}

impl AckWait {
    /// The time that a client has now. Load slows down clients as well as writes, and more writes would add to it.
    pub fn current(&self) -> Duration {
        self.write_time.clamp(self.limit, self.longest())
    }

    /// The most that [`Self::current`] can be.
    pub fn longest(&self) -> Duration {
        self.limit * SLOW_WRITE_FACTOR
    }

    /// Whether the wait is over for a message that was pushed at `since`.
    pub fn is_over(&self, now: Instant, since: Instant) -> bool {
        self.idle_at.since(since) >= self.current() || now.since(since) >= self.limit * BUSY_FACTOR
    }
}

/// The result of [`InboxTable::insert_ahead`].
#[derive(Debug)]
pub struct PushedAhead {
    /// It need not wait for the disk, but it must not overtake what waits for the same connection.
    pub push: InboxEffect,
    /// Set if the message is not written. The caller calls [`InboxTable::give_up_waiting`] when the wait is over.
    pub unwritten: Option<InboxSeq>,
}

/// The state of a connection that gets messages ahead of the disk.
#[derive(Debug, Default)]
pub(super) struct Ahead {
    /// Messages whose publishers have no answer, oldest first.
    unwritten: VecDeque<(InboxSeq, ReplyTo)>,
    is_prompt: bool,
    /// A written message that will show whether the client is prompt, and when it was pushed.
    probe: Option<(InboxSeq, Instant)>,
    /// The deletion of a consumed message may be [postponed](bifro_core::changes::Changes::postpone).
    has_postponed: bool,
}

impl Empty for Ahead {
    const EMPTY: &Self = &Self { unwritten: VecDeque::new(), is_prompt: false, probe: None, has_postponed: false };

    fn is_empty(&self) -> bool {
        self.unwritten.is_empty() && !self.is_prompt && self.probe.is_none() && !self.has_postponed
    }
}

impl InboxTable {
    /// As [`Self::insert`], for a QoS 1 message and one subscription. The table must be durable, and no other node may
    /// lead its range.
    ///
    /// Returns `None` unless the client can be sent the message now. The caller must use [`Self::insert`] then.
    pub fn insert_ahead(
        &mut self,
        now: Instant,
        to: ReplyTo,
        settings: &TenantSettings,
        place: (Slot, u32),
        message: &Arc<Message>,
        effects: &mut Vec<InboxEffect>,
    ) -> Option<PushedAhead> {
        let inbox = self.inboxes.occupant_mut(place.0)?;
        let Presence::Attached(conn, announcement, _) = inbox.presence else { return None };
        let bytes = queued_bytes(message);
        if !inbox.keeps_up(settings, self.accounts.allowance, bytes)
            || message.is_will()
            || inbox.must_pace(now, message)
            || message.expiry_at().is_some_and(|at| at <= now)
        {
            return None;
        }
        let delivery = inbox.merge(&[place], message).filter(|delivery| delivery.qos != QoS::AtMostOnce)?;
        if inbox.renew_numbers(&mut self.accounts) || !inbox.reserve(bytes, &self.accounts) {
            return None;
        }
        let (message, shared) = delivery.of(message);
        let (seq, message) = inbox.queue.store_pushed(now, message, shared);
        inbox.queue.begin_silence(now);
        let ahead = inbox.activity.to_mut().ahead.to_mut();
        let unwritten = ahead.is_prompt.then_some(seq);
        if ahead.is_prompt {
            ahead.unwritten.push_back((seq, to));
        } else {
            ahead.probe.get_or_insert((seq, now));
            inbox.write(seq, to, &mut self.accounts, effects);
        }
        inbox.update_accounts(&mut self.accounts);
        Some(PushedAhead { push: InboxEffect::Tell(conn, announcement, InboxAnswer::Push(vec![message])), unwritten })
    }

    /// Whether the publisher of this message still waits for the client.
    pub fn is_unwritten(&self, inbox: Slot, seq: InboxSeq) -> bool {
        let oldest = self.inboxes.occupant(inbox).and_then(|inbox| inbox.activity.ahead.unwritten.front());
        oldest.is_some_and(|(oldest, _)| *oldest <= seq)
    }

    /// Writes the unwritten messages of a session, and no longer takes its client as prompt.
    pub fn give_up_waiting(&mut self, inbox: Slot, effects: &mut Vec<InboxEffect>) {
        if let Some(inbox) = self.inboxes.occupant_mut(inbox) {
            inbox.give_up_waiting(&mut self.accounts, effects);
        }
    }
}

impl Inbox {
    /// Whether a message of `bytes` can be pushed at once, and its publisher need not be slowed down.
    fn keeps_up(&self, settings: &TenantSettings, allowance: Allowance, bytes: u64) -> bool {
        let backlog = self.queue.backlog();
        let grown = Backlog { messages: backlog.messages + 1, bytes: backlog.bytes + bytes, ..backlog };
        self.queue.can_push_next(self.window(allowance))
            && Bounds::in_memory(settings).reached(backlog.messages, backlog.bytes, bytes).is_none()
            && !Window::of(settings).is_exceeded_by(&grown)
    }

    /// Writes a message, unless it is consumed, and answers its publisher.
    fn write(&mut self, seq: InboxSeq, to: ReplyTo, accounts: &mut Accounts, effects: &mut Vec<InboxEffect>) {
        if let Some(queued) = self.queue.entry_mut(seq) {
            queued.stored = Stored::Inline;
            accounts.put_queued(self.slot, seq, queued);
        }
        effects.push(InboxEffect::Inserted { to, result: Ok(()) });
    }

    /// Writes the unwritten messages. Call it before a later one is stored.
    #[inline]
    pub(super) fn write_unwritten(&mut self, accounts: &mut Accounts, effects: &mut Vec<InboxEffect>) {
        while let Some((seq, to)) = self.activity.get_mut().and_then(|it| it.ahead.get_mut()?.unwritten.pop_front()) {
            self.write(seq, to, accounts, effects);
        }
    }

    /// See [`InboxTable::give_up_waiting`]. Call it before the session loses its connection.
    pub(super) fn give_up_waiting(&mut self, accounts: &mut Accounts, effects: &mut Vec<InboxEffect>) {
        self.write_unwritten(accounts, effects);
        if let Some(activity) = self.activity.get_mut() {
            activity.ahead = Sparse::new();
        }
    }

    /// Follows a commit, which `has_deleted` records or not. Answers the publishers of the unwritten messages that are
    /// consumed. Returns their number, and whether these answers must wait for postponed deletions.
    pub(super) fn answer_consumed(
        &mut self,
        now: Instant,
        wait: &AckWait,
        has_deleted: bool,
        effects: &mut Vec<InboxEffect>,
    ) -> (usize, bool) {
        let Some(ahead) = self.activity.get_mut().and_then(|activity| activity.ahead.get_mut()) else {
            return (0, false);
        };
        let (queue, before) = (&self.queue, effects.len());
        if let Some((_, since)) = ahead.probe.take_if(|(seq, _)| queue.entry(*seq).is_none()) {
            ahead.is_prompt = !wait.is_over(now, since);
        }
        while let Some((_, to)) = ahead.unwritten.pop_front_if(|(seq, _)| queue.entry(*seq).is_none()) {
            effects.push(InboxEffect::Inserted { to, result: Ok(()) });
        }
        ahead.has_postponed |= has_deleted;
        let answered = effects.len() - before;
        (answered, answered > 0 && core::mem::take(&mut ahead.has_postponed))
    }

    /// # Panics
    /// If an invariant does not hold.
    pub(super) fn validate_ahead(&self) {
        let ahead = &self.activity.ahead;
        assert!(!ahead.is_allocated() || self.has_owner(), "only a connected session has unwritten messages");
        assert!(ahead.is_prompt || ahead.unwritten.is_empty());
        assert!(ahead.unwritten.iter().all(|(seq, _)| *seq < self.first_unused()), "only reserved numbers go ahead");
        let is_waited_for = |seq| ahead.unwritten.iter().any(|(of, _)| *of == seq);
        let mut kept = self.queue.iter().filter(|(_, queued)| queued.qos != QoS::AtMostOnce);
        assert!(
            kept.all(|(seq, queued)| (queued.stored == Stored::Nowhere) == is_waited_for(seq)),
            "a message has a record, or its publisher has no answer"
        );
    }
}
