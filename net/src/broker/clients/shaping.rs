//! Bandwidth limits of one connection (BifroMQ's InBoundBandWidth and OutBoundBandWidth) as two token buckets of one
//! second.
//!
//! Input is received in small parts, and reading pauses while they have left a debt. So the rest waits in the socket.
//!
//! Output leaves in parts, as its tokens are earned, and a part may end inside a packet. Two things go beyond the
//! tokens, and leave a debt: the rest of a packet that a PINGRESP has to follow, and the last output of a connection.

use super::Clients;
use bifro_core::ids::Slot;
use bifro_core::settings::TenantSettings;
use bifro_core::time::Instant;
use bifro_mqtt::codec::packet_len;
use bifro_mqtt::packet::Packet;
use bifro_mqtt::wire::Wire;
use smallvec::SmallVec;
use std::num::NonZeroU16;
use std::time::Duration;

/// Parts per second in which bytes pass while they are limited. Each costs a timer, and a send or two receives.
const PARTS_PER_S: u64 = 10;
/// Smaller parts would consist mostly of the headers of TLS and TCP.
const PART_BYTES_MIN: u64 = 64;
/// Above this rate, an ordinary receive brings less than a part, and one buffer in each turn might not reach the rate.
const SMALL_RECEIVES_BYTES_PER_S_MAX: u64 = 8 << 20;
const PINGRESP_BYTES: usize = 2;

/// A token bucket that may go into debt. Bytes that have arrived cannot be refused, so the next ones wait.
#[derive(Debug)]
struct Bucket {
    /// 0 = unlimited.
    per_second: u64,
    tokens: i64,
    refilled_at: Instant,
}

impl Bucket {
    fn new(per_second: u64, now: Instant) -> Self {
        Self { per_second, tokens: i64::try_from(per_second).unwrap_or(i64::MAX), refilled_at: now }
    }

    fn spend(&mut self, bytes: usize, now: Instant) -> Option<Duration> {
        if self.per_second == 0 {
            return None;
        }
        let full = i64::try_from(self.per_second).unwrap_or(i64::MAX);
        let elapsed = now.since(self.refilled_at).as_micros();
        let earned = u128::from(self.per_second) * elapsed / 1_000_000;
        if earned > 0 {
            self.tokens = self.tokens.saturating_add(i64::try_from(earned).unwrap_or(i64::MAX)).min(full);
            // Advance only by the time of the whole bytes earned, so that rounding does not lower a slow rate.
            let spent = u64::try_from(earned * 1_000_000 / u128::from(self.per_second)).unwrap_or(u64::MAX);
            self.refilled_at = self.refilled_at + Duration::from_micros(spent);
        }
        self.tokens = self.tokens.saturating_sub(i64::try_from(bytes).unwrap_or(i64::MAX));
        self.time_until(0)
    }

    /// How long it takes until there are so many tokens. `None` if they are there.
    fn time_until(&self, tokens: u64) -> Option<Duration> {
        let lacking =
            u64::try_from(i128::from(tokens) - i128::from(self.tokens)).ok().filter(|&lacking| lacking > 0)?;
        Some(Duration::from_micros(lacking.saturating_mul(1_000_000).div_ceil(self.per_second)))
    }

    fn part_bytes(&self) -> u64 {
        (self.per_second / PARTS_PER_S).max(PART_BYTES_MIN).min(self.per_second)
    }

    /// How many of `bytes` may pass now.
    ///
    /// # Errors
    /// The time to wait, if that is neither all of them nor a whole part.
    fn allow(&mut self, bytes: usize, now: Instant) -> Result<usize, Duration> {
        if self.per_second == 0 {
            return Ok(bytes);
        }
        self.spend(0, now);
        let allowed = usize::try_from(self.tokens).map_or(0, |tokens| tokens.min(bytes));
        self.time_until(self.part_bytes().min(bytes as u64)).map_or(Ok(allowed), Err)
    }
}

/// Whole packets that leave in parts.
#[derive(Debug, Default)]
struct Parted {
    wire: Wire,
    /// Bytes that have left.
    sent: usize,
    /// The start of a packet, or the end of the wire. No packet starts between `sent` and a larger value.
    boundary: usize,
}

impl Parted {
    fn unsent_bytes(&self) -> usize {
        self.wire.len() - self.sent
    }

    /// Appends the next bytes to `part`, at most `most` of them.
    fn cut(&mut self, most: usize, part: &mut Vec<u8>) {
        let (mut skip, mut left) = (self.sent, most.min(self.unsent_bytes()));
        self.sent += left;
        for piece in self.wire.pieces() {
            let rest = piece.get(skip..).unwrap_or_default();
            let taken = &rest[..rest.len().min(left)];
            part.extend_from_slice(taken);
            (skip, left) = (skip.saturating_sub(piece.len()), left - taken.len());
        }
        if self.unsent_bytes() == 0 {
            *self = Self::default();
        }
    }

    /// The unsent bytes of the packet that has begun to leave.
    fn rest_of_packet(&mut self) -> usize {
        let mut bytes = self.wire.pieces().flatten();
        let mut skip = self.boundary;
        while self.boundary < self.sent {
            let mut header: SmallVec<[u8; 5]> = bytes.nth(skip).copied().into_iter().collect();
            // The Remaining Length ends with the first byte that has no continuation bit.
            for &byte in bytes.by_ref() {
                header.push(byte);
                if byte < 0x80 {
                    break;
                }
            }
            let length = packet_len(&header, u32::MAX).ok().flatten().expect("the session writes whole packets");
            (self.boundary, skip) = (self.boundary + length, length - header.len());
        }
        self.boundary - self.sent
    }
}

/// Both directions of one connection.
#[derive(Debug)]
pub(crate) struct Shaper {
    inbound: Bucket,
    outbound: Bucket,
    /// Receiving is paused until then.
    pub(crate) receive_at: Option<Instant>,
    /// Sending is paused until then.
    pub(crate) send_at: Option<Instant>,
    /// A PINGRESP that does not wait for that.
    ahead: Option<Wire>,
    parted: Parted,
    /// CONNACK has begun to leave. No packet may pass it [MQTT-3.2.0-1] [MQTT5-3.2.0-1].
    has_begun: bool,
}

impl Shaper {
    pub(crate) const fn lift_inbound_limit(&mut self) {
        (self.inbound.per_second, self.receive_at) = (0, None);
    }

    /// A shaper, if the tenant's settings limit anything.
    pub(crate) fn new(settings: &TenantSettings, now: Instant) -> Option<Box<Self>> {
        let (inbound, outbound) = (settings.inbound_bytes_per_s_max, settings.outbound_bytes_per_s_max);
        (inbound != 0 || outbound != 0).then(|| {
            let (inbound, outbound) = (Bucket::new(inbound, now), Bucket::new(outbound, now));
            let parted = Parted::default();
            Box::new(Self { inbound, outbound, receive_at: None, send_at: None, ahead: None, parted, has_begun: false })
        })
    }

    /// The limit for one receive, if one is needed. It is half a part, because one more receive may precede a pause.
    pub(super) fn receive_bytes_max(&self) -> Option<NonZeroU16> {
        let bytes = u16::try_from(self.inbound.part_bytes().div_ceil(2)).unwrap_or(u16::MAX);
        NonZeroU16::new(bytes).filter(|_| self.inbound.per_second <= SMALL_RECEIVES_BYTES_PER_S_MAX)
    }

    /// Counts received bytes. Returns true if reading must pause until [`Shaper::receive_at`]. Only the caller clears
    /// that field, when it resumes, so that bytes still in flight cannot cancel the timer.
    pub(crate) fn received(&mut self, bytes: usize, now: Instant) -> bool {
        if let Some(wait) = self.inbound.spend(bytes, now) {
            self.receive_at = Some(now + wait);
        }
        self.receive_at.is_some()
    }

    /// Bytes that were taken from the connection's wire, and are not sent yet.
    pub(super) fn unsent_bytes(&self) -> usize {
        self.parted.unsent_bytes()
    }

    /// Whether a PINGRESP may pass the `waiting` bytes of the wire, and would have to wait otherwise.
    fn would_delay_ping(&mut self, waiting: usize, now: Instant) -> bool {
        let bytes = self.unsent_bytes() + waiting + PINGRESP_BYTES;
        self.has_begun && self.ahead.is_none() && self.outbound.allow(bytes, now) != Ok(bytes)
    }

    /// Takes what may be sent now. `None` if the output must wait until [`Shaper::send_at`].
    pub(super) fn take_output(
        &mut self,
        now: Instant,
        wire: &mut Wire,
        is_closing: bool,
        observe: &dyn Fn(&Wire),
    ) -> Option<Wire> {
        let mut part = Vec::new();
        // The stages close with any output of a closing connection, so that output must be all there is.
        if let Some(answer) = self.ahead.take().filter(|_| !is_closing) {
            observe(&answer);
            let rest = self.parted.rest_of_packet();
            self.parted.cut(rest, &mut part);
            part.extend_from_slice(&answer.bytes);
            return Some(part.into());
        }
        if self.send_at.is_some_and(|at| at > now) {
            return None;
        }
        let (unsent, waiting) = (self.unsent_bytes(), self.unsent_bytes() + wire.len());
        let allowed = self.outbound.allow(waiting, now);
        self.send_at = allowed.err().map(|wait| now + wait);
        let allowed = allowed.ok().map(|allowed| if is_closing { waiting } else { allowed })?;
        self.has_begun |= allowed > 0;
        if unsent == 0 && allowed == waiting {
            observe(wire);
            return Some(std::mem::take(wire));
        }
        self.parted.cut(allowed, &mut part);
        if allowed > unsent {
            observe(wire);
            self.parted.wire = std::mem::take(wire);
            self.parted.cut(allowed - unsent, &mut part);
        }
        Some(part.into())
    }

    /// Counts bytes that are handed to the ring, with those of the stages.
    pub(crate) fn sent(&mut self, bytes: usize, now: Instant) {
        self.outbound.spend(bytes, now);
    }
}

impl Clients {
    /// Handles a PINGREQ so that its answer passes output that is held back, which may last longer than the client's
    /// keep-alive. Returns false, and does nothing, if there is no need.
    pub(super) fn answer_ping_ahead(&mut self, slot: Slot) -> bool {
        let Some(activity) =
            self.conns.get_mut(slot).filter(|conn| conn.admitted).and_then(|conn| conn.activity.get_mut())
        else {
            return false;
        };
        let waiting = activity.wire.len();
        if !activity.shaper.as_mut().is_some_and(|shaper| shaper.would_delay_ping(waiting, self.now)) {
            return false;
        }
        let held = std::mem::take(&mut activity.wire);
        self.with_session(slot, |session, cx, out| session.handle_packet(cx, &Packet::PingReq, out));
        let activity = self.conns.get_mut(slot).expect("only the ring removes it").activity.to_mut();
        let answer = std::mem::replace(&mut activity.wire, held);
        activity.shaper.as_mut().expect("seen above").ahead = Some(answer);
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_slow_rate_earned_in_small_steps_is_still_the_rate() {
        let start = Instant::from_micros(1_000_000);
        let mut bucket = Bucket::new(100, start);
        assert!(bucket.spend(200, start).is_some());
        let steps = (1..=200).map(|step| bucket.spend(0, start + Duration::from_millis(step * 15)).is_some());
        assert_eq!(steps.filter(|waits| *waits).count(), 66, "a debt of 100 bytes takes a second");
    }

    #[test]
    fn receives_are_small_only_under_an_inbound_limit_that_needs_it() {
        let limits = [0, 1, 100, 10_000, 8 << 20, 9 << 20].map(|inbound_bytes_per_s_max| {
            let settings =
                TenantSettings { inbound_bytes_per_s_max, outbound_bytes_per_s_max: 1, ..TenantSettings::default() };
            Shaper::new(&settings, Instant::default())?.receive_bytes_max().map(NonZeroU16::get)
        });
        assert_eq!(limits, [None, Some(1), Some(32), Some(500), Some(u16::MAX), None]);
    }

    #[test]
    fn a_connection_over_its_bandwidth_waits_for_as_long_as_its_debt_takes() {
        let settings = TenantSettings { inbound_bytes_per_s_max: 1000, ..TenantSettings::default() };
        let start = Instant::from_micros(1_000_000);
        let mut shaper = Shaper::new(&settings, start).expect("a limit is set");
        assert!(!shaper.received(1000, start), "a second's worth may come at once");
        assert!(shaper.received(500, start));
        assert_eq!(shaper.receive_at, Some(start + Duration::from_millis(500)));
        let later = start + Duration::from_millis(500);
        assert!(shaper.received(0, later), "the pause is taken back by whoever made it");
        assert_eq!(shaper.receive_at.take(), Some(later));
        assert!(!shaper.received(0, later));
        shaper.sent(1 << 20, start);
        let mut wire = Wire::from(vec![0; 1 << 20]);
        let output = shaper.take_output(start, &mut wire, false, &|_| {});
        assert_eq!(output.map(|wire| wire.len()), Some(1 << 20), "the other direction is unlimited");
        assert!(Shaper::new(&TenantSettings::default(), start).is_none());
    }
}
