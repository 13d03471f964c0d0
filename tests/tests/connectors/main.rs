//! Queues and connectors, with real processes and real targets.

mod http;
mod load;
mod nodes;
mod outages;
mod proxy;
mod queues;
mod workers;
