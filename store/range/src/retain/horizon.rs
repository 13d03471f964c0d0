//! Recognises a deleted message after its tombstone was dropped, when a node that has missed the deletion offers it.
//!
//! The table notes until when it was *in step* with each other node: it has got all that the node had by then. Its
//! *horizon* is the time of the newest tombstone that it has dropped. An offered message counts as deleted if
//!
//! 1. the table knows nothing of its topic,
//! 2. the horizon is later than the last time in step with the offering node, which may so have missed a deletion, and
//! 3. the table must have had the message. It is older than the last time in step with the offering node, and with the
//!    node where it was published. The offering node may have got it from that one later.
//!
//! In any doubt the message stays. The times are stored behind the changes that they cover, so a crash or an old copy
//! of the disk keeps them true. A repair can lose messages, so it deletes the record at [`HORIZON_KEY`].

use super::{Replica, RetainTable, Version};
use crate::limits::{RETAINED_IN_STEP_MARGIN, RETAINED_IN_STEP_NODES_MAX};
use crate::record::{Reader, Writer};
use bifro_core::changes::{HORIZON_KEY, RecordError};
use bifro_core::ids::{NodeId, TenantIdx};
use bifro_core::time::Instant;
use litemap::LiteMap;

/// The horizon is rounded down to this, so that a flood of deletions seldom changes the record.
const GRAIN_US: u64 = 1_000_000;

/// All times are dates, as in [`Version::at`].
#[derive(Debug, Default)]
pub(super) struct Horizon {
    at: u64,
    in_step: LiteMap<NodeId, u64>,
    /// The time of the newest message that the table has had.
    newest: u64,
    /// The time in step that [`RetainTable::note_in_step`] has last written.
    written: u64,
}

impl Horizon {
    #[inline]
    pub(super) fn note_message(&mut self, version: Version) {
        self.newest = self.newest.max(version.at);
    }
}

impl RetainTable {
    /// The table has all that these nodes have, except for changes that are on their way.
    pub fn note_in_step(&mut self, now: Instant, nodes: &[NodeId]) {
        let until = self.calendar.date(now).as_micros().saturating_sub(RETAINED_IN_STEP_MARGIN.as_micros() as u64);
        let Horizon { in_step, newest, written, .. } = &mut self.horizon;
        // An idle table writes nothing once its record covers all its messages.
        let mut is_outdated = *newest >= *written;
        for &node in nodes {
            is_outdated |= in_step.insert(node, until).is_none_or(|before| before < *written);
        }
        while in_step.len() > RETAINED_IN_STEP_NODES_MAX
            && let Some((&oldest, _)) = in_step.iter().min_by_key(|(_, until)| **until)
        {
            in_step.remove(&oldest);
        }
        if is_outdated && self.messages > 0 {
            self.horizon.written = until;
            self.write_horizon();
        }
    }

    /// Whether this version of a topic, which `node` offers, was deleted here so long ago that its tombstone is gone.
    pub fn was_deleted(&self, node: NodeId, tenant: TenantIdx, topic: &str, version: Version) -> bool {
        let in_step = |node: NodeId| self.horizon.in_step.get(&node).copied().unwrap_or(0);
        let was_here =
            version.at < in_step(node) && (self.me == Some(version.node) || version.at < in_step(version.node));
        was_here && in_step(node) < self.horizon.at && self.version(tenant, topic).is_none()
    }

    /// Deletes a message of which another node says that it [was deleted](Self::was_deleted). Returns the tombstone,
    /// which replaces this version and no later one.
    pub fn delete_version(&mut self, tenant: TenantIdx, topic: &str, version: Version) -> Option<Replica> {
        let (message, entry) = self.entry(tenant, topic).filter(|(_, entry)| entry.version == version)?;
        let retained = entry.retained(message);
        self.clear(tenant, retained, Version { node: NodeId(version.node.0.saturating_add(1)), ..version });
        self.replica(tenant, topic)
    }

    /// A tombstone with this version is dropped.
    pub(super) fn raise_horizon(&mut self, version: Version) {
        let at = version.at - version.at % GRAIN_US;
        if at > self.horizon.at {
            self.horizon.at = at;
            self.write_horizon();
        }
    }

    fn write_horizon(&mut self) {
        let Horizon { at, in_step, .. } = &self.horizon;
        let Some(changes) = self.changes.as_mut().filter(|_| !in_step.is_empty()) else { return };
        changes.put(HORIZON_KEY, false, |out| {
            let mut writer = Writer::begin(out);
            writer.u64(*at);
            for (node, until) in in_step {
                writer.u64(node.0);
                writer.u64(*until);
            }
        });
    }

    /// Loads the record at [`HORIZON_KEY`]. Call it before [`Self::load`], which may drop tombstones.
    ///
    /// # Errors
    /// If the bytes are not such a record.
    pub fn load_horizon(&mut self, record: &[u8]) -> Result<(), RecordError> {
        let mut reader = Reader::new(record)?;
        self.horizon.at = reader.u64()?;
        while !reader.is_at_end() {
            self.horizon.in_step.insert(NodeId(reader.u64()?), reader.u64()?);
        }
        Ok(())
    }
}
