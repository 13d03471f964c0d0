//! Who may connect, and which topics a client may use.
//!
//! | module | job |
//! |---|---|
//! | [`users`], `user_writer`, `rehash` | users and their passwords |
//! | [`rules`], [`rule_edits`] | access rules |
//! | [`bans`] | bans |
//! | [`refresh`], `logouts` | put changes in an external database of users in force |
//! | [`trial`] | tries a login |

pub mod bans;
mod logouts;
pub mod refresh;
pub(crate) mod rehash;
pub mod rule_edits;
pub mod rules;
pub mod trial;
pub(crate) mod user_writer;
pub mod users;
