//! Queues and connectors, with real processes and real targets.

mod backups;
mod bridge;
mod ctl;
mod expiry;
mod files;
mod http;
mod kafka;
mod late_requests;
mod load;
mod local;
mod manual;
pub(crate) mod nodes;
pub(crate) mod outages;
mod payloads;
mod plant;
pub(crate) mod postgres;
pub(crate) mod proxy;
mod queues;
mod releases;
mod replay;
mod sparkplug;
mod worker_filters;
mod workers;
