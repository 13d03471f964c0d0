//! The order of requests. Batches go one after the other. Single records go in *strands*: these run at the same time,
//! each sends one request at a time, and all records of a key are in the same strand.

use super::client::Failure;
use super::stragglers::Stragglers;
use super::{Client, Service};
use crate::{Fault, Outcome, Record, RecordId, Sink};
use bifro_core::queue::Share;
use futures_util::future::{BoxFuture, join_all};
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
    /// The first and the last record of a batch that the service may have. Its repetition must not be longer, because
    /// that would change the idempotency key.
    unanswered: Option<(RecordId, RecordId)>,
}

impl Poster {
    pub(super) fn new(service: Arc<Service>) -> Self {
        Self { service, client: None, stragglers: Stragglers::default(), unanswered: None }
    }

    async fn singles(
        &self,
        client: &Arc<Client>,
        records: &[Record<'_>],
        outcomes: &mut [Outcome],
    ) -> Result<(), Fault> {
        let level = self.service.config.partition_by.as_deref().and_then(|by| by.strip_prefix("topic.")?.parse().ok());
        let share = Share { partitions: 1, key_level: level.unwrap_or(0), index: 0 };
        let (mut strands, mut strand_of_key) = ([const { Vec::new() }; STRANDS], HashMap::new());
        self.stragglers.prune(crate::target::timeout(&self.service.config));
        let free = STRANDS - self.stragglers.count();
        for (record, outcome) in records.iter().zip(outcomes).take(WINDOW) {
            let next = strand_of_key.len() % free;
            strands[*strand_of_key.entry(share.key(record.topic)).or_insert(next)].push((record, outcome));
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
            let post = async move { client.post(request.map_err(|why| Failure::Request(Fault::Bad(why)))?).await };
            *outcome = match self.stragglers.answer(record.id, Box::pin(post)).await {
                None => Outcome::Pending,
                Some(Ok(())) => Outcome::Written,
                Some(Err(Failure::Request(fault))) => Outcome::Refused(fault),
                Some(Err(Failure::Service(fault))) => {
                    is_down.store(true, Ordering::Relaxed);
                    return Some(fault);
                }
            };
            let holds_lane = *outcome == Outcome::Pending || has_failed(outcome);
            if holds_lane || is_down.load(Ordering::Relaxed) || began.elapsed() >= WRITE_TIME {
                break;
            }
        }
        None
    }

    async fn batch(&mut self, client: &Client, records: &[Record<'_>], outcomes: &mut [Outcome]) -> Result<(), Fault> {
        let repeated = self.unanswered.take().filter(|(first, _)| *first == records[0].id);
        let last = repeated.and_then(|(_, last)| records.iter().position(|record| record.id == last));
        let records = last.map_or(records, |last| &records[..=last]);
        let Some((request, members)) = self.service.batch_request(records, outcomes) else { return Ok(()) };
        let answer = client.post(request).await;
        if answer.is_err() {
            // Records that could not be rendered wait for their turn, so that dead letters keep their order.
            outcomes[members[0]..].fill(Outcome::Open);
        }
        if !matches!(answer, Ok(()) | Err(Failure::Request(Fault::Bad(_)))) {
            self.unanswered = Some((records[members[0]].id, records[members[members.len() - 1]].id));
        }
        let outcome = match answer {
            Ok(()) => Outcome::Written,
            Err(Failure::Service(fault)) => return Err(fault),
            Err(Failure::Request(fault)) if members.len() == 1 => Outcome::Refused(fault),
            // Perhaps only the answer was lost. So the same batch is sent once more before it is divided.
            Err(Failure::Request(fault @ Fault::Passing(..))) if repeated.is_none() => return Err(fault),
            Err(Failure::Request(fault)) => Outcome::Refused(Fault::BadAmong(fault.to_string())),
        };
        members.into_iter().for_each(|at| outcomes[at] = outcome.clone());
        Ok(())
    }
}

const fn has_failed(outcome: &Outcome) -> bool {
    matches!(outcome, Outcome::Refused(Fault::Passing(..) | Fault::Standing(_)))
}

impl Sink for Poster {
    fn write<'a>(
        &'a mut self,
        records: &'a [Record<'a>],
        outcomes: &'a mut [Outcome],
    ) -> BoxFuture<'a, Result<(), Fault>> {
        Box::pin(async move {
            let kept = self.client.take().filter(|client| client.is_fresh());
            let client = kept.map_or_else(|| Client::new(&self.service).map(Arc::new), Ok)?;
            match self.service.batch {
                1 => self.singles(&client, records, outcomes).await?,
                _ => self.batch(&client, records, outcomes).await?,
            }
            // A new client resolves names and reads files again, which may be the repair.
            self.client = (client.is_new() || !outcomes.iter().any(has_failed)).then_some(client);
            Ok(())
        })
    }
}
