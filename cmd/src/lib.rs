//! A node put together, on top of [`bifro_control`]. Each module may use only those below it in this table.
//!
//! | module | job |
//! |---|---|
//! | [`node`] | starts the parts, connects them, and stops them |
//! | `admin` | the HTTP endpoint: connections, TLS, probes, metrics |
//! | `api` | the routes of the management API |
//! | [`selfcheck`], `signals`, [`cli`] | the process and its machine |

mod admin;
mod api;
pub mod cli;
pub mod node;
pub mod selfcheck;
mod signals;
