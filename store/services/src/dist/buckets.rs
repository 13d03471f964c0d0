//! Divides the routes of a shard into buckets with digests, so that two copies find their differences cheaply.

use super::RouteKey;
use crate::context::Context;
use bifro_core::ids::keyed_hash;
use bifro_core::wire;

/// The first buckets have the members of shared groups. Both numbers are part of the protocol.
const GROUP_BUCKETS: u16 = 64;
const PLAIN_BUCKETS: u16 = 512;
pub(super) const BUCKETS: u16 = GROUP_BUCKETS + PLAIN_BUCKETS;

pub(super) const fn has_groups(bucket: u16) -> bool {
    bucket < GROUP_BUCKETS
}

/// The hash of a filter. It is the same on all nodes, and clients cannot predict it.
#[derive(Clone, Copy, Debug)]
pub(super) struct Hashed {
    pub(super) bucket: u16,
    hash: u64,
}

impl Hashed {
    pub(super) fn new(cx: &Context, seed: u64, (tenant, route): &RouteKey) -> Self {
        let tenant = cx.tenants.get(*tenant).map_or("", |tenant| &tenant.name);
        let hash = keyed_hash(seed, &[tenant.as_bytes(), route.filter.as_bytes()]);
        let Some(group) = &route.group else {
            return Self { bucket: GROUP_BUCKETS + hash as u16 % PLAIN_BUCKETS, hash };
        };
        let hash = keyed_hash(hash, &[group.name.as_bytes(), &[group.ordered.into()]]);
        Self { bucket: hash as u16 % GROUP_BUCKETS, hash }
    }
}

wire!(
    /// Sums up the routes of a bucket, whatever their order.
    #[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
    pub(crate) struct Digest {
        pub(crate) routes: u32,
        pub(crate) hash: u64,
    }
);

impl Digest {
    pub(super) fn add(&mut self, filter: Hashed, nth: u32) {
        self.routes += 1;
        self.toggle(filter, nth);
    }

    pub(super) fn remove(&mut self, filter: Hashed, nth: u32) {
        self.routes -= 1;
        self.toggle(filter, nth);
    }

    fn toggle(&mut self, filter: Hashed, nth: u32) {
        self.hash ^= keyed_hash(filter.hash, &[&nth.to_le_bytes()]);
    }
}
