//! Resolves the seeds' names periodically, because their addresses can change.

use crate::repeats::Repeats;
use std::net::SocketAddr;
use std::time::Duration;
use tokio::sync::mpsc;
use tokio::time::{sleep, timeout};

/// How often the names are looked up.
const INTERVAL: Duration = Duration::from_secs(30);
/// The interval while a name does not resolve. Its host may just be starting.
const INTERVAL_UNRESOLVED: Duration = Duration::from_secs(5);
/// How long a look-up may take.
const TIMEOUT: Duration = Duration::from_secs(10);

/// Sends the seeds' addresses whenever they change, until the receiver is dropped.
pub(crate) async fn look_up(seeds: Vec<String>, resolved: mpsc::Sender<Vec<Vec<SocketAddr>>>) {
    let (mut before, repeats) = (None, Repeats::default());
    while !resolved.is_closed() {
        let mut addresses = Vec::new();
        for seed in &seeds {
            addresses.push(match timeout(TIMEOUT, tokio::net::lookup_host(seed)).await {
                Ok(Ok(found)) => found.collect(),
                Ok(Err(error)) => {
                    if let Some(times) = repeats.count(seed) {
                        tracing::warn!(seed, %error, times, "a seed's name cannot be looked up; trying again and again");
                    }
                    Vec::new()
                }
                Err(_) => {
                    if let Some(times) = repeats.count(seed) {
                        tracing::warn!(seed, times, "looking a seed's name up takes too long; trying again and again");
                    }
                    Vec::new()
                }
            });
        }
        let interval = if addresses.iter().any(Vec::is_empty) { INTERVAL_UNRESOLVED } else { INTERVAL };
        if before.as_ref() != Some(&addresses) {
            before = Some(addresses.clone());
            if resolved.send(addresses).await.is_err() {
                return;
            }
        }
        sleep(interval).await;
    }
}
