//! Paces messages for many sessions, so that a broadcast neither holds up the shard nor floods the followers.
//!
//! An insertion into several sessions is a *fan-out*. It runs only while the shard's earlier fan-outs have left fewer
//! than [`WINDOW_SESSIONS`] sessions not yet durable. So a turn stays short, and the work goes at the pace of the disk
//! and of a majority. The others wait here in order, and their publishers are told that the queue moves.
//!
//! A large message without a [blob](bifro_core::blob) is a fan-out too, because each range stores its own copy. It
//! counts as many sessions.
//!
//! Any other insertion goes ahead, unless its publisher has one waiting for the same range.

use super::Envelope;
use crate::context::Context;
use crate::counts::{count_down, count_up};
use crate::ranges::inbox_id;
use bifro_core::ids::{PublisherKey, RangeIdx, ReqId, ShardId};
use bifro_core::ports::{InsertAnswer, Insertion};
use bifro_core::time::Instant;
use bifro_range::ReplyTo;
use bifro_range::inbox::queued_bytes;
use bifro_store::host::{Gate, Host};
use hashbrown::HashMap;
use litemap::LiteMap;
use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

/// Sessions that fan-outs may have written to before these writes are durable: about 10 ms of work. At the limit, the
/// next fan-out waits.
const WINDOW_SESSIONS: usize = 8_192;

/// A message of this size is large. It counts as one more session for each [`SESSION_BYTES`], so 2 MiB fill the window.
const LARGE_BYTES: u64 = 64 << 10;
const SESSION_BYTES: u64 = 256;

/// Bytes of the fan-outs that wait. At the limit the oldest runs at once, beyond the window. That slows down publishers
/// of QoS 0, who wait for no answer.
const WAITING_BYTES_MAX: u64 = 64 << 20;

/// How often publishers are told that the queue moves.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(100);

/// A fan-out that has run and is not durable yet.
#[derive(Debug)]
struct Written {
    range: RangeIdx,
    gate: Gate,
    sessions: usize,
}

/// The fan-outs of one shard.
#[derive(Debug, Default)]
pub(crate) struct Fanouts {
    waiting: VecDeque<(ReplyTo, Insertion)>,
    waiting_bytes: u64,
    /// The number of waiting insertions of each large message, by its address. It counts once in `waiting_bytes`.
    large: HashMap<usize, usize>,
    /// The number of waiting insertions of each publisher and range.
    publishers: HashMap<(RangeIdx, PublisherKey), usize>,
    written: Vec<Written>,
    written_sessions: usize,
    /// When publishers are next told of progress.
    report_at: Instant,
}

impl Fanouts {
    pub(crate) fn len(&self) -> usize {
        self.waiting.len()
    }

    /// Whether insertions wait for a range.
    pub(crate) fn has_range(&self, range: RangeIdx) -> bool {
        self.publishers.keys().any(|(of, _)| *of == range)
    }

    /// Whether an insertion must queue. An offer to a member of a group never does, because its answer decides who is
    /// asked next.
    #[inline]
    pub(super) fn holds_back(&self, insertion: &Insertion) -> bool {
        if self.waiting.is_empty() && self.has_room() || insertion.worst.is_some() {
            return false;
        }
        sessions_of(insertion) > 1 || self.publishers.contains_key(&publisher_of(insertion))
    }

    pub(super) fn push(&mut self, to: ReplyTo, insertion: Insertion) {
        let is_counted = large_of(&insertion).is_some_and(|message| count_up(&mut self.large, message) > 1);
        self.waiting_bytes += if is_counted { SESSION_BYTES } else { queued_bytes(&insertion.message) };
        count_up(&mut self.publishers, publisher_of(&insertion));
        self.waiting.push_back((to, insertion));
    }

    /// Whether [`Self::pop_due`] has an insertion.
    pub(super) fn is_due(&self) -> bool {
        !self.waiting.is_empty() && (self.has_room() || self.waiting_bytes > WAITING_BYTES_MAX)
    }

    /// Takes the oldest insertion, if it may run now.
    pub(super) fn pop_due(&mut self) -> Option<(ReplyTo, Insertion)> {
        let (to, insertion) = if self.is_due() { self.waiting.pop_front()? } else { return None };
        self.uncount(&insertion);
        Some((to, insertion))
    }

    /// Counts an insertion that has run. It is durable when its range has applied `gate`.
    pub(super) fn count_written(&mut self, range: RangeIdx, gate: Gate, sessions: usize) {
        self.written_sessions += sessions;
        self.written.push(Written { range, gate, sessions });
    }

    /// Frees the window of what is durable by now. Without storage that is everything, so the window bounds one turn.
    /// Call it at the end of a turn.
    pub(crate) fn settle(&mut self, host: Option<&Host>) {
        self.forget_written(|written| host.is_none_or(|host| written.gate <= host.applied(inbox_id(written.range))));
    }

    /// Tells the shards of all waiting publishers that the queue moves, unless they were told a moment ago.
    pub(super) fn report_progress(&mut self, cx: &mut Context, now: Instant) {
        if self.report_at > now {
            return;
        }
        self.report_at = now + PROGRESS_INTERVAL;
        let mut by_shard: LiteMap<ShardId, Vec<ReqId>> = LiteMap::new();
        for (to, _) in &self.waiting {
            by_shard.entry(to.shard).or_default().push(to.req);
        }
        for (shard, reqs) in by_shard {
            cx.out.send(shard, Envelope::InsertAnswer(InsertAnswer::Progress(reqs)));
        }
    }

    /// Forgets a range whose leadership has ended. Returns the requests that waited for it.
    pub(super) fn abandon(&mut self, range: RangeIdx) -> Vec<ReplyTo> {
        self.forget_written(|written| written.range == range);
        let (lost, kept): (VecDeque<_>, _) = self.waiting.drain(..).partition(|(_, one)| one.range == range);
        self.waiting = kept;
        lost.iter().for_each(|(_, insertion)| self.uncount(insertion));
        lost.into_iter().map(|(to, _)| to).collect()
    }

    const fn has_room(&self) -> bool {
        self.written_sessions < WINDOW_SESSIONS
    }

    fn forget_written(&mut self, is_over: impl Fn(&Written) -> bool) {
        let over = self.written.extract_if(.., |written| is_over(written));
        self.written_sessions -= over.map(|written| written.sessions).sum::<usize>();
    }

    fn uncount(&mut self, insertion: &Insertion) {
        let stays = large_of(insertion).is_some_and(|message| count_down(&mut self.large, message) > 0);
        self.waiting_bytes -= if stays { SESSION_BYTES } else { queued_bytes(&insertion.message) };
        count_down(&mut self.publishers, publisher_of(insertion));
    }

    pub(super) fn validate(&self) {
        let mut large = HashMap::new();
        let bytes = self.waiting.iter().map(|(_, one)| match large_of(one) {
            Some(message) if count_up(&mut large, message) > 1 => SESSION_BYTES,
            _ => queued_bytes(&one.message),
        });
        assert_eq!(self.waiting_bytes, bytes.sum::<u64>());
        assert_eq!(self.large, large);
        assert_eq!(self.waiting.len(), self.publishers.values().sum::<usize>());
        assert_eq!(self.written_sessions, self.written.iter().map(|written| written.sessions).sum::<usize>());
    }
}

/// What an insertion counts as in the window. With more than one session, it is a fan-out.
#[inline]
pub(super) fn sessions_of(insertion: &Insertion) -> usize {
    let is_large = large_of(insertion).is_some() && insertion.worst.is_none() && insertion.message.blob().is_none();
    insertion.places.len() + if is_large { (queued_bytes(&insertion.message) / SESSION_BYTES) as usize } else { 0 }
}

#[inline]
fn large_of(Insertion { message, .. }: &Insertion) -> Option<usize> {
    (queued_bytes(message) >= LARGE_BYTES).then(|| Arc::as_ptr(message).addr())
}

fn publisher_of(insertion: &Insertion) -> (RangeIdx, PublisherKey) {
    (insertion.range, insertion.message.publisher())
}

#[cfg(test)]
mod tests {
    use super::*;
    use bifro_core::ids::{NodeIdx, Slot, TenantIdx};
    use bifro_core::message::{MessageView, QoS};

    const SLOT: Slot = Slot { index: 0, generation: 0 };

    fn insertion(range: u16, publisher: u64, sessions: usize, payload: &[u8]) -> Insertion {
        let (qos, publisher) = (QoS::AtLeastOnce, PublisherKey(publisher));
        let view = MessageView::new("t", payload, qos, publisher);
        let (range, places, message) = (RangeIdx(range), vec![(SLOT, 0); sessions].into(), view.to_message());
        Insertion { range, tenant: TenantIdx(0), places, message, origin: None, worst: None }
    }

    const fn to(req: u64) -> ReplyTo {
        ReplyTo { node: NodeIdx::HERE, shard: ShardId(0), announcement: 0, req: ReqId(req) }
    }

    /// Range 0 has filled the window.
    fn full() -> Fanouts {
        let mut fanouts = Fanouts::default();
        fanouts.count_written(RangeIdx(0), Gate(1), WINDOW_SESSIONS - 1);
        assert!(!fanouts.holds_back(&insertion(0, 1, 2, b"")));
        fanouts.count_written(RangeIdx(0), Gate(1), 1);
        fanouts
    }

    fn due(fanouts: &mut Fanouts) -> Vec<u64> {
        let due = std::iter::from_fn(|| fanouts.pop_due()).map(|(to, _)| to.req.0).collect();
        fanouts.validate();
        due
    }

    #[test]
    fn fan_outs_wait_in_order_until_the_window_is_durable() {
        let mut fanouts = full();
        assert!(fanouts.holds_back(&insertion(1, 1, 2, b"")));
        (1..=2).for_each(|req| fanouts.push(to(req), insertion(1, 1, 2, b"")));
        assert_eq!(due(&mut fanouts), [0; 0]);
        fanouts.settle(None);
        assert!(fanouts.holds_back(&insertion(1, 2, 2, b"")), "it does not overtake");
        assert_eq!(due(&mut fanouts), [1, 2]);
    }

    #[test]
    fn a_message_for_one_session_waits_only_behind_its_own_publisher() {
        let mut fanouts = full();
        fanouts.push(to(1), insertion(1, 1, 2, b""));
        let waits = |range, publisher| fanouts.holds_back(&insertion(range, publisher, 1, b""));
        assert_eq!([waits(1, 1), waits(1, 2), waits(2, 1)], [true, false, false]);
    }

    #[test]
    fn at_the_limit_of_bytes_the_oldest_runs_beyond_the_window() {
        let (mut fanouts, payload) = (full(), vec![0; WAITING_BYTES_MAX as usize / 2]);
        (1..=2).for_each(|req| fanouts.push(to(req), insertion(1, 1, 2, &payload)));
        assert_eq!(due(&mut fanouts), [1]);
    }

    #[test]
    fn a_large_broadcast_fills_the_window_with_one_range_and_counts_once_while_it_waits() {
        let (mut fanouts, first) = (Fanouts::default(), insertion(0, 1, 1, &vec![0; 2 << 20]));
        fanouts.count_written(first.range, Gate(1), sessions_of(&first));
        for range in 1..100 {
            let next = Insertion { message: first.message.clone(), ..insertion(range, 1, 1, b"") };
            assert!(fanouts.holds_back(&next));
            fanouts.push(to(range.into()), next);
        }
        assert_eq!(due(&mut fanouts), [0; 0]);
        fanouts.settle(None);
        assert_eq!((due(&mut fanouts).len(), fanouts.waiting_bytes), (99, 0));
    }

    #[test]
    fn the_end_of_a_leadership_fails_its_fan_outs_and_frees_its_part_of_the_window() {
        let mut fanouts = full();
        (1..=4).for_each(|req| fanouts.push(to(req), insertion(req as u16 % 2, 1, 2, b"")));
        assert_eq!(fanouts.abandon(RangeIdx(0)), [to(2), to(4)]);
        assert_eq!(due(&mut fanouts), [1, 3]);
    }
}
