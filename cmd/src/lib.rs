//! A node put together, on top of [`bifro_control`]. Each module may use only those below it in this table.
//!
//! | module | job |
//! |---|---|
//! | [`node`] | starts the parts, connects them, and stops them |
//! | `admin` | the HTTP endpoint: connections, TLS, probes, metrics |
//! | `api` | the routes of the management API |
//! | `signals`, [`cli`] | the signals and the command line of the process |

mod admin;
mod api;
pub mod cli;
pub mod node;
mod signals;
