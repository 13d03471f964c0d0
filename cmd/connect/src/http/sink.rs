//! The order of requests. Batches go one after the other. Single messages go in *lanes*: the lanes run at the same
//! time, each sends one request at a time, and all messages of a key are in the same lane.

use super::{Client, Service};
use crate::{Fault, Sink};
use bifro_core::queue::{EntryId, PartitionEntry, Share};
use futures_util::future::{BoxFuture, join_all};
use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

/// Requests of one partition that are open at once.
const LANES: usize = 8;

/// How many entries the lanes may get ahead of the last commit. A new reader repeats that many at most.
const WINDOW: usize = 256;

/// After this time the lanes begin no more requests, so that the progress of a slow service is committed and shown.
const ROUND: Duration = Duration::from_millis(250);

pub(super) fn open(service: Arc<Service>) -> Box<dyn Sink> {
    match service.batch {
        1 => Box::new(Singles { service, client: None, settled: HashMap::new(), fault: None }),
        _ => Box::new(Batches { service, client: None, unanswered: None }),
    }
}

/// A sink gives its client back unless there was a fault. A new one resolves names and reads files again.
fn take_client(kept: &mut Option<Client>, service: &Service) -> Result<Client, Fault> {
    kept.take().filter(Client::is_fresh).map_or_else(|| Client::new(service), Ok)
}

struct Singles {
    service: Arc<Service>,
    client: Option<Client>,
    /// Entries that are written, or bad for a reason. They wait for earlier entries, and are not sent again.
    settled: HashMap<EntryId, Result<(), String>>,
    /// What has stopped the last round. It is returned before any further request.
    fault: Option<Fault>,
}

impl Singles {
    /// Distributes the entries that are not settled, and forgets settled ones that have left the queue.
    fn lanes<'a>(&mut self, window: &'a [PartitionEntry<'a>]) -> [Vec<&'a PartitionEntry<'a>>; LANES] {
        let level = self.service.config.partition_by.as_deref().and_then(|by| by.strip_prefix("topic.")?.parse().ok());
        let share = Share { partitions: 1, key_level: level.unwrap_or(0), index: 0 };
        self.settled = window.iter().filter_map(|entry| self.settled.remove_entry(&entry.id)).collect();
        let (mut lanes, mut lane_of_key) = ([const { Vec::new() }; LANES], HashMap::new());
        for entry in window.iter().filter(|entry| !self.settled.contains_key(&entry.id)) {
            let next = lane_of_key.len() % LANES;
            lanes[*lane_of_key.entry(share.key(entry.topic)).or_insert(next)].push(entry);
        }
        lanes
    }

    /// Runs the lanes. Afterwards the first entry is settled, or there is a fault.
    async fn round(&mut self, window: &[PartitionEntry<'_>]) -> Result<(), Fault> {
        let (client, lanes) = (take_client(&mut self.client, &self.service)?, self.lanes(window));
        let (began, has_failed) = (Instant::now(), AtomicBool::new(false));
        let outcomes = join_all(lanes.iter().map(|lane| run(&self.service, &client, lane, began, &has_failed))).await;
        let pause = |fault: &Fault| {
            if let Fault::Passing(_, pause) = fault { *pause } else { None }
        };
        for (id, outcome) in outcomes.into_iter().flatten() {
            match outcome {
                Ok(()) => _ = self.settled.insert(id, Ok(())),
                Err(Fault::Bad(reason)) => _ = self.settled.insert(id, Err(reason)),
                Err(fault) if self.fault.as_ref().is_some_and(|kept| pause(kept) >= pause(&fault)) => {}
                Err(fault) => self.fault = Some(fault),
            }
        }
        self.client = self.fault.is_none().then_some(client);
        Ok(())
    }
}

/// Sends the entries of a lane, at least the first, until the round is over or a lane has failed.
async fn run(
    service: &Service,
    client: &Client,
    lane: &[&PartitionEntry<'_>],
    began: Instant,
    has_failed: &AtomicBool,
) -> Vec<(EntryId, Result<(), Fault>)> {
    let mut outcomes = Vec::new();
    for &entry in lane {
        let outcome = match service.request(std::slice::from_ref(entry)) {
            Ok(request) => client.post(request).await,
            Err(reason) => Err(Fault::Bad(reason)),
        };
        has_failed.fetch_or(!matches!(outcome, Ok(()) | Err(Fault::Bad(_))), Ordering::Relaxed);
        outcomes.push((entry.id, outcome));
        if has_failed.load(Ordering::Relaxed) || began.elapsed() >= ROUND {
            break;
        }
    }
    outcomes
}

impl Sink for Singles {
    fn write<'a>(&'a mut self, entries: &'a [PartitionEntry<'a>]) -> BoxFuture<'a, Result<usize, Fault>> {
        Box::pin(async move {
            while !self.settled.contains_key(&entries[0].id) {
                self.fault.take().map_or(Ok(()), Err)?;
                self.round(&entries[..entries.len().min(WINDOW)]).await?;
            }
            self.settled[&entries[0].id].clone().map_err(Fault::Bad)?;
            Ok(entries.iter().take_while(|entry| self.settled.get(&entry.id) == Some(&Ok(()))).count())
        })
    }
}

struct Batches {
    service: Arc<Service>,
    client: Option<Client>,
    /// The first id and the length of a batch that the service may have. Its repetition must not be longer, because
    /// that would change the idempotency key.
    unanswered: Option<(EntryId, usize)>,
}

impl Sink for Batches {
    fn write<'a>(&'a mut self, entries: &'a [PartitionEntry<'a>]) -> BoxFuture<'a, Result<usize, Fault>> {
        Box::pin(async move {
            let repeated = self.unanswered.filter(|(first, _)| *first == entries[0].id);
            let entries = repeated.and_then(|(_, length)| entries.get(..length)).unwrap_or(entries);
            let request = self.service.request(entries).map_err(Fault::Bad)?;
            let (client, length) = (take_client(&mut self.client, &self.service)?, request.entries);
            self.unanswered = Some((entries[0].id, length));
            let outcome = match client.post(request).await {
                Ok(()) => Ok(length),
                Err(Fault::Bad(reason)) if length == 1 => Err(Fault::Bad(reason)),
                Err(Fault::Bad(reason)) => Err(Fault::BadAmong(reason)),
                Err(fault) => return Err(fault),
            };
            (self.client, self.unanswered) = (Some(client), None);
            outcome
        })
    }
}
