//! The two signs of a full path: a queue that does not go away, and more than a few lost packets.

use std::time::{Duration, Instant};

/// A queue stands if it has lasted this long, and for so many samples. A busy shard delays some packets, but a full
/// path delays all of them (as in CoDel, RFC 8289).
const STANDING: (Duration, u32) = (Duration::from_millis(100), 4);
/// A delay that stays this long, although the sender is as slow as it can be, is not the sender's doing.
const FOREIGN_AFTER: Duration = Duration::from_secs(1);

/// One packet in so many may be lost or late on a path that is not full.
const PACKETS_PER_LOSS: u64 = 32;
/// So many of them may come together.
const LOSS_BURST: u64 = 6;

/// What a round trip says about the queues of its path.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Queue {
    /// Within the target: the sender may go faster.
    Short,
    /// Above the target, but perhaps only for a moment.
    Long,
    /// The sender must slow down. Recent round trips have all taken at least this long.
    Standing(Duration),
    /// The path has become longer, or others keep it full. That delay now counts as distance.
    Foreign,
}

/// Round trips in a row that were above the target.
#[derive(Clone, Copy, Debug)]
struct Streak {
    since: Instant,
    samples: u32,
    shortest: Duration,
}

/// Tells the time in queues from the distance.
#[derive(Clone, Copy, Debug)]
pub(super) struct Delays {
    target: Duration,
    distance: Duration,
    streak: Option<Streak>,
}

impl Delays {
    pub(super) const fn new(target: Duration, distance: Duration) -> Self {
        Self { target, distance, streak: None }
    }

    /// The round trip with empty queues.
    pub(super) const fn distance(&self) -> Duration {
        self.distance
    }

    /// Takes a round trip that has ended now.
    pub(super) fn judge(&mut self, now: Instant, round_trip: Duration, is_slowest: bool) -> Queue {
        self.distance = self.distance.min(round_trip);
        if round_trip <= self.distance + self.target {
            self.streak = None;
            return Queue::Short;
        }
        let streak = self.streak.get_or_insert(Streak { since: now, samples: 0, shortest: round_trip });
        (streak.samples, streak.shortest) = (streak.samples + 1, streak.shortest.min(round_trip));
        let patience = if is_slowest { FOREIGN_AFTER } else { STANDING.0 };
        match self.streak.take_if(|streak| streak.samples >= STANDING.1 && streak.since + patience <= now) {
            None => Queue::Long,
            Some(streak) if is_slowest => {
                self.distance = streak.shortest;
                Queue::Foreign
            }
            Some(streak) => Queue::Standing(streak.shortest),
        }
    }
}

/// Tells an overflowing queue from stray losses. A leaky bucket: losses fill it, and packets drain it.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Losses(u64);

impl Losses {
    pub(super) const fn count_packets(&mut self, packets: u64) {
        self.0 = self.0.saturating_sub(packets);
    }

    /// Whether enough packets have followed the last losses to make up for them.
    pub(super) const fn are_over(self) -> bool {
        self.0 == 0
    }

    /// Counts lost packets, and returns whether they are too many.
    pub(super) fn overflow(&mut self, lost: u64) -> bool {
        let level = self.0 + lost * PACKETS_PER_LOSS;
        self.0 = level.min(LOSS_BURST * PACKETS_PER_LOSS);
        level > self.0
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use Queue::{Foreign, Long, Short, Standing};

    const MS: Duration = Duration::from_millis(1);

    fn judged<const N: usize>(is_slowest: bool, every: Duration, round_trips: [u32; N]) -> [Queue; N] {
        let (mut delays, mut now) = (Delays::new(10 * MS, 5 * MS), Instant::now());
        round_trips.map(|ms| {
            now += every;
            delays.judge(now, ms * MS, is_slowest)
        })
    }

    #[test]
    fn a_queue_stands_only_if_no_packet_gets_through_in_time() {
        assert_eq!(judged(false, 40 * MS, [90, 16, 90, 90, 90]), [Long, Long, Long, Standing(16 * MS), Long]);
        assert_eq!(judged(false, 40 * MS, [90, 15, 90, 90, 90]), [Long, Short, Long, Long, Long]);
        assert_eq!(judged(false, MS, [900; 5]), [Long; 5], "one pause of the peer");
    }

    #[test]
    fn a_delay_that_the_slowest_sender_still_sees_is_distance_until_it_ends() {
        assert_eq!(
            judged(true, 400 * MS, [90, 80, 90, 90, 90, 5, 90]),
            [Long, Long, Long, Foreign, Short, Short, Long]
        );
    }

    #[test]
    fn only_frequent_losses_count() {
        let overflows = |packets| {
            let mut losses = Losses::default();
            (0..100).any(|_| {
                losses.count_packets(packets);
                losses.overflow(1)
            })
        };
        assert_eq!([32, 20].map(overflows), [false, true]);
    }
}
