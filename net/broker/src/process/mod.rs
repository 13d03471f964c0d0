//! What all shards of a process share.

pub(crate) mod settings;
pub(crate) mod tenants;
