//! The rate of a link's bulk lane: as high as it can be while the queues of the path stay short.
//!
//! A priority within QUIC would not do, because the links of many shards and nodes share one cable. But they all see
//! its queue. So each link measures how long its bulk data takes until the peer's *receipt*, and yields when that
//! grows, as in LEDBAT (RFC 6817). The links need no shared state, and nobody has to configure a bandwidth.
//!
//! - It sets a rate, because dozens of links on a slow cable must each send less than a packet in a round trip.
//! - The bytes in flight are limited too. So the lane yields at once when a queue forms, before its rate is cut.
//! - It never stops. It has a lowest rate, and a share of all that the link sends.

use super::limits::{BULK_BYTES_PER_S_MIN, BULK_QUEUE, BULK_SHARE, STREAM_WINDOW_BYTES};
use super::signals::{Delays, Losses, Queue};
use std::collections::VecDeque;
use std::time::{Duration, Instant};

/// The rate with which the links to one node begin, together: 10 Mbit/s.
const FIRST_BYTES_PER_S: f64 = 1_250_000.0;
/// On a long path, a link begins with QUIC's first window. More would wait in QUIC, and look like a queue.
const FIRST_WINDOW_BYTES: f64 = 12_000.0;
/// A rate that was not used for this long says nothing about the path any more.
const STALE_AFTER: Duration = Duration::from_secs(1);
/// Each burst costs both ends a wake-up, so it fills half of the allowed queue, within these sizes.
const BURST_BYTES: (f64, f64) = (1_100.0, 8_192.0);
/// At high rates, a burst has the bytes of this time instead, because timers are no more exact.
const BURST_INTERVAL: Duration = Duration::from_millis(1);
/// The growth in each round trip until the path is full for the first time.
const FIRST_GROWTH: f64 = 1.5;
/// Later, the square root of the rate grows by this, times the rounds since the last cut. So slow links gain on fast
/// ones, and any bandwidth that becomes free is soon found.
const ROOT_GROWTH: f64 = 2.0;
/// What a cut leaves of the rate: at least, and at most.
const CUT: (f64, f64) = (0.5, 0.8);
/// The same after losses, as in Cubic. A full queue drops the packets of clients too.
const LOSS_CUT: f64 = 0.7;
/// Below this rate, every loss counts: it would take too long to see several.
const SPARSE_BYTES_PER_S: f64 = 250_000.0;

/// QUIC's totals for the link.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Packets {
    pub(super) sent: u64,
    pub(super) lost: u64,
}

/// Decides when a link may hand bulk data to QUIC. It does no I/O.
#[derive(Debug)]
pub(super) struct BulkRate {
    /// The links that this node has to the peer.
    shards: f64,
    bytes_per_s: f64,
    /// Rounds of growth since the last cut. `None` before the first cut.
    rounds: Option<u32>,
    round_began: Instant,
    /// In this round, something else than the rate has limited the lane.
    has_run_dry: bool,
    cut_at: Instant,
    /// Bytes that the rate allows, as of `filled_at`.
    tokens: f64,
    filled_at: Instant,
    /// Bytes that the lane's share allows.
    earned: usize,
    /// When there are enough tokens for the data that waits.
    pub(super) due_at: Option<Instant>,
    /// Totals of the lane.
    sent: u64,
    received: u64,
    /// Bursts in flight: `sent` after each, and its time.
    bursts: VecDeque<(u64, Instant)>,
    delays: Delays,
    losses: Losses,
    packets: Option<Packets>,
}

impl BulkRate {
    /// `distance` is the shortest round trip of the link so far.
    pub(super) fn new(now: Instant, shards: u16, distance: Duration) -> Self {
        let shards = f64::from(shards);
        Self {
            shards,
            bytes_per_s: (FIRST_BYTES_PER_S / shards).min(FIRST_WINDOW_BYTES / (distance + BULK_QUEUE).as_secs_f64()),
            rounds: None,
            round_began: now,
            has_run_dry: false,
            cut_at: now,
            tokens: f64::INFINITY,
            filled_at: now,
            earned: 0,
            due_at: None,
            sent: 0,
            received: 0,
            bursts: VecDeque::new(),
            delays: Delays::new(BULK_QUEUE, distance),
            losses: Losses::default(),
            packets: None,
        }
    }

    /// Whether it should be replaced by a new one.
    pub(super) fn is_stale(&self, now: Instant) -> bool {
        self.sent == self.received && self.filled_at + STALE_AFTER <= now
    }

    fn window_bytes(&self) -> f64 {
        (self.bytes_per_s * (self.delays.distance() + BULK_QUEUE).as_secs_f64()).max(BURST_BYTES.0)
    }

    /// The link has sent these bytes while bulk data was waiting.
    pub(super) const fn earn(&mut self, bytes: usize) {
        self.earned += bytes / BULK_SHARE;
    }

    /// Lets `write` send what is allowed of `queued` bytes. It gets a maximum, and returns the bytes that it has sent.
    pub(super) fn send<E>(
        &mut self,
        now: Instant,
        queued: usize,
        write: impl FnOnce(usize) -> Result<usize, E>,
    ) -> Result<(), E> {
        let bytes_in = |time: Duration| self.bytes_per_s * time.as_secs_f64();
        let burst = bytes_in(BULK_QUEUE / 2).clamp(BURST_BYTES.0, BURST_BYTES.1).max(bytes_in(BURST_INTERVAL));
        let elapsed = now.saturating_duration_since(std::mem::replace(&mut self.filled_at, now));
        self.tokens = (self.tokens + self.bytes_per_s * elapsed.as_secs_f64()).min(2.0 * burst);
        let room = self.window_bytes() - (self.sent - self.received) as f64;
        let allowed = self.earned.max(self.tokens.min(room) as usize);
        if allowed >= queued.min(burst as usize) {
            let bytes = write(allowed)?;
            self.has_run_dry |= bytes < allowed;
            (self.tokens, self.earned) = ((self.tokens - bytes as f64).max(0.0), 0);
            self.sent += bytes as u64;
            self.bursts.extend((bytes > 0).then_some((self.sent, now)));
        }
        let needs_tokens = allowed < queued && self.tokens < burst;
        self.due_at =
            needs_tokens.then(|| now + Duration::from_secs_f64((burst + 1.0 - self.tokens) / self.bytes_per_s));
        Ok(())
    }

    /// The peer has read so many more bytes.
    pub(super) fn handle_receipt(&mut self, now: Instant, bytes: u64, packets: Packets) {
        self.received = self.received.saturating_add(bytes).min(self.sent);
        let before = self.packets.replace(packets).unwrap_or(packets);
        self.losses.count_packets(packets.sent - before.sent);
        let lost = packets.lost - before.lost;
        let is_lossy = self.losses.overflow(lost) || lost > 0 && self.bytes_per_s < SPARSE_BYTES_PER_S;
        while self.bursts.pop_front_if(|(end, _)| *end < self.received).is_some() {}
        // What was sent before a cut does not show its effect.
        let Some(&(_, sent_at)) = self.bursts.front().filter(|(_, at)| *at >= self.cut_at) else { return };
        let is_slowest = self.bytes_per_s <= self.bytes_per_s_min();
        match self.delays.judge(now, now.saturating_duration_since(sent_at), is_slowest) {
            Queue::Standing(delay) => self.cut(now, (self.delays.distance() + BULK_QUEUE).div_duration_f64(delay)),
            _ if is_lossy => self.cut(now, LOSS_CUT),
            Queue::Short if self.losses.are_over() => self.grow(now, sent_at),
            Queue::Short | Queue::Long | Queue::Foreign => {}
        }
    }

    fn bytes_per_s_min(&self) -> f64 {
        f64::from(BULK_BYTES_PER_S_MIN) / self.shards
    }

    fn cut(&mut self, now: Instant, factor: f64) {
        self.bytes_per_s = (self.bytes_per_s * factor.clamp(CUT.0, CUT.1)).max(self.bytes_per_s_min());
        (self.rounds, self.round_began, self.cut_at) = (Some(0), now, now);
    }

    /// Ends a round if the present rate had time to build a queue before `sent_at`.
    fn grow(&mut self, now: Instant, sent_at: Instant) {
        let shortest = if self.rounds.is_some() { BULK_QUEUE } else { Duration::ZERO };
        if sent_at < self.round_began + self.delays.distance().clamp(shortest, 3 * BULK_QUEUE) {
            return;
        }
        self.round_began = now;
        if std::mem::take(&mut self.has_run_dry) || self.window_bytes() > 4.0 * f64::from(STREAM_WINDOW_BYTES) {
            return;
        }
        self.rounds = self.rounds.map(|rounds| rounds + 1);
        let grown = self.rounds.map(|rounds| (self.bytes_per_s.sqrt() + ROOT_GROWTH * f64::from(rounds)).powi(2));
        self.bytes_per_s = grown.unwrap_or(f64::INFINITY).min(self.bytes_per_s * FIRST_GROWTH);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Real links cannot be driven at this rate in a test. Here, each burst passes one queue as a whole.
    #[test]
    fn it_fills_ten_gigabits_and_keeps_their_queue_short() {
        const BYTES_PER_S: f64 = 1.25e9;
        for (shards, distance) in [(1, 1), (4, 1), (16, 1), (16, 30)] {
            let (began, distance) = (Instant::now(), Duration::from_millis(distance));
            let mut links = Vec::from_iter((0..2 * shards).map(|_| BulkRate::new(began, shards, distance)));
            let (mut receipts, mut free_at, mut carried) = (VecDeque::<(Instant, usize, u64)>::new(), began, 0);
            for now in (0..10_000).map(|step| began + step * Duration::from_micros(500)) {
                while let Some((_, link, bytes)) = receipts.pop_front_if(|(at, ..)| *at <= now) {
                    links[link].handle_receipt(now, bytes, Packets::default());
                    carried += bytes;
                }
                for (link, rate) in links.iter_mut().enumerate() {
                    let Ok(()) = rate.send(now, usize::MAX, |bytes| {
                        free_at = free_at.max(now) + Duration::from_secs_f64(bytes as f64 / BYTES_PER_S);
                        receipts.push_back((free_at + distance, link, bytes as u64));
                        Ok::<_, !>(bytes)
                    });
                }
                assert!(free_at < now + 6 * BULK_QUEUE, "{shards} shards, {distance:?}: {:?}", free_at - now);
            }
            assert!(carried as f64 > 0.7 * 5.0 * BYTES_PER_S, "{shards} shards, {distance:?}: {carried}");
        }
    }
}
