//! Log messages for a session queue that overflows: one when it starts dropping, and one with the count when it
//! recovers.

use crate::event::Setting;
use crate::settings::{Resource, TenantSettings};
use alloc::boxed::Box;
use alloc::format;
use core::fmt;

/// The limit that a full queue has reached.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum QueueLimit {
    /// `inbox_messages_max`.
    Messages(u32),
    /// `inbox_bytes_max`.
    Bytes(u64),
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
            Self::Bytes(_) => &Setting::Tenant("inbox_bytes_max"),
            Self::Memory => &Setting::Node("node.memory_budget_mib"),
            Self::TenantMemory => Resource::TotalSessionMemoryBytes.setting(),
            Self::TenantSpace => Resource::TotalPersistentSessionSpaceBytes.setting(),
        }
    }

    /// The limit that prevents adding a message of `more` bytes to the queue, or `None` if there is room.
    pub const fn reached(settings: &TenantSettings, messages: usize, bytes: u64, more: u64) -> Option<Self> {
        if messages >= settings.inbox_messages_max as usize {
            Some(Self::Messages(settings.inbox_messages_max))
        } else if bytes.saturating_add(more) > settings.inbox_bytes_max {
            Some(Self::Bytes(settings.inbox_bytes_max))
        } else {
            None
        }
    }
}

impl fmt::Display for QueueLimit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Messages(most) => write!(f, "inbox_messages_max = {most}"),
            Self::Bytes(most) => write!(f, "inbox_bytes_max = {most}"),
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
        assert_eq!(QueueLimit::reached(&settings, 2, 90, 10), None);
        assert_eq!(QueueLimit::reached(&settings, 2, 90, 11), Some(QueueLimit::Bytes(100)));
        assert_eq!(QueueLimit::reached(&settings, 3, 0, 0), Some(QueueLimit::Messages(3)));
    }
}
