//! What the dashboard needs of a node. The page itself is in `cmd/dashboard`, and uses `/api/v1` alone.
//!
//! | module | does |
//! |---|---|
//! | [`files`] | serves the page |
//! | [`cookie`] | keeps a browser signed in |
//! | [`requests`] | describes what operators have done |

pub(super) mod cookie;
pub(crate) mod files;
pub(super) mod requests;
