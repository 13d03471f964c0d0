//! The limits of a session's queue, and the log messages for a queue that drops: one when it starts, and one with the
//! count when it recovers.

use crate::event::Setting;
use crate::limits::{MEMORY_QUEUE_BYTES_MAX, MEMORY_QUEUE_MESSAGES_MAX};
use crate::settings::{Resource, TenantSettings};
use alloc::boxed::Box;
use alloc::format;
use core::fmt;

/// How much a session's queue may hold.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Bounds {
    /// Messages.
    pub messages: u32,
    /// Their bytes.
    pub bytes: u64,
    /// The disk allows fewer bytes than the settings.
    is_disk_share: bool,
}

impl Bounds {
    /// For messages that are only in memory: those of a clean session, of a volatile node, or with QoS 0.
    #[inline]
    pub const fn in_memory(settings: &TenantSettings) -> Self {
        let TenantSettings { inbox_messages_max, inbox_bytes_max, .. } = *settings;
        Self {
            messages: if inbox_messages_max == 0 { MEMORY_QUEUE_MESSAGES_MAX } else { inbox_messages_max },
            bytes: if inbox_bytes_max == 0 { MEMORY_QUEUE_BYTES_MAX } else { inbox_bytes_max },
            is_disk_share: false,
        }
    }

    /// For a session that may use `share` bytes of the disk.
    #[inline]
    pub const fn on_disk(settings: &TenantSettings, share: u64) -> Self {
        let TenantSettings { inbox_messages_max, inbox_bytes_max, .. } = *settings;
        let is_disk_share = inbox_bytes_max == 0 || share < inbox_bytes_max;
        Self {
            messages: if inbox_messages_max == 0 { u32::MAX } else { inbox_messages_max },
            bytes: if is_disk_share { share } else { inbox_bytes_max },
            is_disk_share,
        }
    }

    /// The limit that prevents adding a message of `more` bytes to a queue, or `None` if there is room.
    #[inline]
    pub const fn reached(self, messages: usize, bytes: u64, more: u64) -> Option<QueueLimit> {
        if messages >= self.messages as usize {
            Some(QueueLimit::Messages(self.messages))
        } else if bytes.saturating_add(more) <= self.bytes {
            None
        } else if self.is_disk_share {
            Some(QueueLimit::DiskShare(self.bytes))
        } else {
            Some(QueueLimit::Bytes(self.bytes))
        }
    }

    /// Whether a queue has reached half of a limit.
    #[inline]
    pub const fn is_half_used(self, messages: usize, bytes: u64) -> bool {
        messages >= self.messages.div_ceil(2) as usize || bytes >= self.bytes / 2
    }
}

/// The limit that a full queue has reached.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum QueueLimit {
    /// `inbox_messages_max`.
    Messages(u32),
    /// `inbox_bytes_max`.
    Bytes(u64),
    /// The session's share of the disk, in bytes.
    DiskShare(u64),
    /// `node.memory_budget_mib`.
    Memory,
    /// `total_session_memory_bytes` of the tenant.
    TenantMemory,
    /// `total_persistent_session_space_bytes` of the tenant.
    TenantSpace,
}

impl QueueLimit {
    /// The limit's configuration key.
    pub const fn setting(self) -> &'static Setting {
        match self {
            Self::Messages(_) => &Setting::Tenant("inbox_messages_max"),
            Self::Bytes(_) | Self::DiskShare(_) => &Setting::Tenant("inbox_bytes_max"),
            Self::Memory => &Setting::Node("node.memory_budget_mib"),
            Self::TenantMemory => Resource::TotalSessionMemoryBytes.setting(),
            Self::TenantSpace => Resource::TotalPersistentSessionSpaceBytes.setting(),
        }
    }
}

impl fmt::Display for QueueLimit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Messages(most) => write!(f, "inbox_messages_max = {most}"),
            Self::Bytes(most) => write!(f, "inbox_bytes_max = {most}"),
            Self::DiskShare(most) => write!(f, "its share of the disk is {most} bytes"),
            Self::Memory => f.write_str("node.memory_budget_mib is used up"),
            Self::TenantMemory => f.write_str("the tenant's total_session_memory_bytes is used up"),
            Self::TenantSpace => f.write_str("the tenant's total_persistent_session_space_bytes is used up"),
        }
    }
}

/// An overflow in progress. It lasts from the first drop until the queue has shrunk by half.
#[derive(Debug)]
pub struct Overflow {
    dropped: u64,
    /// The queue length at which the overflow ends.
    until: usize,
}

impl Overflow {
    /// Counts a drop at queue length `messages`. Returns a log message for the first drop.
    pub fn drop_one(this: &mut Option<Box<Self>>, messages: usize, limit: QueueLimit) -> Option<Box<str>> {
        if let Some(overflow) = this {
            overflow.dropped += 1;
            return None;
        }
        *this = Some(Box::new(Self { dropped: 1, until: messages / 2 }));
        Some(format!("its queue is full and messages are dropped: {limit}").into())
    }

    /// Ends the overflow if the queue length `messages` is low enough, and then returns a log message.
    #[inline]
    pub fn end(this: &mut Option<Box<Self>>, messages: usize) -> Option<Box<str>> {
        let overflow = this.take_if(|overflow| messages <= overflow.until)?;
        let noun = if overflow.dropped == 1 { "message was" } else { "messages were" };
        Some(format!("{} {noun} dropped while its queue was full", overflow.dropped).into())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_overflow_is_told_when_it_begins_and_when_half_of_the_queue_has_gone() {
        let (mut overflow, limit) = (None, QueueLimit::Messages(10));
        let begun = Overflow::drop_one(&mut overflow, 10, limit);
        assert_eq!(begun.as_deref(), Some("its queue is full and messages are dropped: inbox_messages_max = 10"));
        assert_eq!(Overflow::end(&mut overflow, 9), None);
        assert_eq!(Overflow::drop_one(&mut overflow, 10, limit), None);
        let ended = Overflow::end(&mut overflow, 5);
        assert_eq!(ended.as_deref(), Some("2 messages were dropped while its queue was full"));
        assert_eq!(Overflow::end(&mut overflow, 0), None);
        Overflow::drop_one(&mut overflow, 1, QueueLimit::Memory);
        let ended = Overflow::end(&mut overflow, 0);
        assert_eq!(ended.as_deref(), Some("1 message was dropped while its queue was full"));
    }

    #[test]
    fn a_queue_is_bounded_in_messages_and_in_bytes() {
        let settings = TenantSettings { inbox_messages_max: 3, inbox_bytes_max: 100, ..TenantSettings::default() };
        for bounds in [Bounds::in_memory(&settings), Bounds::on_disk(&settings, 1_000)] {
            assert_eq!(bounds.reached(2, 90, 10), None);
            assert_eq!(bounds.reached(2, 90, 11), Some(QueueLimit::Bytes(100)));
            assert_eq!(bounds.reached(3, 0, 0), Some(QueueLimit::Messages(3)));
        }
        assert_eq!(Bounds::on_disk(&settings, 50).reached(2, 50, 1), Some(QueueLimit::DiskShare(50)));
    }

    #[test]
    fn by_default_only_the_disk_bounds_a_queue_that_is_stored() {
        let settings = TenantSettings::default();
        assert_eq!(Bounds::on_disk(&settings, 10 << 30).reached(20_000_000, 9 << 30, 1), None);
        assert_eq!(Bounds::in_memory(&settings).reached(100_000, 0, 1), Some(QueueLimit::Messages(100_000)));
    }
}
