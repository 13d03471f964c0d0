//! A [`Call`] is the part of a request that runs on one node. On this node it is a function call. To another one it
//! travels as its name, a line break and JSON, so that releases can add calls and fields.

use super::local::Local;
use super::tasks::join_all;
use super::{
    Control, accounts, backlogs, cluster, deletion, detours, figures, history, locate, operations, queues, quotas,
    refusals, replication, streams, sys, usage, waivers, walk,
};
use bifro_api_types::{Problem, Unanswered};
use bifro_cluster::{CALL_BYTES_MAX, CallHandler};
use bifro_core::ids::NodeId;
use bifro_core::roles::Roles;
use bifro_core::timing::api::{CALL_TIMEOUT, LONG_CALL_TIMEOUT};
use bifro_core::version::FeatureLevel;
use bifro_swim::{Announcement, Status};
use futures_util::future::BoxFuture;
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::value::{RawValue, to_raw_value};
use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

/// A request to one node.
pub trait Call: Listed + Serialize + DeserializeOwned + Clone + Send + Sync + 'static {
    /// How long the caller waits for another node.
    const TIMEOUT: Duration = CALL_TIMEOUT;
    /// Whether a node serves it while it starts, when it has no clients to report yet.
    const IS_SERVED_EARLY: bool = false;

    type Answer: Serialize + DeserializeOwned + Send;

    fn run(self, control: &Arc<Control>) -> impl Future<Output = Result<Self::Answer, Problem>> + Send;
}

/// A call that nodes serve. Only `calls!` implements it, so a call that is missing there does not compile.
pub trait Listed {
    /// Its name between nodes.
    const NAME: &str;
}

/// A call of any type, so that the code that sends calls is compiled once.
pub(super) struct Encoded {
    pub(super) name: String,
    pub(super) call: Box<RawValue>,
    pub(super) within: Duration,
}

impl Encoded {
    pub(super) fn of<C: Call>(call: C) -> Self {
        const { assert!(C::TIMEOUT.as_millis() <= LONG_CALL_TIMEOUT.as_millis(), "a call ends before its request") };
        Self { name: C::NAME.to_owned(), call: to_raw_value(&call).expect("calls are JSON"), within: C::TIMEOUT }
    }
}

/// The name of a call, and the function that serves its JSON.
pub(super) type Served =
    (&'static str, for<'a> fn(&'a Arc<Control>, &'a [u8]) -> BoxFuture<'a, Result<Vec<u8>, Problem>>);

/// Names a module's calls, and defines its `calls()`.
macro_rules! calls {
    ($($call:ident = $name:literal),+ $(,)?) => {
        $(impl $crate::calls::Listed for $call {
            const NAME: &str = $name;
        })+

        pub(crate) fn calls() -> Vec<$crate::calls::Served> {
            vec![$(($name, $crate::calls::serve::<$call>)),+]
        }
    };
}

fn all_calls() -> Vec<Served> {
    use cluster::{drain, intents, rebalance, stop, upgrade};
    let maintenance = [drain::calls(), intents::calls(), rebalance::calls(), stop::calls(), upgrade::calls()];
    let of_cluster = [maintenance.concat(), cluster::moving::calls(), history::recorder::calls(), detours::calls()];
    let others = [figures::calls(), locate::calls(), refusals::calls(), replication::calls(), streams::calls()];
    let of_tenants =
        [accounts::calls(), deletion::calls(), queues::calls(), quotas::calls(), usage::calls(), waivers::calls()];
    let rest = [backlogs::calls(), operations::calls(), sys::calls(), walk::calls()];
    [of_cluster.concat(), of_tenants.concat(), others.concat(), rest.concat()].concat()
}

/// A live node.
#[derive(Clone, Debug)]
pub struct Member {
    pub(super) id: NodeId,
    /// Identifies its process.
    pub(super) nonce: u64,
    pub(super) keeps_retained: bool,
    /// None for this node.
    pub remote: Option<Announcement>,
}

/// The nodes that can be called.
#[derive(Debug)]
pub struct Peers {
    pub(super) local: Arc<Local>,
    pub(super) detours: detours::Detours,
    /// How long an absent node counts as missing.
    eviction_grace: Duration,
}

impl Peers {
    pub(super) fn new(local: Arc<Local>, eviction_grace: Duration) -> Self {
        Self { local, detours: detours::Detours::default(), eviction_grace }
    }

    /// Whether no other node is running or expected to return.
    pub(super) fn is_alone(&self) -> bool {
        let Some(view) = self.local.state.cluster.view() else { return true };
        view.unseen.is_empty() && view.members.iter().all(|member| member.status == Status::Removed)
    }

    /// The level that all members have, including those that are down.
    pub(super) fn level(&self) -> FeatureLevel {
        let state = &self.local.state;
        let own =
            state.storage.get().map_or(FeatureLevel::NEWEST, |cells| cells.format().level().max(FeatureLevel::V0_6));
        state.cluster.view().map_or(own, |view| view.levels().lowest())
    }

    /// Whether this is a node of the cluster, in any state.
    pub(super) fn knows(&self, id: NodeId) -> bool {
        let view = self.local.state.cluster.view();
        let is_member = view.iter().flat_map(|view| &view.members).any(|member| member.announcement.id == id);
        is_member || view.iter().flat_map(|view| &view.unseen).any(|peer| peer.id == id) || id == self.local.node()
    }

    pub(super) fn me(&self) -> Member {
        let view = self.local.state.cluster.view();
        let keeps_retained = view.is_none_or(|view| view.me.duties.roles.has(Roles::RETAIN));
        Member { id: self.local.node(), nonce: self.local.nonce(), keeps_retained, remote: None }
    }

    /// False while this node is joining or shut out.
    pub(super) fn works(&self) -> bool {
        self.local.state.cluster.view().is_none_or(|view| view.verdicts.of(view.me.id).state.works())
    }

    /// The live nodes in the order of their ids, this one included, and the dead ones that may be just cut off.
    ///
    /// The others choose their coordinators without a node that does not work. So such a node sees only itself.
    pub fn members(&self) -> (Vec<Member>, Vec<Unanswered>) {
        let (mut live, mut dead) = self.members_in_any_state();
        if !self.works() {
            for Member { id, .. } in live.extract_if(.., |member| member.remote.is_some()) {
                dead.push(Unanswered::of(id, format!("{id} is not asked while this node is joining or shut out")));
            }
        }
        (live, dead)
    }

    /// As [`Self::members`], even if this node does not work. For calls that need no coordinator.
    pub(super) fn members_in_any_state(&self) -> (Vec<Member>, Vec<Unanswered>) {
        let (mut live, mut dead) = (vec![self.me()], Vec::new());
        let view = self.local.state.cluster.view();
        for member in view.iter().flat_map(|view| view.judged_members()) {
            let Announcement { id, nonce, duties, .. } = member.announcement;
            if member.status.is_present() {
                let (keeps_retained, remote) = (duties.roles.has(Roles::RETAIN), Some(member.announcement.clone()));
                live.push(Member { id, nonce, keeps_retained, remote });
            } else if member.status == Status::Dead && !member.evicted {
                let verdict = view.as_ref().and_then(|view| view.verdicts.of(id).explain(&member.announcement));
                dead.push(Unanswered::of(id, verdict.unwrap_or_else(|| format!("{id} is dead, or cut off"))));
            }
        }
        if self.local.uptime() < self.eviction_grace {
            for id in view.iter().flat_map(|view| &view.unseen).map(|peer| peer.id) {
                dead.push(Unanswered::of(id, format!("{id} has not been reached since this node started")));
            }
        }
        bifro_core::sort::by_key(&mut live, |member| member.id);
        (live, dead)
    }

    /// The live nodes without this one, even if this node does not work.
    pub(super) fn others(&self) -> Vec<Member> {
        self.members_in_any_state().0.into_iter().filter(|member| member.remote.is_some()).collect()
    }

    /// Sends a call directly, and returns the JSON of its outcome.
    pub(super) async fn send(
        &self,
        to: &Announcement,
        Encoded { name, call, within }: Encoded,
    ) -> Result<Vec<u8>, Problem> {
        let handle = self.local.state.cluster.handle().expect("only a member of a cluster knows other nodes");
        let request = within_limit([name.as_bytes(), b"\n", call.get().as_bytes()].concat())?;
        match handle.call(to.clone(), request, within).await {
            Some(answer) => Ok(answer),
            None => {
                self.local.metrics.calls_unanswered.add(1);
                Err(Problem::unavailable(format!("{} does not answer", to.id)))
            }
        }
    }
}

/// What the nodes have answered.
pub struct Answers<T> {
    pub(super) answers: Vec<(Member, T)>,
    pub unanswered: Vec<Unanswered>,
}

impl<T> Answers<T> {
    /// The ids of the nodes that have answered.
    pub fn nodes(&self) -> Vec<String> {
        self.answers.iter().map(|(member, _)| member.id.to_string()).collect()
    }

    pub fn split(self) -> (impl Iterator<Item = T>, Vec<Unanswered>) {
        (self.answers.into_iter().map(|(_, answer)| answer), self.unanswered)
    }
}

impl Control {
    /// Runs a call on a node.
    pub async fn call<C: Call>(self: &Arc<Self>, member: &Member, call: C) -> Result<C::Answer, Problem> {
        match &member.remote {
            Some(remote) => read_answer(detours::call(&self.peers, remote, Encoded::of(call)).await),
            None => call.run(self).await,
        }
    }

    /// Runs a call on all live nodes at once.
    pub async fn call_all<C: Call>(self: &Arc<Self>, call: C) -> Answers<C::Answer> {
        self.call_some(|_| Some(call.clone())).await
    }

    /// Runs a call on each live node for which `call` gives one, at once.
    pub(super) async fn call_some<C: Call>(self: &Arc<Self>, call: impl Fn(NodeId) -> Option<C>) -> Answers<C::Answer> {
        self.call_among(self.peers.members(), call).await
    }

    /// As [`Self::call_some`], with these live and dead nodes.
    pub(super) async fn call_among<C: Call>(
        self: &Arc<Self>,
        (members, mut unanswered): (Vec<Member>, Vec<Unanswered>),
        call: impl Fn(NodeId) -> Option<C>,
    ) -> Answers<C::Answer> {
        let mut called = Vec::new();
        for member in members {
            called.extend(call(member.id).map(|call| async move { (self.call(&member, call).await, member) }));
        }
        let mut answers = Vec::new();
        for (result, member) in join_all(called).await {
            match result {
                Ok(answer) => answers.push((member, answer)),
                Err(problem) => unanswered.push(Unanswered::new(Some(member.id), problem)),
            }
        }
        Answers { answers, unanswered }
    }

    /// Serves the calls of other nodes on the admin thread.
    pub fn call_handler(self: Arc<Self>, runtime: tokio::runtime::Handle) -> CallHandler {
        let served: HashMap<_, _> = all_calls().into_iter().map(|(name, serve)| (name.as_bytes(), serve)).collect();
        Box::new(move |request, answer| {
            let name_bytes = request.iter().position(|&byte| byte == b'\n').unwrap_or_default();
            let (control, serve) = (self.clone(), served.get(&request[..name_bytes]).copied());
            runtime.spawn(async move {
                let answered = match serve {
                    Some(serve) => serve(&control, &request[name_bytes..]).await,
                    None => Err(older(control.local.node())),
                };
                // The caller may have given up.
                let _ = answer.send(answered.unwrap_or_else(|problem| to_json(&Err::<(), _>(problem))));
            });
        })
    }
}

pub(super) fn serve<'a, C: Call>(control: &'a Arc<Control>, json: &'a [u8]) -> BoxFuture<'a, Result<Vec<u8>, Problem>> {
    Box::pin(async move {
        if !C::IS_SERVED_EARLY && control.state().readiness.is_starting() {
            return Err(Problem::unavailable(format!("{} is starting", control.local.node())));
        }
        let call: C = serde_json::from_slice(json).map_err(|error| unreadable(&error))?;
        within_limit(to_json(&call.run(control).await))
    })
}

pub(super) fn read_answer<A: DeserializeOwned>(sent: Result<Vec<u8>, Problem>) -> Result<A, Problem> {
    serde_json::from_slice(&sent?).unwrap_or_else(|error| Err(unreadable(&error)))
}

fn to_json(value: &impl Serialize) -> Vec<u8> {
    serde_json::to_vec(value).expect("calls and answers are JSON")
}

/// Leaves room for the header of the frame.
fn within_limit(message: Vec<u8>) -> Result<Vec<u8>, Problem> {
    let too_large =
        || Problem::conflict(format!("more than {} MiB cannot go between nodes at once", CALL_BYTES_MAX >> 20));
    (message.len() + 64 <= CALL_BYTES_MAX).then_some(message).ok_or_else(too_large)
}

fn older(node: NodeId) -> Problem {
    Problem { older_release: true, ..Problem::unavailable(format!("{node} runs an older release")) }
}

fn unreadable(error: &serde_json::Error) -> Problem {
    Problem::unavailable(format!("the message of another node cannot be read ({error}): does it run another release?"))
}

#[cfg(test)]
mod tests {
    #[test]
    fn every_call_that_the_previous_release_makes_is_served() {
        let served = super::all_calls();
        for name in include_str!("../../../tests/fixtures/v0.5/calls.txt").lines() {
            assert!(served.iter().any(|(served, _)| *served == name), "{name}");
        }
    }

    #[test]
    fn no_two_calls_share_a_name() {
        let mut names: Vec<_> = super::all_calls().into_iter().map(|(name, _)| name).collect();
        names.sort_unstable();
        assert_eq!(names.windows(2).find(|pair| pair[0] == pair[1]), None);
    }
}
