//! What nodes of consecutive releases know of each other, so that they can share a cluster.
//!
//! A link uses the newest [`LinkVersion`] that both ends support. Check it before sending a frame that older versions
//! lack. A [`FeatureLevel`] comes by gossip, so it may be a moment late. Check it for behaviour that all members must
//! share, also those that are down.

use crate::ids::NodeId;
use alloc::collections::BTreeMap;

/// A version of the link protocol; newer ones are greater.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct LinkVersion(pub u8);

impl LinkVersion {
    /// Release 0.5.
    pub const V0_5: Self = Self(16);
    /// Release 0.6.
    pub const V0_6: Self = Self(17);

    /// The version between two nodes of this release.
    pub const NEWEST: Self = Self::V0_6;
    /// The versions that a link may negotiate, newest first.
    pub const SPOKEN: &[Self] = &[Self::V0_6, Self::V0_5];
}

/// What a member can do. A higher level includes all lower ones.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct FeatureLevel(pub u8);

impl FeatureLevel {
    /// Its level is not known yet, or it last ran a release that announces none.
    pub const UNKNOWN: Self = Self(4);
    /// It runs 0.5, with an older data format than 3.
    pub const V0_5: Self = Self(5);
    /// It runs 0.5, and has data format 3 or no disk.
    pub const V0_5_FINISHED: Self = Self(6);
    /// It runs 0.6, with the data format of 0.5.
    pub const V0_6: Self = Self(7);
    /// It runs 0.6, and has the newest data format or no disk.
    pub const V0_6_FINISHED: Self = Self(8);

    /// The highest level of this release.
    pub const NEWEST: Self = Self::V0_6_FINISHED;
}

/// The feature levels of all members: this node, the running ones, and those that may come back.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Levels {
    /// Empty except during an upgrade.
    behind: BTreeMap<NodeId, FeatureLevel>,
    lowest: FeatureLevel,
}

impl Default for Levels {
    /// For a node that knows nothing of a cluster.
    fn default() -> Self {
        Self::new([], false)
    }
}

impl Levels {
    /// `is_finished` says that the cluster refuses the previous release.
    pub fn new(members: impl IntoIterator<Item = (NodeId, FeatureLevel)>, is_finished: bool) -> Self {
        let behind: BTreeMap<_, _> = members.into_iter().filter(|(_, level)| *level < FeatureLevel::NEWEST).collect();
        let highest = if is_finished { FeatureLevel::NEWEST } else { FeatureLevel::V0_6 };
        Self { lowest: behind.values().copied().fold(highest, Ord::min), behind }
    }

    /// The level that all members have. It is the newest only if no node of the previous release can join either.
    pub const fn lowest(&self) -> FeatureLevel {
        self.lowest
    }

    /// The members below the newest level.
    pub fn behind(&self) -> impl Iterator<Item = (NodeId, FeatureLevel)> {
        self.behind.iter().map(|(&id, &level)| (id, level))
    }
}
