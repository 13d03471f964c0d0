//! Much output leaves in parts, so that answers can pass the messages that wait. Otherwise a device on a slow link
//! would get its PINGRESP a minute late, and would connect again for ever.
//!
//! ```text
//! session ─► wire ─► current ─► a part ─► stages ─► the kernel, which takes little more than it can send
//!              └────────┴─► answers ─┘
//! ```
//! A part is about what the connection has carried in the last [`HORIZON`]. So on a fast link, all output soon leaves
//! whole, and nothing is searched or copied.
//!
//! An *answer* is any packet but PUBLISH and DISCONNECT. Answers keep their order, and so do messages.

use bifro_core::time::Instant;
use bifro_mqtt::codec::PacketType;
use bifro_mqtt::wire::Wire;
use bifro_transport::ring::UNSENT_BYTES_MAX;
use std::time::Duration;

/// Output up to this size always leaves whole.
pub(super) const PART_BYTES_MIN: usize = UNSENT_BYTES_MAX;
/// Answers pass only output that takes longer than this.
const HORIZON: Duration = Duration::from_millis(500);
/// With parts of this size, a connection is fast. It stays so down to half of it.
const FAST_PART_BYTES: usize = 2 << 20;
/// After so long without output, the link may be another one.
const REMEMBERED_FOR: Duration = Duration::from_secs(5);

/// What limits a part, besides the speed of the link.
#[derive(Clone, Copy, Debug)]
pub(super) enum Limit {
    /// Nothing. The part ends with a packet.
    Link,
    /// The stages copy the part, and have time for so many bytes. It may end inside a large packet.
    Copied(usize),
    /// A bandwidth limit allows so many bytes. Answers pass at once, and a PINGRESP goes beyond the limit.
    Bandwidth(usize),
    /// All must leave now.
    Lifted,
}

/// The output of a connection that has had much of it lately.
#[derive(Debug, Default)]
pub(super) struct Parts {
    /// Whole packets, which the session has written before those of its wire.
    current: Wire,
    /// Its bytes that have left.
    sent: usize,
    /// The first end of a packet from `sent` on.
    boundary: usize,
    /// Since when it is leaving.
    begun_at: Option<Instant>,
    /// These leave at `boundary`.
    answers: Wire,
    /// So many bytes from the start of `current` on, and then of the session's wire, have no answer that waits.
    searched: usize,
    /// The bytes of all parts. Each counts less as it gets older.
    recent_bytes: usize,
    counted_at: Instant,
    /// Whether the kernel may take all that fits into its buffer. A fast link would run dry during a long turn.
    pub(super) is_fast: bool,
}

impl Parts {
    /// Bytes that were taken from the session's wire, and have not left.
    pub(super) fn unsent_bytes(&self) -> usize {
        self.current.len() - self.sent + self.answers.len()
    }

    /// The most of them that can be blobs.
    pub(super) fn blob_bytes(&self) -> usize {
        self.current.blob_bytes().min(self.unsent_bytes())
    }

    /// Waiting bytes that are known to be no answers.
    pub(super) const fn message_bytes(&self) -> usize {
        self.searched.saturating_sub(self.sent)
    }

    /// Whether it has nothing that a new value would lack.
    pub(super) fn is_spent(&self) -> bool {
        self.unsent_bytes() + self.searched == 0 && self.recent_bytes < PART_BYTES_MIN
    }

    /// Puts the next bytes into the empty `part`. Call it as soon as the kernel has taken the last part.
    pub(super) fn take(
        &mut self,
        now: Instant,
        wire: &mut Wire,
        limit: Limit,
        part: &mut Wire,
        observe: &dyn Fn(&Wire),
    ) {
        self.age(now);
        let is_held_back = matches!(limit, Limit::Bandwidth(_));
        if is_held_back || self.begun_at.is_some_and(|at| now.since(at) >= HORIZON) {
            self.find_answers(wire, observe);
        }
        let size = self.recent_bytes.max(PART_BYTES_MIN);
        let (wanted, most) = match limit {
            Limit::Link => (size, usize::MAX),
            Limit::Copied(room) => (size.min(room), size.min(room) + PART_BYTES_MIN),
            Limit::Bandwidth(tokens) => (size.min(tokens), size.min(tokens)),
            Limit::Lifted => (usize::MAX, usize::MAX),
        };
        let has_ping = || self.answers.packets(0).any(|(kind, _)| kind == PacketType::PingResp as u8);
        if !self.answers.is_empty() && (self.boundary - self.sent < most || is_held_back && has_ping()) {
            self.cut(self.boundary - self.sent, usize::MAX, part);
            part.bytes.append(&mut self.answers.bytes);
        }
        while part.len() < wanted && !(self.current.is_empty() && wire.is_empty()) {
            if self.current.is_empty() {
                observe(wire);
                self.begun_at = Some(now);
                if part.is_empty() && wire.len() <= wanted {
                    self.searched = 0;
                    std::mem::swap(part, wire);
                    break;
                }
                self.current = std::mem::take(wire);
            }
            self.cut(wanted - part.len(), most - part.len(), part);
        }
        self.begun_at.take_if(|_| part.is_empty() && self.current.is_empty());
        self.recent_bytes += part.len();
    }

    fn age(&mut self, now: Instant) {
        let elapsed = now.since(std::mem::replace(&mut self.counted_at, now));
        let weight = if elapsed < REMEMBERED_FOR { HORIZON.div_duration_f64(HORIZON + elapsed) } else { 0.0 };
        self.recent_bytes = (self.recent_bytes as f64 * weight) as usize;
        self.is_fast = self.recent_bytes >= if self.is_fast { FAST_PART_BYTES / 2 } else { FAST_PART_BYTES };
    }

    fn find_answers(&mut self, wire: &mut Wire, observe: &dyn Fn(&Wire)) {
        let mut found = Wire::new();
        wire.take_answers(self.searched.saturating_sub(self.current.len()), &mut found.bytes);
        observe(&found);
        self.current.take_answers(self.searched.max(self.boundary), &mut self.answers.bytes);
        self.answers.bytes.append(&mut found.bytes);
        self.searched = self.current.len() + wire.len();
    }

    /// Moves `wanted` bytes of `current` to `part`, and the rest of their last packet, but no more than `most`.
    /// Nothing can pass inside a packet, and so a shared payload need not be copied.
    fn cut(&mut self, wanted: usize, most: usize, part: &mut Wire) {
        if wanted >= self.current.len() - self.sent {
            self.boundary = self.current.len();
        } else if self.boundary < self.sent + wanted {
            let mut ends = self.current.packets(self.boundary).map(|(_, place)| place.end);
            self.boundary = ends.find(|&end| end >= self.sent + wanted).expect("the last packet ends later");
        }
        let end = self.boundary.min(self.sent.saturating_add(most));
        part.extend_from(&self.current, self.sent..end);
        self.sent = end;
        if end == self.current.len() {
            (self.current, self.sent, self.boundary) = (Wire::new(), 0, 0);
            self.searched = self.searched.saturating_sub(end);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use bifro_core::rng::Prng;
    use bifro_mqtt::wire::SharedBytes;
    use std::cell::Cell;

    /// A PUBLISH of at least 128 bytes, and less than 16 KiB.
    fn publish(bytes: usize, fill: u8) -> Vec<u8> {
        [vec![0x30, bytes as u8 | 0x80, (bytes >> 7) as u8], vec![fill; bytes]].concat()
    }

    #[test]
    fn under_any_limits_all_packets_leave_whole_and_each_kind_in_order() {
        for seed in 0..200 {
            let (mut rng, mut parts, mut wire) = (Prng::new(seed), Parts::default(), Wire::new());
            let (mut now, mut left, observed) = (Instant::default(), Wire::new(), Cell::new(0));
            let mut written = [Vec::new(), Vec::new()];
            for step in 0..=200 {
                let kind = rng.below(5);
                let packet = match kind {
                    0 => vec![0xd0, 0],
                    1 => vec![0x40, 2, 1, step],
                    _ => publish(128 + rng.below(16_000) as usize, step),
                };
                written[usize::from(kind > 1)].extend_from_slice(&packet);
                match kind {
                    2 => wire.push_shared(SharedBytes::Packets(packet[..].into(), 0..packet.len())),
                    _ => wire.bytes.extend(packet),
                }
                let limit = match rng.below(12) {
                    _ if step == 200 => Limit::Lifted,
                    0 => Limit::Link,
                    1 | 2 => Limit::Copied(1 + rng.below(40_000) as usize),
                    3 => Limit::Bandwidth(3_000 * rng.below(3) as usize),
                    _ => continue,
                };
                now = now + Duration::from_millis(rng.below(600));
                let mut part = Wire::new();
                parts.take(now, &mut wire, limit, &mut part, &|seen| observed.set(observed.get() + seen.len()));
                part.pieces().for_each(|piece| left.bytes.extend_from_slice(piece));
            }
            let mut read = [Vec::new(), Vec::new()];
            left.packets(0).for_each(|(kind, at)| read[usize::from(kind == 3)].extend_from_slice(&left.bytes[at]));
            assert!(read == written && observed.get() == left.len(), "seed {seed}");
        }
    }

    #[test]
    fn parts_follow_the_speed_of_the_link() {
        let (mut parts, mut wire, mut now) = (Parts::default(), Wire::new(), Instant::default());
        let mut send = |count, bytes_per_ms| {
            let mut part = Wire::new();
            for _ in 0..count {
                wire.bytes.extend(publish(1_021, 0).repeat(1_024 - wire.len() / 1_024));
                part.clear();
                parts.take(now, &mut wire, Limit::Link, &mut part, &|_| {});
                now = now + Duration::from_millis(part.len() as u64 / bytes_per_ms);
            }
            (part.len(), parts.is_fast)
        };
        assert_eq!(send(10, 10), (PART_BYTES_MIN, false));
        assert_eq!(send(12, 100_000), (1 << 20, true));
        assert_eq!(send(2, 10), (PART_BYTES_MIN, false));
    }
}
