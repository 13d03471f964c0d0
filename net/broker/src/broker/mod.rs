//! The dispatch of input, effects and completions.

pub(crate) mod commands;
pub(crate) mod completions;
pub(crate) mod effects;
pub(crate) mod packets;
pub(crate) mod sockets;
