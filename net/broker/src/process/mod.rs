//! What the process gives to all of its shards. These types use nothing else of this crate.

pub(crate) mod counters;
pub(crate) mod hooks;
pub(crate) mod observers;
pub(crate) mod settings;
pub(crate) mod tenants;
