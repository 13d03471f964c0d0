//! What operators do with messages.
//!
//! | module | job |
//! |---|---|
//! | [`publish`], [`request`] | publish messages, and wait for the reply to a command |
//! | [`retained`], [`delayed`] | list and delete the messages that wait in the cluster |
//! | [`blobs`] | loads and stores large payloads |

pub mod blobs;
pub mod delayed;
pub mod publish;
pub mod request;
pub mod retained;
