//! Persistent sessions: list, show, peek into the queue, clear it, end the session.

use super::clients::Disconnect;
use super::{Answer, Changed, Shared, routes};
use crate::api::access::{Operator, Viewer};
use crate::api::calls::Call;
#[cfg(test)]
use crate::api::extract::Paging;
use crate::api::extract::{Paged, Params};
use crate::api::message::{PREVIEW_BYTES, ShownMessage, qos};
use crate::api::selector::{ANY_TOPIC, ClientName, ClientQuery, Protocol, Selector, address_of};
use crate::api::shards::WRITE_TIMEOUT;
use crate::api::timestamp::Timestamp;
use crate::api::walk::{ELECTION, Found, Item, Over, Page, Part, RETRY_PAUSE, Step, no_leader};
use crate::api::{Api, Problem};
use axum::Json;
use axum::extract::State;
use bifro_core::admin::{Scan, SessionKey, SessionOp, SessionOutcome, SessionReport, Slice, StoreCommand};
use bifro_core::event::Setting;
use bifro_core::ids::{InboxSeq, RangeIdx, TenantIdx};
use bifro_core::ports::{InboxMessage, PortError, SubOptions};
use bifro_core::settings::{Quota, QuotaLimits, Resource, TenantSettings};
use bifro_core::tenant::TenantCtx;
use bifro_mqtt::topic::ParsedFilter;
use bifro_net::broker::AdminCommand;
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use serde::{Deserialize, Serialize};
use std::sync::Arc;
use std::time::{Duration, Instant};

routes! {
    GET "/sessions" => list_sessions,
    GET "/session" => show_session,
    DELETE "/session" => end_session,
    GET "/session/queue" => peek_queue,
    DELETE "/session/queue" => clear_queue,
}

/// A persistent session.
#[derive(Debug, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
pub(in crate::api) struct Session {
    tenant: String,
    client_id: String,
    /// Empty for an anonymous client.
    pub(super) user: String,
    /// From where its client connected last.
    address: Option<String>,
    protocol: Protocol,
    /// The node that leads its range.
    node: String,
    connected: bool,
    /// None while its client is connected, or if it never expires.
    expires_at: Option<Timestamp>,
    subscriptions: usize,
    /// Messages in its queue, those in flight included.
    queued: usize,
    queued_bytes: u64,
    /// When the oldest was queued. None if that was before the node began to lead the range.
    oldest_at: Option<Timestamp>,
}

impl Item for Session {
    fn text_bytes(&self) -> usize {
        self.client_id.len() + self.user.len()
    }
}

/// What to do to a session.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) enum Op {
    Report,
    Peek { from: u64, limit: usize },
    End,
    Clear,
    Subscribe { filter: String, qos: u8 },
    Unsubscribe { filter: String },
}

/// What has come of it.
#[derive(Debug, Serialize, Deserialize)]
pub(in crate::api) enum Outcome {
    Missing,
    /// The connection has to make the change.
    Connected,
    Changed(usize),
    Report(Box<Session>),
    Queue(Vec<ShownMessage>, Option<u64>),
}

pub(super) fn ambiguous() -> Problem {
    Problem::conflict("several users have this client id: name the user").at("user")
}

impl Api {
    /// Why the storage has refused something of a tenant.
    pub(super) fn refused(&self, tenant: &str, error: PortError) -> Problem {
        if error != PortError::QuotaExceeded {
            return Problem::unavailable("the storage is unavailable, so the outcome is unknown: try again");
        }
        Problem::conflict(match self.registry.find(tenant).and_then(|tenant| tenant.quota.take_refusal(Resource::ALL)) {
            Some(Setting::Tenant(key)) => format!("the tenant's {key} is reached"),
            _ => "subscriptions_per_session_max or a quota of the tenant is reached, or a node is short of disk or memory".to_owned(),
        })
    }

    fn session(&self, report: &SessionReport) -> Session {
        Session {
            tenant: report.client.tenant.to_string(),
            client_id: report.client.client_id.to_string(),
            user: report.client.user.to_string(),
            address: address_of(&report.client),
            protocol: report.client.version.into(),
            node: self.node().to_string(),
            connected: report.is_connected,
            expires_at: report.expires_at.map(|at| self.date(at)),
            subscriptions: report.subscription_count,
            queued: report.queued,
            queued_bytes: report.queued_bytes,
            oldest_at: report.oldest_at.map(|at| self.date(at)),
        }
    }

    /// A queued message as it would be delivered.
    pub(super) fn show_queued(&self, queued: &InboxMessage, bytes_max: usize) -> ShownMessage {
        let mut view = queued.message.view();
        (view.qos, view.retain) = (queued.qos, queued.retain);
        self.show(&view, bytes_max)
    }

    /// One slice of the sessions of a range that this node serves.
    pub(super) async fn scan_range(&self, part: Part, scan: Scan) -> Result<Slice<SessionReport>, Problem> {
        let Part::Range { range, .. } = part else { return Err(Problem::invalid("cursor", "it is of another list")) };
        self.pace().await;
        let command = |reply| AdminCommand::Store(StoreCommand::Sessions(RangeIdx(range), scan, reply));
        self.slice(usize::from(range) % self.shards().len(), command).await?.ok_or_else(no_leader)
    }

    pub(super) fn session_key(&self, name: &ClientName) -> SessionKey {
        // A question must not create a tenant. One that is unknown here has no session here, under any index.
        let tenant = self.registry.find(&name.tenant).unwrap_or_else(|| {
            let (settings, quota) = (TenantSettings::default(), Arc::new(Quota::new(&QuotaLimits::default())));
            Arc::new(TenantCtx { idx: TenantIdx(u32::MAX), name: name.tenant.as_str().into(), settings, quota })
        });
        SessionKey { tenant, client_id: name.client_id.as_str().into(), user: name.user.as_deref().map(Box::from) }
    }

    /// Sends an operation to the shards at once. The future gives the outcome of the one that serves the session.
    pub(super) fn operate(
        &self,
        key: &SessionKey,
        op: &SessionOp,
    ) -> impl Future<Output = Result<SessionOutcome, Problem>> + use<> {
        let ask = |shard| {
            let (key, op) = (key.clone(), op.clone());
            self.ask(shard, WRITE_TIMEOUT, move |reply| AdminCommand::Store(StoreCommand::Session(key, op, reply)))
        };
        let asked: Vec<_> = self.shards().map(ask).collect();
        async {
            let mut outcome = Ok(SessionOutcome::Elsewhere);
            for answer in asked {
                match answer.await {
                    Ok(SessionOutcome::Elsewhere) => {}
                    Ok(served) => return Ok(served),
                    Err(problem) => outcome = Err(problem),
                }
            }
            outcome
        }
    }

    /// Applies an operation on the node that serves the session.
    pub(super) async fn on_session(self: &Arc<Self>, name: &ClientName, op: Op) -> Result<Outcome, Problem> {
        let began = Instant::now();
        loop {
            let (members, _) = self.members();
            let mut calls: FuturesUnordered<_> =
                members.iter().map(|member| self.call(member, OnSession(name.clone(), op.clone()))).collect();
            let (mut is_missing, mut problem) = (false, no_leader());
            while let Some(answer) = calls.next().await {
                match answer {
                    Ok(None) => {}
                    // Nodes without a disk each have their own sessions.
                    Ok(Some(Outcome::Missing)) => is_missing = true,
                    Ok(Some(outcome)) => return Ok(outcome),
                    Err(temporary) if temporary.is_temporary() => problem = temporary,
                    Err(refusal) => return Err(refusal),
                }
            }
            if is_missing || began.elapsed() >= ELECTION {
                return if is_missing { Ok(Outcome::Missing) } else { Err(problem) };
            }
            tokio::time::sleep(RETRY_PAUSE).await;
        }
    }

    pub(super) async fn find_session(self: &Arc<Self>, name: &ClientName) -> Result<Option<Session>, Problem> {
        Ok(if let Outcome::Report(session) = self.on_session(name, Op::Report).await? { Some(*session) } else { None })
    }
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(in crate::api) struct ListSessions(Selector, Step);

impl Call for ListSessions {
    const NAME: &str = "list_sessions";
    type Answer = Found<Session>;

    async fn run(self, api: &Arc<Api>) -> Result<Found<Session>, Problem> {
        let Self(selector, step) = self;
        let slice = api.scan_range(step.part, selector.scan(step.from.at, step.limit, false)).await?;
        Ok(step.collect(slice, |report| {
            (report.slot.index, selector.has_state(report.is_connected, report.queued).then(|| api.session(&report)))
        }))
    }
}

/// An operation on a session. The answer is `None` on nodes that do not serve its range.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(in crate::api) struct OnSession(ClientName, Op);

impl Call for OnSession {
    const NAME: &str = "on_session";
    const TIMEOUT: Duration = WRITE_TIMEOUT;
    type Answer = Option<Outcome>;

    async fn run(self, api: &Arc<Api>) -> Result<Option<Outcome>, Problem> {
        let (key, mut cleared) = (api.session_key(&self.0), 0);
        let mut op = match self.1 {
            Op::Report => SessionOp::Report,
            Op::Peek { from, limit } => SessionOp::Peek(InboxSeq(from), limit),
            Op::End => SessionOp::End,
            Op::Clear => SessionOp::Clear(InboxSeq(u64::MAX)),
            Op::Unsubscribe { filter } => SessionOp::Unsubscribe(filter.into()),
            Op::Subscribe { filter, qos: level } => {
                // The client's permissions apply when it is back. A group cannot wait for that.
                let check_deliveries =
                    ParsedFilter::parse(&filter, &ANY_TOPIC).is_ok_and(|parsed| parsed.group.is_none());
                let (qos, subscription_id) = (qos(level)?, None);
                let options =
                    SubOptions { qos, no_local: false, retain_as_published: false, subscription_id, check_deliveries };
                SessionOp::Subscribe(vec![(filter.into(), options)])
            }
        };
        loop {
            return Ok(Some(match api.operate(&key, &op).await? {
                SessionOutcome::Elsewhere => return Ok(None),
                SessionOutcome::Refused(error) => return Err(api.refused(&key.tenant.name, error)),
                SessionOutcome::Ambiguous => return Err(ambiguous()),
                SessionOutcome::Cleared(count, Some(below)) => {
                    (cleared, op) = (cleared + count, SessionOp::Clear(below));
                    continue;
                }
                SessionOutcome::Cleared(count, None) | SessionOutcome::Changed(count) => {
                    Outcome::Changed(cleared + count)
                }
                SessionOutcome::Missing => Outcome::Missing,
                SessionOutcome::Connected => Outcome::Connected,
                SessionOutcome::Report(report) => Outcome::Report(Box::new(api.session(&report))),
                SessionOutcome::Queue(Slice { items, next }) => {
                    let shown = items.iter().map(|queued| api.show_queued(queued, PREVIEW_BYTES));
                    Outcome::Queue(shown.collect(), next.map(|seq| seq.0))
                }
            }));
        }
    }
}

const SESSION: &str = "persistent session";

/// List persistent sessions, connected or not.
#[cfg_attr(test, utoipa::path(
    get, path = "/sessions", params(Selector, Paging), responses((status = 200, body = Page<Session>))
))]
async fn list_sessions(
    State(api): Shared,
    Viewer(who): Viewer,
    Paged(selector, paging): Paged<Selector>,
) -> Answer<Page<Session>> {
    let selector = selector.for_principal(&who)?;
    let call = |step| ListSessions(selector.clone(), step);
    api.walk(("sessions", Over::Ranges), selector.node.as_deref(), &paging, call).await.map(Json)
}

/// Show one persistent session.
#[cfg_attr(test, utoipa::path(get, path = "/session", params(ClientQuery), responses((status = 200, body = Session))))]
async fn show_session(State(api): Shared, Viewer(who): Viewer, Params(query): Params<ClientQuery>) -> Answer<Session> {
    let name = query.resolve(&who)?;
    api.find_session(&name).await?.map(Json).ok_or_else(|| name.missing(SESSION))
}

/// End a persistent session, with its queue and subscriptions.
///
/// Its client is disconnected. Needs the role `operator`.
#[cfg_attr(test, utoipa::path(
    delete, path = "/session", params(ClientQuery), responses((status = 200, body = Changed))
))]
async fn end_session(
    State(api): Shared,
    Operator(who): Operator,
    Params(query): Params<ClientQuery>,
) -> Answer<Changed> {
    let name = query.resolve(&who)?;
    let session = api.find_session(&name).await?.ok_or_else(|| name.missing(SESSION))?;
    let name = ClientName { user: Some(session.user), ..name };
    if session.connected {
        // The end would close the connection too, but the client would read that as a takeover.
        api.call_all(Disconnect::of_session(name.clone())).await;
    }
    api.on_session(&name, Op::End).await?;
    Ok(Changed::of(1, Vec::new()))
}

/// Read the queue of a persistent session without consuming it, the oldest message first.
#[cfg_attr(test, utoipa::path(
    get, path = "/session/queue", params(ClientQuery, Paging), responses((status = 200, body = Page<ShownMessage>))
))]
async fn peek_queue(
    State(api): Shared,
    Viewer(who): Viewer,
    Paged(query, paging): Paged<ClientQuery>,
) -> Answer<Page<ShownMessage>> {
    let (name, from) = (query.resolve(&who)?, api.position("queue", paging.cursor.as_deref())?.unwrap_or(0));
    let Outcome::Queue(items, next) = api.on_session(&name, Op::Peek { from, limit: paging.limit() }).await? else {
        return Err(name.missing(SESSION));
    };
    Ok(Json(Page { items, next_cursor: next.map(|seq| api.cursor("queue", &seq)), unanswered: Vec::new() }))
}

/// Drop the waiting messages of a persistent session.
///
/// Messages in flight stay. Needs the role `operator`.
#[cfg_attr(test, utoipa::path(
    delete, path = "/session/queue", params(ClientQuery), responses((status = 200, body = Changed))
))]
async fn clear_queue(
    State(api): Shared,
    Operator(who): Operator,
    Params(query): Params<ClientQuery>,
) -> Answer<Changed> {
    let name = query.resolve(&who)?;
    let Outcome::Changed(count) = api.on_session(&name, Op::Clear).await? else { return Err(name.missing(SESSION)) };
    Ok(Changed::of(count, Vec::new()))
}
