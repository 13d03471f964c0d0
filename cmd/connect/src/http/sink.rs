//! The order of requests. Batches go one after the other. Single records go in *strands*: these run at the same time,
//! each sends one request at a time, and all records of a key are in the same strand.

use super::batches::Batches;
use super::stragglers::Stragglers;
use super::{Client, Service};
use crate::{Attempt, Context, Fault, Outcome, Record, Sink};
use bifro_core::queue::Share;
use futures_util::future::join_all;
use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

/// Requests of one partition that are open at once.
const STRANDS: usize = 8;

/// Single records in one write. A new reader repeats that many at most.
const WINDOW: usize = 256;

/// After this time the strands begin no more requests, so that the progress of a slow service is stored and shown.
const WRITE_TIME: Duration = Duration::from_millis(250);

pub(super) struct Poster {
    service: Arc<Service>,
    client: Option<Arc<Client>>,
    stragglers: Stragglers,
    batches: Batches,
}

impl Service {
    /// The key of a record in the connector's queue.
    pub(super) fn key<'a>(&self, record: &Record<'a>) -> &'a str {
        Share { partitions: 1, key_level: self.key_level, index: 0 }.key(record.topic)
    }
}

impl Poster {
    pub(super) fn new(service: Arc<Service>, context: Context) -> Self {
        Self {
            batches: Batches::new(service.clone(), context),
            service,
            client: None,
            stragglers: Stragglers::default(),
        }
    }

    async fn singles(
        &self,
        client: &Arc<Client>,
        records: &[Record<'_>],
        outcomes: &mut [Outcome],
    ) -> Result<(), Fault> {
        let (mut strands, mut strand_of_key) = ([const { Vec::new() }; STRANDS], HashMap::new());
        let free = STRANDS - self.stragglers.count();
        for (record, outcome) in records.iter().zip(outcomes).take(WINDOW) {
            let next = strand_of_key.len() % free;
            strands[*strand_of_key.entry(self.service.key(record)).or_insert(next)].push((record, outcome));
        }
        let is_down = AtomicBool::new(false);
        let faults = join_all(strands.map(|strand| self.strand(client, strand, &is_down))).await;
        faults.into_iter().flatten().max_by_key(Fault::asked_pause).map_or(Ok(()), Err)
    }

    /// Sends records until one fails or the time is over. Returns a fault of the whole service.
    async fn strand(
        &self,
        client: &Arc<Client>,
        strand: Vec<(&Record<'_>, &mut Outcome)>,
        is_down: &AtomicBool,
    ) -> Option<Fault> {
        let began = Instant::now();
        for (record, outcome) in strand {
            let (request, client) = (self.service.request(record), client.clone());
            let post = async move {
                match request {
                    Ok(request) => client.post(request).await,
                    Err(why) => Ok(Outcome::Refused(Fault::Bad(why))),
                }
            };
            *outcome = match self.stragglers.outcome(record.id, Box::pin(post)).await {
                Ok(outcome) => outcome,
                Err(fault) => {
                    is_down.store(true, Ordering::Relaxed);
                    return Some(fault);
                }
            };
            let holds_key = *outcome == Outcome::Pending || has_failed(outcome);
            if holds_key || is_down.load(Ordering::Relaxed) || began.elapsed() >= WRITE_TIME {
                break;
            }
        }
        None
    }
}

const fn has_failed(outcome: &Outcome) -> bool {
    matches!(outcome, Outcome::Refused(Fault::Passing(..) | Fault::Standing(_)))
}

impl Sink for Poster {
    fn write<'a>(&'a mut self, records: &'a [Record<'a>], outcomes: &'a mut [Outcome]) -> Attempt<'a> {
        Box::pin(async move {
            let kept = self.client.take().filter(|client| client.is_fresh());
            let client = kept.map_or_else(|| Client::new(&self.service).map(Arc::new), Ok)?;
            self.stragglers.prune(crate::target::timeout(&self.service.config));
            match self.service.batch {
                1 => self.singles(&client, records, outcomes).await?,
                _ => self.batches.write(&client, &self.stragglers, records, outcomes).await?,
            }
            // A new client resolves names and reads files again, which may be the repair.
            self.client = (client.is_new() || !outcomes.iter().any(has_failed)).then_some(client);
            Ok(())
        })
    }
}
