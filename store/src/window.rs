//! How much a sender of bulk data may leave unconfirmed.
//!
//! The bulk lane keeps the queues of the network short. But its senders share it in the order of their messages, and
//! the receiver writes their data to the disk of its clients. A window keeps those two queues short: it grows while
//! confirmations come about as fast as ever, and shrinks when they come late.

use std::time::Duration;

/// The first and smallest window. All shards of all senders use it at the same moment when a node returns.
const BYTES_MIN: usize = 32 << 10;
/// The largest window, which bounds the sender's memory. A lane has no more in flight.
const BYTES_MAX: usize = 4 << 20;
/// A confirmation is late if it takes this much longer than twice the shortest time.
const QUEUED_MAX: Duration = Duration::from_millis(75);

/// The window of one transfer to one node.
#[derive(Clone, Copy, Debug)]
pub struct Window {
    bytes: usize,
    bytes_min: usize,
    shortest: Duration,
}

impl Default for Window {
    fn default() -> Self {
        Self::new(BYTES_MIN, Duration::MAX)
    }
}

impl Window {
    /// For a transfer that takes no round trip beyond `distance_max` for the distance to its receiver.
    pub const fn new(bytes_min: usize, distance_max: Duration) -> Self {
        Self { bytes: bytes_min, bytes_min, shortest: distance_max }
    }

    /// More may be sent while fewer bytes are unconfirmed.
    pub const fn bytes(&self) -> usize {
        self.bytes
    }

    /// The receiver has confirmed a piece, this long after it was sent.
    pub fn confirm(&mut self, bytes: usize, took: Duration) {
        self.shortest = self.shortest.min(took);
        let (is_late, step) = (took > 2 * self.shortest + QUEUED_MAX, bytes.min(self.bytes) / 2);
        self.bytes = if is_late { self.bytes - step } else { self.bytes + step }.clamp(self.bytes_min, BYTES_MAX);
    }

    /// As [`Self::confirm`], if the window has held nothing back. Then nothing speaks for a larger one.
    pub fn confirm_without_growth(&mut self, bytes: usize, took: Duration) {
        let before = self.bytes;
        self.confirm(bytes, took);
        self.bytes = self.bytes.min(before);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The window after many rounds with a receiver of this speed and distance.
    fn settled(bytes_per_ms: usize, distance_ms: usize) -> usize {
        let mut window = Window::default();
        for _ in 0..100 {
            let took = Duration::from_millis(distance_ms.max(window.bytes() / bytes_per_ms) as u64);
            window.confirm(window.bytes() / 4, took);
        }
        window.bytes()
    }

    #[test]
    fn the_window_covers_the_distance_and_a_short_queue() {
        assert!((60..100).contains(&(settled(10_000, 1) / 10_000)));
        assert!((300..450).contains(&(settled(1_000, 150) / 1_000)));
        assert_eq!(settled(1_000_000, 1), BYTES_MAX);
    }

    #[test]
    fn late_confirmations_never_close_it() {
        let mut window = Window::default();
        (0..10).for_each(|seconds| window.confirm(usize::MAX, Duration::from_secs(seconds)));
        assert_eq!(window.bytes(), BYTES_MIN);
    }
}
