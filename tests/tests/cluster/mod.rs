//! Cluster tests with real processes: discovery, failures and recovery.

mod api;
mod backup;
mod certificates;
mod clocks;
mod damage;
mod departures;
mod exactly_once;
mod faults;
mod files;
mod fleet;
mod foreign;
mod gaps;
mod genesis;
mod groups;
#[path = "../../fixtures/harm.rs"]
mod harm;
mod health;
mod identities;
mod kills;
mod overlay;
mod partitions;
mod presence;
mod publishers;
mod ranges;
mod recovery;
mod replication;
mod retained;
mod roles;
mod routes;
mod sick;
mod slowed;
mod standstill;
mod stops;
mod storm;
mod tenants;
mod traffic;
mod underlay;
mod upgrade;
mod votes;
mod wills;
mod zones;

pub(crate) use partitions::is_root;
