//! Subscriptions: list them, and subscribe or unsubscribe on behalf of a client.

use super::connections::find_client;
use super::locate::Located;
use super::selector;
use super::sessions::{Op, Outcome, ambiguous, find_session, on_session, scan_range};
use crate::Answer;
use crate::calls::walk::{self, Found, Item, Over, PageRequest, Part};
use crate::calls::{Call, Peers};
use crate::local::Local;
use crate::local::shards::Position;
use crate::queues::{QueueKey, Queues};
use bifro_api_types::clients::{ClientName, ClientQuery, Selector};
use bifro_api_types::keys::Principal;
use bifro_api_types::request::Paged;
use bifro_api_types::sessions::Session;
use bifro_api_types::subscriptions::{NewSubscription, Subscription, SubscriptionQuery};
use bifro_api_types::{Changed, Page, Problem};
use bifro_broker::{AdminCommand, ClientAction, ClientReport, SubscriptionChange, TenantPolicy};
use bifro_core::admin::{self, SLICE_WORK};
use bifro_core::client::Client;
use bifro_core::jobs::{NEEDS_MAXIMUM_QOS_1, NEEDS_QOS_1};
use bifro_core::timing::api::WORK_TIMEOUT;
use bifro_events::message::qos;
use bifro_mqtt::reason::Reason;
use bifro_mqtt::topic::{ParsedFilter, TopicLimits, WorkerFilter, stored_form};
use serde::{Deserialize, Serialize};
use std::sync::Arc;
use std::time::Duration;

calls! { Local: ListSubscriptions = "list_subscriptions", ChangeConnected = "change_subscription" }

pub async fn list_subscriptions(
    peers: Arc<Peers>,
    who: Principal,
    Paged(selector, paging): Paged<Selector>,
) -> Answer<Page<Subscription>> {
    let selector = selector::restrict(selector, &who)?;
    let call = |step| ListSubscriptions(selector.clone(), step);
    walk::page(&peers, ("subscriptions", Over::Both), selector.node.as_deref(), &paging, call).await
}

pub async fn subscribe(queues: Arc<Queues>, who: Principal, new: NewSubscription) -> Answer<Changed> {
    let NewSubscription { tenant, client_id, user, filter, qos: level } = new;
    let name = selector::resolve(ClientQuery { tenant, client_id, user }, &who)?;
    let (settings, _) = queues.local.policies.policy(&name.tenant);
    let parsed = ParsedFilter::parse(&filter, &TopicLimits::of(&settings))
        .map_err(|error| Problem::invalid("filter", error.to_string()))?;
    if parsed.has_wildcard && !settings.wildcard_subscription_enabled
        || parsed.group.is_some() && !settings.shared_subscription_enabled
    {
        let detail = "the tenant's wildcard_subscription_enabled or shared_subscription_enabled is false";
        return Err(Problem::invalid("filter", detail));
    }
    let qos = Some((qos(level)? as u8).min(settings.maximum_qos));
    // A session without its client would store the subscription, and never get a job.
    let names_queue = |worker: WorkerFilter<'_>| {
        let key = QueueKey { tenant: name.tenant.clone(), name: worker.queue.to_owned() };
        worker.topics.is_some() || queues.catalog().get(&key).is_some()
    };
    if qos == Some(0) && WorkerFilter::parse(stored_form(&filter)).is_some_and(names_queue) {
        return Err(Problem::invalid("qos", if level == 0 { NEEDS_QOS_1 } else { NEEDS_MAXIMUM_QOS_1 }));
    }
    change_subscription(&queues.peers, name, filter, qos).await
}

pub async fn unsubscribe(peers: Arc<Peers>, who: Principal, query: SubscriptionQuery) -> Answer<Changed> {
    let SubscriptionQuery { tenant, client_id, user, filter } = query;
    let name = selector::resolve(ClientQuery { tenant, client_id, user }, &who)?;
    change_subscription(&peers, name, filter, None).await
}

impl Item for Subscription {
    fn text_bytes(&self) -> usize {
        self.client_id.len() + self.user.len() + self.filter.len()
    }
}

/// In the order of their filters, so that a cursor can point between two.
fn listed(
    client: Client,
    mut all: Vec<admin::Subscription>,
    persistent: bool,
    connected: bool,
) -> impl Iterator<Item = Subscription> {
    bifro_core::sort::by(&mut all, |one, other| one.0.cmp(&other.0));
    all.into_iter().map(move |(filter, options)| Subscription {
        tenant: client.tenant.to_string(),
        client_id: client.client_id.to_string(),
        user: client.user.to_string(),
        filter: filter.into(),
        qos: options.qos as u8,
        no_local: options.no_local,
        retain_as_published: options.retain_as_published,
        subscription_id: options.subscription_id.map(u32::from),
        persistent,
        connected,
    })
}

#[derive(Clone, Debug, Serialize, Deserialize)]
struct ListSubscriptions(Selector, PageRequest);

impl Call for ListSubscriptions {
    type Answer = Found<Subscription>;

    async fn run(self, local: &Arc<Local>) -> Answer<Found<Subscription>> {
        let Self(selector, step) = self;
        let scan = selector::scan(&selector, step.from.at, step.limit, true);
        let Part::Shard { shard, .. } = step.part else {
            return Ok(step.collect(scan_range(local, step.part, scan).await?, |session| {
                let is_wanted = selector::has_state(&selector, session.is_connected, session.queued);
                let all = if is_wanted { session.subscriptions } else { Vec::new() };
                (session.slot.index, listed(session.client, all, true, session.is_connected))
            }));
        };
        local.shards.pace().await;
        let slice = local.shards.clients(shard, scan, ClientAction::Report).await?;
        Ok(step.collect(slice, |report| {
            // Those of a persistent session are listed with its range.
            let is_wanted = !report.status.is_persistent && selector::has_state(&selector, true, report.status.queued);
            let all = if is_wanted { report.subscriptions } else { Vec::new() };
            (report.slot.index, listed(report.client, all, false, true))
        }))
    }
}

/// Subscribes a connected client with a QoS, or unsubscribes it. The answer is the code that the client would get.
#[derive(Clone, Debug, Serialize, Deserialize)]
struct ChangeConnected {
    name: ClientName,
    filter: String,
    qos: Option<u8>,
    /// Where to look, if the session dict has said so.
    at: Option<Vec<Position>>,
}

impl Call for ChangeConnected {
    const TIMEOUT: Duration = WORK_TIMEOUT;
    type Answer = Option<u8>;

    async fn run(self, local: &Arc<Local>) -> Answer<Option<u8>> {
        let (scan, mut found) = (selector::scan(&self.name.selector(), 0, SLICE_WORK, false), None);
        let note = |shard, report: ClientReport| found = Some((shard, report.slot));
        local.shards.for_clients_at(self.at.as_deref(), scan, ClientAction::Report, note).await?;
        let Some((shard, slot)) = found else { return Ok(None) };
        let change = match self.qos {
            Some(level) => SubscriptionChange::Add(self.filter.into(), qos(level)?),
            None => SubscriptionChange::Remove(self.filter.into()),
        };
        let command = |reply| AdminCommand::Subscription(slot, change, reply);
        let Reason(code) = local.shards.ask(shard, WORK_TIMEOUT, command).await?;
        Ok(Some(code))
    }
}

async fn change_subscription(peers: &Peers, name: ClientName, filter: String, qos: Option<u8>) -> Answer<Changed> {
    let (filter, located) = (stored_form(&filter).to_owned(), Located::find(peers, &name).await);
    if name.user.is_none()
        && let (Some(client), _) = find_client(peers, &name, &located).await?
    {
        let is_other = |session: Option<Session>| session.is_some_and(|session| session.user != client.user);
        // A client without a persistent session needs no leader.
        if find_session(peers, &name).await.map_or_else(|problem| !problem.is_temporary(), is_other) {
            return Err(ambiguous());
        }
    }
    let (codes, unanswered) =
        located.call(peers, |at| ChangeConnected { name: name.clone(), filter: filter.clone(), qos, at }).await.split();
    let none = Problem::not_found(format!("the client has no subscription to {filter:?}")).at("filter");
    let op = qos.map_or(Op::Unsubscribe { filter: filter.clone() }, |qos| Op::Subscribe { filter, qos });
    let code = match codes.flatten().next() {
        Some(code) => Reason(code),
        None => match on_session(peers, &name, op).await? {
            Outcome::Changed(0) if qos.is_none() => Reason::NO_SUBSCRIPTION_EXISTED,
            Outcome::Changed(_) => Reason::SUCCESS,
            Outcome::Missing if unanswered.is_empty() => return Err(name.missing("client or persistent session")),
            _ => {
                let detail = "the client is connecting or disconnecting: try again";
                return Err(Problem::unavailable(unanswered.first().map_or(detail, |node| &node.reason)));
            }
        },
    };
    match code {
        Reason::NO_SUBSCRIPTION_EXISTED => Err(none),
        code if code.is_error() => {
            Err(Problem::conflict(format!("the client itself would be refused, with {code}")).at("filter"))
        }
        _ => Ok(Changed::of(1, Vec::new())),
    }
}
