//! Delayed publish: a message for `$delayed/N/TOPIC` waits in the range of `TOPIC`, and is published when it is due.

use crate::client::Client;
use crate::ids::RangeIdx;
use crate::message::Message;
use crate::ports::StoredPublish;
use crate::ranges::Placement;
use crate::tenant::TenantName;
use crate::time::Instant;
use alloc::boxed::Box;
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::fmt;
use core::time::Duration;

/// How the topic of a delayed publish begins.
pub const PREFIX: &str = "$delayed/";

/// On its way to the range, such a message has this before `TOPIC`. No client can publish or subscribe to it.
pub const ENVELOPE_PREFIX: &str = "#delayed/";

/// The longest delay: about 497 days. A larger number in a topic is a Unix time.
pub const DELAY_SECONDS_MAX: u64 = 42_949_669;

/// A smaller Unix time, before September 2001, was surely meant as a delay. It must not be due at once.
const UNIX_TIME_MIN: u64 = 1_000_000_000;

/// When a message is due.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Delay {
    /// This long after it is stored.
    For(Duration),
    /// At this date, or at once if it is past.
    Until(Instant),
}

/// Why a topic that begins with [`PREFIX`] is refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DelayError {
    /// The second level is not a whole number.
    NoNumber,
    /// It is due more than [`DELAY_SECONDS_MAX`] from now.
    TooLong,
    /// Nothing follows the number.
    NoTopic,
    /// `TOPIC` begins with [`PREFIX`] too.
    Nested,
    /// The node and its cluster store nothing.
    NoDisk,
}

impl DelayError {
    /// The cause and the remedy.
    pub const fn text(self) -> &'static str {
        match self {
            Self::NoNumber => "the delay is not a whole number: write $delayed/SECONDS/TOPIC",
            Self::TooLong => "the delay is too long: the limit is 42949669 seconds (497 days), also for a Unix time",
            Self::NoTopic => "no topic follows the delay: write $delayed/SECONDS/TOPIC",
            Self::Nested => "the topic has two delays: write $delayed/ only once",
            Self::NoDisk => "a delayed message needs a disk: set node.data_dir, and do not make the store volatile",
        }
    }
}

/// Splits `$delayed/N/TOPIC` into the delay and `TOPIC`. Returns `None` for any other topic.
///
/// # Errors
/// What is wrong with it.
#[inline]
pub fn parse(topic: &str, today: Instant) -> Option<Result<(Delay, &str), DelayError>> {
    topic.strip_prefix(PREFIX).map(|rest| parse_rest(rest, today))
}

fn parse_rest(rest: &str, today: Instant) -> Result<(Delay, &str), DelayError> {
    let (number, topic) = rest.split_once('/').unwrap_or((rest, ""));
    if number.is_empty() || !number.bytes().all(|digit| digit.is_ascii_digit()) {
        return Err(DelayError::NoNumber);
    }
    let delay = match number.parse() {
        Ok(seconds @ ..=DELAY_SECONDS_MAX) => Delay::For(Duration::from_secs(seconds)),
        Ok(date @ UNIX_TIME_MIN..) if date <= today.as_unix_secs() + DELAY_SECONDS_MAX => {
            Delay::Until(Instant::from_micros(date.saturating_mul(1_000_000)))
        }
        _ => return Err(DelayError::TooLong),
    };
    match topic {
        "" => Err(DelayError::NoTopic),
        _ if topic.starts_with(PREFIX) => Err(DelayError::Nested),
        _ => Ok((delay, topic)),
    }
}

/// Names a waiting message within its tenant. Ids sort in the order in which their messages are sent.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct DelayedId {
    /// When it is due, in microseconds of its range's own clock.
    pub due: u64,
    /// Rises with each arrival, and differs between ranges.
    pub number: u64,
}

impl DelayedId {
    /// The id of a message that has arrived at this microsecond of its range's clock.
    pub const fn new(due: u64, arrival: u64, range: RangeIdx) -> Self {
        Self { due, number: arrival << 10 | range.0 as u64 }
    }

    /// When the message has arrived, by the clock of its range.
    pub const fn arrival(self) -> u64 {
        self.number >> 10
    }

    /// Both parts as one number, which sorts alike.
    pub const fn to_bits(self) -> u128 {
        (self.due as u128) << 64 | self.number as u128
    }

    /// The reverse of [`Self::to_bits`].
    pub const fn from_bits(bits: u128) -> Self {
        Self { due: (bits >> 64) as u64, number: bits as u64 }
    }

    /// The smallest id after this one.
    #[must_use]
    pub const fn next(self) -> Self {
        Self::from_bits(self.to_bits().saturating_add(1))
    }

    /// Parses the displayed form.
    pub fn parse(text: &str) -> Option<Self> {
        let (due, number) = text.split_once('-')?;
        Some(Self { due: u64::from_str_radix(due, 16).ok()?, number: u64::from_str_radix(number, 16).ok()? })
    }
}

impl fmt::Display for DelayedId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:x}-{:x}", self.due, self.number)
    }
}

/// How far this node's clock for dates may be ahead. A message waits that much longer, so that it is never early.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ClockLead {
    /// Ahead of another node, as it was measured.
    pub known: Duration,
    /// What it may have in addition, over the clock of an earlier leader.
    pub unknown: Duration,
}

impl ClockLead {
    /// All clocks agree exactly.
    pub const NONE: Self = Self { known: Duration::ZERO, unknown: Duration::ZERO };
}

/// A message that waits, with all that its publication needs.
#[derive(Clone, Debug)]
pub struct DelayedMessage {
    /// The publisher, whose rights are checked again when the message is due.
    pub client: Client,
    /// The date of its publish.
    pub received_at: Instant,
    /// Its Message Expiry Interval, which begins when it is due.
    pub lifetime: Option<Duration>,
    /// It has `TOPIC` as its topic, and no expiry.
    pub message: Arc<Message>,
}

/// A message that is due. Its range keeps it until it is published or dropped.
#[derive(Clone, Debug)]
pub struct DueMessage {
    /// The message.
    pub delayed: DelayedMessage,
    /// The end of its lifetime.
    pub expiry_at: Option<Instant>,
    /// Names it in its range.
    pub stored: StoredPublish,
}

/// Selects waiting messages.
pub trait DelayedSelection: Send + Sync + fmt::Debug {
    /// Whether the message is selected.
    fn has(&self, waiting: &WaitingMessage) -> bool;
}

/// A waiting message as operators and backups see it.
#[derive(Clone, Debug)]
pub struct WaitingMessage {
    /// Its id.
    pub id: DelayedId,
    /// The date at which it is due.
    pub due_at: Instant,
    /// The message.
    pub delayed: DelayedMessage,
}

/// One slice of a walk through the waiting messages that a tenant has in one range.
#[derive(Clone, Debug)]
pub struct DelayedScan {
    /// The first id.
    pub from: DelayedId,
    /// The id after the last.
    pub to: Option<DelayedId>,
    /// The messages to read, whether they match or not.
    pub limit: usize,
    /// A topic filter. Without one, topics that begin with `$` are included.
    pub filter: Option<Box<str>>,
    /// A further condition.
    pub selection: Option<Arc<dyn DelayedSelection>>,
}

/// An operator's command about the waiting messages that a tenant has in one range. A message that is being sent does
/// not wait any more.
#[derive(Clone, Debug)]
pub enum DelayedOp {
    /// Report messages.
    List(DelayedScan),
    /// Report messages, and also those that are being sent. Their receivers may not have them yet.
    Export(DelayedScan),
    /// Delete messages, and report them when that is durable.
    Cancel(DelayedScan),
    /// Add the messages of a backup, in order. Those that wait already are skipped.
    Restore(Vec<WaitingMessage>),
}

/// The outcome of a [`DelayedOp`].
#[derive(Debug)]
pub enum DelayedOutcome {
    /// This shard does not serve the range.
    Elsewhere,
    /// The tenant's quota or the disk has no room. Some messages may be stored.
    Full,
    /// The messages that were listed or cancelled, and where the walk goes on.
    Done(Vec<WaitingMessage>, Option<DelayedId>),
}

/// What a shard serves of a tenant's waiting messages.
#[derive(Debug)]
pub struct ServedSchedules {
    /// Tells the range of a topic.
    pub placement: Placement,
    /// Whether `$delayed/` can delay messages on this node, if the tenant's setting allows that.
    pub can_delay: bool,
    /// The ranges that are served here, each with the number of messages that wait or are being sent.
    pub served: Vec<(RangeIdx, u64)>,
    /// The next tenant by name that has some in these ranges.
    pub next_tenant: Option<TenantName>,
}

#[cfg(test)]
mod tests {
    use super::*;
    use alloc::format;

    const TODAY: u64 = 1_800_000_000;

    fn parsed(topic: &str) -> Result<(Delay, &str), DelayError> {
        parse(topic, Instant::from_micros(TODAY * 1_000_000)).expect("it has the prefix")
    }

    #[test]
    fn a_small_number_is_a_delay_and_a_large_one_is_a_date() {
        for seconds in [0, 600, DELAY_SECONDS_MAX] {
            let delay = Delay::For(Duration::from_secs(seconds));
            assert_eq!(parsed(&format!("$delayed/{seconds}/a/b")), Ok((delay, "a/b")));
        }
        for date in [UNIX_TIME_MIN, TODAY, TODAY + DELAY_SECONDS_MAX] {
            let delay = Delay::Until(Instant::from_micros(date * 1_000_000));
            assert_eq!(parsed(&format!("$delayed/{date}//")), Ok((delay, "/")));
        }
        assert!(["$delayed", "$delayedx/1/a", "a/$delayed/1/b"].iter().all(|it| parse(it, Instant::NEVER).is_none()));
    }

    #[test]
    fn each_mistake_has_its_reason() {
        for rest in ["", "/a", "ten/a", "-1/a", "+1/a", "1.5/a", " 1/a", "10s/a", "a"] {
            assert_eq!(parsed(&format!("$delayed/{rest}")), Err(DelayError::NoNumber), "{rest}");
        }
        let in_milliseconds = u128::from(TODAY) * 1_000;
        for number in [42_949_670, 999_999_999, 1_842_949_670, in_milliseconds, u64::MAX.into(), u128::MAX] {
            assert_eq!(parsed(&format!("$delayed/{number}/a")), Err(DelayError::TooLong), "{number}");
        }
        assert_eq!([parsed("$delayed/5"), parsed("$delayed/5/")], [Err(DelayError::NoTopic); 2]);
        assert_eq!(parsed("$delayed/5/$delayed/5/a"), Err(DelayError::Nested));
        assert!(DelayError::TooLong.text().contains(&format!("{DELAY_SECONDS_MAX}")));
    }

    #[test]
    fn an_id_keeps_its_value_as_text() {
        let id = DelayedId::new(TODAY * 1_000_000, TODAY * 999_999, RangeIdx(1_023));
        assert_eq!(DelayedId::parse(&format!("{id}")), Some(id));
        assert_eq!(["", "1", "1-", "x-1"].map(DelayedId::parse), [None; 4]);
    }
}
