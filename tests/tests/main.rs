//! All tests that start brokers. They are one program, so that it is linked once and their waits overlap.

mod bench;
mod bench_fleet;
mod cluster;
mod conformance_suite;
mod connectors;
mod documents;
mod durable;
mod hostile;
mod node;
mod quick_start;
mod shards;
#[expect(dead_code, reason = "telling test code from other code is for the tests of style")]
mod sources;
mod tls_clients;
mod way_back;
