//! A [`Call`] is the part of a request that runs on one node. On this node it is a function call. To another one it
//! travels as its name, a line break and JSON, so that releases can add calls and fields.
//!
//! A caller needs only [`Peers`], which finds the part that runs the call by the call's name. In between, calls and
//! answers are [`Erased`], so that the code that sends and serves them is compiled once.
//!
//! | module | job |
//! |---|---|
//! | `peers` | which nodes there are |
//! | `detours` | takes calls through a third node |
//! | `walk` | reads a list that is spread over the nodes |
//! | `entries` | clients and subscriptions as calls and backups carry them |

/// Names a module's calls and the part that runs them, and defines its `calls()`.
macro_rules! calls {
    ($part:ty: $($call:ident = $name:literal),+ $(,)?) => {
        $(impl $crate::calls::Listed for $call {
            const NAME: &str = $name;
            type Part = $part;
        })+

        pub(crate) fn calls(part: &std::sync::Arc<$part>) -> Vec<$crate::calls::Served> {
            vec![$($crate::calls::Served::of::<$call>(part)),+]
        }
    };
}

pub(crate) mod detours;
pub(crate) mod entries;
mod peers;
pub(crate) mod walk;

pub use peers::Peers;
pub(crate) use peers::{Member, remedy};

use crate::Answer;
use crate::local::tasks::{Erased, Restoring, erase, join_all, restore, spawn};
use bifro_api_types::{Problem, Unanswered};
use bifro_cluster::{CALL_BYTES_MAX, CallHandler};
use bifro_core::ids::NodeId;
use bifro_core::timing::api::{CALL_TIMEOUT, LONG_CALL_TIMEOUT};
use bifro_swim::Announcement;
use futures_util::future::BoxFuture;
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::value::{RawValue, to_raw_value};
use std::sync::Arc;
use std::time::Duration;

/// A request to one node.
pub(crate) trait Call: Listed + Serialize + DeserializeOwned + Clone + Send + Sync + 'static {
    /// How long the caller waits for another node.
    const TIMEOUT: Duration = CALL_TIMEOUT;

    /// Whether a node serves it while it starts, when it has no clients to report yet.
    const IS_SERVED_EARLY: bool = false;

    type Answer: Serialize + DeserializeOwned + Send + 'static;

    fn run(self, part: &Arc<Self::Part>) -> impl Future<Output = Answer<Self::Answer>> + Send;
}

/// A call that nodes serve. Only `calls!` implements it, so a call that is missing there does not compile.
pub(crate) trait Listed {
    /// Its name between nodes.
    const NAME: &str;

    /// The part of the control plane that runs it.
    type Part: Send + Sync + 'static;
}

/// The JSON of one type.
struct Codec {
    write: fn(Erased) -> Box<RawValue>,
    read: fn(&[u8]) -> serde_json::Result<Erased>,
}

impl Codec {
    fn of<T: Serialize + DeserializeOwned + Send + 'static>() -> Self {
        Self {
            write: |value| to_raw_value(&restore::<T>(value)).expect("calls and answers are JSON"),
            read: |json| Ok(erase(serde_json::from_slice::<T>(json)?)),
        }
    }
}

/// All that depends on the type of a call.
pub(crate) struct Served {
    pub(crate) name: &'static str,
    timeout: Duration,
    is_served_early: bool,
    call: Codec,
    answer: Codec,
    run: Box<dyn Fn(Erased) -> BoxFuture<'static, Answer<Erased>> + Send + Sync>,
}

impl Served {
    pub(crate) fn of<C: Call>(part: &Arc<C::Part>) -> Self {
        const { assert!(C::TIMEOUT.as_millis() <= LONG_CALL_TIMEOUT.as_millis(), "a call ends before its request") };
        let part = part.clone();
        Self {
            name: C::NAME,
            timeout: C::TIMEOUT,
            is_served_early: C::IS_SERVED_EARLY,
            call: Codec::of::<C>(),
            answer: Codec::of::<C::Answer>(),
            run: Box::new(move |call| {
                let part = part.clone();
                Box::pin(async move { restore::<C>(call).run(&part).await.map(erase) })
            }),
        }
    }
}

/// The calls of several modules.
pub(crate) fn joined<const N: usize>(groups: [Vec<Served>; N]) -> Vec<Served> {
    Vec::from(groups).into_iter().flatten().collect()
}

#[derive(Clone, Copy)]
enum Way {
    Any,
    /// With this timeout.
    Direct(Duration),
}

/// A call on its way to another node.
struct Encoded {
    name: String,
    call: Box<RawValue>,
    within: Duration,
}

/// What the nodes have answered.
pub(crate) struct Answers<T> {
    pub(crate) answers: Vec<(Member, T)>,
    pub(crate) unanswered: Vec<Unanswered>,
}

impl<T: 'static> Answers<T> {
    fn restored(erased: Answers<Erased>) -> Self {
        let mut answers = Vec::new();
        for (member, answer) in erased.answers {
            answers.push((member, restore(answer)));
        }
        Self { answers, unanswered: erased.unanswered }
    }

    /// The ids of the nodes that have answered.
    pub(crate) fn nodes(&self) -> Vec<String> {
        self.answers.iter().map(|(member, _)| member.id.to_string()).collect()
    }

    pub(crate) fn split(self) -> (impl Iterator<Item = T>, Vec<Unanswered>) {
        (self.answers.into_iter().map(|(_, answer)| answer), self.unanswered)
    }
}

/// The future of a node's answer.
pub(crate) type Calling<'a, T> = Restoring<'a, Answer<Erased>, Answer<T>>;

/// The future of the answers of several nodes.
pub(crate) type Gathering<'a, T> = Restoring<'a, Answers<Erased>, Answers<T>>;

impl Peers {
    /// Runs a call on a node.
    pub(crate) fn call<'a, C: Call>(&'a self, member: &'a Member, call: C) -> Calling<'a, C::Answer> {
        Restoring::answer(self.run(member, C::NAME, erase(call), Way::Any))
    }

    /// As [`Self::call`], but never through a third node, and with another timeout.
    pub(crate) fn call_directly<'a, C: Call>(
        &'a self,
        member: &'a Member,
        call: C,
        within: Duration,
    ) -> Calling<'a, C::Answer> {
        Restoring::answer(self.run(member, C::NAME, erase(call), Way::Direct(within)))
    }

    /// Runs a call on this node.
    pub(crate) fn call_here<C: Call>(&self, call: C) -> Calling<'static, C::Answer> {
        Restoring::answer((self.served(C::NAME).run)(erase(call)))
    }

    /// Runs a call on all live nodes at once.
    pub(crate) fn call_all<C: Call>(&self, call: C) -> Gathering<'_, C::Answer> {
        Restoring::new(self.gather(self.members(), C::NAME, &|_| Some(erase(call.clone()))), Answers::restored)
    }

    /// Runs a call on each live node for which `call` gives one, at once.
    pub(crate) fn call_some<C: Call>(&self, call: impl Fn(NodeId) -> Option<C>) -> Gathering<'_, C::Answer> {
        self.call_among(self.members(), call)
    }

    /// As [`Self::call_some`], with these live and dead nodes.
    pub(crate) fn call_among<C: Call>(
        &self,
        nodes: (Vec<Member>, Vec<Unanswered>),
        call: impl Fn(NodeId) -> Option<C>,
    ) -> Gathering<'_, C::Answer> {
        Restoring::new(self.gather(nodes, C::NAME, &|id| Some(erase(call(id)?))), Answers::restored)
    }

    fn gather(
        &self,
        (members, mut unanswered): (Vec<Member>, Vec<Unanswered>),
        name: &'static str,
        call: &dyn Fn(NodeId) -> Option<Erased>,
    ) -> BoxFuture<'_, Answers<Erased>> {
        let mut called = Vec::new();
        for member in members {
            called.extend(
                call(member.id).map(|call| async move { (self.run(&member, name, call, Way::Any).await, member) }),
            );
        }
        Box::pin(async move {
            let mut answers = Vec::new();
            for (result, member) in join_all(called).await {
                match result {
                    Ok(answer) => answers.push((member, answer)),
                    Err(problem) => unanswered.push(Unanswered::new(Some(member.id), problem)),
                }
            }
            Answers { answers, unanswered }
        })
    }

    fn run<'a>(&'a self, member: &'a Member, name: &str, call: Erased, way: Way) -> BoxFuture<'a, Answer<Erased>> {
        let served = self.served(name);
        let Some(to) = &member.remote else { return (served.run)(call) };
        Box::pin(async move {
            let call = self.encode(served.name, call);
            let outcome = match way {
                Way::Any => detours::send(self, detours::third_node(self, to).await.as_ref(), to, call).await?,
                Way::Direct(within) => self.send(to, Encoded { within, ..call }).await?,
            };
            (served.answer.read)(answer_in(&outcome)?.get().as_bytes()).map_err(|error| unreadable(&error))
        })
    }

    fn encode(&self, name: &str, call: Erased) -> Encoded {
        let served = self.served(name);
        Encoded { name: name.to_owned(), call: (served.call.write)(call), within: served.timeout }
    }

    /// Sends a call directly, and returns the JSON of its outcome.
    async fn send(&self, to: &Announcement, Encoded { name, call, within }: Encoded) -> Answer<Vec<u8>> {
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

    /// Takes all calls. That comes after the parts are made, because they hold the peers.
    pub(crate) fn serve(&self, calls: Vec<Served>) {
        let outcome = self.served.set(calls.into_iter().map(|served| (served.name, served)).collect());
        assert!(outcome.is_ok(), "the parts are assembled once");
    }

    fn find(&self, name: &str) -> Option<&Served> {
        self.served.get().expect("the parts are assembled before they start").get(name)
    }

    fn served(&self, name: &str) -> &Served {
        self.find(name).expect("`Control` lists the calls of every module")
    }

    /// Serves the calls of other nodes on `runtime`.
    pub(crate) fn call_handler(self: Arc<Self>, runtime: tokio::runtime::Handle) -> CallHandler {
        Box::new(move |request, answer| {
            let peers = self.clone();
            let _entered = runtime.enter();
            spawn(async move {
                let outcome = peers.answer(&request).await.map(Ok).and_then(|it| within_limit(to_json(&it)));
                // The caller may have given up.
                let _ = answer.send(outcome.unwrap_or_else(|problem| to_json(&Err(problem))));
            });
        })
    }

    async fn answer(&self, request: &[u8]) -> Answer<Box<RawValue>> {
        let (name, json) = request.split_at(request.iter().position(|&byte| byte == b'\n').unwrap_or_default());
        let node = self.local.node();
        let Some(served) = str::from_utf8(name).ok().and_then(|name| self.find(name)) else {
            let problem = Problem::unavailable(format!("{node} runs an older release"));
            return Err(Problem { older_release: true, ..problem });
        };
        if !served.is_served_early && self.local.state.readiness.is_starting() {
            return Err(Problem::unavailable(format!("{node} is starting")));
        }
        let call = (served.call.read)(json).map_err(|error| unreadable(&error))?;
        (served.run)(call).await.map(served.answer.write)
    }
}

fn to_json(outcome: &Answer<Box<RawValue>>) -> Vec<u8> {
    serde_json::to_vec(outcome).expect("answers and problems are JSON")
}

/// The JSON of the answer in an outcome, or its problem.
fn answer_in(outcome: &[u8]) -> Answer<&RawValue> {
    serde_json::from_slice(outcome).unwrap_or_else(|error| Err(unreadable(&error)))
}

/// Leaves room for the header of the frame.
fn within_limit(message: Vec<u8>) -> Answer<Vec<u8>> {
    let too_large =
        || Problem::conflict(format!("more than {} MiB cannot go between nodes at once", CALL_BYTES_MAX >> 20));
    (message.len() + 64 <= CALL_BYTES_MAX).then_some(message).ok_or_else(too_large)
}

fn unreadable(error: &serde_json::Error) -> Problem {
    Problem::unavailable(format!("the message of another node cannot be read ({error}): does it run another release?"))
}
