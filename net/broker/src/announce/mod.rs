//! Messages that the broker publishes in the name of a client, often after the client has gone.
//!
//! | file | job |
//! |---|---|
//! | [`wills`] | wills that are due |
//! | [`delayed`] | messages for `$delayed/` that are due |
//! | [`presence`] | the begin and the end of connections, for queues |
//! | [`rights`], [`held`] | whether the client may still publish, and the wait until this node knows that |
//!
//! They all enter the router as [`Source::Broker`](crate::hub::Source::Broker).

pub(crate) mod delayed;
pub(crate) mod held;
pub(crate) mod presence;
pub(crate) mod rights;
pub(crate) mod wills;
