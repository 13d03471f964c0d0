//! Persistent sessions: list, show, peek into the queue, clear it, end the session.

use super::connections::disconnect;
use super::selector::{self, session_key};
use crate::Answer;
use crate::calls::walk::{self, Found, Item, Over, PageRequest, Part, RETRY_PAUSE, no_leader};
use crate::calls::{Call, Peers};
use crate::local::Local;
use bifro_api_types::clients::{ClientName, ClientQuery, Disconnect, Selector};
use bifro_api_types::keys::Principal;
use bifro_api_types::messages::ShownMessage;
use bifro_api_types::request::Paged;
use bifro_api_types::sessions::Session;
use bifro_api_types::{Changed, Page, Problem};
use bifro_broker::AdminCommand;
use bifro_core::admin::{Scan, SessionKey, SessionOp, SessionOutcome, SessionReport, Slice, StoreCommand};
use bifro_core::ids::{InboxSeq, RangeIdx};
use bifro_core::ports::{InboxMessage, SubOptions};
use bifro_core::timing::FAILOVER;
use bifro_core::timing::api::WORK_TIMEOUT;
use bifro_events::message::{PREVIEW_BYTES, qos};
use bifro_events::selection::address_of;
use bifro_mqtt::topic::{ParsedFilter, TopicLimits};
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use serde::{Deserialize, Serialize};
use std::sync::Arc;
use std::time::{Duration, Instant};

calls! { Local: ListSessions = "list_sessions", OnSession = "on_session" }

const SESSION: &str = "persistent session";

pub async fn list_sessions(
    peers: Arc<Peers>,
    who: Principal,
    Paged(selector, paging): Paged<Selector>,
) -> Answer<Page<Session>> {
    let selector = selector::restrict(selector, &who)?;
    let call = |step| ListSessions(selector.clone(), step);
    walk::page(&peers, ("sessions", Over::Ranges), selector.node.as_deref(), &paging, call).await
}

pub async fn show_session(peers: Arc<Peers>, who: Principal, query: ClientQuery) -> Answer<Session> {
    let name = selector::resolve(query, &who)?;
    find_session(&peers, &name).await?.ok_or_else(|| name.missing(SESSION))
}

pub async fn end_session(peers: Arc<Peers>, who: Principal, query: ClientQuery) -> Answer<Changed> {
    let name = selector::resolve(query, &who)?;
    let session = find_session(&peers, &name).await?.ok_or_else(|| name.missing(SESSION))?;
    let name = ClientName { user: Some(session.user), ..name };
    if session.connected {
        // The end would close the connection too, but the client would read that as a takeover.
        let ClientName { tenant, client_id, user } = name.clone();
        let reason = Some("an operator has ended the session".to_owned());
        let asked = Disconnect { client_id: Some(client_id), user, reason, ..Disconnect::default() };
        disconnect(&peers, tenant, asked).await;
    }
    on_session(&peers, &name, Op::End).await?;
    Ok(Changed::of(1, Vec::new()))
}

pub async fn peek_queue(
    peers: Arc<Peers>,
    who: Principal,
    Paged(query, paging): Paged<ClientQuery>,
) -> Answer<Page<ShownMessage>> {
    let (name, from) =
        (selector::resolve(query, &who)?, peers.local.cursors.read("queue", paging.cursor.as_deref())?.unwrap_or(0));
    let Outcome::Queue(items, next) = on_session(&peers, &name, Op::Peek { from, limit: paging.limit() }).await? else {
        return Err(name.missing(SESSION));
    };
    Ok(peers.local.cursors.page("queue", items, next))
}

pub async fn clear_queue(peers: Arc<Peers>, who: Principal, query: ClientQuery) -> Answer<Changed> {
    let name = selector::resolve(query, &who)?;
    let Outcome::Changed(count) = on_session(&peers, &name, Op::Clear).await? else {
        return Err(name.missing(SESSION));
    };
    Ok(Changed::of(count, Vec::new()))
}

impl Item for Session {
    fn text_bytes(&self) -> usize {
        self.client_id.len() + self.user.len()
    }
}

/// What to do to a session.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum Op {
    Report,
    Peek { from: u64, limit: usize },
    End,
    Clear,
    Subscribe { filter: String, qos: u8 },
    Unsubscribe { filter: String },
}

/// What has come of it.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Outcome {
    Missing,
    /// The connection has to make the change.
    Connected,
    Changed(usize),
    Report(Box<Session>),
    Queue(Vec<ShownMessage>, Option<u64>),
}

pub(crate) fn ambiguous() -> Problem {
    Problem::conflict("several users have this client id: name the user").at("user")
}

fn shown_session(local: &Local, report: &SessionReport) -> Session {
    Session {
        tenant: report.client.tenant.to_string(),
        client_id: report.client.client_id.to_string(),
        user: report.client.user.to_string(),
        address: address_of(&report.client),
        protocol: report.client.version.into(),
        node: local.node().to_string(),
        connected: report.is_connected,
        expires_at: report.expires_at.map(|at| local.clock.date(at)),
        subscriptions: report.subscription_count,
        queued: report.queued,
        queued_bytes: report.queued_bytes,
        oldest_at: report.oldest_at.map(|at| local.clock.date(at)),
    }
}

/// A queued message as it would be delivered.
pub(crate) async fn show_queued(local: &Local, queued: &InboxMessage, bytes_max: usize) -> Answer<ShownMessage> {
    let mut view = queued.message.view();
    (view.qos, view.retain) = (queued.qos, queued.retain);
    crate::messages::blobs::show(local, view, bytes_max).await
}

/// One slice of the sessions of a range that this node serves.
pub(crate) async fn scan_range(local: &Local, part: Part, scan: Scan) -> Answer<Slice<SessionReport>> {
    let Part::Range { range, .. } = part else { return Err(Problem::invalid("cursor", "it is of another list")) };
    local.shards.pace().await;
    let command = |reply| AdminCommand::Store(StoreCommand::Sessions(RangeIdx(range), scan, reply));
    local.shards.slice(usize::from(range) % local.shards.all().len(), command).await?.ok_or_else(no_leader)
}

/// Sends an operation to the shards at once. The future gives the outcome of the one that serves the session.
pub(crate) fn operate(
    local: &Local,
    key: &SessionKey,
    op: &SessionOp,
) -> impl Future<Output = Answer<SessionOutcome>> + use<> {
    let ask = |shard| {
        let (key, op) = (key.clone(), op.clone());
        local.shards.ask(shard, WORK_TIMEOUT, move |reply| AdminCommand::Store(StoreCommand::Session(key, op, reply)))
    };
    let asked: Vec<_> = local.shards.all().map(ask).collect();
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
pub(crate) async fn on_session(peers: &Peers, name: &ClientName, op: Op) -> Answer<Outcome> {
    let began = Instant::now();
    loop {
        let (members, _) = peers.members();
        let mut calls: FuturesUnordered<_> =
            members.iter().map(|member| peers.call(member, OnSession(name.clone(), op.clone()))).collect();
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
        if is_missing || began.elapsed() >= FAILOVER {
            return if is_missing { Ok(Outcome::Missing) } else { Err(problem) };
        }
        tokio::time::sleep(RETRY_PAUSE).await;
    }
}

pub(crate) async fn find_session(peers: &Peers, name: &ClientName) -> Answer<Option<Session>> {
    Ok(if let Outcome::Report(session) = on_session(peers, name, Op::Report).await? { Some(*session) } else { None })
}

#[derive(Clone, Debug, Serialize, Deserialize)]
struct ListSessions(Selector, PageRequest);

impl Call for ListSessions {
    type Answer = Found<Session>;

    async fn run(self, local: &Arc<Local>) -> Answer<Found<Session>> {
        let Self(selector, step) = self;
        let slice = scan_range(local, step.part, selector::scan(&selector, step.from.at, step.limit, false)).await?;
        Ok(step.collect(slice, |report| {
            let is_wanted = selector::has_state(&selector, report.is_connected, report.queued);
            (report.slot.index, is_wanted.then(|| shown_session(local, &report)))
        }))
    }
}

/// An operation on a session. The answer is `None` on nodes that do not serve its range.
#[derive(Clone, Debug, Serialize, Deserialize)]
struct OnSession(ClientName, Op);

impl Call for OnSession {
    const TIMEOUT: Duration = WORK_TIMEOUT;
    type Answer = Option<Outcome>;

    async fn run(self, local: &Arc<Local>) -> Answer<Option<Outcome>> {
        let (key, mut cleared) = (session_key(local, &self.0), 0);
        let mut op = match self.1 {
            Op::Report => SessionOp::Report,
            Op::Peek { from, limit } => SessionOp::Peek(InboxSeq(from), limit),
            Op::End => SessionOp::End,
            Op::Clear => SessionOp::Clear(InboxSeq(u64::MAX)),
            Op::Unsubscribe { filter } => SessionOp::Unsubscribe(filter.into()),
            Op::Subscribe { filter, qos: level } => {
                // The client's permissions apply when it is back. A group cannot wait for that.
                let check_deliveries =
                    ParsedFilter::parse(&filter, &TopicLimits::HARD).is_ok_and(|parsed| parsed.group.is_none());
                let (qos, subscription_id) = (qos(level)?, None);
                let options =
                    SubOptions { qos, no_local: false, retain_as_published: false, subscription_id, check_deliveries };
                SessionOp::Subscribe(vec![(filter.into(), options)])
            }
        };
        loop {
            return Ok(Some(match operate(local, &key, &op).await? {
                SessionOutcome::Elsewhere => return Ok(None),
                SessionOutcome::Refused(error) => return Err(local.refused(&key.tenant.name, error)),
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
                SessionOutcome::Report(report) => Outcome::Report(Box::new(shown_session(local, &report))),
                SessionOutcome::Queue(Slice { items, next }) => {
                    let mut shown = Vec::new();
                    for queued in &items {
                        shown.push(show_queued(local, queued, PREVIEW_BYTES).await?);
                    }
                    Outcome::Queue(shown, next.map(|seq| seq.0))
                }
            }));
        }
    }
}
