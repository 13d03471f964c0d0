//! Keeps clients away from a starting node until the new queues of its file get all their messages.
//!
//! A partition without a leader cannot say whether it exists. So the record `opening/TENANT/NAME` is written with a
//! declaration that has a new filter, and is deleted when all partitions have that filter. It outlasts a restart, and
//! other nodes with the same file see it too. A queue without the record never keeps a node from starting.

use super::catalog::shape_of;
use super::upkeep::{AT_ONCE, establish};
use super::{QueueKey, Queues};
use crate::cells::Phase;
use crate::local::tasks::join_limited;
use crate::records::replication;
use bifro_access::directory::Record;
use bifro_access::lock;
use bifro_events::clock;
use std::sync::Arc;
use std::time::Duration;

const PAUSE: Duration = Duration::from_millis(500);

fn record_of(QueueKey { tenant, name }: &QueueKey) -> String {
    format!("opening/{tenant}/{name}")
}

pub(super) fn is_marked(queues: &Queues, key: &QueueKey) -> bool {
    queues.store.directory.get(&record_of(key)) == Some(true)
}

/// The mark that must be written with a declaration, if that has a new filter.
pub(super) fn mark_for(queues: &Queues, declaration: &Record) -> Option<Record> {
    let shape = shape_of(declaration)?;
    let (catalog, key) = (queues.catalog(), QueueKey::of(&shape));
    let is_new = |filter: &String| catalog.get(&key).is_none_or(|old| !old.shape.terms.filters.contains(filter));
    shape.terms.filters.iter().any(is_new).then(|| Record::new(record_of(&key), &true, None))
}

/// Returns when the marked queues of the file get all their messages, however long that takes. A reload can end the
/// wait too. Fails if a partition refuses for good.
pub(super) async fn complete(queues: &Queues) -> Result<(), String> {
    while queues.local.state.readiness.phase() != Phase::Draining {
        let file = lock(&queues.file).clone();
        let marked = Vec::from_iter(file.keys().filter(|key| is_marked(queues, key)));
        let outcomes = join_limited(AT_ONCE, marked.iter().map(|key| establish(queues, key))).await;
        let (mut deletions, mut failures) = (Vec::new(), Vec::new());
        for (key, outcome) in marked.into_iter().zip(outcomes) {
            match outcome {
                Ok(()) => deletions.push(Record::deletion(record_of(key), clock::now())),
                Err(problem) => failures.push((key, problem)),
            }
        }
        if !deletions.is_empty() {
            // A mark that stays is deleted at the next start.
            _ = replication::write(&queues.store, deletions).await;
        }
        if let Some((key, refusal)) = failures.iter().find(|(_, problem)| !problem.is_temporary()) {
            return Err(format!(
                "{key} cannot be created: {}; correct that, or remove it from the file",
                refusal.detail
            ));
        }
        let Some((key, problem)) = failures.first() else { break };
        tracing::warn!(
            tenant = key.tenant,
            queue = key.name,
            problem = problem.detail,
            "a new queue waits for its partitions, and a starting node admits no clients until then: start the missing \
             nodes, or remove the queue from the file"
        );
        tokio::time::sleep(PAUSE).await;
    }
    Ok(())
}

pub(super) async fn complete_after_reload(queues: Arc<Queues>) {
    if let Err(problem) = complete(&queues).await {
        tracing::error!(problem, "a new queue gets no messages");
    }
}
