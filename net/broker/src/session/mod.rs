//! A connection between its CONNACK and its end.

pub(crate) mod order;
pub(crate) mod revocation;
pub(crate) mod subscriptions;
pub(crate) mod workers;
