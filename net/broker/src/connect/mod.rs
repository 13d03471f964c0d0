//! A connection from its CONNECT to its CONNACK. Its session asks for each step with an effect.
//!
//! | step | effect | file |
//! |---|---|---|
//! | decode CONNECT, or recognise another protocol | | `broker/packets.rs`, [`greeting`] |
//! | check bans and the node's state; authenticate | `Authenticate` | [`admission`] |
//! | check bans again; join the tenant | `Identify` | [`admission`] |
//! | take the client id; `disconnect/ending.rs` ends its old connection | `Register` | [`admission`] |
//! | wait for a turn, if a whole fleet connects | | [`arrivals`] |
//! | attach to the stored session, or discard it | `Attach`, `Discard` | `hub/port.rs`, [`attach`] |
//! | the session has written CONNACK, which `clients/flush.rs` sends | `Connected` | `broker/effects.rs` |

pub(crate) mod admission;
mod arrivals;
pub(crate) mod attach;
pub(crate) mod greeting;
