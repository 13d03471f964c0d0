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
mod user_writer;
pub mod users;

use crate::calls::{Served, joined};
use crate::records::RecordStore;
use std::sync::Arc;

pub(crate) fn calls(store: &Arc<RecordStore>) -> Vec<Served> {
    joined([rule_edits::calls(store), user_writer::calls(store)])
}
