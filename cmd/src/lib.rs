//! A node put together, on top of [`bifro_access`]. Each module may use only those below it in this table.
//!
//! | module | job |
//! |---|---|
//! | [`node`] | starts the parts, connects them, and stops them |
//! | [`admin`] | the HTTP endpoint: connections, TLS, probes, metrics |
//! | `api` | the management API, its calls between nodes, streams, webhooks and queues |
//! | `cells` | what a running node shows of itself |
//! | `tenants` | merges the settings of a tenant from all sources |
//! | [`selfcheck`], [`signals`], [`cli`] | the process and its machine |
//! | `spares` | second copies of the files with the node's identity |

pub mod admin;
mod api;
mod cells;
pub mod cli;
pub mod node;
pub mod selfcheck;
pub mod signals;
mod spares;
mod tenants;
