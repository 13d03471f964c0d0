//! The end of a connection, in this order:
//!
//! 1. Its client disconnects, a timer fires, or the broker ends it: another connection takes the client id over, or
//!    the node is [drained](drain) or [shut down](shutdown).
//! 2. [`ending`] waits until what it has sent has taken effect. Then its session ends.
//! 3. [`wills`] publishes its will, or passes it to the range that has stored it.
//! 4. [`leaving`] detaches it from its inbox, releases its client id, and removes its subscriptions.
//! 5. `clients/flush.rs` sends its last bytes, and closes the socket.

pub(crate) mod drain;
pub(crate) mod ending;
pub(crate) mod leaving;
pub(crate) mod shutdown;
pub(crate) mod wills;
