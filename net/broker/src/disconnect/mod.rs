//! The end of a connection.

pub(crate) mod drain;
pub(crate) mod ending;
pub(crate) mod shutdown;
pub(crate) mod wills;
