//! Limits for the whole node. They are atomic counters, which all shards change.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

/// The smallest [`LargeWindow`].
pub const WINDOW_BYTES_MIN: usize = 128 << 10;
/// The window grows while answers come within this time. Other clients wait about as long on a full link.
pub const PROMPT: Duration = Duration::from_millis(250);

/// What all shards of a node store, as they have last reported it.
#[derive(Debug, Default)]
#[repr(align(128))]
pub struct StoredMemory {
    /// Everything that is stored.
    pub all_bytes: AtomicU64,
    /// The part of it that is messages.
    pub message_bytes: AtomicU64,
}

/// The window for large messages to other nodes. With one for each shard, sixteen would be under way at least.
///
/// It is a queue of bytes. A message draws a ticket with its position, and goes when few bytes before it are open.
#[derive(Debug, Default)]
pub struct LargeWindow {
    drawn_bytes: AtomicU64,
    done_bytes: AtomicU64,
    /// The size of the window above [`WINDOW_BYTES_MIN`].
    grown_bytes: AtomicU64,
}

/// A message's place in the [`LargeWindow`].
#[derive(Clone, Copy, Debug)]
pub struct Ticket {
    position: u64,
    bytes: u64,
}

impl LargeWindow {
    fn bytes(&self) -> u64 {
        WINDOW_BYTES_MIN as u64 + self.grown_bytes.load(Relaxed)
    }

    fn open_bytes_before(&self, position: u64) -> u64 {
        position.saturating_sub(self.done_bytes.load(Relaxed))
    }

    /// Takes the next place in the queue.
    pub fn draw(&self, bytes: u64) -> Ticket {
        Ticket { position: self.drawn_bytes.fetch_add(bytes, Relaxed), bytes }
    }

    /// Whether the message of a ticket may go.
    pub fn admits(&self, ticket: Ticket) -> bool {
        self.open_bytes_before(ticket.position) < self.bytes()
    }

    /// Frees the bytes of a ticket, and leaves the size of the window as it is.
    pub fn give_back(&self, ticket: Ticket) {
        self.done_bytes.fetch_add(ticket.bytes, Relaxed);
    }

    /// The message of a ticket is answered. The window grows only while at least half of it is used.
    pub fn finish(&self, ticket: Ticket, took: Duration) {
        if took > PROMPT {
            self.grown_bytes.update(Relaxed, Relaxed, |grown| grown.saturating_sub(ticket.bytes));
        } else if 2 * self.open_bytes_before(self.drawn_bytes.load(Relaxed)) >= self.bytes() {
            self.grown_bytes.fetch_add(ticket.bytes, Relaxed);
        }
        self.give_back(ticket);
    }
}
