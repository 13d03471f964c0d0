//! Large messages that are too small to be [blobs](super::blobs). They share the ordinary lane with all other clients,
//! so a burst of them would make everybody wait on a thin link.
//!
//! A shard therefore has only a [`Window`] of their bytes on the way to other nodes. The others wait in their
//! [lines](super::line), and their publishers take turns. Nobody answers for a QoS 0 message, so a
//! [barrier](super::barrier) follows it as its *receipt*.

use super::line::{Place, Waiting};
use super::pending::Waiter;
use super::window::Window;
use super::{Driver, Router};
use bifro_core::ids::ReqId;
use bifro_core::ports::Matches;
use bifro_core::time::Instant;
use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

/// The smallest large payload. It takes 13 ms at 10 Mbit/s.
pub(super) const LARGE_BYTES_MIN: usize = 16 << 10;
/// The smallest window.
pub(super) const WINDOW_BYTES_MIN: usize = 128 << 10;
/// The window grows while answers come within this time. Other clients wait about as long on a full link.
pub(super) const PROMPT: Duration = Duration::from_millis(250);
/// After this time, a message probably waits for a node that has failed. It leaves the window.
pub(super) const COUNTED_FOR: Duration = Duration::from_secs(2);

#[derive(Debug)]
pub(super) struct LargeMessages {
    window: Window,
    /// By pending entry: since when a message is in the window, and its size.
    under_way: BTreeMap<ReqId, (Instant, usize)>,
    bytes: usize,
    /// The next message of each publisher that waits. It may also hold messages that were withdrawn.
    pub(super) turns: VecDeque<Place>,
}

impl Default for LargeMessages {
    fn default() -> Self {
        let window = Window::new(WINDOW_BYTES_MIN, PROMPT);
        Self { window, under_way: BTreeMap::new(), bytes: 0, turns: VecDeque::new() }
    }
}

impl LargeMessages {
    /// Whether a message waits although there is room for it.
    pub(super) fn is_due(&self) -> bool {
        !self.turns.is_empty() && !self.window.is_full(self.bytes)
    }

    /// A pending entry has all its answers.
    #[inline]
    pub(super) fn note_answer(&mut self, now: Instant, id: ReqId) {
        if self.bytes > 0 {
            self.release(now, id);
        }
    }

    #[inline(never)]
    fn release(&mut self, now: Instant, id: ReqId) {
        let Some((since, bytes)) = self.under_way.remove(&id) else { return };
        self.bytes -= bytes;
        // A message that has filled the window alone must let it grow too.
        self.window.note_success(now.since(since), self.bytes + bytes / 2, bytes);
    }

    /// Releases the messages that have waited for too long, and those whose entries were given up.
    pub(super) fn expire(&mut self, now: Instant) {
        let overdue = self.under_way.iter().filter(|(_, (since, _))| now.since(*since) >= COUNTED_FOR);
        Vec::from_iter(overdue.map(|(id, _)| *id)).into_iter().for_each(|id| self.release(now, id));
    }

    pub(super) fn validate(&self) {
        assert_eq!(self.bytes, self.under_way.values().map(|(_, bytes)| bytes).sum::<usize>());
    }
}

impl Router {
    /// Whether a message that is no blob needs room in the window.
    pub(super) fn is_large(&self, bytes: usize, matches: &Matches, is_retained: bool) -> bool {
        let may_leave = is_retained || matches.inboxes.len() + matches.nodes.len() + matches.groups.len() > 0;
        bytes >= LARGE_BYTES_MIN && may_leave && !self.nodes.is_empty()
    }

    /// The bytes in the lines, if large messages wait for room there.
    pub(crate) fn crowded_large_bytes(&self) -> u64 {
        if self.large.turns.is_empty() { 0 } else { self.lines.bytes() }
    }

    /// Lets messages go on while the window has room.
    pub(super) fn admit_large(&mut self, driver: &mut impl Driver) {
        while self.large.is_due()
            && let Some(place) = self.large.turns.pop_front()
        {
            self.count_large(place, driver);
            self.end_wait(place, driver);
        }
    }

    fn count_large(&mut self, place: Place, driver: &mut impl Driver) {
        let Some(Waiting { tenant, message, ack, .. }) = self.lines.message_at(place) else { return };
        let (matches, ack, bytes) = (driver.matches(*tenant, message.topic()), ack.id(), message.payload().len());
        // These would fill the window, but no link. A planned change of leader ends too soon for that.
        let is_abandoned = ack.is_some_and(|id| !self.pending.contains_key(&id));
        if is_abandoned || driver.cluster().lacks_leader(&matches) && driver.cluster().has_lost_leader() {
            return;
        }
        let id = ack.unwrap_or_else(|| self.enter(Waiter::Receipt, None, driver));
        self.lines.message_at(place).expect("it was just there").receipt = ack.is_none().then_some(id);
        self.large.under_way.insert(id, (driver.now(), bytes));
        self.large.bytes += bytes;
    }
}
