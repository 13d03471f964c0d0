//! Calls between nodes. The call and its answer may each be lost or late, and the call may arrive twice.

use super::Kind;
use super::cluster::{Cluster, Node};
use super::executor::Mailbox;
use crate::queue::Moment;
use bifro_api_types::Problem;
use bifro_protocols::Process;
use std::rc::Rc;
use std::time::Duration;

const DELAY_MAX: Duration = Duration::from_millis(5);
/// The delay of a late call is up to one of these.
pub(super) const LATE_BY: [Duration; 2] = [Duration::from_secs(2), Duration::from_secs(8)];

pub(super) type Answer<T> = Result<T, Problem>;

/// A call that is under way.
pub(super) struct Call<T> {
    cluster: Rc<Cluster>,
    answer: Rc<Mailbox<Answer<T>>>,
    deadline: Moment,
}

impl<T> Call<T> {
    pub(super) async fn answer(self) -> Answer<T> {
        let answer = self.answer.take(&self.cluster.tasks, self.deadline).await;
        answer.unwrap_or_else(|| Err(Problem::unavailable("no answer")))
    }
}

/// How long a call or an answer travels. `None` if it is lost.
fn travel(cluster: &Cluster, from: &Node, to: &Node) -> Option<Duration> {
    if from.process == to.process {
        return Some(Duration::ZERO);
    }
    let is_lossy = cluster.has(Kind::Loss);
    if from.machine.side != to.machine.side || is_lossy && cluster.one_in(30) {
        cluster.report.borrow_mut().lost += 1;
        return None;
    }
    if is_lossy && cluster.one_in(20) {
        cluster.report.borrow_mut().late += 1;
        return Some(cluster.up_to(LATE_BY[cluster.below(2) as usize]));
    }
    Some(cluster.up_to(DELAY_MAX))
}

impl Node {
    /// Starts `serve` on a process, which may be this one.
    pub(super) fn call<T: 'static, F: Future<Output = Answer<T>> + 'static>(
        self: &Rc<Self>,
        to: Process,
        timeout: Duration,
        serve: impl Fn(Rc<Self>) -> F,
    ) -> Call<T> {
        let (cluster, answer) = (&self.cluster, Rc::new(Mailbox::default()));
        let is_repeated = to != self.process && cluster.has(Kind::Loss) && cluster.one_in(30);
        cluster.report.borrow_mut().calls += u64::from(to != self.process);
        cluster.report.borrow_mut().repeated += u64::from(is_repeated);
        let callee = cluster.machine(to.id).and_then(|machine| machine.node()).filter(|node| node.process == to);
        for callee in callee.iter().cycle().take(1 + usize::from(is_repeated)) {
            let Some(delay) = travel(cluster, self, callee) else { continue };
            let (caller, callee, served, answer) =
                (self.clone(), callee.clone(), serve(callee.clone()), answer.clone());
            let task = async move {
                let (outcome, cluster) = (served.await, caller.cluster.clone());
                if let Some(delay) = travel(&cluster, &callee, &caller) {
                    let deliver = async move { answer.put(&caller.cluster.tasks, outcome) };
                    cluster.tasks.spawn(None, delay, Box::pin(deliver));
                }
            };
            cluster.tasks.spawn(Some(to.nonce), delay, Box::pin(task));
        }
        Call { cluster: cluster.clone(), answer, deadline: cluster.now() + timeout }
    }
}
