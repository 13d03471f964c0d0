//! Lets two tables find out where they differ, without a list of all topics.
//!
//! A topic belongs to one of [`BUCKETS`] buckets. The digest of a bucket is the XOR of the hashes of its topics and
//! their versions, so each change updates it in constant time. A message and its tombstone count alike, because nodes
//! let it expire at different moments. The hashes are part of the link protocol.

use super::{RetainTable, Version};
use crate::key::TenantKey;
use alloc::boxed::Box;
use alloc::vec::Vec;
use bifro_core::client::Client;
use bifro_core::ids::{TenantIdx, keyed_hash};
use bifro_core::time::Instant;
use core::ops::ControlFlow;

/// Buckets in a table. One byte names a bucket.
pub const BUCKETS: usize = 1 << u8::BITS;

/// The bucket of a topic.
pub fn bucket_of(topic: &str) -> u8 {
    keyed_hash(0, &[topic.as_bytes()]) as u8
}

/// The digests of a table's buckets. That of an empty bucket is 0.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Digests(pub Box<[u64; BUCKETS]>);

impl Default for Digests {
    fn default() -> Self {
        Self(Box::new([0; BUCKETS]))
    }
}

impl Digests {
    /// Adds a version of a topic, or removes it if it was added before.
    pub(super) fn toggle(&mut self, publisher: &Client, topic: &str, version: Version) {
        let parts = [publisher.tenant.as_bytes(), topic.as_bytes(), &version.node.0.to_le_bytes()];
        self.0[usize::from(bucket_of(topic))] ^= keyed_hash(version.at, &parts);
    }

    /// The buckets in which `other` may have something that is missing here.
    pub fn differing(&self, other: &Self) -> Vec<u8> {
        let pairs = (0..=u8::MAX).zip(self.0.iter().zip(other.0.iter()));
        pairs.filter(|(_, (own, other))| **other != 0 && own != other).map(|(bucket, _)| bucket).collect()
    }
}

/// Where a [walk](RetainTable::walk) continues. The default is the beginning.
#[derive(Clone, Debug)]
pub struct Bookmark {
    key: TenantKey,
    /// When the tombstone is forgotten; none if the walk is still among the messages.
    forget_at: Option<Instant>,
}

impl Default for Bookmark {
    fn default() -> Self {
        Self { key: TenantKey { tenant: TenantIdx(0), name: "".into() }, forget_at: None }
    }
}

impl RetainTable {
    /// The digests of all messages and tombstones.
    pub const fn digests(&self) -> &Digests {
        &self.digests
    }

    /// Visits the versions of the messages, then those of the tombstones. If `visit` breaks, it returns the bookmark
    /// of that topic. A walk in parts misses no topic that keeps its version, even if its message expires meanwhile.
    pub fn walk<'a>(
        &'a self,
        from: &Bookmark,
        mut visit: impl FnMut(TenantIdx, &'a str, Version) -> ControlFlow<()>,
    ) -> Option<Bookmark> {
        if from.forget_at.is_none() {
            for (&tenant, of) in self.tenants.range(from.key.tenant..) {
                let first = if tenant == from.key.tenant { &from.key.name } else { "" };
                for (message, entry) in of.topics.entries_from(first) {
                    if visit(tenant, message.topic(), entry.version).is_break() {
                        let key = TenantKey { tenant, name: message.topic().into() };
                        return Some(Bookmark { key, forget_at: None });
                    }
                }
            }
        }
        let mut tombstones = self.cleared_deadlines.iter_from(from.forget_at.map(|at| (at, from.key.clone())));
        let (at, key) =
            tombstones.find(|(_, key)| visit(key.tenant, &key.name, self.cleared[key].version).is_break())?;
        Some(Bookmark { key: key.clone(), forget_at: Some(*at) })
    }

    pub(super) fn validate_digests(&self) {
        let mut digests = Digests::default();
        for (message, entry) in self.tenants.values().flat_map(|of| of.topics.entries_from("")) {
            digests.toggle(&entry.publisher, message.topic(), entry.version);
        }
        for (key, cleared) in &self.cleared {
            digests.toggle(&cleared.retained.publisher, &key.name, cleared.version);
        }
        assert_eq!(self.digests, digests, "every change updates the digests");
    }
}
