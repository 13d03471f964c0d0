//! A connection until its CONNACK.

pub(crate) mod admission;
pub(crate) mod arrivals;
pub(crate) mod greeting;
