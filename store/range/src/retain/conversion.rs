//! Converts a table to data format 2, in which a large message is split into a head and a body.
//!
//! A message is converted by writing it again. Both forms can be loaded, so a crash at any step loses nothing, and the
//! next start finds what is left.

use super::{RetainEffect, RetainTable};
use crate::key::TenantKey;
use crate::limits::RETAINED_CONVERTED_BYTES_MAX;
use alloc::vec::Vec;
use bifro_core::ids::TenantIdx;

#[derive(Debug, Default)]
pub(super) struct Conversion {
    /// `None` in format 1.
    split_bytes_min: Option<usize>,
    /// The large messages that may still have one record.
    left: Vec<TenantKey>,
}

impl Conversion {
    /// Whether a message with this many bytes of properties and payload is written as a head and a body.
    pub(super) fn splits(&self, content_bytes: usize) -> bool {
        self.split_bytes_min.is_some_and(|min| content_bytes >= min)
    }

    /// The first record of a topic has this many bytes of properties and payload.
    pub(super) fn note_whole(&mut self, tenant: TenantIdx, topic: &str, content_bytes: usize) {
        if self.splits(content_bytes) {
            self.left.push(TenantKey { tenant, name: topic.into() });
        }
    }
}

impl RetainTable {
    /// From now on, splits the messages with at least `bytes_min` of properties and payload. Those that the table has
    /// already wait for [`Self::convert`]. A second call does nothing.
    pub fn begin_splitting(&mut self, bytes_min: usize) {
        if self.conversion.split_bytes_min.replace(bytes_min).is_some() {
            return;
        }
        for (&tenant, of) in &self.tenants {
            for (message, entry) in of.topics.entries_from("") {
                self.conversion.note_whole(tenant, message.topic(), entry.content_bytes(message));
            }
        }
    }

    /// Whether it splits messages, and [`Self::convert`] has nothing to do.
    pub const fn is_converted(&self) -> bool {
        self.conversion.split_bytes_min.is_some() && self.conversion.left.is_empty()
    }

    /// Converts the next few messages.
    pub fn convert(&mut self, effects: &mut Vec<RetainEffect>) {
        let mut bytes = 0;
        while bytes < RETAINED_CONVERTED_BYTES_MAX
            && let Some(TenantKey { tenant, name }) = self.conversion.left.pop()
        {
            bytes += self.entry(tenant, &name).map_or(0, |(_, entry)| entry.bytes());
            self.rewrite(tenant, &name, effects);
        }
        if self.conversion.left.is_empty() {
            self.conversion.left = Vec::new();
        }
    }
}
