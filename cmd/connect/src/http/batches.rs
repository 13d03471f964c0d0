//! Sends batches, one after the other, and finds a record for which the service gives no answer.
//!
//! Perhaps only the answer was lost, so a failed batch is first repeated as it was. Then the driver halves it. If the
//! failure has taken long, the parts get only [`PATIENCE`], or the search would take many timeouts. At its end, the
//! record is a [straggler](super::stragglers). Its key stays out of batches until the service answers for that key.

use super::client::Answer;
use super::request::Request;
use super::stragglers::{PATIENCE, Stragglers};
use super::{Client, Service};
use crate::{Context, Fault, Outcome, Record, RecordId};
use std::collections::{HashSet, VecDeque};
use std::sync::Arc;
use tokio::time::{Instant, timeout};

/// Failed batches that are remembered. The retries of held keys can come between a batch and its repetition.
const UNANSWERED_MAX: usize = 64;

pub(super) struct Batches {
    service: Arc<Service>,
    context: Context,
    /// The first and the last record of batches that the service may have. A repetition must not be longer, because
    /// that would change the idempotency key.
    unanswered: VecDeque<(RecordId, RecordId)>,
    /// The records of the last batch that has stalled.
    searched: HashSet<RecordId>,
    /// The keys whose records go alone.
    silent_keys: HashSet<String>,
}

impl Batches {
    pub(super) fn new(service: Arc<Service>, context: Context) -> Self {
        Self { service, context, unanswered: VecDeque::new(), searched: HashSet::new(), silent_keys: HashSet::new() }
    }

    /// The first records that may go together, and whether they are a repetition.
    fn choose<'a>(&mut self, records: &'a [Record<'a>]) -> (&'a [Record<'a>], bool) {
        let failed = self.unanswered.iter().position(|(first, _)| *first == records[0].id);
        let last = failed.and_then(|at| self.unanswered.remove(at)).map(|(_, last)| last);
        let is_search = self.searched.contains(&records[0].id);
        let may_join = |it: &Record<'_>| {
            (self.silent_keys.is_empty() || !self.silent_keys.contains(self.service.key(it)))
                && (!is_search || self.searched.contains(&it.id))
        };
        let first = records.split_inclusive(|it| Some(it.id) == last).next().unwrap_or(records);
        let count = first.iter().take(self.service.batch).take_while(|it| may_join(it)).count();
        (&records[..count.max(1)], last.is_some())
    }

    pub(super) async fn write(
        &mut self,
        client: &Arc<Client>,
        stragglers: &Stragglers,
        records: &[Record<'_>],
        outcomes: &mut [Outcome],
    ) -> Result<(), Fault> {
        let (records, is_repeated) = self.choose(records);
        let Some((request, members)) = self.service.batch_request(records, outcomes) else { return Ok(()) };
        let ids = Vec::from_iter(members.iter().map(|&at| records[at].id));
        let outcome = match members[..] {
            [only] => self.post_one(client.clone(), stragglers, request, &records[only]).await,
            _ => self.post_several(client, request, &ids, is_repeated).await,
        };
        if outcome != Ok(Outcome::Written) {
            // Records that could not be rendered wait for their turn, so that dead letters keep their order.
            outcomes[members[0]..].fill(Outcome::Open);
        }
        if !matches!(outcome, Ok(Outcome::Written | Outcome::Refused(Fault::Bad(_)))) {
            self.unanswered.truncate(UNANSWERED_MAX - 1);
            self.unanswered.push_front((ids[0], ids[ids.len() - 1]));
        }
        let outcome = match outcome? {
            Outcome::Refused(fault) if members.len() > 1 => Outcome::Refused(Fault::BadAmong(fault.to_string())),
            outcome => outcome,
        };
        members.into_iter().for_each(|at| outcomes[at] = outcome.clone());
        Ok(())
    }

    async fn post_one(
        &mut self,
        client: Arc<Client>,
        stragglers: &Stragglers,
        request: Request,
        record: &Record<'_>,
    ) -> Answer {
        let key = self.service.key(record);
        let outcome = stragglers.outcome(record.id, Box::pin(async move { client.post(request).await })).await?;
        if outcome == Outcome::Pending {
            self.silent_keys.insert(key.to_owned());
        } else if outcome == Outcome::Written && self.silent_keys.remove(key) {
            // The service may just be slow, and then larger requests suit it better.
            self.searched.clear();
        }
        Ok(outcome)
    }

    async fn post_several(&mut self, client: &Client, request: Request, ids: &[RecordId], is_repeated: bool) -> Answer {
        let (began, post) = (Instant::now(), client.post(request));
        let answer = if self.searched.contains(&ids[0]) { timeout(PATIENCE, post).await } else { Ok(post.await) };
        match answer.unwrap_or_else(|late| Ok(Outcome::Refused(Fault::BadAmong(late.to_string()))))? {
            Outcome::Refused(fault @ Fault::Passing(..)) if !is_repeated => Err(fault),
            outcome @ Outcome::Refused(Fault::Passing(..)) if began.elapsed() > PATIENCE => {
                (self.context.stalled)(1);
                self.searched = ids.iter().copied().collect();
                Ok(outcome)
            }
            outcome => Ok(outcome),
        }
    }
}
