//! What has happened without a node that was declared dead. The other nodes tell it when it returns.
//!
//! Filters and client ids are named by hashes. A collision only disconnects a client without need.

use crate::ids::keyed_hash;
use crate::limits::MISSED_NAMES_MAX;
use crate::origins::group_id;
use crate::ports::GroupName;
use crate::time::Instant;
use alloc::collections::BTreeSet;
use alloc::vec::Vec;

/// Names a filter within its tenant.
pub fn filter_id(filter: &str, group: Option<&GroupName>) -> u64 {
    group.map_or_else(|| keyed_hash(0, &[filter.as_bytes()]), |group| group_id(filter, group))
}

/// Names the filter with this [`filter_id`] within the cluster.
pub fn filter_name(tenant: &str, id: u64) -> u64 {
    keyed_hash(id, &[tenant.as_bytes()])
}

/// Names a client id within the cluster.
pub fn client_name(tenant: &str, client_id: &str) -> u64 {
    keyed_hash(0, &[tenant.as_bytes(), client_id.as_bytes()])
}

/// A set of names. Above [`MISSED_NAMES_MAX`], it contains every name.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Names(Option<BTreeSet<u64>>);

impl Default for Names {
    fn default() -> Self {
        Self(Some(BTreeSet::new()))
    }
}

impl Names {
    /// Every name.
    pub const ALL: Self = Self(None);

    /// Whether it has no name.
    pub fn is_empty(&self) -> bool {
        self.0.as_ref().is_some_and(BTreeSet::is_empty)
    }

    /// Whether it has this name.
    pub fn contains(&self, name: u64) -> bool {
        self.0.as_ref().is_none_or(|names| names.contains(&name))
    }

    /// Adds a name. Returns true if that was one too many.
    pub fn insert(&mut self, name: u64) -> bool {
        self.0.take_if(|names| names.insert(name) && names.len() > MISSED_NAMES_MAX).is_some()
    }

    /// Adds the names of a [list](Self::list).
    pub fn extend(&mut self, list: Option<&[u64]>) {
        match list {
            Some(names) => names.iter().for_each(|&name| _ = self.insert(name)),
            None => *self = Self::ALL,
        }
    }

    /// The names. None stands for all.
    pub fn list(&self) -> Option<Vec<u64>> {
        Some(self.0.as_ref()?.iter().copied().collect())
    }
}

/// What a shard of another node has done without this node. A list that is None stands for all names.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Missed {
    /// The filters of this node that a QoS 1 or 2 message has matched.
    pub filters: Option<Vec<u64>>,
    /// When the last of these messages was routed.
    pub until: Instant,
    /// The client ids that have connected there.
    pub clients: Option<Vec<u64>>,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_name_too_many_stands_for_all() {
        let mut names = Names::default();
        assert!(!(0..MISSED_NAMES_MAX as u64).chain([0]).any(|name| names.insert(name)));
        assert!(names.contains(0) && !names.contains(u64::MAX));
        assert_eq!([names.insert(u64::MAX - 1), names.insert(u64::MAX - 2)], [true, false]);
        assert!(names.contains(u64::MAX) && names.list().is_none());
    }
}
