//! Messages that the broker publishes for a client.

pub(crate) mod delayed;
pub(crate) mod presence;
pub(crate) mod rights;
