//! Which section owns a filter, and which sections a topic concerns.

use crate::limits::PREFIX_LEVELS_MAX;
use bifro_core::ids::{ShardId, TenantIdx, keyed_hash};

/// Maps filters, topics and prefixes to the sections of a node. It is the same on all shards of that node.
#[derive(Clone, Copy, Debug)]
pub struct Spread {
    /// The number of sections: one for each shard.
    pub sections: u16,
    /// The secret key of the hash.
    pub seed: u64,
}

impl Spread {
    /// The section of a topic or a prefix.
    pub fn section_of(self, tenant: TenantIdx, name: &str) -> ShardId {
        if self.sections == 1 {
            return ShardId(0);
        }
        let hash = keyed_hash(self.seed, &[&tenant.0.to_le_bytes(), name.as_bytes()]);
        ShardId((hash % u64::from(self.sections)) as u16)
    }

    /// The section that owns a filter. None if the filter begins with a wildcard, so that all sections need it.
    pub fn owner_of(self, tenant: TenantIdx, filter: &str) -> Option<ShardId> {
        if self.sections == 1 {
            return Some(ShardId(0));
        }
        let name = if first_wildcard(filter).is_some() { prefix_of(filter)? } else { filter };
        Some(self.section_of(tenant, name))
    }
}

/// The levels before a filter's first wildcard, [`PREFIX_LEVELS_MAX`] at most. None if the filter has no wildcard, or
/// begins with one.
pub(super) fn prefix_of(filter: &str) -> Option<&str> {
    prefixes(&filter[..first_wildcard(filter)?]).last()
}

/// The prefixes that a filter which matches `topic` can have, other than the topic itself.
pub(super) fn prefixes(topic: &str) -> impl Iterator<Item = &str> {
    topic.match_indices('/').take(PREFIX_LEVELS_MAX).map(|(end, _)| &topic[..end])
}

fn first_wildcard(filter: &str) -> Option<usize> {
    filter.bytes().position(|byte| byte == b'+' || byte == b'#')
}
