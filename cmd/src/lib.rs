//! A node put together. Each module may use only those below it in this table.
//!
//! | module | job |
//! |---|---|
//! | [`node`] | starts the parts, connects them, and stops them |
//! | [`admin`] | the HTTP endpoint: connections, TLS, probes, metrics |
//! | `api` | the management API, its calls between nodes, streams, webhooks and queues |
//! | `cells` | what a running node shows of itself |
//! | [`accounts`] | users, their rules, and the usage of tenants, which all nodes share |
//! | `directory` | the other records that all nodes share: bans, keys, plans, settings of tenants |
//! | `tenants` | merges the settings of a tenant from all sources |
//! | [`logging`], [`selfcheck`], [`signals`], [`cli`] | the process and its machine |
//! | [`config`] | loads, merges and checks the configuration |
//! | [`acl`] | access rules |
//! | `spares` | second copies of the files with the node's identity |
//! | `journal` | a file of records that survives a power cut, and notices damage |
//! | `disk` | replaces, rereads and sets aside files of the data directory |
//! | [`auth`] | authentication |
//! | `turns` | a semaphore that is fair to tenants |

pub mod accounts;
pub mod acl;
pub mod admin;
mod api;
pub mod auth;
mod cells;
pub mod cli;
pub mod config;
mod directory;
mod disk;
mod journal;
pub mod logging;
pub mod node;
pub mod selfcheck;
pub mod signals;
mod spares;
mod tenants;
mod turns;
