//! Resolves the seeds' names periodically, because their addresses can change.

use crate::repeats::Repeats;
use std::net::SocketAddr;
use std::time::Duration;
use tokio::sync::mpsc;
use tokio::time::{sleep, timeout};

/// How often the names are looked up.
const INTERVAL: Duration = Duration::from_secs(30);
/// The interval while a name does not resolve or a node does not answer. It may be starting, at a new address.
const INTERVAL_MISSING: Duration = Duration::from_secs(2);
/// How long a look-up may take.
const TIMEOUT: Duration = Duration::from_secs(10);

/// Sends the seeds' addresses whenever they change, until the receiver is dropped.
pub(crate) async fn look_up(
    seeds: Vec<String>,
    resolved: mpsc::Sender<Vec<Vec<SocketAddr>>>,
    is_node_missing: impl Fn() -> bool,
) {
    let (mut before, repeats) = (None, Repeats::default());
    while !resolved.is_closed() {
        let mut addresses = Vec::new();
        for seed in &seeds {
            addresses.push(match timeout(TIMEOUT, tokio::net::lookup_host(seed)).await {
                Ok(Ok(found)) => found.collect(),
                Ok(Err(error)) => {
                    if let Some(times) = repeats.count(seed) {
                        tracing::warn!(seed, %error, times, "a seed's name cannot be resolved; retrying");
                    }
                    Vec::new()
                }
                Err(_) => {
                    if let Some(times) = repeats.count(seed) {
                        tracing::warn!(seed, times, "resolving a seed's name takes too long; retrying");
                    }
                    Vec::new()
                }
            });
        }
        let is_unresolved = addresses.iter().any(Vec::is_empty);
        if before.as_ref() != Some(&addresses) {
            before = Some(addresses.clone());
            if resolved.send(addresses).await.is_err() {
                return;
            }
        }
        for _ in 0..INTERVAL.as_secs() / INTERVAL_MISSING.as_secs() {
            sleep(INTERVAL_MISSING).await;
            if is_unresolved || is_node_missing() {
                break;
            }
        }
    }
}

/// A seed's distinct addresses. Prefers the IP family of `own`, because the other usually leads to the same node.
pub(crate) fn of_family(mut addresses: Vec<SocketAddr>, own: SocketAddr) -> Vec<SocketAddr> {
    if addresses.iter().any(|address| address.is_ipv4() == own.is_ipv4()) {
        addresses.retain(|address| address.is_ipv4() == own.is_ipv4());
    }
    bifro_core::sort::ascending(&mut addresses);
    addresses.dedup();
    addresses
}
