//! What connects the router with its receivers.

pub(crate) mod blobs;
pub(crate) mod driver;
pub(crate) mod peers;
pub(crate) mod remotes;
pub(crate) mod senders;
