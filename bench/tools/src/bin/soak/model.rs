//! The model of sent and received messages. It needs only one position per stream, since messages from one publisher to
//! one topic arrive in order [MQTT-4.6.0-6].

use bifro_core::message::QoS;
use bifro_core::rng::Prng;

/// Length of the header that identifies a message.
const MARK_BYTES: usize = 8;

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

    const fn number(self) -> u32 {
        self.publisher << 2 | self.qos as u32
    }

    fn of(number: u32) -> Option<Self> {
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

    /// The stream and sequence number of a payload. `None` if it is corrupt.
    pub(crate) fn parse(payload: &[u8]) -> Option<(Self, u32)> {
        let number = |at: usize| Some(u32::from_be_bytes(payload.get(at..at + 4)?.try_into().ok()?));
        let (stream, seq) = (Self::of(number(0)?)?, number(MARK_BYTES / 2)?);
        (stream.payload(seq) == payload).then_some((stream, seq))
    }
}

/// One subscriber's position in one stream.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Heard {
    /// The next expected sequence number.
    pub(crate) next: u32,
    /// Duplicates of QoS 1 messages, which are allowed.
    pub(crate) repeated: u64,
}

impl Heard {
    /// Checks a received message. The caller filters out QoS 2 retransmissions.
    pub(crate) fn hear(&mut self, stream: Stream, seq: u32) -> Result<(), String> {
        match seq {
            _ if seq == self.next => self.next += 1,
            _ if seq > self.next => {
                return Err(format!("{} {}: lost, {seq} came instead", stream.topic(), self.next));
            }
            _ if stream.qos == QoS::ExactlyOnce => return Err(format!("{} {seq}: came twice", stream.topic())),
            _ => self.repeated += 1,
        }
        Ok(())
    }
}
