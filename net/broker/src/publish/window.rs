//! How many publishes a shard has under way before it takes only one at a time from each connection.
//!
//! Without this bound, a burst would be under way all at once. Turns would take seconds, ranges would lose their
//! leaders, and the repeated work would lower the rate. With it, the burst waits in its sockets, where no deadline
//! runs. A client that waits for each acknowledgement is never delayed.
//!
//! The window grows with each prompt answer while it is full, and shrinks with each late one. So publishes that wait
//! for one slow receiver soon leave room for the others.

use std::time::Duration;

/// The smallest windows of all shards of a node together, and that of one shard.
const NODE_WINDOW_MIN: usize = 1_024;
const WINDOW_MIN: usize = 64;
/// A publish that succeeds within this time is prompt. A slow disk or a far node needs less.
const PROMPT: Duration = Duration::from_millis(500);

#[derive(Debug)]
pub(super) struct Window {
    size: usize,
    size_min: usize,
}

impl Window {
    pub(super) fn new(shards: u16) -> Self {
        let size_min = (NODE_WINDOW_MIN / usize::from(shards)).max(WINDOW_MIN);
        Self { size: size_min, size_min }
    }

    #[inline]
    pub(super) const fn is_full(&self, under_way: usize) -> bool {
        under_way >= self.size
    }

    /// A publish has succeeded, beside others that are still `under_way`.
    #[inline]
    pub(super) fn note_success(&mut self, took: Duration, under_way: usize) {
        if took > PROMPT {
            self.size = (self.size - 1).max(self.size_min);
        } else if self.is_full(2 * under_way) {
            // Answers come in batches, so half of a full window has been answered on average.
            self.size += 1;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Answers a full window in one batch.
    fn answer_all(window: &mut Window, took: Duration) -> usize {
        (0..window.size).rev().for_each(|under_way| window.note_success(took, under_way));
        window.size
    }

    #[test]
    fn it_grows_while_it_is_used_and_answers_are_prompt_and_collapses_with_late_ones() {
        let mut window = Window::new(16);
        (0..1_000).for_each(|_| window.note_success(Duration::ZERO, 3));
        assert_eq!(window.size, WINDOW_MIN);
        assert_eq!([PROMPT; 3].map(|took| answer_all(&mut window, took)), [85, 113, 151]);
        assert_eq!(answer_all(&mut window, PROMPT * 2), WINDOW_MIN);
    }
}
