//! Records that every node has. They are not in Raft, so operators can act without a majority.
//!
//! The newest version of a [`Record`] wins, so the [`Table`]s of all nodes agree whatever the order of writes. A write
//! goes to all live nodes, and [`Copies`] decides whether it has succeeded. A node that has missed a write finds it by
//! a comparison, which begins with a [`Question`]. [`CatchUp`] decides when logins must wait for that.

mod catch_up;
mod comparison;
mod copies;
mod key;
mod record;
mod table;
#[cfg(test)]
mod tests;

pub use catch_up::{COMPARE_INTERVAL, CatchUp, Fetch, LOOK_INTERVAL, Look, Sources};
pub use comparison::{Differences, Question, Runs};
pub use copies::Copies;
pub use key::{Key, USAGE_DAYS, day_of};
pub use record::{REMEMBERED_FOR, Record};
pub use table::{Change, Table};

use serde::{Deserialize, Serialize};

/// Each node has one table, and one file, for each shelf.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Shelf {
    /// Bans, keys, plans, queues and the settings of tenants. A node that is cut off can still change them.
    Directory,
    /// Users, rules and usage. A change needs two disks.
    Accounts,
}
