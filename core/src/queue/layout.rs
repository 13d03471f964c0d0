//! Which partition of a queue gets a message.

use crate::ids::keyed_hash;
use core::fmt;
use serde::{Deserialize, Serialize};

/// Partitions of one queue at most.
pub const PARTITIONS_MAX: u8 = 64;

/// The highest topic level that can be a key.
pub const KEY_LEVEL_MAX: u8 = 15;

/// The numbers of a partition's subscriptions begin here, and those of a session end here.
pub const FIRST_QUEUE_SUBSCRIPTION: u32 = 1 << 31;

/// The low bits of such a number, which count the partition's filters.
const FILTER_BITS: u32 = 15;

/// The part of a queue's messages that one partition gets.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Share {
    /// The number of partitions, from 1 to [`PARTITIONS_MAX`].
    pub partitions: u8,
    /// The topic level that is the key, counted from 1. With 0, the whole topic is the key.
    pub key_level: u8,
    /// The number of this partition, from 0.
    pub index: u8,
}

impl Share {
    /// Whether all numbers are in their ranges.
    pub const fn is_valid(self) -> bool {
        self.index < self.partitions && self.partitions <= PARTITIONS_MAX && self.key_level <= KEY_LEVEL_MAX
    }

    /// The key of a topic. A topic that lacks the level has the empty key.
    pub fn key(self, topic: &str) -> &str {
        match self.key_level.checked_sub(1) {
            None => topic,
            Some(level) => topic.split('/').nth(level.into()).unwrap_or_default(),
        }
    }

    /// Whether the partition gets the messages of this topic.
    pub fn has(self, topic: &str) -> bool {
        self.index_of(topic) == self.index
    }

    /// The partition of this layout that gets the messages of a topic.
    pub fn index_of(self, topic: &str) -> u8 {
        (keyed_hash(0, &[self.key(topic).as_bytes()]) % u64::from(self.partitions)) as u8
    }

    /// The numbers that the partition gives its subscriptions. They contain the share, so that each node can tell from
    /// a route alone whether it is for a topic.
    pub const fn subscriptions(self) -> core::ops::RangeInclusive<u32> {
        let share = (self.key_level as u32) << 12 | (self.partitions as u32 - 1) << 6 | self.index as u32;
        let first = FIRST_QUEUE_SUBSCRIPTION | share << FILTER_BITS;
        first..=first + ((1 << FILTER_BITS) - 1)
    }

    /// The reverse of [`Self::subscriptions`]. `None` for the subscription of a session.
    #[inline]
    pub const fn of_subscription(number: u32) -> Option<Self> {
        if number < FIRST_QUEUE_SUBSCRIPTION {
            return None;
        }
        let share = number >> FILTER_BITS;
        let (key_level, partitions) = ((share >> 12 & 15) as u8, (share >> 6 & 63) as u8 + 1);
        Some(Self { partitions, key_level, index: (share & 63) as u8 })
    }
}

/// Names a partition within its tenant. A queue that gets another layout gets new partitions.
#[derive(Clone, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
pub struct PartitionId {
    /// The name of the queue.
    pub queue: alloc::string::String,
    /// The partition's share.
    pub share: Share,
}

impl fmt::Display for PartitionId {
    /// This form chooses the range of the partition, and is stored.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Share { partitions, key_level, index } = self.share;
        write!(f, "{}/{index}/{partitions}/{key_level}", self.queue)
    }
}

impl PartitionId {
    /// Parses the displayed form.
    pub fn parse(text: &str) -> Option<Self> {
        let mut parts = text.split('/');
        let (queue, mut number) = (parts.next()?.into(), || parts.next()?.parse().ok());
        let share = Share { index: number()?, partitions: number()?, key_level: number()? };
        share.is_valid().then_some(Self { queue, share })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use alloc::format;

    #[test]
    fn a_subscription_number_tells_the_share() {
        for (partitions, key_level, index) in [(1, 0, 0), (4, 2, 3), (PARTITIONS_MAX, KEY_LEVEL_MAX, 63)] {
            let share = Share { partitions, key_level, index };
            let numbers = share.subscriptions();
            assert_eq!([*numbers.start(), *numbers.end()].map(Share::of_subscription), [Some(share); 2]);
            let id = PartitionId { queue: "q".into(), share };
            assert_eq!(PartitionId::parse(&format!("{id}")), Some(id));
        }
        assert_eq!(Share::of_subscription(FIRST_QUEUE_SUBSCRIPTION - 1), None);
    }

    #[test]
    fn one_partition_has_all_topics_of_a_key() {
        let owners = |topic: &str| {
            alloc::vec::Vec::from_iter((0..8).filter(|&index| Share { partitions: 8, key_level: 2, index }.has(topic)))
        };
        let mut used = [false; 8];
        for device in 0..100 {
            let &[owner] = &owners(&format!("a/{device}/x"))[..] else { panic!("not exactly one partition") };
            assert_eq!(owners(&format!("b/{device}")), [owner]);
            used[usize::from(owner)] = true;
        }
        assert_eq!((used, owners("short").len()), ([true; 8], 1));
    }
}
