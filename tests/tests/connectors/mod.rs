//! Queues and connectors, with real processes and real targets.

mod bridge;
mod ctl;
mod http;
mod kafka;
mod load;
mod local;
mod manual;
mod nodes;
mod outages;
mod postgres;
mod proxy;
mod queues;
mod releases;
mod replay;
mod workers;
