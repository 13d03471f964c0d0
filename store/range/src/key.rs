//! Keys and names within a tenant, and where answers go.

use alloc::sync::Arc;
use bifro_core::client::{Client, ClientInfo, Transport, Version};
use bifro_core::ids::{NodeIdx, ReqId, ShardId, TenantIdx};
use bifro_core::tenant::TenantName;
use bifro_core::wire;
use hashbrown::Equivalent;

/// A client id or topic within its tenant, owned.
#[derive(Clone, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct TenantKey {
    /// Tenant.
    pub tenant: TenantIdx,
    /// Client id or topic.
    pub name: Arc<str>,
}

/// The borrowed form of a [`TenantKey`], equal and equally hashed, so that a look-up allocates nothing.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct TenantKeyRef<'a> {
    /// Tenant.
    pub tenant: TenantIdx,
    /// Client id or topic.
    pub name: &'a str,
}

impl TenantKeyRef<'_> {
    /// The owned form.
    pub fn to_key(self) -> TenantKey {
        TenantKey { tenant: self.tenant, name: self.name.into() }
    }
}

impl Equivalent<TenantKey> for TenantKeyRef<'_> {
    fn equivalent(&self, key: &TenantKey) -> bool {
        self.tenant == key.tenant && *self.name == *key.name
    }
}

/// A client of which only the names are known. Its other fields are placeholders.
pub fn named_client(tenant: TenantName, user: &str, client_id: &str) -> Client {
    Arc::new(ClientInfo {
        tenant,
        user: user.into(),
        client_id: client_id.into(),
        version: Version::V5,
        transport: Transport::Tcp,
        peer: None,
        rules: [].into(),
        expires_at: None,
        credentials: Default::default(),
    })
}

wire!(
    /// The address for the answer to a request.
    #[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
    pub struct ReplyTo {
        /// The requester's node.
        pub node: NodeIdx,
        /// The requester's shard.
        pub shard: ShardId,
        /// The requester's number for the leader announcement that it followed. Every answer and push echoes it.
        pub announcement: u32,
        /// The request's id on that shard.
        pub req: ReqId,
    }
);

#[cfg(test)]
mod tests {
    use super::*;
    use core::hash::BuildHasher;

    #[test]
    fn both_forms_hash_alike_and_are_equivalent() {
        let hasher = hashbrown::DefaultHashBuilder::default();
        let borrowed = TenantKeyRef { tenant: TenantIdx(3), name: "a/b" };
        assert_eq!(hasher.hash_one(borrowed), hasher.hash_one(borrowed.to_key()));
        assert!(borrowed.equivalent(&borrowed.to_key()));
        assert!(!borrowed.equivalent(&TenantKeyRef { tenant: TenantIdx(4), name: "a/b" }.to_key()));
    }
}
