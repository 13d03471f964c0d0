//! The streams of the soak: their topics, and payloads that show any damage.

use bifro_core::message::QoS;
use bifro_core::rng::Prng;
use bifro_tests::history::Mark;

/// The messages that one publisher sends to one topic, numbered from 0.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Stream {
    pub(crate) publisher: u32,
    pub(crate) qos: QoS,
}

impl Stream {
    pub(crate) fn topic(self) -> String {
        format!("soak/{}/{}", self.publisher, self.qos as u8)
    }

    pub(crate) const fn number(self) -> u32 {
        self.publisher << 2 | self.qos as u32
    }

    pub(crate) const fn mark(self, seq: u32) -> Mark {
        Mark { stream: self.number(), seq }
    }

    pub(crate) fn of(number: u32) -> Option<Self> {
        let qos = [QoS::AtMostOnce, QoS::AtLeastOnce, QoS::ExactlyOnce].get((number & 3) as usize).copied()?;
        Some(Self { publisher: number >> 2, qos })
    }

    /// The payload of a message: mostly small, some large; zeros, big-endian counters, text or noise.
    pub(crate) fn payload(self, seq: u32) -> Vec<u8> {
        let mut rng = Prng::new(u64::from(self.number()) << 32 | u64::from(seq));
        let length = match rng.below(200) {
            // The fastest publisher sends the gigabytes.
            0..150 if self.publisher == 0 => 60_000 + rng.below(140_000),
            0 => 60_000 + rng.below(140_000),
            1..20 => 2_000 + rng.below(14_000),
            _ => 50 + rng.below(1_500),
        } as usize;
        let mut payload = Vec::with_capacity(length + 8);
        payload.extend_from_slice(&self.number().to_be_bytes());
        payload.extend_from_slice(&seq.to_be_bytes());
        match seq % 4 {
            0 => payload.resize(length, 0),
            1 => (0..length as u64 / 8).for_each(|count| payload.extend_from_slice(&count.to_be_bytes())),
            2 => payload.extend(b"{\"temperature\": 21.5, \"unit\": \"C\"}\n".iter().cycle().take(length)),
            _ => (0..length / 8).for_each(|_| payload.extend_from_slice(&rng.next_u64().to_le_bytes())),
        }
        payload
    }

    /// The mark of a payload. `None` if it is corrupt.
    pub(crate) fn parse(payload: &[u8]) -> Option<Mark> {
        let number = |at: usize| Some(u32::from_be_bytes(payload.get(at..at + 4)?.try_into().ok()?));
        let (stream, seq) = (Self::of(number(0)?)?, number(Mark::BYTES / 2)?);
        (stream.payload(seq) == payload).then_some(stream.mark(seq))
    }
}
