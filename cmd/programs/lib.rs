//! The code of the two programs: the node for bifro-uring, and [`ctl`] for bifroctl.

pub mod ctl;

pub use bifro_node::{acl, admin, auth, cli, config, logging, node, selfcheck, signals};
