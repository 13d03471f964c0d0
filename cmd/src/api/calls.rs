//! A [`Call`] is the part of a request that runs on one node. On this node it is a function call. To another one it
//! travels as its name, a line break and JSON, so that releases can add calls and fields.

use super::join::join_all;
use super::{Api, Problem, dashboard, figures, refusals, routes, state, streams, sys, walk};
use crate::admin::Phase;
use bifro_cluster::tasks;
use bifro_cluster::{CALL_BYTES_MAX, CallError, CallHandler};
use bifro_core::ids::NodeId;
use bifro_core::roles::Roles;
use bifro_swim::{Announcement, Status};
use futures_util::future::BoxFuture;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::sync::Arc;
use std::time::Duration;

/// A request to one node.
pub(super) trait Call: Serialize + DeserializeOwned + Clone + Send + Sync + 'static {
    /// Its name between nodes.
    const NAME: &str;
    /// How long the caller waits for another node.
    const TIMEOUT: Duration = Duration::from_secs(3);

    type Answer: Serialize + DeserializeOwned + Send;

    fn run(self, api: &Arc<Api>) -> impl Future<Output = Result<Self::Answer, Problem>> + Send;
}

/// A live node.
#[derive(Clone, Debug)]
pub(super) struct Member {
    pub(super) id: NodeId,
    /// Identifies its process.
    pub(super) nonce: u64,
    pub(super) keeps_retained: bool,
    /// None for this node.
    pub(super) remote: Option<Announcement>,
}

/// A part of the cluster that is missing from an answer.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
pub(super) struct Unanswered {
    /// The node; none if ranges have no leader.
    pub(super) node: Option<String>,
    /// Why.
    pub(super) reason: String,
}

impl Unanswered {
    pub(super) fn is_older(&self) -> bool {
        self.reason.ends_with(OLDER)
    }

    pub(super) fn of(node: NodeId, reason: impl Into<String>) -> Self {
        Self { node: Some(node.to_string()), reason: reason.into() }
    }
}

/// What all nodes have answered.
pub(super) struct Answers<T> {
    pub(super) answers: Vec<(Member, T)>,
    pub(super) unanswered: Vec<Unanswered>,
}

impl<T> Answers<T> {
    pub(super) fn split(self) -> (impl Iterator<Item = T>, Vec<Unanswered>) {
        (self.answers.into_iter().map(|(_, answer)| answer), self.unanswered)
    }
}

/// The end of the problem with a node of an older release.
pub(super) const OLDER: &str = " runs an older release";

impl Api {
    pub(super) fn me(&self) -> Member {
        let view = self.admin.cluster.handle().map(|handle| handle.view.get());
        let keeps_retained = view.is_none_or(|view| view.me.duties.roles.has(Roles::RETAIN));
        let nonce = self.process.get().map_or(0, |process| process.nonce);
        Member { id: self.node(), nonce, keeps_retained, remote: None }
    }

    /// The live nodes in the order of their ids, and the dead ones that may be just cut off.
    pub(super) fn members(&self) -> (Vec<Member>, Vec<Unanswered>) {
        let (mut live, mut dead) = (vec![self.me()], Vec::new());
        let view = self.admin.cluster.handle().map(|handle| handle.view.get());
        for member in view.iter().flat_map(|view| &view.members) {
            let Announcement { id, nonce, duties, .. } = member.announcement;
            if member.status.is_present() {
                let (keeps_retained, remote) = (duties.roles.has(Roles::RETAIN), Some(member.announcement.clone()));
                live.push(Member { id, nonce, keeps_retained, remote });
            } else if member.status == Status::Dead && !member.evicted {
                dead.push(Unanswered::of(id, format!("{id} is dead, or cut off")));
            }
        }
        live.sort_by_key(|member| member.id);
        (live, dead)
    }

    /// Runs a call on a node.
    pub(super) async fn call<C: Call>(self: &Arc<Self>, member: &Member, call: C) -> Result<C::Answer, Problem> {
        let Some(remote) = &member.remote else { return call.run(self).await };
        let mut request = format!("{}\n", C::NAME).into_bytes();
        serde_json::to_writer(&mut request, &call).expect("calls are JSON");
        let answer = self.call_remote(remote, request, C::TIMEOUT).await?;
        serde_json::from_slice(&answer).unwrap_or_else(|error| Err(unreadable(&error)))
    }

    async fn call_remote(&self, to: &Announcement, request: Vec<u8>, within: Duration) -> Result<Vec<u8>, Problem> {
        let handle = self.admin.cluster.handle().expect("only a member of a cluster knows other nodes");
        if !fits(&request) {
            return Err(too_large());
        }
        handle.call(to.clone(), request, within).await.map_err(|error| match error {
            CallError::Older => Problem::unavailable(format!("{}{OLDER}", to.id)),
            CallError::Silent => {
                self.metrics.calls_unanswered.add(1);
                Problem::unavailable(format!("{} does not answer", to.id))
            }
        })
    }

    /// Runs a call on all live nodes at once.
    pub(super) async fn call_all<C: Call>(self: &Arc<Self>, call: C) -> Answers<C::Answer> {
        let (members, mut unanswered) = self.members();
        let called: Vec<_> = members.iter().map(|member| self.call(member, call.clone())).collect();
        let results = join_all(called).await;
        let mut answers = Vec::new();
        for (member, result) in members.into_iter().zip(results) {
            match result {
                Ok(answer) => answers.push((member, answer)),
                Err(problem) => unanswered.push(Unanswered::of(member.id, problem.detail)),
            }
        }
        Answers { answers, unanswered }
    }

    /// Serves the calls of other nodes on the admin thread.
    pub(crate) fn call_handler(self: Arc<Self>, runtime: tokio::runtime::Handle) -> CallHandler {
        Box::new(move |request, answer| {
            let api = self.clone();
            runtime.spawn(tasks::task(async move {
                let answered = dispatch(&api, &request)
                    .await
                    .and_then(|json| if fits(&json) { Ok(json) } else { Err(too_large()) });
                // The caller may have given up.
                let _ = answer.send(answered.unwrap_or_else(|problem| to_json(&Err::<(), _>(problem))));
            }));
        })
    }
}

async fn dispatch(api: &Arc<Api>, request: &[u8]) -> Result<Vec<u8>, Problem> {
    let (name, json) = request.split_at(request.iter().position(|&byte| byte == b'\n').unwrap_or_default());
    // A starting node has no clients to report yet. It must not miss a ban or a revoked key, though.
    let is_starting = matches!(api.admin.readiness.phase(), Phase::Founding | Phase::Starting);
    if is_starting && ![state::Merge::NAME, state::Fetch::NAME].iter().any(|allowed| allowed.as_bytes() == name) {
        return Err(Problem::unavailable(format!("{} is starting", api.node())));
    }
    macro_rules! serve {
        ($($call:ty),* $(,)?) => {
            $(if name == <$call>::NAME.as_bytes() { return serve::<$call>(api, json).await; })*
        };
    }
    serve!(
        dashboard::recorder::ListLed,
        figures::Count,
        refusals::Recall,
        routes::backup::ExportRetained,
        routes::backup::ExportSessions,
        routes::clients::Disconnect,
        routes::clients::FindClient,
        routes::clients::ListClients,
        routes::cluster::ListListeners,
        routes::history::ListChanges,
        routes::history::ListSamples,
        routes::keys::LastUses,
        routes::messages::CountReceivers,
        routes::restore::Import,
        routes::retained::ReadRetained,
        routes::sessions::ListSessions,
        routes::sessions::OnSession,
        routes::status::Examine,
        routes::subscriptions::ChangeConnected,
        routes::subscriptions::ListSubscriptions,
        routes::tenants::ListTenants,
        routes::top::Rank,
        state::Fetch,
        state::Merge,
        streams::Poll,
        sys::PublishSys,
        walk::Survey,
    );
    Err(Problem::unavailable(format!("{}{OLDER}", api.node())))
}

fn serve<'a, C: Call>(api: &'a Arc<Api>, json: &'a [u8]) -> BoxFuture<'a, Result<Vec<u8>, Problem>> {
    Box::pin(async move {
        let call: C = serde_json::from_slice(json).map_err(|error| unreadable(&error))?;
        Ok(to_json(&call.run(api).await))
    })
}

fn to_json(answer: &impl Serialize) -> Vec<u8> {
    serde_json::to_vec(answer).expect("answers are JSON")
}

/// Leaves room for the header of the frame.
const fn fits(message: &[u8]) -> bool {
    message.len() + 64 <= CALL_BYTES_MAX
}

fn too_large() -> Problem {
    Problem::conflict(format!("more than {} MiB cannot go between nodes at once", CALL_BYTES_MAX >> 20))
}

fn unreadable(error: &serde_json::Error) -> Problem {
    Problem::unavailable(format!("another node is not understood ({error}): does it run another release?"))
}
