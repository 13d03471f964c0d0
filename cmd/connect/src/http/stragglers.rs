//! Requests whose answers take long. They go on beside later writes, so that a silent URL holds up only its own key.

use super::client::Answer;
use crate::{Outcome, RecordId};
use futures_util::future::BoxFuture;
use std::sync::{Mutex, MutexGuard};
use std::time::{Duration, Instant};
use tokio::task::JoinSet;

/// How long a write waits for an answer, if there is room for another straggler.
pub(super) const PATIENCE: Duration = Duration::from_secs(2);

/// With more of them, the whole service is slow, and writes wait for it.
const STRAGGLERS_MAX: usize = 4;

/// An answer that was not asked for in this time belongs to a message that has left the queue.
const KEPT_FOR: Duration = Duration::from_secs(60);

struct Straggler {
    id: RecordId,
    /// Dropping it ends the request.
    task: JoinSet<Answer>,
    asked_at: Instant,
}

#[derive(Default)]
pub(super) struct Stragglers(Mutex<Vec<Straggler>>);

impl Stragglers {
    fn all(&self) -> MutexGuard<'_, Vec<Straggler>> {
        self.0.lock().expect("a panic ends the sink")
    }

    pub(super) fn count(&self) -> usize {
        self.all().len()
    }

    /// Forgets those that are no longer asked for. By then, their requests have ended.
    pub(super) fn prune(&self, timeout: Duration) {
        self.all().retain(|it| it.asked_at.elapsed() < timeout + KEPT_FOR);
    }

    /// Runs `post`, unless the record's request is open already. Fails if the whole service does.
    pub(super) async fn outcome(&self, id: RecordId, mut post: BoxFuture<'static, Answer>) -> Answer {
        {
            let mut all = self.all();
            if let Some(at) = all.iter().position(|it| it.id == id) {
                all[at].asked_at = Instant::now();
                let Some(answer) = all[at].task.try_join_next() else { return Ok(Outcome::Pending) };
                all.swap_remove(at);
                return answer.unwrap_or(Ok(Outcome::Pending));
            }
        }
        match tokio::time::timeout(PATIENCE, &mut post).await {
            Ok(answer) => answer,
            Err(_) if self.count() == STRAGGLERS_MAX => post.await,
            Err(_) => {
                self.all().push(Straggler { id, task: JoinSet::from_iter([post]), asked_at: Instant::now() });
                Ok(Outcome::Pending)
            }
        }
    }
}
