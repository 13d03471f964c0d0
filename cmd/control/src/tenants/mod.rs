//! The life of a tenant, and what it uses.
//!
//! | module | job |
//! |---|---|
//! | [`operations`], [`plans`] | create, change and suspend tenants |
//! | `screen` | refuses logins that would make a tenant by mistake |
//! | [`deletion`] | deletes a tenant with all that it has |
//! | `quotas`, `backlogs` | divide limits among the nodes, and the disks among persistent sessions |
//! | `figures`, `usage`, [`usage_report`] | what a tenant uses now, and has used on each day |

pub(crate) mod backlogs;
pub mod deletion;
pub(crate) mod figures;
pub mod operations;
pub mod plans;
pub(crate) mod quotas;
pub(crate) mod screen;
pub(crate) mod usage;
pub mod usage_report;
